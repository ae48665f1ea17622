//! Carries out the scheduled switchovers, restarts and drills, and the return to a preferred member, when they are due.

mod restarts;

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::activity::schedule::{MAX_DELAY_MS, Scheduled, ScheduledPlan};
use howdah_core::cluster::command::Unschedule;
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::forecast::uncopied_slots;
use howdah_core::report::FailbackWatch;
use howdah_core::status::{ClusterView, Detector, Failback, FailbackStage, ProblemStore as _};
use howdah_core::{MemberName, Problem, WallTime};
use howdah_node::{Delay, NodeHandle, Proposer, clock};
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::{AuthMethod, Caller};
use howdah_rpc::control::SwitchoverRequest;

use crate::commands::drill::RunDrill;
use crate::runner::{self, Outcome, Perform, Run};

/// The clock is read at least this often while something is scheduled, because it can be set.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(node: Arc<NodeHandle>) {
    let mut applied = node.log.applied();
    // An entry that has waited for the work of clients, and the time to which this has moved it.
    let mut postponed = None::<(WallTime, WallTime)>;
    loop {
        let waiting = applied.wait_for(|applied| !applied.state.schedule.is_empty()).await;
        let Ok(schedule) = waiting.map(|applied| applied.state.schedule.clone()) else { return };
        let due = |entry: &Scheduled| entry.due_for(&node.me, &schedule);
        let Some(entry) = schedule.iter().min_by_key(|scheduled| due(scheduled)) else { continue };
        let now = clock::wall();
        let moved = postponed.filter(|(at, _)| *at == entry.at).map_or(entry.at, |(_, to)| to);
        let is_current = moved <= now && now.0 - moved.0 <= MAX_DELAY_MS;
        // The entry stays in the schedule meanwhile, where `howdah flush` finds it.
        if is_current && must_wait(&node, &entry.group(&schedule)) {
            postponed = Some((entry.at, now));
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        }
        let left_ms = (due(entry).0 + (moved.0 - entry.at.0)).saturating_sub(now.0);
        if left_ms > 0 {
            tokio::time::sleep(Duration::from_millis(left_ms).min(CHECK_INTERVAL)).await;
            continue;
        }
        let claimed = claim(&node, entry.group(&schedule)).await;
        if claimed.is_empty() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        } else {
            carry_out(&node, claimed, moved).await;
        }
    }
}

fn must_wait(node: &NodeHandle, group: &[&Scheduled]) -> bool {
    let members = Vec::from_iter(group.iter().map(|entry| entry.member.clone()));
    node.delay_by_long_work("the scheduled operation", &members) == Delay::Wait
}

/// Removes the entries from the schedule, and returns them. It begins with the last, because the next member would
/// otherwise become the first of the group, and claim the rest.
async fn claim(node: &NodeHandle, group: Vec<&Scheduled>) -> Vec<Scheduled> {
    let mut claimed = Vec::new();
    for entry in group.into_iter().rev() {
        match node.apply(Unschedule(entry.clone()), Proposer::Member).await {
            Ok(_) => claimed.insert(0, entry.clone()),
            Err(_) if claimed.is_empty() => break,
            Err(_) => {}
        }
    }
    claimed
}

/// Runs the drills that are due while this member leads. A time that was missed is not made up for.
pub async fn run_drills((node, postgres): (Arc<NodeHandle>, Arc<LocalPostgres>)) {
    let mut checked = clock::wall();
    loop {
        let next = node
            .config
            .drills
            .iter()
            .filter_map(|(kind, schedule)| Some((schedule.next(checked)?, *kind)));
        let Some((due, kind)) = next.min_by_key(|(due, _)| *due) else {
            return std::future::pending().await;
        };
        while clock::wall() < due {
            tokio::time::sleep(due.since(clock::wall()).min(CHECK_INTERVAL)).await;
        }
        let state = node.state();
        let leads = state.held().is_some_and(|record| record.holder == node.me);
        // The previous leader may have begun this drill, if its clock is ahead.
        let has_begun = state.requested.drill_at >= Some(due);
        if leads
            && !has_begun
            && clock::wall().0.saturating_sub(due.0) <= MAX_DELAY_MS
            && is_quiet(&node).await
        {
            let drill = RunDrill { kind, allow_data_loss: false, postgres: postgres.clone() };
            runner::ending(runner::start(&node, &scheduled_caller(&node), drill)).await;
        }
        checked = due.max(clock::wall());
    }
}

/// Waits for the long work of clients. A drill is not worth ending it.
async fn is_quiet(node: &NodeHandle) -> bool {
    loop {
        match node.delay_by_long_work("the drill", std::slice::from_ref(&node.me)) {
            Delay::None => {
                return node.state().held().is_some_and(|record| record.holder == node.me);
            }
            Delay::Wait => tokio::time::sleep(CHECK_INTERVAL).await,
            Delay::Over(work) => {
                tracing::warn!("the drill is left out, because it would end {work}");
                return false;
            }
        }
    }
}

/// Switches over to a member with a higher priority when that is due. Runs until the agent ends.
pub async fn run_failbacks(node: Arc<NodeHandle>) {
    let mut watch = FailbackWatch::default();
    loop {
        tokio::time::sleep_until(clock::next_tick(CHECK_INTERVAL)).await;
        let failback = node.with_view(|view| watch.observe(view, clock::wall()));
        node.observations.failback.lock().clone_from(&failback);
        if let Some(Failback { member, stage: FailbackStage::Due }) = failback {
            tracing::info!("switching over to {member}, which has a higher failover_priority");
            let request = SwitchoverRequest {
                leader: node.me.0.clone(),
                candidate: member.0,
                ..Default::default()
            };
            runner::ending(runner::start(&node, &scheduled_caller(&node), request)).await;
            // After a failure, the wait begins again.
            watch = FailbackWatch::default();
        }
    }
}

fn scheduled_caller(node: &NodeHandle) -> Caller {
    Caller::member(&node.me, AuthMethod::Schedule)
}

async fn carry_out(node: &Arc<NodeHandle>, entries: Vec<Scheduled>, due: WallTime) {
    node.problems.set(Detector::Schedule, None);
    let is_late = clock::wall().0.saturating_sub(due.0) > MAX_DELAY_MS;
    let obstacle = is_late
        .then_some(OperationError::TimeHasPassed)
        .or(node.state().admit(ActivityRequest::Unattended).err());
    if let Some(why) = obstacle {
        for entry in entries {
            perform(node, Skipped { operation: entry.operation(), why: why.clone() }).await;
        }
    } else if let [Scheduled { member, plan: ScheduledPlan::Switchover { candidate }, .. }] =
        &entries[..]
    {
        switch_over(node, member, candidate.as_ref()).await;
    } else {
        restarts::run(node, &entries).await;
    }
}

/// No operator is present who could accept the loss of a slot.
async fn switch_over(node: &Arc<NodeHandle>, leader: &MemberName, candidate: Option<&MemberName>) {
    let uncopied =
        |view: &ClusterView<'_>| uncopied_slots(&view.switchover_checks(Some(leader), candidate).0);
    let limit = Duration::from_millis(MAX_DELAY_MS);
    node.wait_until(limit, |view| uncopied(view).is_none().then_some(())).await;
    let leader = leader.0.clone();
    let candidate = candidate.map(|name| name.0.clone());
    if let Some(why) = node.with_view(uncopied).map(OperationError::MayLoseSlots) {
        perform(node, Skipped { operation: Operation::Switchover { candidate }, why }).await;
    } else {
        let candidate = candidate.unwrap_or_default();
        perform(node, SwitchoverRequest { leader, candidate, ..Default::default() }).await;
    }
}

/// Returns whether the operation has succeeded. The audit log records each result, and the first failure is a problem.
async fn perform(
    node: &Arc<NodeHandle>,
    request: impl Perform<Done = Success, Error = OperationError>,
) -> bool {
    let operation = request.for_audit();
    let ending = runner::ending(runner::start(node, &scheduled_caller(node), request)).await;
    let Err(cause) = ending.result else { return true };
    if let Some(operation) = operation {
        report_failure(node, operation, cause);
    }
    false
}

fn report_failure(node: &NodeHandle, operation: Operation, cause: OperationError) {
    let is_intended =
        matches!(cause, OperationError::RestartCondition(_) | OperationError::Cancelled);
    if !is_intended && !node.problems.has(Detector::Schedule) {
        node.problems.set(Detector::Schedule, Some(Problem::ScheduleFailed { operation, cause }));
    }
}

/// An operation that only leaves its entry in the audit log.
struct Skipped {
    operation: Operation,
    why: OperationError,
}

impl Perform for Skipped {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(self.operation.clone())
    }

    async fn perform(self, _: &Run) -> Outcome {
        Err(self.why)
    }
}
