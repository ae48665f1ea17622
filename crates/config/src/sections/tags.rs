//! The section `tags`.

use std::collections::BTreeMap;

use crate::schema::reader::{Section, boolean, nearest};
use crate::schema::value::Value;

/// Maximum size of a member's tags, as JSON. They must fit into one command of the replicated log, with its addresses.
const MAX_TAGS_BYTES: usize = howdah_core::options::raft::MAX_COMMAND_BYTES - 2048;

/// Tags with a field of their own in [`Tags`].
pub const KNOWN_TAGS: [&str; 6] =
    ["nofailover", "noloadbalance", "clonefrom", "nosync", "sync_priority", "failover_priority"];
/// The other tags that Howdah reads.
const EVALUATED_TAGS: [&str; 5] = ["site", "zone", "node", "replicatefrom", "nostream"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tags {
    /// The member never wins an election or a switchover. It can be the first leader of a new cluster.
    pub nofailover: bool,
    /// The member is not used for read-only connections.
    pub noloadbalance: bool,
    /// Other members copy this member's data instead of the leader's.
    pub clonefrom: bool,
    /// The member is never a synchronous standby.
    pub nosync: bool,
    /// Members with a higher value become synchronous standbys first. The default is 1; 0 means `nosync`,
    /// unless that is set.
    pub sync_priority: u32,
    /// Among equal candidates, the one with the highest value becomes the leader. The default is 1; 0 means
    /// `nofailover`, unless that is set.
    pub failover_priority: i32,
    /// All tags as strings, including those that howdah does not evaluate.
    pub all: BTreeMap<String, String>,
}

impl Tags {
    /// The tags that are published as they are written: custom tags, and the pairs that may contradict each other. A
    /// priority that stands alone is shown only if it differs from the default.
    pub fn written(&self) -> BTreeMap<String, String> {
        let is_published = |name: &str| match name {
            "nofailover" => self.all.contains_key("failover_priority"),
            "failover_priority" => self.all.contains_key("nofailover"),
            "nosync" => self.all.contains_key("sync_priority"),
            "sync_priority" => self.all.contains_key("nosync"),
            name => !KNOWN_TAGS.contains(&name),
        };
        let mut tags = self.all.clone();
        tags.retain(|name, _| is_published(name));
        tags
    }
}

pub(super) fn read(top: &Section<'_>) -> Tags {
    let section = top.section("tags");
    let failover_priority: i32 = section.value("failover_priority");
    let sync_priority: u32 = section.value("sync_priority");
    let nofailover = exclusion(&section, "nofailover", "failover_priority", failover_priority == 0);
    let nosync = exclusion(&section, "nosync", "sync_priority", sync_priority == 0);
    // The leader never chooses a standby with the priority 0.
    let sync_priority = sync_priority.max((nosync == Some(false)).into());
    let mut tags = Tags {
        all: all_tags(&section),
        nofailover: section.resolved("nofailover", nofailover.unwrap_or(failover_priority == 0)),
        noloadbalance: section.value("noloadbalance"),
        clonefrom: section.value("clonefrom"),
        nosync: section.value("nosync"),
        sync_priority: section.resolved("sync_priority", sync_priority),
        failover_priority,
    };
    // Each spelling of a boolean becomes `true` or `false`.
    let nostream = section.get("nostream").filter(|_| section.has("nostream"));
    for (name, value) in [("nofailover", nofailover), ("nosync", nosync), ("nostream", nostream)] {
        tags.all.extend(value.map(|value| (name.to_owned(), value.to_string())));
    }
    if section.has("replicatefrom") && nostream == Some(true) {
        section.warn("replicatefrom", "has no effect with `nostream: true`", "remove one of them");
    }
    let size = serde_json::to_string(&tags.all).map_or(0, |text| text.len());
    if size > MAX_TAGS_BYTES {
        let what = format!("has {size} bytes, but the limit is {MAX_TAGS_BYTES}");
        top.error("tags", what, "remove or shorten some tags");
    }
    tags
}

/// Reads a tag that excludes this member, as the priority 0 does. If they contradict each other, the tag applies, as in
/// Patroni.
fn exclusion(section: &Section<'_>, tag: &str, priority: &str, is_zero: bool) -> Option<bool> {
    let excluded = section.get(tag).filter(|_| section.has(tag))?;
    if section.has(priority) && excluded != is_zero {
        let what = format!("contradicts `{tag}: {excluded}`, which takes precedence");
        section.warn(priority, what, "remove one of them");
    }
    Some(excluded)
}

/// Returns all tags as strings. Checks the user's own tags.
fn all_tags(section: &Section<'_>) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for entry in section.entries {
        let key = entry.key.as_str();
        let path = section.path(&entry.key);
        if let Some(known) = nearest(key, &KNOWN_TAGS).filter(|known| *known != key)
            && boolean(&entry.node.text().unwrap_or_default()).is_some()
        {
            // Any name is allowed, so this is only a warning.
            let remedy = format!(
                "did you mean `{known}`? If this is a tag of your own, a less similar name avoids this warning"
            );
            section.report.warn(&entry.place, &path, "this tag has no effect", &remedy);
        } else if let Some(known) = (EVALUATED_TAGS.into_iter().chain(KNOWN_TAGS))
            .find(|known| *known != key && known.eq_ignore_ascii_case(key))
        {
            let remedy = format!(
                "write `{known}`; if this is a tag of your own, another name avoids this warning"
            );
            section.report.doubt(&entry.place, &path, "this tag has no effect", &remedy);
        }
        let text = match entry.node.value {
            Value::Bool(value) => Some(value.to_string()),
            _ => section.single(key, &entry.node),
        };
        all.extend(text.map(|text| (entry.key.clone(), section.resolved(key, text))));
    }
    all
}
