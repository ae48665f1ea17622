//! The part of a member's configuration that should be the same on all members.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::cluster::edit::merged;
use crate::schema::error::ConfigError;
use crate::schema::keys;
use crate::sections::Config;
use crate::sources::Sources;
use crate::store_change;

/// The keys and sections that describe one machine, or that only a new cluster reads.
const OF_MACHINE: [&str; 24] = [
    "name",
    "witness",
    "user",
    "raft",
    "tls",
    "tags",
    "bootstrap",
    "backup.bootstrap",
    "vip.interface",
    "restapi.listen",
    "restapi.connect_address",
    "proxy.read_write",
    "proxy.read_only",
    "proxy.any",
    "proxy.agent_check",
    "proxy.threads",
    "postgresql.listen",
    "postgresql.connect_address",
    "postgresql.data_dir",
    "postgresql.bin_dir",
    "postgresql.config_dir",
    "postgresql.adopt_from",
    "postgresql.pgpass",
    "postgresql.proxy_address",
];
/// A new member gets these, but a difference does not matter in a failover.
const HARMLESS: [&str; 9] = [
    "log",
    "backup.port",
    "backup.program",
    "backup.jobs",
    "pgbouncer.addresses",
    "postgresql.basebackup",
    "restapi.certfile",
    "restapi.keyfile",
    "postgresql.authentication.superuser.password",
];

fn is_among(path: &str, list: &[&str]) -> bool {
    list.iter().any(|key| {
        path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

/// The common keys, as this member's files have them now. A password is null, because an administrator may not read it.
///
/// # Errors
/// If a file cannot be read.
pub fn document(config: &Config) -> Result<Value, ConfigError> {
    let mut all = Value::Null;
    let sources = Sources::read(&config.file)?;
    for file in &sources.files {
        let keys = crate::cluster::from_yaml(&file.path, &file.text)?;
        all = if keys.is_object() { merged(all, keys) } else { all };
    }
    store_change::add_to(&mut all, &sources, &config.postgresql.data_dir)?;
    keep_common(&mut all, "");
    Ok(all)
}

fn keep_common(section: &mut Value, prefix: &str) {
    let Value::Object(entries) = section else { return };
    entries.retain(|key, value| {
        let path = format!("{prefix}{key}");
        if keys::is_secret(&path) && !path.starts_with("backup.") {
            *value = Value::Null;
        }
        // Even without any key, this section switches backups on.
        let may_be_empty = path == "backup";
        keep_common(value, &format!("{path}."));
        let is_emptied = !may_be_empty && value.as_object().is_some_and(|keys| keys.is_empty());
        !is_among(&path, &OF_MACHINE) && !is_emptied
    });
}

/// Updates the configuration of a new machine with the [`document`] of a running member. Returns what the operator must complete.
pub fn take_over(own: &mut Value, running: &Value) -> Vec<String> {
    // These would replace the lines that are in force. The parameters can be meant for this machine.
    let parameters = own.get_mut("postgresql").and_then(Value::as_object_mut).and_then(|section| {
        section.retain(|key, _| key != "pg_hba" && key != "pg_ident");
        section.remove("parameters")
    });
    let mut warnings = Vec::new();
    copy(own, running, "", &mut warnings);
    if let Some(parameters) = parameters {
        let common = &mut own["postgresql"]["parameters"];
        *common = merged(common.take(), parameters);
    }
    warnings
}

fn copy(own: &mut Value, running: &Value, prefix: &str, warnings: &mut Vec<String>) {
    let (Value::Object(own), Value::Object(running)) = (own, running) else { return };
    for (key, value) in running.iter().filter(|(_, value)| !value.is_null()) {
        let has_password = own
            .get(key)
            .is_some_and(|role| role.get("password").or(role.get("password_file")).is_some());
        if value.get("password") == Some(&Value::Null) && !has_password {
            warnings.push(format!("{prefix}{key} has a password, and was not copied; add this section to the new member's file"));
        } else if value.is_object() {
            let section = own.entry(key).or_insert(Value::Null);
            *section = merged(section.take(), serde_json::json!({}));
            copy(section, value, &format!("{prefix}{key}."), warnings);
        } else if own.insert(key.clone(), value.clone()).is_none()
            && let Some(inline) = key.strip_suffix("_file")
        {
            own.remove(inline);
            warnings.push(format!(
                "{prefix}{key} names {value}; copy this file from a running member to the new one"
            ));
        }
    }
}

/// The values in force that can change the cluster's behavior when this member becomes the leader. They contain no secrets.
pub fn values(config: &Config) -> BTreeMap<String, String> {
    let matters = |path: &str| !is_among(path, &OF_MACHINE) && !is_among(path, &HARMLESS);
    let all = config
        .values
        .all_shown()
        .into_iter()
        .filter(|(path, value)| matters(path) && !value.is_empty());
    // The place of a file with a secret says nothing about its contents.
    all.map(|(path, value)| {
        (path.to_owned(), if path.ends_with("_file") { String::new() } else { value })
    })
    .collect()
}

/// The keys in which two results of [`values`] differ. A section that only one of them has is named as a whole.
pub fn differences(
    one: &BTreeMap<String, String>,
    other: &BTreeMap<String, String>,
) -> Vec<String> {
    let name = |path: &String| {
        let section = path.split('.').next().unwrap_or_default();
        let is_in_both =
            [one, other].iter().all(|values| values.keys().any(|path| is_among(path, &[section])));
        if is_in_both { path.clone() } else { section.to_owned() }
    };
    let differing =
        one.keys().chain(other.keys()).filter(|path| one.get(*path) != other.get(*path));
    Vec::from_iter(differing.map(name).collect::<std::collections::BTreeSet<_>>())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_machine_gets_the_common_keys_but_no_password() {
        let mut running = json!({
            "name": "n1", "raft": { "password": "secret" }, "notifications": { "url_file": "/url" }, "backup": {},
            "restapi": { "listen": "n1:1", "authentication": { "username": "ops", "password": "secret" } },
            "postgresql": { "data_dir": "/a", "parameters": { "work_mem": "8MB", "jit": "off" } },
        });
        keep_common(&mut running, "");
        assert!(!running.to_string().contains("secret"), "{running}");
        let mut own = json!({
            "name": "n2", "restapi": { "listen": "n2:1" },
            "postgresql": { "data_dir": "/b", "pg_hba": ["outdated"], "parameters": { "work_mem": "1MB" } },
        });
        let warnings = take_over(&mut own, &running).join("\n");
        let expected = json!({
            "name": "n2", "restapi": { "listen": "n2:1" }, "notifications": { "url_file": "/url" }, "backup": {},
            "postgresql": { "data_dir": "/b", "parameters": { "work_mem": "1MB", "jit": "off" } },
        });
        assert_eq!(own, expected);
        assert!(
            warnings.contains("notifications.url_file")
                && warnings.contains("restapi.authentication"),
            "{warnings}"
        );
    }

    #[test]
    fn a_missing_section_is_one_difference() {
        let one = crate::cluster::values(
            &json!({ "backup": { "host": "n1", "region": "a" }, "vip": { "a": 1, "b": 2 } }),
        );
        let other = crate::cluster::values(&json!({ "backup": { "host": "n2", "region": "a" } }));
        assert_eq!(differences(&one, &other), ["backup.host", "vip"]);
    }
}
