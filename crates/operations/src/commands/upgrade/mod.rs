//! Upgrades PostgreSQL to another major version (docs/major-upgrade.md). This checks and proposes; the members' control
//! loops do the work.

pub(super) mod plan;
pub(crate) mod questions;
mod way_back;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use howdah_core::cluster::command::{AdvanceUpgrade, UpgradeChange};
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::cluster::standby_cluster::StandbyRefusal;
use howdah_core::cluster::upgrade::{UpgradeEvent, UpgradeFailure};
use howdah_core::forecast::{Check, CheckDetail, Precondition, first_unmet};
use howdah_core::message::precise_duration;
use howdah_core::progress::{Ending, Progress, ProgressStep};
use howdah_core::status::ClusterView;
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, EventDetail, millis};
use howdah_node::Seen;
use howdah_pgdata::session::identifier;
use howdah_pgdata::versions::NEWEST;
use howdah_rpc::access::Caller;
use howdah_rpc::control::UpgradeRequest;
use howdah_rpc::control::upgrade_request::Action;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::leader_change::EventReporter;
use crate::local::Local;
use crate::runner::{self, Outcome, Perform, Run};
pub use way_back::Finish;
use way_back::Undo;

/// How long a leader may take to accept writes after the attempt has ended.
const OPEN_LIMIT: Duration = Duration::from_secs(120);

struct Upgrade {
    local: Local,
    request: UpgradeRequest,
    from: u32,
    to: u32,
}

/// Follows the attempt with this id, which another client has begun.
struct Watch(u64);

pub fn start(
    local: Local,
    caller: &Caller,
    request: UpgradeRequest,
) -> Result<BoxStream<'static, Progress>, Status> {
    let node = local.node.clone();
    let state = local.node.state();
    let steps = |receiver| ReceiverStream::new(receiver).boxed();
    let ended =
        |result| futures::stream::iter([Progress::Ended(Ending { result, leader: None })]).boxed();
    if state.is_standby_cluster() {
        return Ok(ended(Err(OperationError::StandbyCluster(StandbyRefusal::NeedsPrimary))));
    }
    let to = match (request.action, request.dry_run) {
        (Some(Action::To(to)), _) => to,
        (Some(Action::Undo(true)), _) if state.upgrades.undoing.is_some() => {
            return Ok(steps(runner::start(&node, caller, Watch(state.upgrades.begun))));
        }
        (Some(Action::Undo(true)), true) => {
            return Ok(async { Progress::Checks(Undo(local).checks().await) }
                .into_stream()
                .boxed());
        }
        (Some(Action::Undo(true)), false) => {
            return Ok(steps(runner::start(&node, caller, Undo(local))));
        }
        (Some(Action::Finish(true)), true) => {
            return Ok(
                futures::stream::iter([Progress::Checks(node.with_view(Finish::checks))]).boxed()
            );
        }
        (Some(Action::Finish(true)), false) => {
            return Ok(steps(runner::start(&node, caller, Finish)));
        }
        _ => return Err(Status::invalid_argument("the request contains no action")),
    };
    let Some(from) = state.postgres_major() else {
        return Ok(ended(Err(OperationError::NoLeader)));
    };
    if let Some(attempt) = state.upgrades.attempt.as_ref().filter(|attempt| attempt.plan.to == to) {
        return Ok(steps(runner::start(&node, caller, Watch(attempt.id))));
    } else if to == from && !state.upgrades.is_running() {
        return Ok(ended(Ok(Success::AlreadyRuns { major: to })));
    } else if to <= from || to > NEWEST {
        return Err(Status::invalid_argument(possible_versions(from)));
    }
    let upgrade = Upgrade { local, request, from, to };
    Ok(match upgrade.request.dry_run {
        true => {
            async move { Progress::Checks(upgrade.examine().await.checks) }.into_stream().boxed()
        }
        false => steps(runner::start(&node, caller, upgrade)),
    })
}

fn possible_versions(from: u32) -> String {
    match from + 1 {
        first if first < NEWEST => format!("name a major version from {first} to {NEWEST}"),
        NEWEST => format!("name the major version {NEWEST}; the cluster runs PostgreSQL {from}"),
        _ => {
            format!("the cluster runs PostgreSQL {from}, and this Howdah supports no newer version")
        }
    }
}

/// `found` describes what is met, or else the obstacles, one in each line.
fn verdict(precondition: Precondition, found: Result<String, String>) -> Check {
    let unmet = found
        .clone()
        .err()
        .map(|why| OperationError::CannotUpgrade(Diagnostic(why.replace('\n', "; "))));
    Check { precondition, unmet, found: CheckDetail::State(found.unwrap_or_else(|why| why)) }
}

fn remark(run: &Run, text: String) {
    run.step(ProgressStep::Upgrading(text));
}

impl Perform for Upgrade {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Upgrade { to: self.to })
    }

    async fn perform(self, run: &Run) -> Outcome {
        let before = run.node.state();
        let examined = self.examine().await;
        first_unmet(&examined.checks).map_or(Ok(()), Err)?;
        // The checks can take minutes, and an operator who has interrupted them expects that nothing stops.
        if run.client_is_gone() {
            return Err(OperationError::ClientDisconnected);
        }
        let id = before.upgrades.begun + 1;
        let epoch = before.epoch();
        let events = EventReporter::new(run);
        run.apply(AdvanceUpgrade::new(id, UpgradeChange::Request { epoch, plan: examined.plan }))
            .await?;
        let success = follow(run, id, events).await?;
        advice(&run.node.state(), before.backups.archive.is_some(), &examined.updates)
            .into_iter()
            .for_each(|text| remark(run, text));
        Ok(success)
    }
}

impl Perform for Watch {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        None
    }

    async fn perform(self, run: &Run) -> Outcome {
        remark(run, "this is already in progress".to_owned());
        follow(run, self.0, EventReporter::new(run)).await
    }
}

/// Reports the events until the attempt `id` has ended, and a leader accepts writes.
async fn follow(run: &Run, id: u64, mut events: EventReporter<'_>) -> Outcome {
    let mut paused_at = None;
    let mut failure = None;
    let look = |view: &ClusterView<'_>| {
        events.report_if(view, |event| {
            matches!(event.detail, EventDetail::Upgrade(_) | EventDetail::LeaderElected { .. })
        });
        let state = view.state;
        let is_serving = view.why_not_serving().is_none();
        let is_running = state.upgrades.begun == id && state.upgrades.is_running();
        let holds = view
            .leader()
            .and_then(|name| view.recent_status(name))
            .is_some_and(|status| status.proxy.handing_over);
        if is_running && (holds || !is_serving) {
            paused_at.get_or_insert_with(Instant::now);
        }
        failure = failure.take().or_else(|| cause_of_failure(state, id));
        match (view.leader().zip(state.postgres_major()), &failure) {
            _ if is_running && view.voters().has_quorum => Seen::Progress,
            _ if is_running || !is_serving => Seen::Nothing,
            (_, Some(cause)) => Seen::Result(Err(OperationError::UpgradeCancelled(cause.clone()))),
            (Some((leader, major)), None) => {
                Seen::Result(Ok(Success::RunsVersion { leader: leader.clone(), major }))
            }
            (None, None) => Seen::Nothing,
        }
    };
    let outcome = run.follow(WaitingFor::NewLeader, OPEN_LIMIT, look).await;
    if let Some(at) = paused_at.filter(|_| !matches!(outcome, Err(OperationError::TimedOut { .. })))
    {
        remark(run, format!("writes have paused for {}", precise_duration(millis(at.elapsed()))));
    }
    outcome
}

fn cause_of_failure(state: &ClusterState, attempt: u64) -> Option<UpgradeFailure> {
    state.events.iter().rev().find_map(|event| match &event.detail {
        EventDetail::Upgrade(
            UpgradeEvent::Cancelled { id, cause } | UpgradeEvent::UndoCancelled { id, cause },
        ) if *id == attempt => Some(cause.clone()),
        _ => None,
    })
}

/// What happens next, and what the operator must do.
fn advice(
    state: &ClusterState,
    has_backups: bool,
    updates: &BTreeMap<String, Vec<String>>,
) -> Vec<String> {
    let mut lines =
        vec!["statistics are being collected; until then, queries can be slow".to_owned()];
    if has_backups {
        lines.push(
            "a new archive begins; no new commit can be restored until its first backup has ended"
                .to_owned(),
        );
    } else if state.settings.parameters.contains_key("archive_command") {
        lines.push("your earlier backups belong to the old version; prepare the archive of archive_command, and take a new one".to_owned());
    }
    for (database, extensions) in updates {
        let statements: Vec<String> = extensions
            .iter()
            .map(|name| format!("ALTER EXTENSION {} UPDATE;", identifier(name)))
            .collect();
        lines.push(format!("in the database {database}, run: {}", statements.join(" ")));
    }
    if let Some((_, keeper)) = state.upgrades.way_back() {
        lines.push(format!("{keeper} streams when it has copied its files; when you are satisfied, run `howdah upgrade --finish`"));
    }
    lines
}
