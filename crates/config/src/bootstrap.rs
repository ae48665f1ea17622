//! The section `bootstrap`: settings for a new cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::sync::choose::Mode;
use howdah_core::{Profile, Settings, Timings};

use super::reader::{Section, boolean};
use super::{
    BootstrapConfig, PostgresqlConfig, cluster, hba, hooks, options, parameters, slots, units,
};

/// Maximum size of the cluster-wide settings, as JSON. They must fit into one command of the replicated log.
const MAX_SETTINGS_BYTES: usize = howdah_consensus::MAX_COMMAND_BYTES - 1024;

/// Also sets what this section says about the local PostgreSQL in `pg`.
pub(super) fn read(
    top: &Section<'_>,
    profile: Profile,
    pg: &mut PostgresqlConfig,
) -> BootstrapConfig {
    let ttl_ms = millis(profile.ttl());
    let mut settings = Settings { ttl_ms, profile, ..Settings::default() };
    let mut initdb = vec!["--encoding=UTF8".to_owned(), "--data-checksums".to_owned()];
    let Some(section) = top.section("bootstrap") else {
        return BootstrapConfig { settings, initdb, has_dcs_hba: false, has_dcs: false };
    };
    let has_dcs = section.take("dcs").is_some();
    if let Some(dcs) = section.section("dcs") {
        read_settings(dcs, &mut settings);
    }
    if let Some((arguments, wal_dir)) = options::initdb(&section) {
        (initdb, pg.wal_dir) = (arguments, pg.wal_dir.take().or(wal_dir));
    }
    pg.hooks.post_bootstrap = hooks::script(&section, "post_bootstrap");
    let lines = hba::lines(&section, "pg_hba");
    let has_dcs_hba = !settings.pg_hba.is_empty();
    if !has_dcs_hba {
        settings.pg_hba = lines;
    } else if !lines.is_empty() {
        let what = "has no effect, because `bootstrap.dcs.postgresql.pg_hba` replaces it";
        section.warn("pg_hba", what, "write all lines into one list");
    }
    check_size(&section, &settings);
    if let Some(own) = top.section("postgresql") {
        warn_about_weak_commits(&own, &pg.parameters, settings.synchronous_mode);
    }
    pg.hooks.bootstrap = crate::methods::of_bootstrap(&section);
    section.finish();
    BootstrapConfig { settings, initdb, has_dcs_hba, has_dcs }
}

pub(super) fn check_size(bootstrap: &Section<'_>, settings: &Settings) {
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
        let own = cluster::shown(&self.settings);
        let differing = cluster::differing_keys(&own, cluster).into_iter();
        let mut keys: Vec<String> = differing.map(|key| format!("bootstrap.dcs.{key}")).collect();
        // Maintenance mode is in the document, but is not a setting.
        keys.retain(|key| key != "bootstrap.dcs.pause");
        keys.retain(|key| self.has_dcs || (key == HBA && self.has_settings()));
        let is_short_key = !self.has_dcs_hba && !self.settings.pg_hba.is_empty();
        let written = |key: String| {
            if key == HBA && is_short_key { "bootstrap.pg_hba".to_owned() } else { key }
        };
        keys.into_iter().map(written).collect()
    }
}

pub(super) fn read_settings(dcs: Section<'_>, settings: &mut Settings) {
    if let Some(ttl) = dcs.duration("ttl") {
        settings.ttl_ms = millis(ttl);
    }
    if let Err(error) = Timings::for_profile(settings.profile, settings.ttl()) {
        let remedy = "the default is 5 s with `profile: default`, and 2 s with `profile: fast`";
        dcs.error("ttl", error.to_string(), remedy);
    } else if settings.ttl() > Duration::from_secs(15) {
        let what = format!(
            "a failover begins only {} after the leader's last renewal",
            units::show(settings.ttl())
        );
        dcs.warn("ttl", what, "the default, 5, is sufficient for most networks");
    }
    if let Some(bytes) = dcs.bytes("maximum_lag_on_failover") {
        settings.maximum_lag_on_failover_bytes = bytes;
    }
    for key in ["master_start_timeout", "primary_start_timeout"] {
        if let Some(limit) = dcs.duration(key) {
            settings.primary_start_timeout_ms = millis(limit);
        }
    }
    if dcs.take("master_start_timeout").is_some() {
        dcs.warn("master_start_timeout", "is a deprecated name", "write `primary_start_timeout`");
    }
    read_sync(&dcs, settings);
    settings.slots = slots::read(&dcs);
    if let Some(section) = dcs.section("postgresql") {
        settings.use_pg_rewind = section.boolean("use_pg_rewind").unwrap_or(settings.use_pg_rewind);
        settings.use_slots = section.boolean("use_slots").unwrap_or(settings.use_slots);
        if !settings.use_slots && settings.has_slots() {
            let what = "has no effect, because commits wait for several standbys";
            section.warn("use_slots", what, "remove it, or set synchronous_node_count to 1");
        }
        settings.parameters = parameters::read(section.section("parameters"));
        warn_about_weak_commits(&section, &settings.parameters, settings.synchronous_mode);
        settings.pg_hba = hba::lines(&section, "pg_hba");
        section.finish();
    }
    dcs.finish();
}

fn warn_about_weak_commits(
    postgresql: &Section<'_>,
    parameters: &BTreeMap<String, String>,
    mode: Mode,
) {
    const NAME: &str = "synchronous_commit";
    let is_weak = |value: &String| {
        boolean(value) != Some(true) && !value.eq_ignore_ascii_case("remote_apply")
    };
    if mode != Mode::Off && parameters.get(NAME).is_some_and(is_weak) {
        let (place, key) = (postgresql.place_of("parameters", NAME), postgresql.path("parameters"));
        let what = "is raised to `on` with synchronous_mode, because a failover could lose commits";
        postgresql.report.warn(&place, &format!("{key}.{NAME}"), what, "write on or remote_apply");
    }
}

/// Reads the keys for synchronous replication, which have Patroni's names.
fn read_sync(dcs: &Section<'_>, settings: &mut Settings) {
    if let Some(text) = dcs.text("synchronous_mode") {
        match (text.as_str(), boolean(&text)) {
            ("quorum", _) => settings.synchronous_mode = Mode::Quorum,
            (_, Some(true)) => settings.synchronous_mode = Mode::On,
            (_, Some(false)) => settings.synchronous_mode = Mode::Off,
            _ => {
                let what = format!("invalid mode `{text}`");
                dcs.error("synchronous_mode", what, "write off, on or quorum");
            }
        }
    }
    if let Some(strict) = dcs.boolean("synchronous_mode_strict") {
        settings.synchronous_mode_strict = strict;
        if strict && settings.synchronous_mode == Mode::Off {
            let what = "has no effect without synchronous_mode";
            dcs.warn("synchronous_mode_strict", what, "set synchronous_mode to on or quorum");
        }
    }
    if let Some(count) = dcs.integer("synchronous_node_count") {
        match u32::try_from(count) {
            Ok(count @ 1..) => settings.synchronous_node_count = count,
            _ => {
                let what = format!("{count} is out of range");
                dcs.error(
                    "synchronous_node_count",
                    what,
                    "write 1 or more; for asynchronous replication, set synchronous_mode to off",
                );
            }
        }
    }
    // As in Patroni, -1 means that any lag is accepted.
    if dcs.text("maximum_lag_on_syncnode").is_some_and(|text| text.trim() != "-1") {
        settings.maximum_lag_on_syncnode_bytes = dcs.bytes("maximum_lag_on_syncnode");
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
