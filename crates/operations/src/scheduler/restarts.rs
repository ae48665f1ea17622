//! Carries out the restarts that are scheduled for the same time, in the order of `howdah restart`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::activity::schedule::{MAX_DELAY_MS, Scheduled, ScheduledPlan};
use howdah_core::cluster::activity::sequence::{
    Sequence, SequenceKind, SequenceStep, SequenceTask,
};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::status::{ClusterView, RestartConditions, RestartOrder};
use howdah_core::{MemberName, Operation, OperationError};
use howdah_node::NodeHandle;

use super::{Skipped, perform, report_failure};
use crate::commands::procedure::Begin;

const WAIT_LIMIT: Duration = Duration::from_millis(MAX_DELAY_MS);
/// A new sequence replaces the results of the previous one, so its client gets this time to read them.
const READING_TIME: Duration = Duration::from_secs(2);

pub(super) async fn run(node: &Arc<NodeHandle>, entries: &[Scheduled]) {
    let report = node.report();
    let mut timeouts_ms = BTreeMap::new();
    // The conditions are checked only once, because each restart changes them.
    for entry in entries {
        let ScheduledPlan::Restart { role, pending, version_below, timeout_ms } = &entry.plan
        else {
            continue;
        };
        let conditions = RestartConditions { role, pending: *pending, version_below };
        let unmet = match report.member(entry.member.as_str()) {
            None => Some(OperationError::NoSuchMember { member: entry.member.0.clone() }),
            Some(member) if member.can_restart() => {
                conditions.unmet(member).map(OperationError::RestartCondition)
            }
            Some(_) => None,
        };
        match unmet {
            Some(why) => _ = perform(node, Skipped { operation: entry.operation(), why }).await,
            None => _ = timeouts_ms.insert(&entry.member, *timeout_ms),
        }
    }
    let members: Vec<_> =
        report.members.iter().filter(|member| timeouts_ms.contains_key(&member.name)).collect();
    let restart = |name: &MemberName| SequenceTask::RestartPostgres {
        timeout_ms: timeouts_ms[name],
        only: None,
    };
    let steps =
        RestartOrder::of(&members).steps(&report.members, SequenceKind::ScheduledRestart, restart);
    if steps.is_empty() {
        return;
    }
    if !node.state().permits(ActivityRequest::Restart) {
        let idle =
            |view: &ClusterView<'_>| view.state.permits(ActivityRequest::Restart).then_some(());
        node.wait_until(WAIT_LIMIT, idle).await;
        tokio::time::sleep(READING_TIME).await;
    }
    let state = node.state();
    if let Err(why) = state.admit(ActivityRequest::Restart) {
        for member in timeouts_ms.keys() {
            let operation = Operation::Restart { member: member.0.clone() };
            perform(node, Skipped { operation, why: why.clone() }).await;
        }
        return;
    }
    let sequence = Sequence::after(state.sequence.as_ref(), SequenceKind::ScheduledRestart, steps);
    let Some((index, awaited)) = run_in_cluster(node, &sequence).await else { return };
    for member in sequence.restarts_after(index) {
        skip(node, member, awaited.clone()).await;
    }
}

async fn skip(node: &Arc<NodeHandle>, member: &MemberName, awaited: MemberName) {
    let operation = Operation::Restart { member: member.0.clone() };
    perform(node, Skipped { operation, why: OperationError::AwaitedRestart(awaited) }).await;
}

/// Returns the index of the step at which the sequence has stopped, and the member that does not serve.
async fn run_in_cluster(
    node: &Arc<NodeHandle>,
    sequence: &Sequence,
) -> Option<(usize, MemberName)> {
    if !perform(node, Begin(sequence.clone())).await {
        return None;
    }
    let when_ended = |view: &ClusterView<'_>| {
        let own = view.state.sequence.as_ref().filter(|found| found.id == sequence.id);
        own.is_none_or(|own| own.position().is_none()).then(|| own.cloned())
    };
    let ended = node.until(when_ended).await?;
    for SequenceStep { member, task, result, .. } in &ended.steps {
        if let Some(Err(cause)) = result {
            report_failure(node, task.operation(member), cause.clone());
        }
    }
    let index = ended.stopped_at()?;
    match &ended.steps[index].result {
        Some(Err(OperationError::Cancelled)) => None,
        Some(Err(OperationError::AwaitedRestart(other))) => Some((index, other.clone())),
        _ => Some((index, ended.steps[index].member.clone())),
    }
}
