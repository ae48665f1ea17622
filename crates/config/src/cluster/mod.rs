//! The cluster-wide settings as a document with Patroni's names and units, for `/config`, `show-config` and `edit-config`.

pub(crate) mod edit;
mod inherited;
mod omissions;
mod overruled;
mod risks;
mod stored;

use howdah_core::cluster::settings::NotStrict;
use howdah_core::{ClusterState, Settings};
use serde_json::{Value, json};

use crate::explain;
use crate::schema::secret::{NOT_SHOWN, is_private_parameter, public_hba_line};
use crate::sections::Config;
pub use crate::sections::document::{MODE, STRICT, SUBSCRIPTIONS, shown, values};
use crate::sections::document::{differing_keys, document};
pub use edit::{Edit, Edited, edit, from_yaml, patch_for};
pub use inherited::file_mentions;
pub use stored::{FromStore, for_store, from_store};

/// The settings without their secrets, and maintenance mode. Durations are in seconds, sizes in bytes.
pub fn to_json(state: &ClusterState) -> Value {
    in_force(shown(&state.settings), state)
}

/// Like [`to_json`], for a user without the role admin.
pub fn to_public_json(state: &ClusterState) -> Value {
    let mut settings = state.settings.clone();
    hide_private_parameters(&mut settings);
    in_force(shown(&settings), state)
}

fn in_force(mut config: Value, state: &ClusterState) -> Value {
    config[STRICT] = json!(state.shown_strict());
    if state.pause_wanted {
        config["pause"] = json!(true);
    }
    config
}

/// Replaces the values that only the role admin may see.
pub fn hide_private_parameters(settings: &mut Settings) {
    let of_source = settings.standby_cluster.iter_mut().flat_map(|source| &mut source.parameters);
    for (name, value) in settings.parameters.iter_mut().chain(of_source) {
        if is_private_parameter(name, value) {
            NOT_SHOWN.clone_into(value);
        }
    }
    settings.pg_hba.iter_mut().for_each(|line| *line = public_hba_line(line));
}

/// The lines that `howdah init` gives a cluster.
pub const INITIAL_HBA: [&str; 2] = ["local all all peer", "hostssl all all all scram-sha-256"];

/// The values with which a member overrides the cluster's, in the same form.
pub fn overrides(config: &Config, for_admin: bool) -> Value {
    let parameters = config.postgresql.parameters.clone();
    let pg_hba = config.postgresql.pg_hba.clone();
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
    let mut before = values(&shown(old));
    let mut after = values(&shown(new));
    let mut keys = differing_keys(&document(old), &document(new));
    for (key, is_confirmed) in [
        (MODE, old.inherits_off() && new.is_off_written),
        (STRICT, old.inherits_not_strict() && new.not_strict == NotStrict::Written),
        (SUBSCRIPTIONS, old.inherits_subscriptions && !new.inherits_subscriptions),
    ] {
        if is_confirmed && !keys.iter().any(|other| other == key) {
            before.entry(key.to_owned()).or_default().push_str(" (inherited)");
            keys.push(key.to_owned());
        }
    }
    keys.sort();
    let change = |key: String| Change {
        old: before.remove(&key),
        new: after.remove(&key),
        needs_restart: explain::needs_postgresql_restart(&key),
        key,
    };
    keys.into_iter().map(change).collect()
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
