//! The values of a member's keys as texts, for comparing and showing them.

use std::collections::BTreeMap;

use super::keys::{self, ChangeRequires, Key};
use super::secret::{shown_parameter, without_secrets};

pub(crate) const BOOTSTRAP: &str = "bootstrap.dcs.";
pub(crate) const PARAMETERS: &str = "postgresql.parameters.";

/// The values that apply on this member, by the paths of their keys. They include passwords.
#[derive(Clone)]
pub struct Values(pub(crate) BTreeMap<String, String>);

impl std::fmt::Debug for Values {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Values(redacted)")
    }
}

fn requires(path: &str, change: ChangeRequires) -> bool {
    // A new agent reads this password, but gives it only to the superuser of new data.
    if path.starts_with("postgresql.authentication.superuser.password") {
        return change == ChangeRequires::NewCluster;
    }
    keys::find(path).is_some_and(|key| key.change_requires == change)
}

impl Values {
    /// The sections, or the keys of `postgresql`, in which `new` differs, and which are read only at the start.
    pub fn changes_that_need_a_restart(&self, new: &Values) -> Vec<String> {
        let needs_restart = |key: &&Key| requires(key.path, ChangeRequires::Restart);
        let changed: Vec<&str> =
            self.changes(new).filter_map(|path| Some(keys::find(path)?.path)).collect();
        let differs = |key: &&Key| changed.contains(&key.path);
        let group = |key: &Key| {
            let parts = if key.path.starts_with("postgresql.") { 2 } else { 1 };
            key.path.split('.').take(parts).collect::<Vec<_>>().join(".")
        };
        let mut groups: Vec<String> =
            keys::KEYS.iter().filter(needs_restart).filter(differs).map(group).collect();
        groups.dedup();
        groups
    }

    /// The paths of the keys in which `new` differs.
    pub fn changes<'a>(&'a self, new: &'a Values) -> impl Iterator<Item = &'a str> {
        let added = new.0.keys().filter(|path| !self.0.contains_key(*path));
        self.0
            .keys()
            .chain(added)
            .filter(|path| self.0.get(*path) != new.0.get(*path))
            .map(String::as_str)
    }

    /// The changed keys that only the creation of the data reads. The cluster-wide settings are not among them.
    pub fn changes_for_a_new_cluster<'a>(
        &'a self,
        new: &'a Values,
    ) -> impl Iterator<Item = &'a str> {
        let is_cluster_wide =
            |path: &str| path.starts_with(BOOTSTRAP) || path == "bootstrap.pg_hba";
        self.changes(new).filter(move |path| {
            requires(path, ChangeRequires::NewCluster) && !is_cluster_wide(path)
        })
    }

    /// Takes the values of `new` that a reload puts in force, or reports as ignored.
    pub fn reload(&mut self, new: &Values) {
        self.0.retain(|path, _| requires(path, ChangeRequires::Restart));
        self.0.extend(
            new.0.clone().into_iter().filter(|(path, _)| !requires(path, ChangeRequires::Restart)),
        );
    }

    /// All values, without passwords.
    pub fn all_shown(&self) -> BTreeMap<&str, String> {
        self.0.keys().filter_map(|path| Some((path.as_str(), self.shown(path)?))).collect()
    }

    pub(crate) fn shown(&self, path: &str) -> Option<String> {
        if let Some((section, name)) = path.split_once(PARAMETERS) {
            let value =
                self.0.get(&format!("{section}{PARAMETERS}{}", name.to_ascii_lowercase()))?;
            return Some(shown_parameter(name, value));
        }
        let value = self.0.get(path)?;
        if keys::is_secret(path) || path == "notifications.url" {
            return Some("(set; not shown)".to_owned());
        }
        Some(value.lines().map(without_secrets).collect::<Vec<_>>().join("\n"))
    }
}
