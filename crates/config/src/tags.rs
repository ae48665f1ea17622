//! The section `tags`.

use std::collections::BTreeMap;

use super::Tags;
use super::reader::{Section, boolean, nearest};
use super::value::Value;

/// Maximum size of a member's tags, as JSON. They must fit into one command of the replicated log, with its addresses.
const MAX_TAGS_BYTES: usize = howdah_consensus::MAX_COMMAND_BYTES - 2048;

pub(super) fn read(top: &Section<'_>) -> Tags {
    let mut tags = Tags { failover_priority: 1, sync_priority: 1, ..Tags::default() };
    let Some(section) = top.section("tags") else { return tags };
    tags.noloadbalance = section.boolean("noloadbalance").unwrap_or(false);
    tags.clonefrom = section.boolean("clonefrom").unwrap_or(false);
    if let Some(priority) = section.integer("failover_priority") {
        match i32::try_from(priority) {
            Ok(priority @ 0..) => tags.failover_priority = priority,
            _ => {
                let what = format!("{priority} is out of range");
                section.error("failover_priority", what, "write 0 to 2147483647; 0 means never");
            }
        }
    }
    if let Some(priority) = section.integer("sync_priority") {
        match u32::try_from(priority) {
            Ok(priority) => tags.sync_priority = priority,
            Err(_) => {
                let what = format!("{priority} is out of range");
                section.error("sync_priority", what, "write 0 to 4294967295; 0 means never");
            }
        }
    }
    let nofailover =
        exclusion(&section, "nofailover", "failover_priority", tags.failover_priority == 0);
    tags.nofailover = nofailover.unwrap_or(tags.failover_priority == 0);
    let nosync = exclusion(&section, "nosync", "sync_priority", tags.sync_priority == 0);
    tags.nosync = nosync.unwrap_or(false);
    if nosync == Some(false) {
        // The leader never chooses a standby with the priority 0.
        tags.sync_priority = tags.sync_priority.max(1);
    }
    tags.all = all_tags(&section);
    // Each spelling of a boolean becomes `true` or `false`.
    let booleans =
        [("nofailover", nofailover), ("nosync", nosync), ("nostream", section.boolean("nostream"))];
    for (name, value) in booleans {
        tags.all.extend(value.map(|value| (name.to_owned(), value.to_string())));
    }
    if section.take("replicatefrom").is_some()
        && tags.all.get("nostream").is_some_and(|it| it == "true")
    {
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
fn exclusion(
    section: &Section<'_>,
    tag: &'static str,
    priority: &'static str,
    is_zero: bool,
) -> Option<bool> {
    let excluded = section.boolean(tag)?;
    if section.take(priority).is_some() && excluded != is_zero {
        let what = format!("contradicts `{tag}: {excluded}`, which takes precedence");
        section.warn(priority, what, "remove one of them");
    }
    Some(excluded)
}

/// Returns all tags as strings. Checks the user's own tags.
fn all_tags(section: &Section<'_>) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    section.report.asked.borrow_mut().insert(section.path("NAME"));
    for entry in section.entries() {
        let (key, path) = (entry.key.as_str(), section.path(&entry.key));
        if let Some(known) = nearest(key, &super::KNOWN_TAGS).filter(|known| *known != key)
            && boolean(&entry.node.text().unwrap_or_default()).is_some()
        {
            // Any name is allowed, so this is only a warning.
            let remedy = format!(
                "did you mean `{known}`? If this is a tag of your own, a less similar name avoids this warning"
            );
            section.report.warn(&entry.place, &path, "this tag has no effect", &remedy);
        }
        match &entry.node.value {
            Value::Bool(value) => {
                all.insert(entry.key.clone(), value.to_string());
            }
            Value::Text(text) => {
                all.insert(entry.key.clone(), text.clone());
            }
            Value::Null => {}
            Value::List(_) | Value::Map(_) => {
                if !super::KNOWN_TAGS.contains(&key) {
                    let what = format!("expected a single value, found {}", entry.node.kind());
                    section.report.error(&entry.node.place, &path, what, "write a single value");
                }
            }
        }
    }
    all
}
