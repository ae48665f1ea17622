//! Finds out where a key is set, for `howdah config explain`. Passwords are not shown.

use crate::schema::keys::{self, ChangeRequires, Key};
use crate::schema::parameters;
use crate::schema::value::{Entry, Node, Place, Value};
use crate::schema::values::{BOOTSTRAP, PARAMETERS};
use crate::sections::Config;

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
