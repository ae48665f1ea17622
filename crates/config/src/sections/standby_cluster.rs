//! The section `bootstrap.dcs.standby_cluster`.

use howdah_core::cluster::standby_cluster::{SourceHost, StandbyCluster};
use howdah_pgdata::conf::settings;
use serde_json::{Value, json};

use crate::schema::addresses::is_host;
use crate::schema::reader::Section;
use crate::sections::Config;

pub const KEY: &str = "standby_cluster";
pub(crate) const PATH: &str = "bootstrap.dcs.standby_cluster";
const DEFAULT_PORT: u16 = 5432;

pub(super) fn read(dcs: &Section<'_>) -> Option<StandbyCluster> {
    let section = dcs.has(KEY).then(|| dcs.section(KEY))?;
    let slot = section.text("primary_slot_name").filter(|name| !name.is_empty());
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if slot.as_ref().is_some_and(|name| name.len() > 63 || !name.chars().all(is_valid)) {
        section.error(
            "primary_slot_name",
            "invalid name of a slot",
            "use at most 63 lower-case letters, digits and underscores",
        );
    }
    let parameter = |name: &str| {
        let value = section
            .text(name)
            .map(|value| value.trim().to_owned())
            .filter(|value| !value.is_empty())?;
        if settings::quote(name, &value).is_err() {
            section.error(
                name,
                "contains a line break, or ends with a backslash",
                "write it on one line",
            );
        }
        Some((name.to_owned(), value))
    };
    let parameters = StandbyCluster::PARAMETERS.into_iter().filter_map(parameter).collect();
    Some(StandbyCluster { hosts: hosts(&section), slot, parameters })
}

/// As in libpq, there is one port for all hosts, or one for each.
fn hosts(section: &Section<'_>) -> Vec<SourceHost> {
    let hosts = section.list("host");
    let ports = section.list("port");
    let ports: Vec<Option<u16>> =
        ports.iter().map(|(text, _)| text.parse().ok().filter(|port| *port > 0)).collect();
    if ports.contains(&None) || ports.len() > 1 && ports.len() != hosts.len() {
        section.error(
            "port",
            "is not a port, or a list with one for each host",
            "write, for example, 5432",
        );
    }
    let host = |(nth, (host, _)): (usize, (String, _))| {
        if !is_host(&host) {
            section.error(
                "host",
                format!("invalid host `{host}`"),
                "write DNS names or IP addresses, and the port in `port`",
            );
        }
        let port = ports.get(nth).or(ports.first()).copied().flatten();
        SourceHost { host, port: port.unwrap_or(DEFAULT_PORT) }
    };
    hosts.into_iter().enumerate().map(host).collect()
}

/// The section as `howdah show-config` prints it. It always has a port, because an empty section would stand for none.
pub(crate) fn document(source: &StandbyCluster) -> Value {
    let list = |part: fn(&SourceHost) -> String| {
        source.hosts.iter().map(part).collect::<Vec<_>>().join(",")
    };
    let mut section = json!(source.parameters);
    let first = source.hosts.first().map_or(DEFAULT_PORT, |host| host.port);
    section["port"] = match source.hosts.iter().all(|host| host.port == first) {
        true => json!(first),
        false => json!(list(|host| host.port.to_string())),
    };
    if !source.hosts.is_empty() {
        section["host"] = json!(list(|host| host.host.clone()));
    }
    if let Some(slot) = &source.slot {
        section["primary_slot_name"] = json!(slot);
    }
    section
}

pub(super) fn check(top: &Section<'_>, config: &Config) {
    let source = config.bootstrap.settings.standby_cluster.as_ref();
    if let Some((key, what, remedy)) = source.and_then(|source| mistake(source, config)) {
        top.error(key, what, remedy);
    }
}

/// The key, the mistake and the remedy, if the member with this configuration could not follow the source.
pub(crate) fn mistake(
    source: &StandbyCluster,
    config: &Config,
) -> Option<(&'static str, &'static str, &'static str)> {
    let follows_archive = config.backup.as_ref().is_some_and(|backup| backup.follows_archive());
    let has_password = config.postgresql.authentication.replication.password.is_some();
    match source.hosts.is_empty() {
        _ if config.is_witness => None,
        true if source.restore_command().is_none() && !follows_archive => {
            Some((PATH, "names no source", "add `host`, or `restore_command`"))
        }
        false if !has_password => Some((
            "postgresql.authentication.replication",
            "needs a password in a standby cluster",
            "write the name and the password of a role that may replicate from the source",
        )),
        _ => None,
    }
}
