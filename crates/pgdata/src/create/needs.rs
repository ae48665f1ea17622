//! The values of parameters without which PostgreSQL does not start with the present data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::conf::settings::AT_LEAST;
use crate::data::layout::entries;

/// In a slot's file `state`, the OID of its database follows a header of 16 bytes and the name. It is 0 for a physical slot.
const DATABASE_OID: std::ops::Range<usize> = 80..84;

/// A parameter that cannot have its configured value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    pub name: &'static str,
    pub value: String,
    pub cause: String,
}

/// What the data needs beyond the `configured` parameters. If a file cannot be read, the start reports this.
pub fn unmet(data_dir: &Path, major: u32, configured: &BTreeMap<String, String>) -> Vec<Need> {
    let list = |name| entries(&data_dir.join(name)).unwrap_or_default();
    let mut slots = list("pg_replslot");
    slots.retain(|dir| dir.extension().is_none());
    let is_logical = |dir: &&PathBuf| {
        std::fs::read(dir.join("state"))
            .is_ok_and(|bytes| bytes.get(DATABASE_OID).is_some_and(|oid| oid != [0; 4]))
    };
    let mut needs = Vec::new();
    if !crate::versions::decodes_on_demand(major)
        && !configured.get("wal_level").is_some_and(|level| level.eq_ignore_ascii_case("logical"))
        && let Some(slot) = slots.iter().find(is_logical).and_then(|dir| dir.file_name())
    {
        let cause = format!("it stays `logical` until the slot {} is dropped", slot.display());
        needs.push(Need { name: "wal_level", value: "logical".to_owned(), cause });
    }
    for (name, count, things) in [
        ("max_replication_slots", slots.len(), "slots"),
        ("max_prepared_transactions", list("pg_twophase").len(), "prepared transactions"),
    ] {
        let least =
            AT_LEAST.iter().find(|(known, _)| *known == name).map(|(_, least)| *least as usize);
        let limit = configured.get(name).and_then(|value| value.trim().parse().ok()).max(least);
        if limit.is_some_and(|limit| limit < count) {
            let cause = format!("it is raised to {count}, the number of {things} that exist");
            needs.push(Need { name, value: count.to_string(), cause });
        }
    }
    needs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_not_lowered_below_what_exists() {
        let data = tempfile::tempdir().unwrap();
        let slots = (0..11).map(|nth| format!("pg_replslot/s{nth}"));
        for name in slots.chain(["pg_replslot/s.tmp".into(), "pg_twophase/000002E1".into()]) {
            std::fs::create_dir_all(data.path().join(name)).unwrap();
        }
        let needs = |slots: &str, prepared: &str| {
            let values =
                [("max_replication_slots", slots), ("max_prepared_transactions", prepared)];
            let configured = values.map(|(name, value)| (name.to_owned(), value.to_owned()));
            unmet(data.path(), 15, &configured.into())
                .into_iter()
                .map(|need| need.value)
                .collect::<Vec<_>>()
        };
        assert_eq!(needs("10", "0"), ["11", "1"]);
        assert!(needs("11", "1").is_empty());
    }
}
