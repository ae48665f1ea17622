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
            _ if name == view.me && leads => Some("primary"),
            Some(_) if !view.state.is_leaving(name) => Some("replica"),
            _ => None,
        };
        let takes_writes = if leads { name == view.me } else { role.is_some() };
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
            result = result.and_then(|are_done| Ok(is_done? && are_done));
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
    let Some(seen) = super::get(&path).await? else { return Ok(true) };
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
    super::patch(&path, &seen, json!({ "metadata": { "labels": labels } })).await.map(|()| true)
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
