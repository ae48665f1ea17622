//! Which problems are sent, which of them count as one, and how long they must have lasted or been gone. The row
//! of each problem says which of these rules apply to it.

use std::time::Duration;

use howdah_core::message::{Announce, ProblemCode as Code};
use howdah_core::report::{ClusterReport, ProblemReport};
use howdah_core::status::{ClusterView, MemberState};
use howdah_core::{Change, ChangeKind, ClusterState, MemberName, Operation, WallTime};

/// What planned work causes is sent only if it lasts this long.
const PLANNED_PATIENCE: Duration = Duration::from_secs(180);
/// A command without a recorded end may have been interrupted. After this time, it no longer counts as running.
const COMMAND_LIMIT: Duration = Duration::from_secs(3600);
const HOLD: Duration = Duration::from_secs(20);
/// For problems that often return, or that a new agent or leader needs time to find again.
const LONG_HOLD: Duration = Duration::from_secs(60);
pub(super) const MAX_HOLD: Duration = Duration::from_secs(600);

/// `CODE/MEMBER/SUBJECT`, without the empty parts at its end.
pub(super) fn key(problem: &ProblemReport) -> String {
    let member = match &problem.member {
        Some(member) if !problem.code.is_announced(&Announce::PerCluster) => member.as_str(),
        _ => "",
    };
    let key = format!("{}/{member}/{}", problem.code.main_code(), problem.subject);
    key.trim_end_matches('/').to_owned()
}

/// The key for a member that is down, is cut off, or flaps.
pub(super) fn absence_key(member: &MemberName) -> String {
    format!("{}/{member}", Code::Unreachable)
}

/// Beside its row, the state of the cluster can say that a problem is intended, or that another one says it more precisely.
pub(super) fn is_news(problem: &ProblemReport, report: &ClusterReport) -> bool {
    let has = |code| report.problems.iter().any(|problem| problem.code == code);
    let member = problem.member.as_ref().and_then(|name| report.any_member(name.as_str()));
    match problem.code {
        Code::Unreachable | Code::Stopped => !member.is_some_and(|member| member.fenced),
        Code::NotWritable => {
            !(report.refuses_writes || has(Code::CommitsWait) || has(Code::Restoring))
        }
        _ => !problem.code.is_announced(&Announce::Never),
    }
}

/// Whether a problem that is not reported now may exist nevertheless.
pub(super) fn is_unknown(code: &Code, member: Option<&MemberName>, report: &ClusterReport) -> bool {
    if code.is_announced(&Announce::PerCluster)
        || code.is_announced(&Announce::UnknownWithoutLeader)
    {
        return report.not_serving().is_some();
    }
    let member =
        member.and_then(|name| report.any_member(name.as_str())).filter(|member| !member.fenced);
    member.is_some_and(|member| {
        !member.state.is_up()
            && (member.state == MemberState::Unreachable || *code.main_code() != Code::Unreachable)
    })
}

/// The commands of operators that are running at this time.
pub(super) fn running(state: &ClusterState, now: WallTime) -> impl Iterator<Item = &Operation> {
    let open = state.audits.iter().filter(move |audit| {
        audit.end.as_ref().is_none_or(|end| now <= end.at) && now.since(audit.at) < COMMAND_LIMIT
    });
    open.map(|audit| &audit.operation)
}

fn has_planned_work(state: &ClusterState, now: WallTime) -> bool {
    use Operation as O;
    let disturbs = |operation: &Operation| {
        matches!(
            operation,
            O::Restart { .. }
                | O::Reinit { .. }
                | O::Switchover { .. }
                | O::Drill(_)
                | O::Upgrade { .. }
                | O::UndoUpgrade
                | O::RestartAgent { .. }
                | O::Unfence { .. }
                | O::RemoveMember { .. }
                | O::Apply
        )
    };
    let is_new = |change: &Change| {
        change.kind == ChangeKind::Bootstrap && now.since(change.at) < PLANNED_PATIENCE
    };
    state.running_sequence().is_some()
        || state.changes.back().is_some_and(is_new)
        || state.backups.restore().is_some()
        || state.upgrades.is_running()
        || state.paused()
        || !state.fenced.is_empty()
        || running(state, now).any(disturbs)
}

/// How long a problem must have lasted.
pub(super) fn patience(problem: &ProblemReport, view: &ClusterView<'_>, now: WallTime) -> Duration {
    let usual = view.state.settings.timings().notify_after;
    let is_planned = if *problem.code.main_code() == Code::Unreachable {
        let status = problem.member.as_ref().and_then(|name| view.status_of(name));
        status.is_some_and(|(status, _)| status.stopping)
    } else {
        problem.code.is_announced(&Announce::LaterInPlannedWork)
            && has_planned_work(view.state, now)
    };
    if is_planned { usual.max(PLANNED_PATIENCE) } else { usual }
}

/// How long a problem must have been gone. `returns` is how often it has returned soon after its reported end.
pub(super) fn hold(code: &Code, returns: u32) -> Duration {
    let is_slow =
        code.is_announced(&Announce::PerCluster) || code.is_announced(&Announce::EndsSlowly);
    let usual = if is_slow { LONG_HOLD } else { HOLD };
    MAX_HOLD.min(usual * 4_u32.pow(returns.min(3)))
}
