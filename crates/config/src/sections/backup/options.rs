//! `backup.options`: further options of pgBackRest.

use std::collections::BTreeMap;

use crate::schema::reader::Section;
use crate::schema::secret::Secret;

/// The beginnings of the options on which the archive, the retention or a restore depends.
const RESERVED: [&str; 28] = [
    "archive-async",
    "archive-check",
    "archive-copy",
    "archive-mode",
    "archive-push-queue-max",
    "backup-standby",
    "config",
    "db-exclude",
    "db-include",
    "delta",
    "expire-auto",
    "link-",
    "lock-path",
    "log-level-console",
    "log-level-stderr",
    "log-timestamp",
    "pg",
    "recovery-option",
    "repo1-cipher-",
    "repo1-host",
    "repo1-path",
    "repo1-retention-",
    "repo1-type",
    "repo1-s3-bucket",
    "repo1-gcs-bucket",
    "repo1-azure-container",
    "tablespace-map",
    "tls-server-auth",
];

pub(super) fn read(backup: &Section<'_>) -> BTreeMap<String, Secret> {
    let section = backup.section("options");
    let mut options = BTreeMap::new();
    for entry in section.entries {
        let key = entry.key.as_str();
        // The name of a variable cannot contain a dash.
        let name = key.replace('_', "-").replacen("repo-", "repo1-", 1);
        let value = match section.single(key, &entry.node).unwrap_or_default().as_str() {
            "true" | "on" => "y".to_owned(),
            "false" | "off" => "n".to_owned(),
            value => section.resolved(key, value).to_owned(),
        };
        let is_name = name.starts_with(|c: char| c.is_ascii_lowercase())
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        let is_other_store = name.starts_with("repo") && !name.starts_with("repo1-");
        if !is_name {
            section.error(key, "is not the name of an option", "write it as in pgbackrest.conf");
        } else if name == "repo1-target-time" {
            // pgBackRest has no option with this name, so version 0.4.0 has passed it on without an effect.
            section.warn(
                key,
                "has no effect",
                "remove it; to read a bucket as it was at that time, use `--store-as-of`",
            );
        } else if is_other_store || RESERVED.iter().any(|prefix| name.starts_with(prefix)) {
            section.error(key, "is controlled by Howdah", "remove it");
        } else if value.is_empty() || value.contains(char::is_control) || value.trim() != value {
            section.error(key, "has no valid value", "write one line, without outer spaces");
        } else {
            options.insert(name, Secret::new(value));
        }
    }
    options
}
