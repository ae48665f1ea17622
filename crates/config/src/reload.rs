//! What a reload changes in a running member. The table of keys decides; a test compares [`Config::reloaded`] with it.

use std::collections::BTreeSet;

use crate::schema::keys::{self, ChangeRequires};
use crate::sections::Config;

const MONITORING_ROLE: &str = "postgresql.authentication.monitoring";

impl Config {
    /// This configuration with those values of `new` that need no restart of Howdah.
    #[must_use]
    pub fn reloaded(&self, new: Self) -> Self {
        let mut config = self.clone();
        config.values.reload(&new.values);
        config.tags = new.tags;
        config.proxy.allowlist = new.proxy.allowlist;
        config.postgresql.parameters = new.postgresql.parameters;
        config.postgresql.hooks = new.postgresql.hooks;
        config.postgresql.pg_hba = new.postgresql.pg_hba;
        config.postgresql.pg_ident = new.postgresql.pg_ident;

        // A new name of these roles needs a restart. Until then, the old role keeps its password.
        let roles = &mut config.postgresql.authentication;
        let given = new.postgresql.authentication;
        if roles.replication.username == given.replication.username {
            roles.replication.password = given.replication.password;
        }
        if roles.rewind.username == given.rewind.username {
            roles.rewind.password = given.rewind.password;
        }
        roles.monitoring = given.monitoring;
        config
    }

    /// The keys in which `new` differs, and which a reload puts in force.
    pub fn changes_by_reload(&self, new: &Self) -> Vec<String> {
        let changed: BTreeSet<&str> = self.values.changes(&new.values).collect();
        let mut names = BTreeSet::new();
        for &path in &changed {
            let is_reloaded =
                keys::find(path).is_some_and(|key| key.change_requires == ChangeRequires::Reload);
            let is_of_renamed_role = path
                .strip_suffix(".password")
                .is_some_and(|role| changed.contains(&*format!("{role}.username")));
            // A change in the contents of a password file shows as a change of the password.
            let is_only_a_path = path.ends_with(".password_file");
            if path.starts_with(MONITORING_ROLE) {
                names.insert(MONITORING_ROLE.to_owned());
            } else if is_reloaded && !is_of_renamed_role && !is_only_a_path {
                names.insert(path.to_owned());
            }
        }

        // The user names the sections of the methods that create data, so the table does not have them.
        let before = self.postgresql.hooks.all();
        let after = new.postgresql.hooks.all();
        let scripts = before.keys().chain(after.keys());
        names.extend(scripts.filter(|key| before.get(*key) != after.get(*key)).cloned());
        names.into_iter().collect()
    }
}
