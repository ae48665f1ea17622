//! A document that replaces the settings gives up a protection, a slot or backups only if it says so.

use howdah_core::Settings;
use serde_json::Value;

use super::edit::{patch_for, steps};
use super::{changes, document};

/// Adds the current value of each key that `wanted` omits, if the change to `new` would be a risk. `new` are the settings
/// that `wanted` gives as it is. Returns these keys.
pub(super) fn keep(wanted: &mut Value, current: &Settings, new: &Settings) -> Vec<String> {
    let present = document(current);
    let mut kept = Vec::new();
    for change in changes(current, new).iter().filter(|change| change.risk().is_some()) {
        if mentions(wanted, &change.key) {
            continue;
        }
        // A slot is one value.
        let is_slot = change.key.starts_with("slots.");
        let key = if is_slot { change.key.trim_end_matches(".type") } else { &change.key };
        let value = steps(key).into_iter().try_fold(&present, |section, step| section.get(step));
        if let Some(value) = value {
            patch_for(wanted, key, value.clone());
            kept.push(key.to_owned());
        }
    }
    kept
}

/// Whether the document has this key, or something else in the place of its section, such as `null`.
pub(super) fn mentions(document: &Value, key: &str) -> bool {
    let mut at = document;
    for step in steps(key) {
        let Value::Object(section) = at else { return true };
        let Some(value) = section.get(step) else { return false };
        at = value;
    }
    true
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::cluster::{Edit, Edited, edit, from_yaml};

    const PROTECTED: &str = "{synchronous_mode: on, synchronous_mode_strict: true, synchronous_node_count: 2, \
        maximum_lag_on_failover: 0, slots: {cdc: {database: shop, plugin: pgoutput}, barman: {type: physical}}, \
        backup: {retention_policy: 365d, schedule: '0 * * * *', drill: '0 5 * * 0'}, \
        postgresql: {pg_hba: [hostssl shop app all cert], parameters: {wal_level: logical, archive_mode: on, \
        archive_command: 'push %p', synchronous_commit: remote_apply, max_slot_wal_keep_size: -1, \
        max_prepared_transactions: 5, track_commit_timestamp: on, work_mem: 4MB}}}";

    fn replaced(current: &Settings, text: &str) -> Edited {
        edit(current, Edit::Replace(from_yaml(Path::new("f"), text).unwrap()), None).unwrap()
    }

    fn changed_keys(text: &str) -> Vec<String> {
        let current = replaced(&Settings::default(), PROTECTED).settings;
        let new = replaced(&current, text).settings;
        changes(&current, &new).into_iter().map(|change| change.key).collect()
    }

    #[test]
    fn an_omission_resets_only_what_is_harmless() {
        let harmless = ["postgresql.parameters.work_mem", "synchronous_mode"];
        for text in [
            "ttl: 5",
            "{slots: {}, backup: {}}",
            "slots:\n  cdc:\n  #  database: shop\n  barman:\n",
        ] {
            assert_eq!(changed_keys(text), harmless, "{text}");
        }
        let current = replaced(&Settings::default(), PROTECTED).settings;
        let warnings = replaced(&current, "ttl: 5").warnings;
        let of_slot = warnings.iter().find(|warning| warning.key == "slots.cdc").unwrap();
        assert!(of_slot.remedy.contains("null"), "{of_slot:?}");
    }

    #[test]
    fn null_and_another_value_are_no_omissions() {
        for (text, key) in [
            ("slots: {barman: null}", "slots.barman.type"),
            ("slots: {cdc: {type: physical}}", "slots.cdc.type"),
            ("backup: {retention_policy: null}", "backup.retention_policy"),
            ("synchronous_mode_strict: null", "synchronous_mode_strict"),
            ("synchronous_node_count: 1", "synchronous_node_count"),
            (
                "postgresql: {parameters: {archive_command: null}}",
                "postgresql.parameters.archive_command",
            ),
        ] {
            let keys = changed_keys(text);
            assert!(keys.iter().any(|changed| changed == key), "{text}: {keys:?}");
        }
    }
}
