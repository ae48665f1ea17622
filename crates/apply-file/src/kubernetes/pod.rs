//! What a member learns about its own pod.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::cluster::tags::NODE;
use howdah_core::status::Detector;
use howdah_core::text::{Diagnostic, clip};
use howdah_node::{NodeHandle, clock};

use super::ApiError;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
const POOLER_INTERVAL: Duration = Duration::from_secs(5);
/// The chart's `pooler.sh` writes these while a PgBouncer fails.
const POOLER_FILES: [&str; 2] =
    ["/run/postgresql/pooler-rw.problem", "/run/postgresql/pooler-ro.problem"];

/// Finds the zone of this member's node, and then waits until the agent ends.
pub async fn find_zone(node: Arc<NodeHandle>) {
    let mut pause = FIRST_PAUSE;
    loop {
        match zone(&node).await {
            Ok(Some(zone)) => break *node.observations.zone.lock() = Some(zone),
            Ok(None) => {}
            Err(why) => tracing::debug!(%why, "cannot find the zone of this pod"),
        }
        tokio::time::sleep(pause).await;
        pause = LONGEST_PAUSE.min(pause * 2);
    }
    std::future::pending().await
}

/// Reading the Node would require a ClusterRole, but the endpoint of the member's Service has the zone, too. It is empty if the
/// node has none, and `None` while the Service does not have this pod.
async fn zone(node: &NodeHandle) -> Result<Option<String>, ApiError> {
    let path = format!("endpointslices?labelSelector=kubernetes.io%2Fservice-name%3D{}", node.me);
    let slices = super::get(&path).await?.unwrap_or_default();
    let slices = slices["items"].as_array().into_iter().flatten();
    let mut endpoints = slices.filter_map(|slice| slice["endpoints"].as_array()).flatten();
    let own_node = node.config.tags.all.get(NODE).map(String::as_str);
    let own = endpoints.find(|endpoint| endpoint["nodeName"].as_str() == own_node);
    Ok(own.map(|endpoint| endpoint["zone"].as_str().unwrap_or_default().to_owned()))
}

/// Runs until the agent ends.
pub async fn watch_poolers(node: Arc<NodeHandle>) {
    loop {
        tokio::time::sleep_until(clock::next_tick(POOLER_INTERVAL)).await;
        let text = POOLER_FILES.iter().find_map(|file| std::fs::read_to_string(file).ok());
        let problem = text.map(|text| {
            let mut text = text.trim().to_owned();
            clip(&mut text);
            Problem::PoolerFails(Diagnostic(text))
        });
        node.problems.set(Detector::Pooler, problem);
    }
}
