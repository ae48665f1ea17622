//! The parameters whose values change in a takeover.

use std::collections::BTreeMap;

use howdah_pgdata::conf::running::{Parameter, Running};
use howdah_pgdata::conf::settings::{AT_LEAST, PgSettings, SetBy, planned, replaces_tls};
use howdah_pgdata::{install, versions};

use crate::schema::error::Finding;
use crate::schema::parameters::{is_same, is_settable};
use crate::schema::secret::shown_parameter;
use crate::sections::Config;

/// These name Howdah's own files, or depend on the role of the server. Sockets and access rules are compared separately.
const MANAGED: [&str; 10] = [
    "config_file",
    "data_directory",
    "hba_file",
    "ident_file",
    "primary_conninfo",
    "primary_slot_name",
    "recovery_target_timeline",
    "restore_command",
    "synchronous_standby_names",
    "unix_socket_directories",
];
/// A quick failover needs Howdah's values of these.
const FOR_FAILOVER: [&str; 5] = [
    "hot_standby_feedback",
    "recovery_init_sync_method",
    "sync_replication_slots",
    "wal_receiver_status_interval",
    "wal_receiver_timeout",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The configuration or a file of the server has the new value.
    Requested,
    /// The configuration could keep the old value, but does not mention the parameter.
    Omitted,
    /// Howdah needs the new value.
    Howdah,
}

pub(crate) struct Difference<'a> {
    pub name: &'a str,
    pub now: &'a Parameter,
    new: String,
    pub cause: Cause,
}

/// The values that Howdah would write.
fn written(config: &Config) -> BTreeMap<String, (String, SetBy)> {
    let pg = &config.postgresql;
    let cluster = &config.bootstrap.settings;
    let settings = PgSettings {
        listen: pg.listen_hosts.join(","),
        port: pg.port,
        cluster_name: config.scope.clone(),
        major: install::data_major(&pg.data_dir).unwrap_or(versions::NEWEST),
        parameters: config.parameters(),
        tls: config.postgres_tls().cloned(),
        synchronous: cluster.synchronous_mode != howdah_core::cluster::sync::Mode::Off,
        ..PgSettings::default()
    };
    let mut all = planned(&settings).unwrap_or_default();
    let has_slots = cluster.has_logical_slots();
    for (name, value, applies) in [
        (
            "recovery_init_sync_method",
            "syncfs",
            howdah_pgdata::data::layout::supports_syncfs(&pg.data_dir),
        ),
        ("ssl", "on", settings.parameters.iter().any(|(name, value)| replaces_tls(name, value))),
        ("sync_replication_slots", "on", has_slots),
    ] {
        if applies {
            all.entry(name.to_owned()).or_insert((value.to_owned(), SetBy::Default));
        }
    }
    all.extend(
        has_slots.then(|| ("hot_standby_feedback".to_owned(), ("on".to_owned(), SetBy::Howdah))),
    );
    all
}

pub(crate) fn differences<'a>(config: &Config, running: &'a Running) -> Vec<Difference<'a>> {
    let written = written(config);
    let configured = config.parameters();
    let compare = |(name, now): (&'a String, &'a Parameter)| {
        let own = written.get(name).filter(|(_, by)| *by == SetBy::Howdah || !now.is_altered);
        let is_default = now.source == "default" || now.source == "override";
        let otherwise = if is_default { &now.value } else { &now.default };
        let new = own.map(|(value, _)| value).or(now.in_file.as_ref()).unwrap_or(otherwise);
        // PostgreSQL shows some values in another form, or calculates them.
        let is_read =
            now.source != "command line" && !now.is_pending && now.in_file.as_ref() == Some(new);
        let is_hidden = now.value == "(disabled)";
        if is_read
            || is_hidden
            || is_same(name, &now.value, new)
            || MANAGED.contains(&name.as_str())
        {
            return None;
        }
        let cause = match own.map(|(_, by)| *by) {
            _ if configured.get(name).is_some_and(|value| is_same(name, value, new)) => {
                Cause::Requested
            }
            _ if ["port", "listen_addresses"].contains(&name.as_str()) => Cause::Requested,
            None if now.source != "command line" => Cause::Requested,
            by if !configured.contains_key(name) && can_keep(name, now, by, running) => {
                Cause::Omitted
            }
            _ => Cause::Howdah,
        };
        Some(Difference { name, now, new: new.clone(), cause })
    };
    running.parameters.iter().filter_map(compare).collect()
}

fn can_keep(name: &str, now: &Parameter, by: Option<SetBy>, running: &Running) -> bool {
    let is_on = |name| running.value(name) == Some("on");
    match name {
        _ if !is_settable(name) => false,
        _ if name.starts_with("ssl") => is_on("ssl"),
        // Howdah reads the server's log, and nothing else would limit its size.
        _ if name.starts_with("log") && by.is_some() => is_on("logging_collector"),
        _ if let Some((_, least)) = AT_LEAST.iter().find(|(known, _)| *known == name) => {
            now.value.parse().is_ok_and(|number: u32| number > *least)
        }
        "wal_level" => now.value == "logical",
        "synchronous_commit" if now.value == "remote_apply" => true,
        _ => {
            by != Some(SetBy::Howdah) && (now.source != "default" || !FOR_FAILOVER.contains(&name))
        }
    }
}

pub(super) fn findings(config: &Config, running: &Running) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut of_howdah = Vec::new();
    for Difference { name, now, new, cause } in differences(config, running) {
        let [old, new] = [&now.value, &new].map(|value| shown_parameter(name, value));
        let key = format!("postgresql.parameters.{name}");
        let what = format!("changes from `{old}` to `{new}`");
        let remedy = format!("unless this is intended, set it to `{old}`");
        match running.slots.iter().find(|slot| slot.plugin.is_some() && name == "wal_level") {
            Some(slot) => {
                let what = format!("is `{new}`, but the logical slot {} needs `{old}`", slot.name);
                found.push(config.finding(
                    &key,
                    what,
                    format!("set it to `{old}` for all members"),
                ));
            }
            None if cause == Cause::Howdah => of_howdah.push(format!("{name} ({old} -> {new})")),
            None => found.push(config.warning(&key, &what, &remedy)),
        }
    }
    let is_set = |name| running.value(name).is_some_and(|value| !value.is_empty());
    let is_async =
        config.bootstrap.settings.synchronous_mode == howdah_core::cluster::sync::Mode::Off;
    if is_set("synchronous_standby_names") && is_async {
        let what =
            "is off, but the server has synchronous_standby_names, so commits would no longer wait";
        found.push(config.warning("bootstrap.dcs.synchronous_mode", what, "set it to quorum"));
    }
    if is_set("restore_command")
        && !config.parameters().contains_key("restore_command")
        && config.backup.is_none()
    {
        found.push(config.warning(
            "postgresql.parameters.restore_command",
            "the server's value is removed",
            "set it",
        ));
    }
    if !of_howdah.is_empty() {
        let what = format!("Howdah sets {}", of_howdah.join(", "));
        found.push(config.warning(
            "postgresql.parameters",
            &what,
            "docs/coming-from-patroni.md gives the reasons",
        ));
    }
    found
}
