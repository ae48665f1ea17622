//! Writes the cluster-wide settings as `bootstrap.dcs` would contain them, and compares such documents.

use std::collections::BTreeMap;

use howdah_core::Settings;
use howdah_core::cluster::settings::PermanentSlot;
use serde_json::{Value, json};

use super::standby_cluster;
use crate::schema::secret::{shown_parameter, without_secrets};
use crate::schema::value::joined;

pub const MODE: &str = "synchronous_mode";
pub const STRICT: &str = "synchronous_mode_strict";
pub const SUBSCRIPTIONS: &str = "asynchronous_subscriptions";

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

pub(crate) fn document(settings: &Settings) -> Value {
    let mut config = json!({
        "ttl": seconds(settings.ttl_ms),
        "maximum_lag_on_failover": settings.maximum_lag_on_failover_bytes,
        "primary_start_timeout": seconds(settings.primary_start_timeout_ms),
        "synchronous_mode": settings.synchronous_mode.to_string(),
        "synchronous_node_count": settings.synchronous_node_count,
        "postgresql": {
            "use_pg_rewind": settings.use_pg_rewind,
            "use_slots": settings.use_slots,
            "parameters": settings.parameters,
        },
    });
    if !settings.is_strict_unset() {
        config[STRICT] = json!(settings.synchronous_mode_strict);
    }
    if let Some(names) =
        settings.asynchronous_subscriptions.as_ref().filter(|names| !names.is_empty())
    {
        config[SUBSCRIPTIONS] = json!(names);
    }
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
    if !settings.failback_after.is_off() {
        config["failback_after"] = seconds(settings.failback_after.ms);
    }
    if !settings.backup.is_empty() {
        config["backup"] = json!(settings.backup.0);
    }
    if let Some(source) = &settings.standby_cluster {
        config[standby_cluster::KEY] = standby_cluster::document(source);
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
pub(crate) fn seconds(ms: u64) -> Value {
    if ms.is_multiple_of(1000) {
        return json!(ms / 1000);
    }
    json!(std::time::Duration::from_millis(ms).as_secs_f64())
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
    let mut all = BTreeMap::new();
    let mut open = vec![(String::new(), document)];
    while let Some((path, value)) = open.pop() {
        match value.as_object() {
            Some(section) => {
                open.extend(section.iter().map(|(key, value)| (joined(&path, key), value)))
            }
            None => drop(all.insert(path, text(value))),
        }
    }
    all
}

/// The paths of all values that differ, or that only one of the documents has.
pub(crate) fn differing_keys(one: &Value, other: &Value) -> Vec<String> {
    let one = values(one);
    let mut other = values(other);
    let differs =
        |(key, value): (String, String)| (other.remove(&key) != Some(value)).then_some(key);
    let mut keys: Vec<String> = one.into_iter().filter_map(differs).collect();
    keys.extend(other.into_keys());
    keys.sort();
    keys
}
