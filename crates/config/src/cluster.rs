//! The cluster-wide settings as a document with Patroni's names and units, for `/config`, `show-config` and `edit-config`.

pub(crate) mod edit;
mod overruled;
mod risks;
mod stored;

use std::collections::BTreeMap;

pub use edit::{Edit, Edited, edit, from_yaml, patch_for};
use howdah_core::cluster::settings::PermanentSlot;
use howdah_core::{ClusterState, Settings};
use serde_json::{Value, json};
pub use stored::{FromStore, for_store, from_store};

use crate::secret::{NOT_SHOWN, is_private_parameter, shown_parameter, without_secrets};
use crate::value::joined;
use crate::{Config, explain};

/// The settings without their secrets, and maintenance mode. Durations are in seconds, sizes in bytes.
pub fn to_json(state: &ClusterState) -> Value {
    with_pause(shown(&state.settings), state)
}

/// Like [`to_json`], for a user without the role admin.
pub fn to_public_json(state: &ClusterState) -> Value {
    let mut settings = state.settings.clone();
    hide_private_parameters(&mut settings);
    with_pause(shown(&settings), state)
}

fn with_pause(mut config: Value, state: &ClusterState) -> Value {
    if state.pause_wanted {
        config["pause"] = json!(true);
    }
    config
}

/// The settings without their secrets.
pub fn shown(settings: &Settings) -> Value {
    let parameters = settings.parameters.iter();
    document(&Settings {
        parameters: parameters
            .map(|(name, value)| (name.clone(), shown_parameter(name, value)))
            .collect(),
        pg_hba: settings.pg_hba.iter().map(|line| without_secrets(line)).collect(),
        standby_cluster: settings.standby_cluster.clone().map(|mut source| {
            source
                .parameters
                .iter_mut()
                .for_each(|(name, value)| *value = shown_parameter(name, value));
            source
        }),
        ..settings.clone()
    })
}

/// Replaces the values that only the role admin may see.
pub fn hide_private_parameters(settings: &mut Settings) {
    let of_source = settings.standby_cluster.iter_mut().flat_map(|it| &mut it.parameters);
    for (name, value) in settings.parameters.iter_mut().chain(of_source) {
        if is_private_parameter(name, value) {
            NOT_SHOWN.clone_into(value);
        }
    }
}

fn document(settings: &Settings) -> Value {
    let mut config = json!({
        "ttl": seconds(settings.ttl_ms),
        "maximum_lag_on_failover": settings.maximum_lag_on_failover_bytes,
        "primary_start_timeout": seconds(settings.primary_start_timeout_ms),
        "synchronous_mode": settings.synchronous_mode.to_string(),
        "synchronous_mode_strict": settings.synchronous_mode_strict,
        "synchronous_node_count": settings.synchronous_node_count,
        "postgresql": {
            "use_pg_rewind": settings.use_pg_rewind,
            "use_slots": settings.use_slots,
            "parameters": settings.parameters,
        },
    });
    if !settings.pg_hba.is_empty() {
        config["postgresql"]["pg_hba"] = json!(settings.pg_hba);
    }
    if let Some(bytes) = settings.maximum_lag_on_syncnode_bytes {
        config["maximum_lag_on_syncnode"] = json!(bytes);
    }
    if !settings.failover_delay.is_none() {
        config["failover_delay"] = seconds(settings.failover_delay.ms);
    }
    if let Some(ms) = settings.failover_after.ms {
        config["failover_after"] = if ms == 0 { json!("off") } else { seconds(ms) };
    }
    if !settings.backup.is_empty() {
        config["backup"] = json!(settings.backup.0);
    }
    if let Some(source) = &settings.standby_cluster {
        config[crate::standby_cluster::KEY] = crate::standby_cluster::document(source);
    }
    for (name, slot) in &settings.slots {
        config["slots"][name] = match slot {
            PermanentSlot::Physical => json!({ "type": "physical" }),
            PermanentSlot::Logical { database, plugin } => {
                json!({ "type": "logical", "database": database, "plugin": plugin })
            }
        };
    }
    config
}

/// Returns an integer for whole seconds.
fn seconds(ms: u64) -> Value {
    if ms.is_multiple_of(1000) {
        return json!(ms / 1000);
    }
    json!(std::time::Duration::from_millis(ms).as_secs_f64())
}

/// The lines that `howdah init` gives a cluster.
pub const INITIAL_HBA: [&str; 2] = ["local all all peer", "hostssl all all all scram-sha-256"];

/// The values with which a member overrides the cluster's, in the same form.
pub fn overrides(config: &Config, for_admin: bool) -> Value {
    let (parameters, pg_hba) =
        (config.postgresql.parameters.clone(), config.postgresql.pg_hba.clone());
    let mut settings = Settings { parameters, pg_hba, ..Settings::default() };
    if !for_admin {
        hide_private_parameters(&mut settings);
    }
    let mut own = shown(&settings)["postgresql"].take();
    if let Some(own) = own.as_object_mut() {
        own.retain(|key, _| !key.starts_with("use_"));
    }
    json!({ "postgresql": own })
}

/// The values of a document as texts, by their paths. A list has one item on each line.
pub fn values(document: &Value) -> BTreeMap<String, String> {
    fn text(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join("\n"),
            other => other.to_string(),
        }
    }
    let (mut all, mut open) = (BTreeMap::new(), vec![(String::new(), document)]);
    while let Some((path, value)) = open.pop() {
        match value.as_object() {
            Some(section) => open.extend(section.iter().map(|(key, it)| (joined(&path, key), it))),
            None => drop(all.insert(path, text(value))),
        }
    }
    all
}

/// The paths of all values that differ, or that only one of the documents has.
pub(crate) fn differing_keys(one: &Value, other: &Value) -> Vec<String> {
    let (one, mut other) = (values(one), values(other));
    let differs =
        |(key, value): (String, String)| (other.remove(&key) != Some(value)).then_some(key);
    let mut keys: Vec<String> = one.into_iter().filter_map(differs).collect();
    keys.extend(other.into_keys());
    keys.sort();
    keys
}

/// A key whose value differs between two versions. The values contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
    /// The change takes effect only after a restart of PostgreSQL.
    pub needs_restart: bool,
}

pub fn changes(old: &Settings, new: &Settings) -> Vec<Change> {
    let (mut before, mut after) = (values(&shown(old)), values(&shown(new)));
    let change = |key: String| Change {
        old: before.remove(&key),
        new: after.remove(&key),
        needs_restart: explain::needs_postgresql_restart(&key),
        key,
    };
    differing_keys(&document(old), &document(new)).into_iter().map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_in_pg_hba_are_not_shown() {
        let mut state = ClusterState::default();
        let line =
            "host all all 10.0.0.0/8 ldap ldapserver=a ldapbindpasswd=\"s3 cret\" ldapport=1";
        state.settings.pg_hba = vec![line.to_owned(), "local all all peer".to_owned()];
        let shown = to_json(&state)["postgresql"]["pg_hba"].to_string();
        assert!(shown.contains("ldapbindpasswd=(not shown)") && shown.contains("peer"), "{shown}");
        assert!(!shown.contains("cret"), "{shown}");
    }

    #[test]
    fn only_an_admin_sees_parameters_of_applications() {
        for (name, value, is_public) in [
            ("app.key", "s3cret", false),
            ("anon.x", "48151623", false),
            ("app.is_test", "on", true),
            ("pg_stat_statements.track", "all", true),
            ("work_mem", "4MB", true),
        ] {
            let mut state = ClusterState::default();
            state.settings.parameters.insert(name.to_owned(), value.to_owned());
            assert_eq!(to_json(&state)["postgresql"]["parameters"][name], value);
            assert_eq!(
                to_public_json(&state)["postgresql"]["parameters"][name] == value,
                is_public,
                "{name}"
            );
        }
    }

    #[test]
    fn passwords_in_parameters_are_not_shown() {
        for (name, value, shown) in [
            ("ssl_passphrase_command", "echo s3cret", "(not shown)"),
            ("archive_command", "PGPASSWORD=s3cret push %p", "PGPASSWORD=(not shown)"),
            ("password_encryption", "md5", "md5"),
        ] {
            let mut state = ClusterState::default();
            state.settings.parameters.insert(name.to_owned(), value.to_owned());
            assert_eq!(to_json(&state)["postgresql"]["parameters"][name], shown);
        }
    }
}
