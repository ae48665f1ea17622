//! The cluster-wide settings that are kept with the backups, and which of them a cluster from such a backup gets.

use howdah_core::Settings;
use howdah_core::cluster::settings::NotStrict;
use serde_json::{Value, json};

use super::{Edit, INITIAL_HBA, MODE, STRICT, document, edit, patch_for};
use crate::schema::value::joined;
use crate::sections::Config;

const HBA: &str = "postgresql.pg_hba";
/// Lists the keys whose `off` or `false` a user has written. Before 0.7.0, a missing key was stored with these values.
const WRITTEN: &str = "written";

/// The settings in the form of `show-config`, but with their secrets.
pub fn for_store(settings: &Settings) -> String {
    let mut stored = document(&Settings {
        standby_cluster: None,
        asynchronous_subscriptions: if settings.inherits_subscriptions {
            None
        } else {
            settings.asynchronous_subscriptions.clone()
        },
        ..settings.clone()
    });
    let written =
        [(MODE, settings.is_off_written), (STRICT, settings.not_strict == NotStrict::Written)];
    let written: Vec<&str> =
        written.into_iter().filter_map(|(key, is_written)| is_written.then_some(key)).collect();
    if !written.is_empty() {
        stored[WRITTEN] = json!(written);
    }
    format!("{stored:#}\n")
}

#[derive(Debug)]
pub struct FromStore {
    pub settings: Settings,
    /// The keys that are not restored although the member's file does not set them, each with the reason.
    pub left_out: Vec<(String, String)>,
}

/// The settings of the member's file, and the stored ones for all keys that the file does not set. The new cluster has this
/// number of `servers`.
///
/// # Errors
/// If `text` is no JSON.
pub fn from_store(
    config: &Config,
    text: &str,
    servers: usize,
) -> Result<FromStore, serde_json::Error> {
    let mut stored: serde_json::Map<String, Value> = serde_json::from_str(text)?;
    let mut values = Vec::new();
    let mut left_out = Vec::new();
    let written = stored.remove(WRITTEN).unwrap_or_default();
    let is_written = |key| written.as_array().is_some_and(|keys| keys.contains(&json!(key)));
    if stored.get(STRICT) == Some(&json!(false)) && !is_written(STRICT) {
        stored.remove(STRICT);
    }
    if stored.get(MODE) == Some(&json!("off")) && !is_written(MODE) && !is_set(config, MODE) {
        stored.remove(MODE);
        left_out.push((
            MODE.to_owned(),
            "`off` was the default of an earlier release, and can lose commits".to_owned(),
        ));
    }
    let stored = Value::Object(stored);
    for (key, value) in split("", &stored).into_iter().filter(|(key, _)| !is_set(config, key)) {
        match why_unfit(&key, &value, &stored, servers) {
            Some(why) => left_out.push((key, why.to_owned())),
            None => values.push((key, value)),
        }
    }
    let of_file = &config.bootstrap.settings;
    loop {
        let mut patch = json!({});
        values.iter().for_each(|(key, value)| patch_for(&mut patch, key, value.clone()));
        let findings = match edit(of_file, Edit::Patch(patch), Some(config)) {
            Ok(edited) => return Ok(FromStore { settings: edited.settings, left_out }),
            Err(findings) => findings,
        };
        let finding_for = |key: &str| findings.iter().find(|finding| concerns(&finding.key, key));
        let has_culprit = values.iter().any(|(key, _)| finding_for(key).is_some());
        values.retain(|(key, _)| {
            let finding = if has_culprit { finding_for(key) } else { findings.first() };
            left_out.extend(finding.map(|finding| (key.clone(), finding.what.clone())));
            finding.is_none()
        });
        if values.is_empty() {
            return Ok(FromStore { settings: of_file.clone(), left_out });
        }
    }
}

/// The values by their paths. A slot is one value.
fn split(path: &str, value: &Value) -> Vec<(String, Value)> {
    match value.as_object().filter(|_| !path.starts_with("slots.")) {
        Some(keys) => {
            keys.iter().flat_map(|(key, value)| split(&joined(path, key), value)).collect()
        }
        None => vec![(path.to_owned(), value.clone())],
    }
}

/// `howdah init` writes its lines of `pg_hba` for a store that has none.
fn is_set(config: &Config, key: &str) -> bool {
    let is_initial = key == HBA && config.bootstrap.settings.pg_hba == INITIAL_HBA;
    // A cluster-wide value would override the section `backup`.
    let mut of_backups = config.backup.iter().flat_map(|backup| &backup.calendar_keys);
    !is_initial && config.bootstrap.dcs_keys.iter().any(|own| concerns(own, key))
        || of_backups.any(|own| joined("backup", own) == key)
}

/// Whether `path` is this key or a part of its value. The last step of a path can list several parameters.
fn concerns(path: &str, key: &str) -> bool {
    let listed =
        path.strip_prefix("postgresql.parameters.").into_iter().flat_map(|names| names.split(", "));
    path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        || listed.map(|name| joined("postgresql.parameters", name)).any(|path| path == key)
}

fn why_unfit(key: &str, value: &Value, stored: &Value, servers: usize) -> Option<&'static str> {
    let standbys_needed = stored["synchronous_node_count"].as_u64().unwrap_or(1);
    if key == STRICT && *value == true && servers as u64 <= standbys_needed {
        return Some("commits would wait, because the new cluster has too few standbys");
    }
    (key.starts_with("slots.") && value["type"] == "logical")
        .then_some("a consumer that keeps its old position would skip commits in a new slot")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use howdah_core::cluster::settings::PermanentSlot;

    use super::*;

    fn config(dcs: &str) -> Config {
        let text = format!(
            "scope: main\nname: n1\ninsecure: true\nraft: {{ self_addr: '127.0.0.1:7432', data_dir: /srv/raft }}\n\
             postgresql: {{ data_dir: /srv/data, bin_dir: /bin }}\nbootstrap: {{ dcs: {dcs} }}\n"
        );
        Config::from_text(Path::new("howdah.yml"), &text, 0o600, &BTreeMap::new()).unwrap().0
    }

    #[test]
    fn the_new_file_wins_and_settings_that_would_do_harm_are_left_out() {
        let logical = PermanentSlot::Logical { database: "shop".into(), plugin: "pgoutput".into() };
        let old = Settings {
            ttl_ms: 9000,
            synchronous_mode_strict: true,
            pg_hba: vec!["hostssl shop app all cert".to_owned()],
            parameters: [("work_mem", "7MB"), ("app.mode", "old")]
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
            slots: [("copy".to_owned(), PermanentSlot::Physical), ("cdc".to_owned(), logical)]
                .into(),
            ..Settings::default()
        };
        let dcs = format!(
            "{{ ttl: 5, postgresql: {{ pg_hba: {INITIAL_HBA:?}, parameters: {{ app.mode: new }} }} }}"
        );
        let FromStore { settings, left_out } =
            from_store(&config(&dcs), &for_store(&old), 1).unwrap();
        let parameters = ["work_mem", "app.mode"].map(|name| settings.parameters[name].as_str());
        assert_eq!((settings.ttl_ms, parameters), (5000, ["7MB", "new"]));
        assert_eq!((&settings.pg_hba, settings.slots.len()), (&old.pg_hba, 1));
        let mut keys: Vec<&str> = left_out.iter().map(|(key, _)| key.as_str()).collect();
        keys.sort_unstable();
        assert_eq!(keys, ["slots.cdc", "synchronous_mode", "synchronous_mode_strict"]);
    }

    #[test]
    fn only_written_values_can_lose_commits_in_the_new_cluster() {
        let restored = |old| from_store(&config("{}"), &for_store(&old), 3).unwrap().settings;
        assert_eq!(restored(Settings::default()), config("{}").bootstrap.settings);
        let chosen =
            config("{synchronous_mode: off, synchronous_mode_strict: false}").bootstrap.settings;
        assert_eq!(restored(chosen.clone()), chosen);
    }

    #[test]
    fn a_value_that_this_member_refuses_does_not_prevent_the_others() {
        let stored = r#"{"ttl": 9, "synchronous_node_count": "many", "of_a_later_version": 1}"#;
        let FromStore { settings, left_out } = from_store(&config("{}"), stored, 3).unwrap();
        assert_eq!((settings.ttl_ms, left_out.len()), (9000, 2), "{left_out:?}");
    }
}
