//! Finds out where a key is set, for `howdah config explain`. Passwords are not shown.

use std::collections::BTreeMap;

use super::keys::{self, ChangeRequires, Key};
use super::secret::{shown_parameter, without_secrets};
use super::value::{Entry, Node, Place, Value};
use super::{Config, parameters};

/// The values that apply on this member, by the paths of their keys. They include passwords.
#[derive(Clone)]
pub struct Values(pub(super) BTreeMap<String, String>);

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

    fn shown(&self, path: &str) -> Option<String> {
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Layer {
    /// The key is not set.
    Default,
    /// The position in a file, or the environment variable.
    Written(Place),
}

/// A key, its value, and its origin.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The full name.
    pub path: String,
    pub key: &'static Key,
    pub layer: Layer,
    /// The value in this member's configuration, or the default. The replicated log is not considered.
    pub value: Option<String>,
    /// The environment variable that can set the key.
    pub variable: String,
    /// The key is a PostgreSQL parameter whose change takes effect only after a restart of PostgreSQL.
    pub needs_postgresql_restart: bool,
    /// The key's name in the replicated log, if its value can be there.
    pub cluster_wide: Option<String>,
}

impl Explanation {
    /// Explains a cluster-wide key on a machine without a configuration. Returns `None` if the key is not cluster-wide.
    pub fn for_cluster_setting(asked: &str) -> Option<Self> {
        let name = &with_section(asked);
        let name = name.strip_prefix(BOOTSTRAP).unwrap_or(name);
        let path = format!("{BOOTSTRAP}{name}");
        let key = keys::find(&path)?;
        Some(Explanation {
            key,
            layer: Layer::Default,
            value: None,
            variable: keys::variable(&path),
            needs_postgresql_restart: needs_postgresql_restart(&path),
            cluster_wide: Some(name.to_owned()),
            path,
        })
    }

    /// Whether a change of the key takes effect only in a new cluster.
    pub fn only_for_new_cluster(&self) -> bool {
        self.key.change_requires == ChangeRequires::NewCluster
    }
}

const BOOTSTRAP: &str = "bootstrap.dcs.";
const PARAMETERS: &str = "postgresql.parameters.";

/// Returns `None` if the key does not exist. `bootstrap.dcs.` can be omitted from the names of cluster-wide keys.
pub(super) fn explain(config: &Config, root: &Node, asked: &str) -> Option<Explanation> {
    let asked = &with_section(asked);
    let with_prefix = format!("{BOOTSTRAP}{asked}");
    let path = if keys::find(asked).is_some() { asked } else { with_prefix.as_str() };
    let key = keys::find(path)?;
    let steps = keys::steps(path);
    let steps: Vec<&str> = steps.iter().map(String::as_str).collect();
    let written = root.at(&steps).filter(|node| !matches!(node.value, Value::Null));
    let layer = written.map_or(Layer::Default, |node| Layer::Written(node.place.clone()));
    // A slot is a section, so it has no single value.
    let slot = written.filter(|_| path.starts_with("bootstrap.dcs.slots."));
    let value = config.values.shown(path).or_else(|| slot.map(as_text));
    // A PostgreSQL parameter has the same name in the replicated log as on a member.
    let cluster_wide =
        path.strip_prefix(BOOTSTRAP).or_else(|| path.starts_with(PARAMETERS).then_some(path));
    Some(Explanation {
        path: path.to_owned(),
        key,
        layer,
        value: value.filter(|value| !value.is_empty()),
        variable: keys::variable(path),
        needs_postgresql_restart: needs_postgresql_restart(path),
        cluster_wide: cluster_wide.map(str::to_owned),
    })
}

/// The name of a PostgreSQL parameter stands for its key.
fn with_section(asked: &str) -> String {
    let name = asked.trim();
    let is_parameter = parameters::exists(name) && keys::find(name).is_none();
    format!("{}{name}", if is_parameter { PARAMETERS } else { "" })
}

fn as_text(node: &Node) -> String {
    let entry = |entry: &Entry| format!("{}={}", entry.key, as_text(&entry.node));
    match &node.value {
        Value::Bool(value) => value.to_string(),
        Value::List(items) => items.iter().map(as_text).collect::<Vec<_>>().join(", "),
        Value::Map(entries) => entries.iter().map(entry).collect::<Vec<_>>().join(", "),
        Value::Text(_) | Value::Null => node.text().unwrap_or_default(),
    }
}

pub(super) fn needs_postgresql_restart(path: &str) -> bool {
    let parameter = path.rsplit_once(PARAMETERS).map(|(_, name)| name);
    parameter.and_then(parameters::needs_restart).unwrap_or(false)
}
