//! The permanent replication slots in `bootstrap.dcs.slots`.

use std::collections::BTreeMap;

use howdah_core::cluster::settings::PermanentSlot;
use howdah_pgdata::slots::is_free_name;

use crate::schema::reader::Section;
use crate::schema::value::{Entry, Node, Value};

pub(super) fn read(dcs: &Section<'_>) -> BTreeMap<String, PermanentSlot> {
    let mut slots = BTreeMap::new();
    let section = dcs.section("slots");
    for entry in section.entries {
        let cluster_type = entry.node.at(&["cluster_type"]).and_then(Node::text);
        match slot(entry) {
            // Nothing would use it, so it would only retain WAL.
            Ok(PermanentSlot::Physical) if cluster_type.as_deref() == Some("standby") => {
                let what = "has no effect, because a standby cluster has no permanent slots";
                section.report.not_needed(
                    &entry.place,
                    &section.path(&entry.key),
                    what,
                    "remove it",
                );
            }
            Ok(slot) => drop(slots.insert(entry.key.clone(), slot)),
            Err((what, remedy)) => {
                section.report.fail_check(&entry.place, &section.path(&entry.key), what, remedy);
            }
        }
    }
    slots
}

fn slot(entry: &Entry) -> Result<PermanentSlot, (&'static str, &'static str)> {
    if !is_free_name(&entry.key) {
        let remedy =
            "use at most 63 lower-case letters, digits and underscores, not beginning with howdah_";
        return Err(("invalid name of a slot", remedy));
    }
    let known = ["type", "database", "plugin", "cluster_type"];
    if entry.node.entries().iter().any(|field| !known.contains(&field.key.as_str())) {
        return Err(("has an unknown key", "use only type, database and plugin"));
    }
    let field = |name| entry.node.at(&[name]).and_then(Node::text);
    let kind =
        if let Value::Text(text) = &entry.node.value { Some(text.clone()) } else { field("type") };
    match (kind.as_deref(), field("database"), field("plugin")) {
        // In Patroni, any false value stands for a physical slot.
        (None | Some("physical" | "0" | ""), None, None) => Ok(PermanentSlot::Physical),
        (None | Some("logical"), Some(database), Some(plugin)) => {
            Ok(PermanentSlot::Logical { database, plugin })
        }
        _ => Err((
            "is not a valid slot",
            "write `type: physical`, or `type: logical` with database and plugin",
        )),
    }
}
