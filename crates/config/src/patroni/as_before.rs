//! Adds and removes keys so that the result has the effect that the original had in Patroni.

use howdah_pgdata::conf::running::Running;

use super::text_node;
use crate::check::takeover;
use crate::check::takeover::parameters::Cause;
use crate::schema::error::Finding;
use crate::schema::keys::patroni::ONLY_CLUSTER_WIDE;
use crate::schema::reader::{Effect, Report};
use crate::schema::secret::shown_parameter;
use crate::schema::value::{Node, Place, Value};
use crate::sections::Config;
use crate::sections::rest::PATRONI_VERSION;

const SOCKETS: &str = "unix_socket_directories";

/// Howdah would apply these.
pub(super) fn remove_ignored(root: &mut Node, report: &Report) {
    let entries = root
        .at(&["postgresql", "parameters"])
        .map(|node| node.entries().to_vec())
        .unwrap_or_default();
    for entry in entries
        .iter()
        .filter(|entry| ONLY_CLUSTER_WIDE.contains(&entry.key.to_ascii_lowercase().as_str()))
    {
        root.remove(&["postgresql", "parameters", &entry.key]);
        let key = format!("postgresql.parameters.{}", entry.key);
        let what = "must be the same on all members";
        report.tolerated(
            &entry.place,
            &key,
            (what, Effect::Ignored),
            "to apply it, move it below `bootstrap.dcs`",
        );
    }
}

/// The members' slots have other names in Howdah.
pub(super) fn remove_awaited_slots(root: &mut Node, config: &Config, report: &Report) {
    let path = ["bootstrap", "dcs", "postgresql", "parameters", takeover::AWAITED_SLOTS];
    for path in [&path[..], &path[2..]] {
        let is_void = |node: &&Node| {
            node.text().is_some_and(|text| takeover::awaits_unused_slot(config, &text))
        };
        if let Some(place) = root.at(path).filter(is_void).map(|node| node.place.clone()) {
            root.remove(path);
            let what = "is left out, because it names the slots of Patroni's members";
            report.warn(
                &place,
                &path.join("."),
                what,
                "with synchronous_mode, Howdah maintains it",
            );
        }
    }
}

/// Returns the remarks on what was added.
pub(super) fn add(root: &mut Node, config: &Config, running: Option<&Running>) -> Vec<String> {
    let mut remarks = Vec::new();
    let mut add = |key: &str, value: Value, why: &str| {
        if !root.has(key) {
            root.set_default(key, value, &Place::Whole);
            remarks.push(format!("{key}: {why}"));
        }
    };
    add("restapi.anonymous", "questions".into(), "GET requests need no credentials");
    add("restapi.patroni_version", PATRONI_VERSION.into(), "monitoring programs read it");
    match running {
        _ if config.parameters().contains_key(SOCKETS) => {}
        Some(running) if !takeover::lost_sockets(config, running).is_empty() => {
            let dirs = running.value(SOCKETS).unwrap_or_default();
            add(
                &format!("postgresql.parameters.{SOCKETS}"),
                dirs.into(),
                "the server has its socket there",
            );
        }
        _ => add(
            "postgresql.system_socket",
            Value::Bool(running.is_none()),
            "whether psql finds the socket without -h",
        ),
    }
    let differences =
        running.into_iter().flat_map(|running| takeover::parameters::differences(config, running));
    let mut kept = Vec::new();
    for it in differences.filter(|difference| difference.cause == Cause::Omitted) {
        // The other members can have other values in their files.
        let is_common = it.now.source == "default" || ONLY_CLUSTER_WIDE.contains(&it.name);
        let path = ["bootstrap", "dcs", "postgresql", "parameters", it.name];
        root.put(&path[if is_common { 0 } else { 2 }..], text_node(&it.now.value));
        kept.push(format!("{} = '{}'", it.name, shown_parameter(it.name, &it.now.value)));
    }
    remarks.extend((!kept.is_empty()).then(|| {
        format!("the server's values in the place of Howdah's defaults: {}", kept.join(", "))
    }));
    remarks
}

/// What clients of REST can no longer do.
pub(super) fn of_rest(config: &Config) -> Vec<Finding> {
    let rest = &config.restapi;
    let has_certificates = rest.certificates.as_ref().is_some_and(|files| files.clients.is_some());
    let has_credentials = rest.authentication.is_some() || has_certificates;
    let all = [
        (
            !has_credentials,
            "commands, such as POST /switchover, need credentials",
            "use the command `howdah`, or a token",
        ),
        (
            !rest.is_encrypted(),
            "passwords and tokens from other machines need TLS",
            "set `restapi.tls: true` if a program sends them",
        ),
        (
            has_credentials,
            "PATCH and PUT /config need the role admin",
            "use `howdah edit-config`, or a token with this role",
        ),
    ];
    let applying = all.into_iter().filter(|(applies, ..)| *applies && !config.insecure);
    applying.map(|(_, what, remedy)| config.warning("restapi", what, remedy)).collect()
}
