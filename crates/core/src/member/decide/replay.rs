//! Queries that hold back the replay of a standby.
//!
//! A standby is promoted, or connects to a leader, only after it has replayed all its WAL. Such a query is therefore ended
//! when writes wait for this standby, and not otherwise.

use super::sync;
use crate::cluster::activity::job::Job;
use crate::ids::MemberName;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{PgView, Replay, RunningPg, View};

fn blocked<'v>(view: &'v View<'_>) -> Option<&'v RunningPg> {
    match &view.local.pg {
        PgView::Running(pg) if pg.in_recovery && pg.replay == Replay::Blocked => Some(pg),
        _ => None,
    }
}

/// Whether the queries that hold back the replay must be ended now: writes wait for this standby, or it is about to lose its
/// sessions anyway, as the candidate of a switchover or in a major upgrade.
pub(super) fn must_unblock(view: &View<'_>) -> bool {
    let is_candidate =
        view.state.switchover.as_ref().is_some_and(|switchover| switchover.to == view.me)
            || view.state.upgrades.attempt.is_some();
    blocked(view).is_some_and(|pg| !pg.has_stuck_query && (is_candidate || writes_wait(view, pg)))
}

/// Kills the server if writes wait for its replay, and the query that holds it back has not ended when it was terminated.
/// Such a query ends only with the server.
pub(super) fn kill_for_stuck_query(view: &View<'_>) -> Option<Decision> {
    let pg = blocked(view).filter(|pg| pg.has_stuck_query && view.local.job != Some(Job::Kill))?;
    writes_wait(view, pg).then(|| Decision::act(Action::Kill, Reason::KillsStuckQuery))
}

/// Whether writes wait for the replay of this standby.
fn writes_wait(view: &View<'_>, pg: &RunningPg) -> bool {
    let state = view.state;
    // This member has won, and its promotion waits for the replay.
    if view.own_lease().is_some() {
        return true;
    }
    if !state.may_be_synchronous() || !sync::may_be_synchronous(view, &view.me) {
        return false;
    }
    let needed = state.settings.sync_policy().count;

    // An election is open. If one of the other standbys wins, one fewer can acknowledge commits, so this member is needed
    // unless there are more of them than a commit requires.
    if let Some(open) = &state.election {
        return prompt_standbys(view, open.former.as_ref()).count() <= needed;
    }

    // While this standby streams, it flushes WAL without replaying it. Only `remote_apply` waits for more.
    let Some(record) = state.held() else { return false };
    if pg.streaming && pg.following.as_ref().is_some_and(|(_, epoch)| *epoch == record.epoch) {
        return pg.has_remote_apply && must_apply(view);
    }

    // This standby does not stream from the present leader, and connects only after its replay. If the leader is still being
    // promoted or is waiting for standbys, this one is needed at once if there are too few others, and otherwise after one
    // window.
    let leader_waits = view.recent_peer(&record.holder).is_some_and(|leader| {
        leader.in_recovery || !leader.admits_clients || !leader.commits_waited.is_zero()
    });
    let others = prompt_standbys(view, Some(&record.holder)).count()
        + usize::from(returning_leader(view).is_some());
    leader_waits && (others < needed || view.now.since(view.local.pg_since) >= view.timings.window)
}

/// Whether too few other synchronous standbys can apply a commit.
fn must_apply(view: &View<'_>) -> bool {
    let Some(sync) = view.state.sync.record() else { return false };
    let commits = sync.elections.commit_quorum();
    let names = || commits.standbys.iter().map(|standby| &standby.member);
    let applies = |name: &&MemberName| {
        view.recent_peer(name).is_some_and(|peer| peer.running && !peer.facts.is_replay_blocked)
    };
    names().any(|name| *name == view.me) && names().filter(applies).count() < commits.acks
}

/// The other standbys, apart from `except`, that could acknowledge the commits of a new leader at once.
pub(super) fn prompt_standbys<'v>(
    view: &'v View<'_>,
    except: Option<&'v MemberName>,
) -> impl Iterator<Item = &'v MemberName> {
    view.state.members.keys().filter(move |name| {
        if **name == view.me || Some(*name) == except {
            return false;
        }
        view.recent_peer(name)
            .is_some_and(|peer| peer.eligible && peer.in_recovery && !peer.has_backlog())
            && sync::may_be_synchronous(view, name)
    })
}

/// The source of the last switchover, until its PostgreSQL runs as a standby. It has no WAL to replay or to rewind.
pub(super) fn returning_leader<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let name = view.state.switched_over_from()?;
    let returns = view.recent_peer(name).is_some_and(|peer| !peer.running && !peer.stopping);
    (returns && sync::may_be_synchronous(view, name)).then_some(name)
}
