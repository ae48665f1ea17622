//! What a reload changes in a running member. The table of keys decides; a test compares [`Config::reloaded`] with it.

use std::collections::{BTreeMap, BTreeSet};

use crate::schema::keys::{self, ChangeRequires};
use crate::sections::Config;

const ROLES: &str = "postgresql.authentication";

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
        let is_reloaded = |path: &&str| {
            keys::find(path).is_some_and(|key| key.change_requires == ChangeRequires::Reload)
        };
        let changed = self.values.changes(&new.values).filter(is_reloaded);
        let is_plain = |path: &&str| !path.starts_with(ROLES) && !path.starts_with("tags.");
        let mut names: BTreeSet<String> = changed.filter(is_plain).map(str::to_owned).collect();

        // A password can be in a file, and can have been held back by an earlier reload, so the roles themselves are compared.
        let reloaded = self.reloaded(new.clone());
        let before = &self.postgresql.authentication;
        let after = &reloaded.postgresql.authentication;
        for (key, has_changed) in [
            ("replication.password", before.replication != after.replication),
            ("rewind.password", before.rewind != after.rewind),
            ("monitoring", before.monitoring != after.monitoring),
        ] {
            if has_changed {
                names.insert(format!("{ROLES}.{key}"));
            }
        }

        // Other members see a tag once it is written, even with its default value.
        names.extend(differing(&self.tags.all, &new.tags.all).map(|tag| format!("tags.{tag}")));
        // The user names the sections of the methods that create data, so the table does not have them.
        names.extend(differing(&self.postgresql.hooks.all(), &new.postgresql.hooks.all()).cloned());
        names.into_iter().collect()
    }
}

fn differing<'a, T: PartialEq>(
    before: &'a BTreeMap<String, T>,
    after: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = &'a String> {
    before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key))
}
