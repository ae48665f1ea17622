//! The changes of settings that lower safety, or that destroy something. A document cannot cause them by omitting a key.

use super::Change;

impl Change {
    /// What this change costs; `None` if it is harmless.
    pub fn risk(&self) -> Option<String> {
        let key = self.key.as_str();
        let old = self.old.as_deref();
        let new = self.new.as_deref();
        let number = |value: Option<&str>| value?.parse::<f64>().ok();
        let is_off = |value: Option<&str>| {
            value.is_some_and(|value| crate::schema::reader::boolean(value) == Some(false))
        };
        let stops =
            new.is_none_or(|schedule| schedule.is_empty() || schedule == "never") || is_off(new);
        let trusts = |lines: Option<&str>| {
            let lines = lines.unwrap_or_default().lines().filter(|line| line.starts_with("host"));
            lines.filter(|line| line.split_whitespace().skip(4).any(|word| word == "trust")).count()
        };
        if let Some(slot) = key.strip_prefix("slots.").and_then(|rest| rest.strip_suffix(".type")) {
            return old.is_some().then(|| {
                format!("the slot {slot} is dropped, and its consumer loses its position")
            });
        }
        let what = match key.trim_start_matches("postgresql.").trim_start_matches("parameters.") {
            "synchronous_mode" if is_off(new) => "a failover can lose acknowledged commits",
            "synchronous_mode_strict" if is_off(new) => {
                "commits continue without a synchronous standby"
            }
            "synchronous_mode_strict" if old == Some("true") => {
                "with fewer than two standbys, commits continue without a synchronous one"
            }
            "synchronous_node_count" if number(new) < number(old) => {
                "fewer standbys have each commit"
            }
            "maximum_lag_on_failover" if number(new) > number(old) => {
                "a failover can lose more commits"
            }
            "synchronous_commit" if is_off(new) || new == Some("local") => {
                "a crash or a failover can lose commits"
            }
            "synchronous_commit" if old == Some("remote_apply") => {
                "a reader on a synchronous standby may not see its own commit"
            }
            "wal_level" if old.is_some_and(|level| level.eq_ignore_ascii_case("logical")) => {
                "logical replication stops"
            }
            "asynchronous_subscriptions"
                if new.map(|names| names.lines().count())
                    > old.map(|names| names.lines().count()) =>
            {
                "a failover can lose rows that these subscriptions have received"
            }
            "use_slots" if is_off(new) => "a standby that falls behind needs a new copy",
            "archive_mode" | "archive_command" | "archive_library" if stops && old.is_some() => {
                "WAL may no longer be archived"
            }
            "backup.drill" if stops && old.is_some_and(|schedule| schedule != "never") => {
                "backups may no longer be tested"
            }
            "backup.schedule" | "backup.full_schedule"
                if stops && old.is_some_and(|schedule| schedule != "never") =>
            {
                "scheduled backups may stop"
            }
            "backup.retention_policy" if old.is_some() => "backups may be removed earlier",
            "pg_hba" if trusts(new) > trusts(old) => "clients can log in without a password",
            name if new.is_none() && !is_off(old) => risk_of_removal(name)?,
            _ => return None,
        };
        Some(format!("{key}: {what}"))
    }
}

fn risk_of_removal(name: &str) -> Option<&'static str> {
    Some(match name {
        "max_slot_wal_keep_size" | "wal_keep_size" | "max_replication_slots" => {
            "the consumer of a slot may lose its position"
        }
        "max_prepared_transactions" => {
            "PostgreSQL does not start while a prepared transaction exists"
        }
        "track_commit_timestamp" => "the times of all commits are removed",
        "pg_hba" => "the default lines decide who can log in",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use howdah_core::Settings;

    use crate::cluster::{Edit, changes, edit, from_yaml};

    fn risks(old: &str, new: &str) -> Vec<String> {
        let [old, new] = [old, new].map(|text| {
            let document = from_yaml(Path::new("f"), text).unwrap();
            edit(&Settings::default(), Edit::Replace(document), None).unwrap().settings
        });
        changes(&old, &new).iter().filter_map(super::Change::risk).collect()
    }

    #[test]
    fn weaker_values_are_risks_and_stronger_ones_are_not() {
        let safe = "{synchronous_mode: quorum, synchronous_mode_strict: true, synchronous_node_count: 2, \
                    slots: {cdc: {type: physical}}}";
        let expected = [
            "the slot cdc is dropped, and its consumer loses its position",
            "synchronous_mode: a failover can lose acknowledged commits",
            "synchronous_mode_strict: commits continue without a synchronous standby",
            "synchronous_node_count: fewer standbys have each commit",
        ];
        let weak = "{synchronous_mode: off, synchronous_mode_strict: false}";
        assert_eq!(risks(safe, weak), expected);
        assert!(risks(weak, safe).is_empty());
        let open = risks("ttl: 6", "postgresql: {pg_hba: [host all all all trust]}");
        assert_eq!(open, ["postgresql.pg_hba: clients can log in without a password"]);
    }
}
