//! Carries out the scheduled switchovers, restarts and drills when they are due.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::command::Unschedule;
use howdah_core::level;
use howdah_core::operation::{Operation, OperationError, Success};
use howdah_core::schedule::{MAX_DELAY_MS, Plan, Scheduled};
use howdah_node::{NodeHandle, Proposer, clock};
use howdah_pki::Role;
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::{AuthMethod, Caller, Principal, Subject};
use howdah_rpc::control::{RestartRequest, SwitchoverRequest};

use crate::operations::drill::RunDrill;
use crate::runner::{self, Outcome, Perform, ProgressReceiver, Run};

/// The clock is read at least this often while something is scheduled, because it can be set.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub(crate) async fn run(node: Arc<NodeHandle>) {
    let mut applied = node.log.applied();
    loop {
        let waiting = applied.wait_for(|it| !it.state.schedule.is_empty()).await;
        let Ok(schedule) = waiting.map(|it| it.state.schedule.clone()) else { return };
        let Some(entry) = schedule.into_iter().min_by_key(|it| it.due_for(&node.me)) else {
            continue;
        };
        let left_ms = entry.due_for(&node.me).0.saturating_sub(clock::wall().0);
        if left_ms > 0 {
            tokio::time::sleep(Duration::from_millis(left_ms).min(CHECK_INTERVAL)).await;
        } else if node.apply(Unschedule(entry.clone()), Proposer::Member).await.is_ok() {
            // The audit log records the result.
            runner::ending(begin(&node, entry)).await;
        } else {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Runs the drills that are due while this member leads. A time that was missed is not made up for.
pub(crate) async fn run_drills((node, postgres): (Arc<NodeHandle>, Arc<LocalPostgres>)) {
    let mut checked = clock::wall();
    loop {
        let next =
            node.config.drills.iter().filter_map(|(kind, it)| Some((it.next(checked)?, *kind)));
        let Some((due, kind)) = next.min_by_key(|(due, _)| *due) else {
            return std::future::pending().await;
        };
        while clock::wall() < due {
            tokio::time::sleep(due.since(clock::wall()).min(CHECK_INTERVAL)).await;
        }
        let state = node.state();
        let leads = state.held().is_some_and(|record| record.holder == node.me);
        // The previous leader may have begun this drill, if its clock is ahead.
        let has_begun =
            state.audits.iter().any(|it| it.operation == Operation::Drill(kind) && it.at >= due);
        if leads && !has_begun && clock::wall().0.saturating_sub(due.0) <= MAX_DELAY_MS {
            let drill = RunDrill { kind, allow_data_loss: false, postgres: postgres.clone() };
            runner::ending(runner::start(&node, &scheduled_caller(&node), drill)).await;
        }
        checked = due.max(clock::wall());
    }
}

fn scheduled_caller(node: &NodeHandle) -> Caller {
    let subject = Subject { role: Role::Member, name: node.me.0.clone(), by: AuthMethod::Schedule };
    Caller { principal: Principal::Authenticated(subject), from: None }
}

fn begin(node: &Arc<NodeHandle>, entry: Scheduled) -> ProgressReceiver {
    let caller = &scheduled_caller(node);
    let is_late = clock::wall().0.saturating_sub(entry.at.0) > MAX_DELAY_MS;
    let obstacle = is_late
        .then_some(OperationError::TimeHasPassed)
        .or(node.state().pause_wanted.then_some(OperationError::InMaintenanceMode));
    if let Some(why) = obstacle {
        return runner::start(node, caller, Skipped { operation: entry.operation(), why });
    }
    let member = entry.member.0;
    match entry.plan {
        Plan::Switchover { candidate } => {
            let candidate = candidate.unwrap_or_default().0;
            runner::start(
                node,
                caller,
                SwitchoverRequest { leader: member, candidate, ..Default::default() },
            )
        }
        Plan::Restart { role, pending, version_below: postgres_version_below, timeout_ms } => {
            let request =
                RestartRequest { member, role, pending, postgres_version_below, timeout_ms };
            runner::start(node, caller, request)
        }
    }
}

/// An operation that only leaves its entry in the audit log.
struct Skipped {
    operation: Operation,
    why: OperationError,
}

impl Perform for Skipped {
    const LEVEL: u32 = level::V0_2_0;
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(self.operation.clone())
    }

    async fn perform(self, _: &Run) -> Outcome {
        Err(self.why)
    }
}
