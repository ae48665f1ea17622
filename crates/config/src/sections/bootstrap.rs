//! The section `bootstrap`: settings for a new cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::cluster::settings::NotStrict;
use howdah_core::cluster::sync::Mode;
use howdah_core::ids::millis;
use howdah_core::{Profile, Settings, Timings};
use howdah_pgdata::create::initdb::FirstContents;

use super::{document, hba, options, slots};
use crate::schema::reader::{self, Section, boolean};
use crate::schema::{parameters, units};
use crate::sections::postgresql::PostgresqlConfig;

/// Maximum size of the cluster-wide settings, as JSON. They must fit into one command of the replicated log.
const MAX_SETTINGS_BYTES: usize = howdah_core::options::raft::MAX_COMMAND_BYTES - 1024;

/// Settings for a new cluster.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    pub settings: Settings,
    /// Arguments for initdb, for example `--encoding=UTF8`.
    pub initdb: Vec<String>,
    pub first_contents: FirstContents,
    /// The HBA lines in `settings` are from `bootstrap.dcs`, so they also apply to existing data.
    pub has_dcs_hba: bool,
    /// The section `bootstrap.dcs` exists. A member that joins a cluster does not need it.
    pub has_dcs: bool,
    /// The keys of `bootstrap.dcs` that the configuration sets.
    pub dcs_keys: BTreeSet<String>,
}

/// Also sets what this section says about the local PostgreSQL in `pg`.
pub(super) fn read(
    top: &Section<'_>,
    profile: Profile,
    pg: &mut PostgresqlConfig,
) -> BootstrapConfig {
    let section = top.section("bootstrap");
    let mut settings = read_settings(&section.section("dcs"), profile);
    if top.section("backup").section("bootstrap").value::<bool>("follow") {
        settings.standby_cluster.get_or_insert_default();
    }
    let (initdb, wal_dir) = options::initdb(&section);
    pg.wal_dir = pg.wal_dir.take().or(wal_dir);
    let lines = hba::lines(&section, "pg_hba");
    let has_dcs_hba = !settings.pg_hba.is_empty();
    if !has_dcs_hba {
        settings.pg_hba = lines;
    } else if !lines.is_empty() {
        let what = "has no effect, because `bootstrap.dcs.postgresql.pg_hba` replaces it";
        section.warn("pg_hba", what, "write all lines into one list");
    }
    for lists in [&section, &section.section("dcs").section("postgresql")] {
        lists.resolved("pg_hba", settings.pg_hba.join("\n"));
    }
    check_size(&section, &settings);
    warn_about_weak_commits(&top.section("postgresql"), &pg.parameters, settings.synchronous_mode);
    let database = section.text("database");
    if database.as_ref().is_some_and(|name| !(1..=63).contains(&name.len()) || name.contains('\0'))
    {
        section.error("database", "is not a valid name", "use 1 to 63 bytes");
    }
    let first_contents = FirstContents { database, scripts: section.get("init_dir") };
    let has_dcs = section.has("dcs");
    let dcs_keys = keys_set(&section.section("dcs"), &settings);
    BootstrapConfig { settings, initdb, first_contents, has_dcs_hba, has_dcs, dcs_keys }
}

/// A key is set if it is written, or if its value is not the default, which covers the other spellings of a key.
fn keys_set(dcs: &Section<'_>, settings: &Settings) -> BTreeSet<String> {
    let defaults = reader::defaults(|top| {
        read_settings(&top.section("bootstrap").section("dcs"), settings.profile)
    });
    let defaults = document::values(&document::shown(&defaults));
    let is_written = |key: &str| match key.split_once('.') {
        Some((section, key)) => dcs.section(section).has(key),
        None => dcs.has(key),
    };
    let own = document::values(&document::shown(settings)).into_iter();
    own.filter(|(key, value)| defaults.get(key) != Some(value) || is_written(key))
        .map(|(key, _)| key)
        .collect()
}

pub(crate) fn check_size(bootstrap: &Section<'_>, settings: &Settings) {
    let size = serde_json::to_string(settings).map_or(0, |text| text.len());
    if size > MAX_SETTINGS_BYTES {
        let what = format!("has {size} bytes, but the limit is {MAX_SETTINGS_BYTES}");
        bootstrap.error("dcs", what, "write long lists below `postgresql.pg_hba` on each member");
    }
}

impl BootstrapConfig {
    /// Whether the configuration contains cluster-wide settings.
    pub fn has_settings(&self) -> bool {
        self.has_dcs || !self.settings.pg_hba.is_empty()
    }

    /// Returns the keys whose values have no effect, because the existing cluster has other ones. `cluster` is the
    /// document of `GET /config`.
    pub fn ignored_keys(&self, cluster: &serde_json::Value) -> Vec<String> {
        const HBA: &str = "bootstrap.dcs.postgresql.pg_hba";
        let own = document::shown(&self.settings);
        let differing = document::differing_keys(&own, cluster).into_iter();
        let set = differing.filter(|key| self.dcs_keys.contains(key));
        let keys = set.map(|key| format!("bootstrap.dcs.{key}"));
        let is_short_key = !self.has_dcs_hba && !self.settings.pg_hba.is_empty();
        let written = |key: String| {
            if key == HBA && is_short_key { "bootstrap.pg_hba".to_owned() } else { key }
        };
        keys.map(written).collect()
    }

    /// The [ignored keys](Self::ignored_keys) that someone has edited in the file. A value that the cluster once had, and
    /// that is the same as `at_start`, has only been outdated by `howdah edit-config`.
    pub fn ignored_edits(&self, at_start: &Self, state: &howdah_core::ClusterState) -> Vec<String> {
        let differing = |settings: &Settings| self.ignored_keys(&document::shown(settings));
        let edited = differing(&at_start.settings);
        let mut keys = differing(&state.settings);
        for version in &state.settings_history.versions {
            let ignored_then = differing(&version.settings);
            keys.retain(|key| edited.contains(key) || ignored_then.contains(key));
        }
        keys
    }
}

pub(crate) fn read_settings(dcs: &Section<'_>, profile: Profile) -> Settings {
    const SYNC_LAG: &str = "maximum_lag_on_syncnode";
    let postgresql = dcs.section("postgresql");
    let ttl = dcs.get("ttl").unwrap_or(profile.ttl());
    dcs.resolved("ttl", units::written(ttl));
    // As in Patroni, -1 means that any lag is accepted.
    let limits_sync_lag = dcs.value::<String>(SYNC_LAG).trim() != "-1";
    let synchronous_mode = match dcs.value::<String>("synchronous_mode").as_str() {
        "off" => Mode::Off,
        "on" => Mode::On,
        _ => Mode::Quorum,
    };
    let strict: Option<bool> = dcs.get("synchronous_mode_strict");
    let settings = Settings {
        ttl_ms: millis(ttl),
        profile,
        maximum_lag_on_failover_bytes: dcs.value("maximum_lag_on_failover"),
        primary_start_timeout_ms: millis(dcs.value("primary_start_timeout")),
        failover_delay: howdah_core::FailoverDelay { ms: millis(dcs.value("failover_delay")) },
        failover_after: howdah_core::FailoverAfter {
            ms: time_or_off(dcs, "failover_after", (howdah_core::FAILOVER_AFTER_MIN, HOUR))
                .map(millis),
        },
        failback_after: howdah_core::cluster::settings::FailbackAfter {
            ms: time_or_off(dcs, "failback_after", (FAILBACK_MIN, HOUR * 24 * 7)).map_or(0, millis),
        },
        use_pg_rewind: postgresql.value("use_pg_rewind"),
        use_slots: postgresql.value("use_slots"),
        parameters: parameters::read(&postgresql.section("parameters")),
        pg_hba: hba::lines(&postgresql, "pg_hba"),
        synchronous_mode,
        is_off_written: synchronous_mode == Mode::Off,
        synchronous_mode_strict: strict == Some(true),
        not_strict: match strict {
            None => NotStrict::Unset,
            Some(false) => NotStrict::Written,
            Some(true) => NotStrict::default(),
        },
        synchronous_node_count: dcs.value("synchronous_node_count"),
        maximum_lag_on_syncnode_bytes: limits_sync_lag.then(|| dcs.size(SYNC_LAG)).flatten(),
        asynchronous_subscriptions: Some(
            dcs.list(document::SUBSCRIPTIONS).into_iter().map(|(name, _)| name).collect(),
        ),
        inherits_subscriptions: false,
        slots: slots::read(dcs),
        backup: crate::sections::backup::read_cluster_wide(dcs),
        standby_cluster: crate::sections::standby_cluster::read(dcs),
    };
    check_settings(dcs, &postgresql, &settings);
    settings
}

const HOUR: Duration = Duration::from_secs(3600);
const FAILBACK_MIN: Duration = Duration::from_secs(10);

/// Zero stands for `off`.
fn time_or_off(
    dcs: &Section<'_>,
    key: &'static str,
    (least, most): (Duration, Duration),
) -> Option<Duration> {
    let text = dcs.get::<String>(key)?;
    if ["off", "false", "no", "0"].contains(&text.trim().to_ascii_lowercase().as_str()) {
        return Some(Duration::ZERO);
    }
    dcs.get_as(key, crate::schema::keys::Kind::Millis(millis(least), millis(most)))
}

fn check_settings(dcs: &Section<'_>, postgresql: &Section<'_>, settings: &Settings) {
    if let Err(error) = Timings::for_profile(settings.profile, settings.ttl()) {
        let remedy = "the default is 5 s with `profile: default`, and 2 s with `profile: fast`";
        dcs.error("ttl", error.to_string(), remedy);
    } else if settings.ttl() > Duration::from_secs(15) {
        let ttl = units::show(settings.ttl());
        let what = format!("a failover begins only {ttl} after the leader's last renewal");
        dcs.warn("ttl", what, "the default, 5, is sufficient for most networks");
    }
    if settings.failover_after.ms > Some(0) && settings.failover_after().is_none() {
        let what = "has no effect, because it is not shorter than ttl, or failover_delay is set";
        dcs.warn("failover_after", what, "shorten it, or remove one of the keys");
    }
    if settings.synchronous_mode_strict && settings.synchronous_mode == Mode::Off {
        let what = "has no effect without synchronous_mode";
        dcs.warn("synchronous_mode_strict", what, "set synchronous_mode to on or quorum");
    }
    if !settings.use_slots && settings.has_slots() {
        let what = "has no effect, because commits wait for several standbys";
        postgresql.warn("use_slots", what, "remove it, or set synchronous_node_count to 1");
    }
    warn_about_weak_commits(postgresql, &settings.parameters, settings.synchronous_mode);
}

fn warn_about_weak_commits(
    postgresql: &Section<'_>,
    parameters: &BTreeMap<String, String>,
    mode: Mode,
) {
    if mode != Mode::Off && has_weak_commits(parameters) {
        let what = "is raised to `on` with synchronous_mode, because a failover could lose commits";
        let remedy = "write on or remote_apply, or accept that loss with `synchronous_mode: off`";
        postgresql.section("parameters").warn("synchronous_commit", what, remedy);
    }
}

/// Whether these parameters let commits return before a standby has flushed them.
pub(crate) fn has_weak_commits(parameters: &BTreeMap<String, String>) -> bool {
    parameters.get("synchronous_commit").is_some_and(|value| {
        boolean(value) != Some(true) && !value.eq_ignore_ascii_case("remote_apply")
    })
}
