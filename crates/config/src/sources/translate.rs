//! Moves the keys that Patroni accepts under several names, or in several places, to the ones that the readers know.

use crate::schema::keys::patroni::RENAMED;
use crate::schema::reader::{Report, boolean};
use crate::schema::value::{Node, Value};

/// Keys that only Patroni needs. Nearly every file for Patroni has one of them.
pub(crate) const MARKS: [&str; 7] = [
    "namespace",
    "watchdog",
    "ctl",
    "postgresql.use_unix_socket",
    "bootstrap.users",
    "bootstrap.dcs.loop_wait",
    "bootstrap.dcs.retry_timeout",
];

/// Keys of `postgresql` that Patroni also accepts among the cluster-wide ones. Each member takes them from its own file.
const OF_MEMBER: [&str; 7] = [
    "basebackup",
    "before_stop",
    "bin_dir",
    "callbacks",
    "create_replica_methods",
    "pg_ident",
    "pre_promote",
];

/// The keys of `recovery_conf` that are ordinary parameters here.
const RECOVERY_PARAMETERS: [&str; 4] = [
    "restore_command",
    "recovery_min_apply_delay",
    "archive_cleanup_command",
    "recovery_end_command",
];

const CLUSTER: &str = "bootstrap.dcs.postgresql";

pub(super) fn is_for_patroni(root: &Node) -> bool {
    MARKS.iter().any(|path| root.at(&steps(path)).is_some())
}

pub(super) fn apply(root: &mut Node, report: &Report) {
    let mut tree = Tree { root, report };
    for key in OF_MEMBER {
        tree.rename(&format!("{CLUSTER}.{key}"), &format!("postgresql.{key}"));
    }
    for (old, new) in RENAMED {
        tree.rename(old, new);
    }
    tree.rest_auth();
    tree.replica_methods();
    for section in ["postgresql", CLUSTER] {
        tree.recovery_conf(section);
        tree.standby_names(section);
    }
    for key in ["use_pg_rewind", "use_slots"] {
        tree.make_cluster_wide(key);
    }
}

/// The part of [`apply`] that concerns only the cluster-wide settings.
pub(crate) fn cluster_wide(root: &mut Node, report: &Report) {
    Tree { root, report }.recovery_conf(CLUSTER);
}

fn steps(path: &str) -> Vec<&str> {
    path.split('.').collect()
}

struct Tree<'a> {
    root: &'a mut Node,
    report: &'a Report,
}

impl Tree<'_> {
    fn get(&self, path: &str) -> Option<&Node> {
        self.root.at(&steps(path)).filter(|node| !matches!(node.value, Value::Null))
    }

    fn remove(&mut self, path: &str) -> Option<Node> {
        let node = self.root.remove(&steps(path))?.node;
        (!matches!(node.value, Value::Null)).then_some(node)
    }

    fn rename(&mut self, old: &str, new: &str) {
        let Some(node) = self.remove(old) else { return };
        match self.get(new) {
            None => self.root.put(&steps(new), node),
            Some(other) if other.text().is_some() && other.text() == node.text() => {}
            Some(_) => {
                let what = format!("has no effect, because `{new}` is set");
                self.report.warn(&node.place, old, what, "remove one of them");
            }
        }
    }

    /// `restapi.auth` has the form `USER:PASSWORD`.
    fn rest_auth(&mut self) {
        let Some(node) = self.remove("restapi.auth") else { return };
        let text = node.text().unwrap_or_default();
        let (username, password) = text.split_once(':').unwrap_or((&text, ""));
        for (key, text) in [("username", username), ("password", password)] {
            let value = Value::Text(text.to_owned());
            self.root.put(&["restapi", "auth", key], Node { place: node.place.clone(), value });
        }
        self.rename("restapi.auth", "restapi.authentication");
    }

    /// Moves the sections of methods, which have a `command`, from the cluster-wide keys to those of the member.
    fn replica_methods(&mut self) {
        let Some(Value::Map(entries)) = self.get(CLUSTER).map(|node| &node.value) else { return };
        let methods = entries.iter().filter(|entry| entry.node.at(&["command"]).is_some());
        for name in methods.map(|entry| entry.key.clone()).collect::<Vec<_>>() {
            self.rename(&format!("{CLUSTER}.{name}"), &format!("postgresql.{name}"));
        }
    }

    fn recovery_conf(&mut self, section: &str) {
        let path = format!("{section}.recovery_conf");
        for name in RECOVERY_PARAMETERS {
            self.rename(&format!("{path}.{name}"), &format!("{section}.parameters.{name}"));
        }
        // Howdah does this anyway.
        for (name, value) in [("recovery_target_timeline", "latest"), ("standby_mode", "on")] {
            let key = format!("{path}.{name}");
            if self.get(&key).and_then(Node::text).is_some_and(|text| text == value) {
                self.remove(&key);
            }
        }
        if self
            .get(&path)
            .is_some_and(|node| matches!(&node.value, Value::Map(rest) if rest.is_empty()))
        {
            self.remove(&path);
        }
    }

    /// With `synchronous_mode`, Patroni replaces this parameter, too. Without it, commits wait for the named standbys in
    /// Patroni, so the parameter stays in the tree, where it is an error.
    fn standby_names(&mut self, section: &str) {
        let mode = self.get("bootstrap.dcs.synchronous_mode").and_then(Node::text);
        let is_managed = mode.is_some_and(|mode| boolean(&mode) != Some(false));
        let path = format!("{section}.parameters.synchronous_standby_names");
        let is_empty = self.get(&path).and_then(Node::text).is_some_and(|text| text.is_empty());
        if (is_managed || is_empty)
            && let Some(node) = self.remove(&path)
        {
            self.report.not_needed(&node.place, &path, "is set by howdah", "remove it");
        }
    }

    /// In Patroni, a member's own value takes precedence.
    fn make_cluster_wide(&mut self, key: &str) {
        let own = format!("postgresql.{key}");
        let common = format!("{CLUSTER}.{key}");
        let Some(node) = self.remove(&own) else { return };
        let value = |node: &Node| boolean(&node.text()?);
        if self.get(&common).is_none_or(|other| value(other) != value(&node)) {
            let what = "is a cluster-wide setting, so a new cluster uses it on all members";
            self.report.warn(&node.place, &own, what, &format!("move it to `{CLUSTER}`"));
        }
        self.root.put(&steps(&common), node);
    }
}
