//! Lets a pod return to the node or the zone that has its volume.
//!
//! The chart requires that the members are spread evenly. If a node is added, that rule sends the next pod there, although its
//! volume may be on a node that it has shared so far. The rule ignores pods with a certain label. The members on that node
//! therefore set this label while the pod is waiting. This needs no majority, which the waiting pods may be.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::tags::{NODE, ZONE};
use howdah_core::status::ClusterView;
use howdah_node::NodeHandle;
use serde_json::{Value, json};

use super::{ApiError, condition, is_of_own_release};

const INTERVAL: Duration = Duration::from_secs(3);
/// The tag that names a place, and the label that exempts a pod from the rule for such places.
const PLACES: [(&str, &str); 2] = [(NODE, "howdah/shares-node"), (ZONE, "howdah/shares-zone")];
/// It tells the chart's Job which members can replace pods. Version 0.6.0 was the first to set it.
pub(super) const VERSION_LABEL: &str = "howdah/version";

/// Runs until the agent ends.
pub async fn run(node: Arc<NodeHandle>) {
    let mut known = Value::Null;
    loop {
        if let Err(why) = update(&node, &mut known).await {
            tracing::debug!(%why, "cannot label this pod");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// `known` are the labels that this task has set last.
async fn update(node: &NodeHandle, known: &mut Value) -> Result<(), ApiError> {
    let mut labels = json!({ VERSION_LABEL: env!("CARGO_PKG_VERSION") });
    for (tag, label) in PLACES {
        labels[label] = Value::Null;
        for name in node.with_view(|view| absent_neighbors(view, tag)) {
            if super::get_once(&format!("pods/{name}")).await?.as_ref().is_some_and(is_kept_out) {
                labels[label] = json!("true");
            }
        }
    }
    if labels != *known {
        let changes = json!({ "metadata": { "labels": labels } });
        // Without a version of the pod, the change has no condition.
        super::patch(&format!("pods/{}", node.me), &Value::Null, changes).await?;
        *known = labels;
    }
    Ok(())
}

/// The members that do not respond, and that have last run in the same place as this one.
fn absent_neighbors(view: &ClusterView<'_>, tag: &str) -> Vec<MemberName> {
    let place_of = |name: &MemberName| view.state.any_member(name)?.tags.other.get(tag);
    let Some(own) = place_of(view.me) else { return Vec::new() };
    let is_absent_neighbor = |name: &&MemberName| {
        *name != view.me
            && is_of_own_release(view, name)
            && view.recent_status(name).is_none()
            && place_of(name) == Some(own)
    };
    view.state.all_members().map(|(name, _)| name).filter(is_absent_neighbor).cloned().collect()
}

fn is_kept_out(pod: &Value) -> bool {
    let message =
        condition(pod, "PodScheduled").and_then(|scheduled| scheduled["message"].as_str());
    message.is_some_and(|message| message.contains("topology spread"))
}

#[cfg(test)]
mod tests {
    use howdah_testkit::situations::Situation;

    use super::*;

    #[test]
    fn only_a_silent_member_of_the_same_node_is_awaited() {
        let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
        for (member, node) in it.state.members.values_mut().zip(["a", "a", "b"]) {
            member.tags.other.insert(NODE.to_owned(), node.to_owned());
        }
        assert_eq!(absent_neighbors(&it.view(), NODE), []);
        ["n2", "n3"].into_iter().for_each(|name| it.silence(name, 60_000));
        assert_eq!(absent_neighbors(&it.view(), NODE), ["n2".into()]);
    }
}
