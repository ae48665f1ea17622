//! Carries out the restarts that are scheduled for the same time, in the order of `howdah restart`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::report::{
    ClusterView, MemberReport, MemberState, RestartConditions, RestartOrder,
};
use howdah_core::schedule::{MAX_DELAY_MS, Plan, Scheduled};
use howdah_core::view::Job;
use howdah_core::{MemberName, Operation, OperationError};
use howdah_node::NodeHandle;
use howdah_rpc::control::RestartRequest;

use super::{Skipped, perform};

const WAIT_LIMIT: Duration = Duration::from_millis(MAX_DELAY_MS);

pub(super) async fn run(node: &Arc<NodeHandle>, entries: &[Scheduled]) {
    let (report, mut timeouts_ms) = (node.report(), BTreeMap::new());
    // The conditions are checked only once, because each restart changes them.
    for entry in entries {
        let Plan::Restart { role, pending, version_below, timeout_ms } = &entry.plan else {
            continue;
        };
        let conditions = RestartConditions { role, pending: *pending, version_below };
        let unmet = match report.member(entry.member.as_str()) {
            None => Some(OperationError::NoSuchMember { member: entry.member.0.clone() }),
            Some(it) => conditions
                .unmet(it)
                .filter(|_| it.can_restart())
                .map(OperationError::RestartCondition),
        };
        match unmet {
            Some(why) => _ = perform(node, Skipped { operation: entry.operation(), why }).await,
            None => _ = timeouts_ms.insert(&entry.member, *timeout_ms),
        }
    }
    let members: Vec<_> =
        report.members.iter().filter(|it| timeouts_ms.contains_key(&it.name)).collect();
    let (order, mut obstacle) = (RestartOrder::of(&members), None);
    for name in order.members {
        if obstacle.is_none() {
            obstacle = await_turn(node, &name, order.lowered.is_some()).await;
        }
        let (member, timeout_ms) = (name.0.clone(), timeouts_ms[&name]);
        if let Some(why) = obstacle.clone().map(OperationError::AwaitedRestart) {
            perform(node, Skipped { operation: Operation::Restart { member }, why }).await;
        } else if !perform(node, RestartRequest { member, timeout_ms, ..Default::default() }).await
            && report.member(name.as_str()).is_some_and(MemberReport::can_restart)
        {
            obstacle = Some(name);
        }
    }
}

/// Waits until no other member restarts, for whatever reason. Returns one that still does.
async fn await_turn(
    node: &NodeHandle,
    name: &MemberName,
    lowers_limit: bool,
) -> Option<MemberName> {
    // A standby learns a lower limit from the WAL.
    let written = node.with_view(|view| view.leader_lsn().filter(|_| lowers_limit));
    let has_replayed = |view: &ClusterView<'_>| {
        view.recent_status(name).is_none_or(|it| !it.is_standby() || it.replay_lsn >= written)
    };
    let is_due = |view: &ClusterView<'_>| {
        (restarting(view, name).is_none() && has_replayed(view)).then_some(())
    };
    node.wait_until(WAIT_LIMIT, is_due).await;
    node.with_view(|view| restarting(view, name))
}

fn restarting(view: &ClusterView<'_>, except: &MemberName) -> Option<MemberName> {
    let others =
        view.state.members.keys().filter(|it| *it != except && !view.state.fenced.contains(*it));
    let found = others.filter_map(|name| view.recent_status(name)).find(|it| {
        let has_data = it.progress.is_none()
            && !matches!(it.failing_job(), Some((Job::Clone | Job::Rewind, ..)));
        has_data
            && (!it.admits_clients
                || matches!(it.state, MemberState::Restarting | MemberState::Stopping))
    });
    found.map(|it| it.member.clone())
}
