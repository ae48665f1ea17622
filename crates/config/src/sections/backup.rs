//! The section `backup`.

mod calendar;
mod options;
mod second;
mod store;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::cluster::backup::Target;
use howdah_core::cluster::backup::stores::{Retention, StoreName};
use howdah_core::cluster::settings::BackupSettings;
use howdah_core::{MemberName, Settings};
use jiff::Timestamp;

use crate::schema::addresses::{self, HostPort, split_port};
use crate::schema::password;
use crate::schema::reader::Section;
use crate::schema::secret::Secret;
use crate::sections::Config;
pub(crate) use calendar::read_cluster_wide;
pub use calendar::{Calendar, Schedule};
use store::word;
pub use store::{S3Key, Store};

/// Parameters that Howdah sets for its archive.
pub(crate) const PARAMETERS: [&str; 3] = ["archive_command", "archive_library", "archive_mode"];

/// The settings for one store. Those of the first store contain those of the second.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    pub name: StoreName,
    pub second: Option<Box<BackupConfig>>,
    /// Identifies the store: `destination_path`, and where it is.
    pub destination: String,
    pub store: Store,
    /// The directory, or the prefix in the bucket. It begins with a slash.
    pub path: String,
    pub endpoint: Option<HostPort>,
    pub endpoint_ca: Option<PathBuf>,
    /// The bucket or the account is a part of the path, not of the host name.
    pub has_path_style: bool,
    own_calendar: Calendar,
    /// The keys of the calendar that `backup.second` sets itself.
    calendar_of_store: BackupSettings,
    /// The keys of the calendar that this store's section does not leave to their defaults.
    pub(crate) calendar_keys: Vec<&'static str>,
    /// Further options of pgBackRest. Some are secrets.
    pub options: BTreeMap<String, Secret>,
    pub prefers_standby: bool,
    /// `zstd`, `gzip`, `lz4` or `none`.
    pub compression: String,
    pub is_encrypted: bool,
    pub key: Option<Secret>,
    pub jobs: u32,
    pub archive_timeout: Duration,
    /// `None` means that the sizes of the data and the WAL decide.
    pub use_for_copies: Option<bool>,
    pub port: u16,
    pub program: PathBuf,
    /// Where a new cluster gets its data.
    pub first_data: Option<FirstData>,
}

#[derive(Clone, Debug)]
pub struct FirstData {
    pub archive: Option<String>,
    pub target: Target,
    pub accept_gap: bool,
    /// The bucket is read as it was at this time.
    pub store_as_of: Option<Timestamp>,
    /// The cluster is a standby cluster that follows the archive.
    pub follow: bool,
}

impl BackupConfig {
    pub fn stores(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.second.as_deref())
    }

    /// The path of this store's section.
    pub fn section(&self) -> &'static str {
        if self.name == StoreName::First { "backup" } else { "backup.second" }
    }

    pub fn is_directory(&self) -> bool {
        matches!(self.store, Store::Directory { .. })
    }

    pub fn follows_archive(&self) -> bool {
        self.first_data.as_ref().is_some_and(|first_data| first_data.follow)
    }

    /// The member whose directory is the store.
    pub fn host(&self) -> Option<&MemberName> {
        if let Store::Directory { host, .. } = &self.store { host.as_ref() } else { None }
    }

    /// The schedules and the retention. Those in the cluster-wide settings override this member's, except
    /// those in `backup.second`.
    pub fn calendar(&self, settings: &Settings) -> Calendar {
        self.own_calendar.overridden_by(&settings.backup).overridden_by(&self.calendar_of_store)
    }

    /// See `Archive::retention_for`.
    pub fn retention(&self, settings: &Settings) -> Retention {
        let in_file = self.own_calendar.overridden_by(&self.calendar_of_store);
        Retention {
            period_s: self.calendar(settings).retention.as_secs(),
            in_file_s: in_file.retention.as_secs(),
            cluster_wide_s: calendar::retention_in(&settings.backup).map(|period| period.as_secs()),
        }
    }
}

pub(super) fn read(top: &Section<'_>) -> Option<BackupConfig> {
    if !top.has("backup") {
        return None;
    }
    let section = top.section("backup");
    let mut first = read_store(&section, &section, calendar::read(&section))?;
    first.first_data = section.has("bootstrap").then(|| first_data(top));
    if section.has("second") {
        first.second = second::read(&section, &first).map(Box::new);
    }
    Some(first)
}

/// `section` describes the store, and `common` has the keys that apply to all stores.
fn read_store(
    section: &Section<'_>,
    common: &Section<'_>,
    own_calendar: Option<Calendar>,
) -> Option<BackupConfig> {
    let options = options::read(section);
    let written = section.text("destination_path")?;
    let endpoint = endpoint(section);
    let (store, path) = store::read(section, &written)?;
    let style: String = section.value("uri_style");
    let place = section.get::<String>("host").or(endpoint.as_ref().map(HostPort::to_string));
    let (is_encrypted, key) = encryption(section, common);
    Some(BackupConfig {
        name: StoreName::First,
        second: None,
        calendar_of_store: BackupSettings::default(),
        calendar_keys: calendar::keys_set(section),
        destination: format!(
            "{}{}",
            written.trim_end_matches('/'),
            place.map(|place| format!(" on {place}")).unwrap_or_default()
        ),
        store,
        path,
        has_path_style: style == "path" || style == "auto" && endpoint.is_some(),
        endpoint,
        endpoint_ca: section.get("endpoint_ca"),
        options,
        prefers_standby: common.value::<String>("target") != "primary",
        compression: common.value("compression"),
        is_encrypted,
        key,
        jobs: common.value("jobs"),
        archive_timeout: common.value("archive_timeout"),
        use_for_copies: Some(common.value::<String>("use_for_copies"))
            .filter(|choice| choice != "auto")
            .map(|choice| choice == "always"),
        port: common.value("port"),
        program: common.value::<String>("program").into(),
        first_data: None,
        own_calendar: own_calendar?,
    })
}

fn encryption(section: &Section<'_>, common: &Section<'_>) -> (bool, Option<Secret>) {
    let is_encrypted = if section.has("encryption") { section } else { common }
        .value::<String>("encryption")
        != "none";
    if !is_encrypted && section.has("encryption_key_file") {
        section.error(
            "encryption_key_file",
            "has no effect without encryption",
            "add `encryption: AES256`",
        );
    }
    (is_encrypted, password::in_file(section, "encryption_key_file"))
}

fn endpoint(section: &Section<'_>) -> Option<HostPort> {
    let text = section.text("endpoint_url")?;
    let address = text.strip_prefix("https://").map(|rest| rest.trim_end_matches('/'));
    let parsed = address.and_then(|address| match split_port(address) {
        (_, Some(_)) => addresses::host_port(address),
        (_, None) => addresses::host_port(&format!("{address}:443")),
    });
    if parsed.is_none() {
        // The text can contain credentials.
        section.error(
            "endpoint_url",
            "is not a valid address",
            "write https://HOST or https://HOST:PORT",
        );
    }
    parsed
}

fn first_data(top: &Section<'_>) -> FirstData {
    let backup = top.section("backup");
    let section = backup.section("bootstrap");
    if top.section("bootstrap").value::<String>("method") != "initdb" {
        backup.error(
            "bootstrap",
            "cannot be combined with `bootstrap.method`",
            "remove one of them",
        );
    }
    if backup.value::<String>("encryption") != "none" && !backup.has("encryption_key_file") {
        backup.error("bootstrap", "needs the key of the archive", "set backup.encryption_key_file");
    }
    let text: String = section.value("time");
    let parsed = crate::schema::time::parse(&text);
    let time = parsed.as_ref().ok().and_then(|at| at.as_microsecond().try_into().ok());
    if time.is_none() && text != "latest" {
        let why = parsed.err().filter(|why| *why != crate::schema::time::TimeError::Invalid);
        let remedy = why
            .map_or("write `latest`, or for example 2030-05-01T02:00:00Z".to_owned(), |why| {
                why.to_string()
            });
        section.error("time", format!("invalid time `{text}`"), &remedy);
    }
    let archive = section.has("archive").then(|| word(&section, "archive"));
    let target = time.map_or(Target::Latest, Target::Time);
    let follow = section.value("follow");
    if follow && time.is_some() {
        section.error("time", "cannot be combined with `follow`", "remove one of them");
    }
    FirstData {
        archive,
        target,
        accept_gap: section.value("accept_gap"),
        store_as_of: store_as_of(&section, follow),
        follow,
    }
}

fn store_as_of(bootstrap: &Section<'_>, follow: bool) -> Option<Timestamp> {
    let text = bootstrap.text("store_as_of")?;
    if follow {
        bootstrap.error("store_as_of", "cannot be combined with `follow`", "remove one of them");
    }
    let invalid = |_| {
        bootstrap.error(
            "store_as_of",
            format!("invalid time `{text}`"),
            "write for example 2030-05-01T02:00:00Z",
        )
    };
    text.parse().map_err(invalid).ok()
}

/// Checks the rules that concern other sections.
pub(super) fn check(top: &Section<'_>, config: &Config) {
    let Some(backup) = &config.backup else { return };
    let section = top.section("backup");
    let sets = |name: &&str| {
        config.postgresql.parameters.contains_key(*name)
            || config.bootstrap.settings.parameters.contains_key(*name)
    };
    for name in PARAMETERS.into_iter().filter(sets) {
        top.error(
            "backup",
            format!("cannot be combined with the parameter {name}"),
            "remove one of them",
        );
    }
    let has_time =
        backup.first_data.as_ref().is_some_and(|first_data| first_data.store_as_of.is_some());
    if has_time && backup.stores().all(BackupConfig::is_directory) {
        section.section("bootstrap").error(
            "store_as_of",
            "applies only to a bucket with versions",
            "remove it",
        );
    }
    check_store(&section, backup, config);
    if let Some(second) = &backup.second {
        check_store(&section.section("second"), second, config);
    }
}

fn check_store(section: &Section<'_>, backup: &BackupConfig, config: &Config) {
    if backup.host().is_some() && config.tls.is_none() {
        section.error("host", "requires certificates", "set `raft.password` or `tls`");
    }
    if backup.host().is_some() && config.postgresql.data_dir.to_string_lossy().contains(' ') {
        let what = "does not work, because pgBackRest cannot pass the space in postgresql.data_dir to another member";
        section.fail_check(
            "host",
            what,
            "mount the directory on all members and remove this key, or move the data",
        );
    }
    let others = [&config.postgresql.data_dir, &config.raft.data_dir];
    if backup.is_directory()
        && others.iter().any(|dir| crate::schema::paths::nested(dir, Path::new(&backup.path)))
    {
        let what = "overlaps postgresql.data_dir or raft.data_dir";
        section.error(
            "destination_path",
            what,
            "use a separate directory, if possible on another volume",
        );
    }
}
