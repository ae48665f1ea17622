//! The section `backup`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use croner::Cron;
use howdah_core::backup::Target;
use howdah_core::{MemberName, WallTime};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::addresses::{self, split_port};
use crate::reader::Section;
use crate::{Config, HostPort, Secret, password};

/// Parameters that Howdah sets for its archive.
pub(crate) const PARAMETERS: [&str; 3] = ["archive_command", "archive_library", "archive_mode"];

#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// Identifies the store: `destination_path`, and where it is.
    pub destination: String,
    pub store: Store,
    /// The directory, or the prefix in the bucket. It begins with a slash.
    pub path: String,
    pub endpoint: Option<HostPort>,
    pub endpoint_ca: Option<PathBuf>,
    pub full_schedule: Schedule,
    pub incremental_schedule: Option<Schedule>,
    pub drill: Option<Schedule>,
    pub retention: Duration,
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
pub enum Store {
    Directory {
        host: Option<MemberName>,
    },
    /// Without a key, the role of the machine is used.
    S3 {
        bucket: String,
        region: String,
        key: Option<(Secret, Secret)>,
    },
    Gcs {
        bucket: String,
        key_file: Option<PathBuf>,
    },
    Azure {
        container: String,
        account: String,
        key: Secret,
    },
}

#[derive(Clone, Debug)]
pub struct FirstData {
    pub archive: Option<String>,
    pub target: Target,
}

#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// The last scheduled time that is not after `now`.
    pub fn last(&self, now: WallTime) -> Option<WallTime> {
        wall(&self.cron.find_previous_occurrence(&self.zoned(now)?, true).ok()?)
    }

    pub fn next(&self, after: WallTime) -> Option<WallTime> {
        wall(&self.cron.find_next_occurrence(&self.zoned(after)?, false).ok()?)
    }

    fn zoned(&self, at: WallTime) -> Option<jiff::Zoned> {
        Some(Timestamp::from_second((at.0 / 1000).cast_signed()).ok()?.to_zoned(self.zone.clone()))
    }
}

fn wall(at: &jiff::Zoned) -> Option<WallTime> {
    at.timestamp().as_millisecond().try_into().ok().map(WallTime)
}

impl BackupConfig {
    /// The member whose directory is the store.
    pub fn host(&self) -> Option<&MemberName> {
        if let Store::Directory { host } = &self.store { host.as_ref() } else { None }
    }

    pub fn next_backup(&self, after: WallTime) -> Option<WallTime> {
        let schedules = self.incremental_schedule.iter().chain([&self.full_schedule]);
        schedules.filter_map(|schedule| schedule.next(after)).min()
    }
}

pub(super) fn read(top: &Section<'_>) -> Option<BackupConfig> {
    if !top.has("backup") {
        return None;
    }
    let section = top.section("backup");
    let zone = TimeZone::get(&section.value::<String>("time_zone")).unwrap_or_else(|_| {
        if section.has("time_zone") {
            section.error(
                "time_zone",
                "this machine does not know the time zone",
                "correct it, or install tzdata",
            );
        }
        TimeZone::UTC
    });
    let [usual, full, drill] =
        ["schedule", "full_schedule", "drill"].map(|key| schedule(&section, key, &zone));
    let (written, endpoint) = (section.value::<String>("destination_path"), endpoint(&section));
    let (store, path) = store(&section, &written)?;
    let place = section.get::<String>("host").or(endpoint.as_ref().map(HostPort::to_string));
    let (is_encrypted, key) = encryption(&section);
    Some(BackupConfig {
        destination: format!(
            "{}{}",
            written.trim_end_matches('/'),
            place.map(|it| format!(" on {it}")).unwrap_or_default()
        ),
        store,
        path,
        endpoint,
        endpoint_ca: section.get("endpoint_ca"),
        drill,
        retention: retention(&section),
        prefers_standby: section.value::<String>("target") != "primary",
        compression: section.value("compression"),
        is_encrypted,
        key,
        jobs: section.value("jobs"),
        archive_timeout: section.value("archive_timeout"),
        use_for_copies: Some(section.value::<String>("use_for_copies"))
            .filter(|it| it != "auto")
            .map(|it| it == "always"),
        port: section.value("port"),
        program: section.value::<String>("program").into(),
        first_data: section.has("bootstrap").then(|| first_data(top)),
        incremental_schedule: usual.clone().filter(|_| full.is_some()),
        full_schedule: full.or(usual)?,
    })
}

fn schedule(section: &Section<'_>, key: &str, zone: &TimeZone) -> Option<Schedule> {
    let text = section.text(key)?;
    let schedule = text.parse().ok().map(|cron| Schedule { cron, zone: zone.clone() });
    // A schedule such as February 30 never applies.
    let schedule = schedule.filter(|it| it.next(WallTime(0)).is_some());
    if schedule.is_none() {
        let remedy = "write MINUTE HOUR DAY MONTH WEEKDAY in quotes, for example '0 2 * * *'";
        section.error(key, format!("invalid schedule `{text}`"), remedy);
    }
    schedule
}

fn retention(section: &Section<'_>) -> Duration {
    let text: String = section.value("retention_policy");
    let in_days = |(unit, days): (char, u64)| {
        Some(u64::from(text.strip_suffix(unit)?.parse::<u16>().ok()?) * days)
    };
    let days =
        [('d', 1), ('w', 7), ('m', 31)].into_iter().find_map(in_days).filter(|days| *days > 0);
    if days.is_none() {
        let remedy = "write days, weeks or months, for example 30d";
        section.error("retention_policy", format!("invalid period `{text}`"), remedy);
    }
    Duration::from_secs(days.unwrap_or(0) * 86_400)
}

fn encryption(section: &Section<'_>) -> (bool, Option<Secret>) {
    let is_encrypted = section.value::<String>("encryption") != "none";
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

/// Returns the store, and the path in it.
fn store(section: &Section<'_>, written: &str) -> Option<(Store, String)> {
    let (scheme, rest) = written.split_once("://").unwrap_or(("", written));
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (bucket, path) = (bucket.to_owned(), format!("/{}", path.trim_end_matches('/')));
    let is_name = !bucket.is_empty()
        && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    let is_path = !path.contains(char::is_control) && !path.contains("//") && path.trim() == path;
    if !scheme.is_empty() && section.has("host") {
        section.error("host", "applies only to a directory", "remove it");
    }
    let store = match scheme {
        "" if is_path && bucket.is_empty() && path != "/" => {
            Store::Directory { host: section.get("host").map(MemberName) }
        }
        "s3" if is_path && is_name => {
            Store::S3 { bucket, region: word(section, "region"), key: s3_key(section) }
        }
        "gs" if is_path && is_name => Store::Gcs {
            bucket,
            key_file: section.section("google_credentials").get("application_credentials_file"),
        },
        "azure" if is_path && is_name => {
            let azure = section.section("azure_credentials");
            if !azure.has("storage_account") || !azure.has("storage_key_file") {
                section.error(
                    "azure_credentials",
                    "is incomplete",
                    "set storage_account and storage_key_file",
                );
            }
            let key = password::in_file(&azure, "storage_key_file");
            Store::Azure { container: bucket, account: word(&azure, "storage_account"), key: key? }
        }
        _ => {
            let remedy = "write an absolute path, or s3://, gs:// or azure:// with BUCKET/PATH";
            section.error("destination_path", "is not a valid destination", remedy);
            return None;
        }
    };
    Some((store, path))
}

/// Reads a value that becomes a part of a host name or a path.
fn word(section: &Section<'_>, key: &str) -> String {
    let text: String = section.value(key);
    if !text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        || text.starts_with('.')
    {
        section.error(
            key,
            format!("invalid name `{text}`"),
            "use letters, digits, dashes, underscores and dots",
        );
    }
    text
}

fn s3_key(backup: &Section<'_>) -> Option<(Secret, Secret)> {
    let (section, files) =
        (backup.section("s3_credentials"), ["access_key_id_file", "secret_access_key_file"]);
    let inherits: bool = section.value("inherit_from_iam_role");
    if files.iter().any(|key| section.has(key) == inherits) {
        let remedy = "set either access_key_id_file and secret_access_key_file, or `inherit_from_iam_role: true`";
        backup.error("s3_credentials", "is incomplete or ambiguous", remedy);
    }
    let [id, secret] = files.map(|key| password::in_file(&section, key));
    id.zip(secret)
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
    let time = text.parse::<Timestamp>().ok().and_then(|at| at.as_microsecond().try_into().ok());
    if time.is_none() && text != "latest" {
        section.error(
            "time",
            format!("invalid time `{text}`"),
            "write `latest`, or for example 2030-05-01T02:00:00Z",
        );
    }
    let archive = section.has("archive").then(|| word(&section, "archive"));
    FirstData { archive, target: time.map_or(Target::Latest, Target::Time) }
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
    if backup.host().is_some() && config.tls.is_none() {
        section.error("host", "requires certificates", "set `raft.password` or `tls`");
    }
    let is_directory = matches!(backup.store, Store::Directory { .. });
    let others = [&config.postgresql.data_dir, &config.raft.data_dir];
    if is_directory && others.iter().any(|dir| crate::paths::nested(dir, Path::new(&backup.path))) {
        let what = "overlaps postgresql.data_dir or raft.data_dir";
        section.error(
            "destination_path",
            what,
            "use a separate directory, if possible on another volume",
        );
    }
}
