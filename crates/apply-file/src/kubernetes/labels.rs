//! The leader labels the pods, so that the Services avoid one on a lost node before Kubernetes notices the loss.
//!
//! Nothing waits for this task. The Services route to proxies, so an outdated label sends no write to a wrong server.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use howdah_core::{Incarnation, MemberName, Problem};
use howdah_node::NodeHandle;
use serde_json::json;
use tokio::time::Instant;

use super::{ApiError, is_of_own_release, stands_in_for_leader};

/// Labels that something else has changed are corrected at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A shorter failure, such as a restart of the API server, is no problem.
const TOLERATED: Duration = Duration::from_secs(30);

/// How often a member that stops looks at its labels.
const STOP_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const PRIMARY: &str = "primary";

#[derive(Debug, PartialEq, Eq)]
struct Pod {
    name: MemberName,
    role: Option<&'static str>,
    /// Its proxy should get the site's writes.
    takes_writes: bool,
    /// A new pod has no labels, even if the role is the same.
    incarnation: Option<Incarnation>,
}

/// The leader's pod comes first, so that the Service for writes is never empty. Other members at its site label nothing.
fn wanted(view: &ClusterView<'_>) -> Vec<Pod> {
    let leads = view.state.first_upstream() == Some(view.me) && view.voters().has_quorum;
    if !leads && !stands_in_for_leader(view) {
        return Vec::new();
    }
    let pod = |name: &MemberName| {
        let status = view.recent_status(name);
        let role = match status {
            _ if name == view.me && leads => Some(PRIMARY),
            Some(_) if !view.state.is_leaving(name) => Some("replica"),
            _ => None,
        };
        let stays = role.is_some() && status.is_some_and(|status| !status.stopping);
        let takes_writes = if leads { name == view.me } else { stays };
        Pod {
            name: name.clone(),
            role,
            takes_writes,
            incarnation: status.map(|status| status.incarnation),
        }
    };
    // An agent that has just started knows nothing of the others, which does not make them unreachable.
    let is_new = view.peers.is_empty();
    let others = view
        .state
        .members
        .keys()
        .filter(|name| *name != view.me && !is_new && is_of_own_release(view, name));
    [view.me].into_iter().chain(others).map(pod).collect()
}

/// Runs until the agent ends.
pub async fn run(node: Arc<NodeHandle>) {
    let mut failing_since = None;
    loop {
        let (pods, mut result) = (node.with_view(wanted), Ok::<_, ApiError>(true));
        for pod in &pods {
            let is_done = label(&node, pod).await;
            let leader_lacks_label = pod.role == Some(PRIMARY) && !matches!(is_done, Ok(true));
            result = result.and_then(|are_done| Ok(is_done? && are_done));
            // The previous leader keeps its label meanwhile, and its proxy forwards to this one.
            if leader_lacks_label {
                break;
            }
        }
        failing_since = result.is_err().then(|| failing_since.unwrap_or_else(Instant::now));
        let pause = match (&result, failing_since) {
            (Ok(true), _) => CHECK_INTERVAL,
            // An API server that refuses or throttles gains nothing from quick repetitions.
            (
                Err(ApiError::Status(StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS, _)),
                Some(since),
            ) => since.elapsed().clamp(RETRY_PAUSE, CHECK_INTERVAL),
            _ => RETRY_PAUSE,
        };
        let lasting =
            result.err().filter(|_| failing_since.is_some_and(|time| time.elapsed() > TOLERATED));
        let problem = lasting.map(|why| Problem::PodsNotLabeled(Diagnostic(why.to_string())));
        node.problems.set(Detector::PodLabels, problem);
        node.wait_until(pause, |view| (wanted(view) != pods).then_some(())).await;
    }
}

/// Returns false if the pod was skipped. The cause can be gone at once, as when the Raft leader changes.
async fn label(node: &NodeHandle, pod: &Pod) -> Result<bool, ApiError> {
    let path = format!("pods/{}", pod.name);
    let Some(seen) = super::get_once(&path).await? else { return Ok(true) };
    // The selector of a Service cannot ask for either role, so there are further labels.
    let reachable = pod.role.map(|_| "true");
    let writes = pod.takes_writes.then_some("true");
    let labels =
        json!({ "howdah/role": pod.role, "howdah/reachable": reachable, "howdah/writes": writes });
    let mut entries = labels.as_object().into_iter().flatten();
    let is_set = entries.all(|(key, value)| seen["metadata"]["labels"][key] == *value);
    if is_set {
        return Ok(true);
    }
    // The next leader may have labeled the pod while the answer was on its way.
    if !node.with_view(wanted).contains(pod) {
        return Ok(false);
    }
    super::patch_once(&path, &seen, json!({ "metadata": { "labels": labels } }))
        .await
        .map(|()| true)
}

/// Whether the proxy of a member that stops is still needed, because the Service for writes leads to it, and another member can
/// serve these writes. It returns true only after a pause. Kubernetes ends the wait with the grace period of the pod.
pub async fn is_still_in_service(node: &NodeHandle) -> bool {
    let can_forward = |view: &ClusterView<'_>| {
        let serves = |name: &MemberName| {
            name != view.me && view.recent_status(name).is_some_and(|status| !status.stopping)
        };
        let mut own_release =
            view.state.members.keys().filter(|name| is_of_own_release(view, name));
        view.state.first_upstream().is_some_and(serves) && own_release.any(serves)
    };
    if !node.config.labels_pods || !node.with_view(can_forward) {
        return false;
    }
    let has_label = match super::get_once(&format!("pods/{}", node.me)).await {
        Ok(pod) => pod.is_some_and(|pod| pod["metadata"]["labels"]["howdah/writes"] == "true"),
        // `helm uninstall` removes the rights together with the Service.
        Err(why) => why.is_temporary(),
    };
    if has_label {
        tokio::time::sleep(STOP_INTERVAL).await;
    }
    has_label
}

#[cfg(test)]
mod tests {
    use howdah_testkit::situations::Situation;

    #[test]
    fn only_a_leader_with_a_majority_labels_and_a_silent_member_has_no_role() {
        let roles = |situation: &Situation| {
            Vec::from_iter(super::wanted(&situation.view()).iter().map(|pod| pod.role))
        };
        assert_eq!(roles(&Situation::healthy()), []);
        let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
        it.silence("n2", 6000);
        assert_eq!(roles(&it), [Some("primary"), None, Some("replica")]);
        it.silence("n3", 6000);
        assert_eq!(roles(&it), []);
    }
}
