//! The leader's decisions for synchronous replication: the visibility barrier, and changes of the synchronous
//! standbys.
//!
//! Clients are admitted only when as many standbys as a commit requires have everything that the server has
//! recovered (rule S9). The election quorum in the log is lowered only after PostgreSQL is proven to use a commit
//! quorum for which the lower one is sufficient (rule S8). If the agent is killed between two steps, the next
//! agent continues from the state that it finds.

use super::{holder, replay, source};
use crate::cluster::activity::job::Job;
use crate::cluster::command::{Barrier, ChangeSync, Command};
use crate::cluster::history::event::{AsyncReason, ReleaseReason};
use crate::cluster::plans::quorum_change::{Configured, QuorumStep, Recorded, next};
use crate::cluster::plans::sync_standbys::{Candidate, choose};
use crate::cluster::sync::{CommitQuorum, ElectionQuorum, Mode, Standby};
use crate::cluster::{LeaderRecord, SyncRecord, SyncState, Tags};
use crate::ids::{BootInstant, DataId, Lsn, MemberName, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::cascade::WalSource;
use crate::member::reason::Reason;
use crate::member::view::{PgView, RunningPg, View};
use crate::safety_rules::safety_rules;

/// The next step before clients are admitted; `None` if they may be admitted now. A client must not see a commit that
/// another failover could lose (rule S9).
pub(super) fn before_clients(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
) -> Option<Decision> {
    if let Some(decision) = own_change_pending(view) {
        return Some(decision);
    }
    match &view.state.sync {
        // No election quorum is recorded, so there is no barrier. Only the commit quorum with which the server has started
        // may have to be replaced.
        SyncState::Async { .. } => {
            let alone = quorum_without_standbys(view);
            (pg.sync.commits.as_ref() != Some(&alone))
                .then(|| set_while_asynchronous(view, record, pg, alone))
        }
        // The quorum is of this epoch: the barrier was passed, or the server has restarted. The standbys must have all its WAL.
        SyncState::Sync(sync) if sync.epoch == record.epoch => {
            let sufficient = pg.sync.commits.as_ref().is_some_and(|commits| {
                let flushed = is_flushed(pg, commits) || !safety_rules().barrier;
                commits.is_meaningful() && sync.elections.covers(commits) && flushed
            });
            if sufficient {
                return None;
            }
            let commits = pg.sync.commits.clone().unwrap_or_else(CommitQuorum::blocked);
            let waits = || Decision::wait(Reason::AwaitsFlush(commits.clone()));
            Some(next_step(view, record, pg, sync).unwrap_or_else(waits))
        }
        // The server was promoted, and the log still has the quorum of an earlier leader.
        SyncState::Sync(sync) => {
            let decision = pass_barrier(view, record, pg, sync);
            // Without the rule `barrier_applied`, a proposal is treated as applied.
            let proposes = matches!(decision.reason, Reason::PassesBarrier(_));
            (!proposes || safety_rules().barrier_applied).then_some(decision)
        }
    }
}

/// The next step while clients are admitted; `None` if the synchronous standbys need no change.
pub(super) fn adjust(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Option<Decision> {
    if let Some(decision) = own_change_pending(view) {
        return Some(decision);
    }
    let sync = match &view.state.sync {
        SyncState::Async { .. } => return leave_asynchronous(view, record, pg),
        SyncState::Sync(sync) => sync,
    };
    next_step(view, record, pg, sync)
}

/// Whether an election can close without this member: replication is synchronous, and enough voters are `fit`,
/// have sent a recent status, and still have the data with which they acknowledged commits.
pub(super) fn has_election_quorum_without_me(
    view: &View<'_>,
    fit: impl Fn(&MemberName) -> bool,
) -> bool {
    let Some(sync) = view.state.sync.record() else { return false };
    let available = sync.elections.voters.iter().filter(|voter| {
        let peer = view.recent_peer(&voter.member);
        peer.is_some_and(|peer| peer.data_id == voter.data_id) && fit(&voter.member)
    });
    available.count() >= sync.elections.votes
}

/// Waits while this member has not applied a change that this process has recorded. A proposal that is based on
/// the previous state would be rejected.
fn own_change_pending(view: &View<'_>) -> Option<Decision> {
    let ahead = view.local.sync_settled.is_some_and(|own| own > view.state.sync.generation());
    (ahead && safety_rules().no_pending_quorum_change)
        .then(|| Decision::wait(Reason::InvalidatesSyncProposals))
}

/// The commit quorum while no standby is available.
fn quorum_without_standbys(view: &View<'_>) -> CommitQuorum {
    if view.state.is_strict() { CommitQuorum::blocked() } else { CommitQuorum::none() }
}

/// When the standbys have had enough time to connect after the last change of the commit quorum. Until then, a
/// missing standby does not count as lost.
pub(super) fn connected_at(view: &View<'_>, pg: &RunningPg) -> BootInstant {
    pg.sync.changed + view.timings.window
}

/// Leaves asynchronous replication: first, commits wait for the standbys. An election quorum is recorded only
/// when the standbys have flushed everything that was acknowledged before. Until then, an election needs the leader's
/// ballot.
fn leave_asynchronous(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Option<Decision> {
    let Some(wanted) = wanted(view, pg) else {
        // No standby can be synchronous, or `synchronous_mode` is off. A quorum that was just set stays until its standbys
        // have had time to connect.
        let connected = connected_at(view, pg);
        let set = pg.sync.commits.as_ref().is_some_and(CommitQuorum::is_meaningful);
        if set && view.now < connected {
            return Some(Decision::wait(Reason::AwaitsStandbys).until(connected));
        }
        let alone = quorum_without_standbys(view);
        if pg.sync.commits.as_ref() != Some(&alone) {
            return Some(set_while_asynchronous(view, record, pg, alone));
        }
        let expects_none = view.state.settings.synchronous_mode == Mode::Off
            || view.state.is_only_server(&view.me) && !view.state.is_strict();
        return (!expects_none).then(|| Decision::wait(reason_without_standbys(view, record)));
    };
    if pg.sync.commits.as_ref() != Some(&wanted) || pg.sync.proven_at.is_none() {
        return Some(set_while_asynchronous(view, record, pg, wanted));
    }
    if !is_flushed(pg, &wanted) {
        return Some(Decision::wait(Reason::AwaitsFlush(wanted)));
    }
    Some(record_quorum(view, record, wanted.election_quorum()))
}

/// Sets a commit quorum that may require less than the current one, while replication is asynchronous in the
/// log. If an earlier proposal could still record an election quorum, it is invalidated first.
fn set_while_asynchronous(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
    commits: CommitQuorum,
) -> Decision {
    let waits_for_none = pg.sync.commits.as_ref().is_some_and(|commits| commits.acks == 0);
    if waits_for_none || pg.sync.commits.as_ref() == Some(&commits) || settled(view) {
        return set(view, record, commits);
    }
    let invalidate = change(view, record, None, AsyncReason::Unchanged);
    Decision::act(invalidate, Reason::InvalidatesSyncProposals)
}

/// Whether no other change of the synchronous standbys can still be applied.
fn settled(view: &View<'_>) -> bool {
    view.local.sync_settled == Some(view.state.sync.generation())
        || !safety_rules().no_pending_quorum_change
}

fn reason_without_standbys(view: &View<'_>, record: &LeaderRecord) -> Reason {
    if view.state.is_strict() {
        Reason::BlocksWrites
    } else {
        Reason::LeadsWithoutStandbys(record.epoch)
    }
}

/// The next step towards the wanted quorums while an election quorum is recorded (rule S8); `None` if they are reached.
fn next_step(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
    sync: &SyncRecord,
) -> Option<Decision> {
    if view.state.settings.synchronous_mode == Mode::Off {
        return Some(switch_to_asynchronous(view, record, AsyncReason::ModeOff));
    }
    // If `synchronous_standby_names` was changed by hand, restore the quorum that the log assumes.
    let set_by_howdah = pg.sync.commits.as_ref().filter(|commits| commits.acks > 0);
    let Some(commits) = set_by_howdah else {
        return Some(set(view, record, sync.elections.commit_quorum()));
    };
    // The election quorum does not cover the commit quorum, so an election could miss acknowledged commits (rule S8).
    // Commits are blocked first, and the usual steps follow.
    if !commits.is_blocked() && !sync.elections.covers(commits) {
        return Some(set(view, record, CommitQuorum::blocked()));
    }
    let Some(wanted) = wanted(view, pg) else {
        return Some(no_standby_available(view, record, pg));
    };
    let configured = Configured {
        commits,
        // Under the blocked quorum with which a server starts, no commit was acknowledged.
        proven: pg.sync.proven_at.is_some() || commits.is_blocked(),
        flushed: is_flushed(pg, commits),
    };
    let recorded = Recorded { elections: &sync.elections, settled: settled(view) };
    match next(&recorded, &configured, &wanted) {
        QuorumStep::Record(elections) => Some(record_quorum(view, record, elections)),
        QuorumStep::SetCommitQuorum(wanted) => Some(set(view, record, wanted)),
        QuorumStep::ProveSetting => Some(set(view, record, commits.clone())),
        QuorumStep::ProveFlushed => Some(Decision::wait(Reason::AwaitsFlush(wanted))),
        QuorumStep::Done => None,
    }
}

/// After a promotion: sets the commit quorum, waits until its standbys have flushed everything that the server
/// has recovered, and records this.
fn pass_barrier(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
    sync: &SyncRecord,
) -> Decision {
    if view.state.settings.synchronous_mode == Mode::Off {
        return switch_to_asynchronous(view, record, AsyncReason::ModeOff);
    }
    // A quorum that was set since the promotion stays while enough of its standbys are connected, even if more
    // standbys connect. The log rejects one with a member that was removed meanwhile.
    let present = pg.sync.commits.as_ref().filter(|commits| commits.is_meaningful());
    let sufficient = present.filter(|commits| {
        let connected =
            commits.standbys.iter().filter(|standby| pg.standbys.contains_key(*standby));
        let is_member = |standby: &Standby| view.state.members.contains_key(&standby.member);
        connected.count() >= commits.acks && commits.standbys.iter().all(is_member)
    });
    let wanted = match sufficient {
        Some(commits) => Some(commits.clone()),
        None if present.is_some() => wanted(view, pg),
        // The first quorum can name standbys that are still connecting.
        None => wanted(view, pg).or_else(|| expected(view, pg)),
    };
    let Some(wanted) = wanted else { return no_standby_available(view, record, pg) };
    if pg.sync.commits.as_ref() != Some(&wanted) {
        return set(view, record, wanted);
    }
    // The quorum is set, but not proven yet. Setting it again repeats the proof.
    let Some(lsn) = pg.sync.proven_at else { return set(view, record, wanted) };
    if !is_flushed(pg, &wanted) && safety_rules().barrier {
        return Decision::wait(Reason::AwaitsFlush(wanted));
    }
    let command = Command::from(Barrier {
        epoch: record.epoch,
        incarnation: view.agent.incarnation,
        generation: sync.generation,
        data_id: view.local.data_id,
        lsn,
        commits: wanted.clone(),
        at: WallTime::default(),
    });
    Decision::act(Action::Propose(Box::new(command)), Reason::PassesBarrier(wanted))
}

/// No standby can be synchronous. Replication becomes asynchronous, unless `synchronous_mode_strict` forbids it.
/// If no standby is connected, it does so after a moment, in which one may connect.
///
/// If standbys are ready but cannot connect, for example because of a firewall, the lease is released (rule W4). This requires
/// that the barrier was passed in this epoch, so leadership does not move on and on if no member can be reached.
fn no_standby_available(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Decision {
    let strict = view.state.is_strict();
    let since = pg.sync.alone_since.map_or(view.now, |since| since.max(view.local.pg_since));
    // If no standby streams, this leader may be the cause (rule W4). A standby that is connected, but confirms no WAL,
    // suggests this only in strict mode, where commits would wait for ever for a WAL sender that hangs.
    let may_be_at_fault = pg.standbys.is_empty() && (strict || !pg.sync.has_silent_standby);
    if may_be_at_fault && holder::may_fail_over_at_once(view) {
        let delay = view.state.settings.failover_delay.duration();
        let end = since + view.timings.standbys_cannot_connect.max(delay);
        if view.now < end {
            let reason = if strict { Reason::BlocksWrites } else { Reason::AwaitsStandbys };
            return Decision::wait(reason).until(end);
        }
        if has_election_quorum_without_me(view, |name| cannot_connect(view, record, name)) {
            return holder::give_up(view, record, ReleaseReason::StandbysCannotConnect);
        }
    }
    // This leader is at the target of a move, and has no standby. It gives up, so that the old site can take over again (rule T4).
    // A leader at the old site waits instead: its standbys may need it for a rewind.
    if strict
        && view.state.moves_to_other_site()
        && view.state.site_of(&view.me) != view.state.active_site()
    {
        let end = since + view.timings.standbys_cannot_connect;
        if view.now >= end {
            return holder::give_up(view, record, ReleaseReason::StandbysCannotConnect);
        }
        return Decision::wait(Reason::BlocksWrites).until(end);
    }
    if strict {
        return Decision::wait(Reason::BlocksWrites);
    }
    // Standbys are connected, but none of them may be synchronous, so the leader does not wait.
    if !pg.standbys.is_empty() {
        return switch_to_asynchronous(view, record, AsyncReason::NoStandbyEligible);
    }
    let end = since + view.timings.standbys_absent;
    if view.now < end {
        return Decision::wait(Reason::AwaitsStandbys).until(end);
    }
    switch_to_asynchronous(view, record, AsyncReason::NoStandbyConnected)
}

/// Whether this standby reports that it tries in vain to stream. One that catches up, or hangs, does not.
fn cannot_connect(view: &View<'_>, record: &LeaderRecord, name: &MemberName) -> bool {
    let Some(peer) = view.recent_peer(name) else { return false };
    peer.facts.cannot_connect == Some(record.epoch) || !safety_rules().resigns_on_evidence
}

fn switch_to_asynchronous(view: &View<'_>, record: &LeaderRecord, why: AsyncReason) -> Decision {
    let reason = Reason::SwitchesToAsynchronous(why.clone());
    Decision::act(change(view, record, None, why), reason)
}

fn record_quorum(view: &View<'_>, record: &LeaderRecord, elections: ElectionQuorum) -> Decision {
    let reason = Reason::RecordsElectionQuorum(elections.clone());
    Decision::act(change(view, record, Some(elections), AsyncReason::NotApplicable), reason)
}

/// Proposes this election quorum. `None` records that replication is asynchronous, for the reason `why`.
fn change(
    view: &View<'_>,
    record: &LeaderRecord,
    elections: Option<ElectionQuorum>,
    why: AsyncReason,
) -> Action {
    Action::Propose(Box::new(Command::from(ChangeSync {
        epoch: record.epoch,
        incarnation: view.agent.incarnation,
        generation: view.state.sync.generation(),
        data_id: view.local.data_id,
        elections,
        why,
        at: WallTime::default(),
    })))
}

/// Sets the commit quorum in PostgreSQL, and proves that it is in force (rule S8).
fn set(view: &View<'_>, record: &LeaderRecord, commits: CommitQuorum) -> Decision {
    let is_set =
        matches!(&view.local.pg, PgView::Running(pg) if pg.sync.commits.as_ref() == Some(&commits));
    // The setting is written, but commits wait for standbys only after the checkpointer has read it.
    if is_set && view.local.checkpoints.is_needed_for_quorum {
        return Decision::wait(Reason::QuorumAwaitsCheckpoint);
    }
    let reason = Reason::SetsSynchronousStandbys(commits.clone());
    let action = Action::SetSynchronousStandbys { epoch: record.epoch, commits };
    view.unless_failed(Job::Sync, Decision::act(action, reason))
}

/// Whether the standbys have flushed everything that was acknowledged before all WAL senders used the quorum.
fn is_flushed(pg: &RunningPg, commits: &CommitQuorum) -> bool {
    let flushed = pg.standbys.iter().map(|(standby, lsn)| (standby, *lsn));
    pg.sync.proven_at.is_some_and(|lsn| commits.is_flushed(lsn, flushed))
}

/// The commit quorum to use; `None` if no standby can be synchronous, or `synchronous_mode` is off.
fn wanted(view: &View<'_>, pg: &RunningPg) -> Option<CommitQuorum> {
    let candidates: Vec<Candidate> = pg
        .standbys
        .iter()
        .filter_map(|(standby, flushed)| {
            let member = view.state.members.get(&standby.member)?;
            // The lag that matters is that of the position for which commits wait.
            let reached = pg.replayed_by.get(standby).unwrap_or(flushed);
            Some(candidate(view, &member.tags, standby.clone(), *reached))
        })
        .collect();
    let present = current_quorum(view, pg);
    let chosen = choose_preferring_direct(view, pg, &candidates, &present)?;
    // After a start and after a promotion, the standbys connect one after the other. As long as enough of
    // them are connected, the quorum is kept, so that it does not change with each connection.
    let connecting_since = view.local.pg_since.max(pg.sync.changed);
    let may_connect = view.now.since(connecting_since) < view.timings.standbys_reconnect;
    let fewer = present.standbys.is_superset(&chosen.standbys) && present != chosen;
    let connected =
        candidates.iter().filter(|candidate| present.standbys.contains(&candidate.standby)).count();
    let keep = may_connect && fewer && present.is_meaningful() && connected >= present.acks;
    // The present quorum is not kept if commits need more acknowledgements now, or if the settings or the tags forbid it.
    let is_current = chosen.acks <= present.acks && is_permitted(view, &present);
    Some(if keep && is_current { present } else { chosen })
}

/// Whether the settings and the tags still permit this quorum.
fn is_permitted(view: &View<'_>, quorum: &CommitQuorum) -> bool {
    let policy = view.state.settings.sync_policy();
    let is_excluded = |Standby { member, .. }: &Standby| {
        view.state.members.contains_key(member) && !may_be_synchronous(view, member)
    };
    let awaited = if policy.mode == Mode::On { quorum.standbys.len() } else { quorum.acks };
    awaited <= policy.count && !quorum.standbys.iter().any(is_excluded)
}

/// Whether the operator lets commits wait for this member.
pub(super) fn may_be_synchronous(view: &View<'_>, name: &MemberName) -> bool {
    let standby = Standby { member: name.clone(), data_id: DataId::default() };
    view.state
        .members
        .get(name)
        .is_some_and(|member| candidate(view, &member.tags, standby, Lsn(0)).is_permitted())
}

/// The quorum of the standbys that will connect soon, according to their last status. It can be set while they
/// are connecting. A standby that does not connect is replaced when others are connected.
fn expected(view: &View<'_>, pg: &RunningPg) -> Option<CommitQuorum> {
    // After a switchover, the former leader is included before its server runs, if there are too few standbys without it.
    let are_too_few =
        replay::prompt_standbys(view, None).count() < view.state.settings.sync_policy().count;
    let returning = if are_too_few { replay::returning_leader(view) } else { None };
    let candidates: Vec<Candidate> = view
        .state
        .members
        .iter()
        .filter(|(name, _)| **name != view.me)
        .filter_map(|(name, member)| {
            let peer = view.recent_peer(name)?;
            let will_follow = peer.running && peer.in_recovery && peer.eligible && !peer.stopping;
            // A standby connects when it has replayed its WAL.
            let reached = if peer.has_backlog() {
                peer.replayed.unwrap_or_default()
            } else {
                peer.position.lsn
            };
            (will_follow || returning == Some(name))
                .then(|| candidate(view, &member.tags, peer.standby(name), reached))
        })
        .collect();
    choose_preferring_direct(view, pg, &candidates, &CommitQuorum::none())
}

/// A standby whose tags select another source of WAL is chosen only if no other standby is available.
fn choose_preferring_direct(
    view: &View<'_>,
    pg: &RunningPg,
    candidates: &[Candidate],
    present: &CommitQuorum,
) -> Option<CommitQuorum> {
    let policy = view.state.settings.sync_policy();
    let stays = |candidate: &&Candidate| {
        source::preferred(view, &candidate.standby.member) == WalSource::Leader
    };
    let direct: Vec<Candidate> = candidates.iter().filter(stays).cloned().collect();
    choose(&policy, &direct, pg.received, present)
        .or_else(|| choose(&policy, candidates, pg.received, present))
}

fn candidate(view: &View<'_>, tags: &Tags, standby: Standby, flushed: Lsn) -> Candidate {
    Candidate {
        streaming: true,
        may_lead: view.state.restrictions(&standby.member).permit_leading(),
        nosync: !view.state.may_confirm_for(
            view.state.leader.as_ref().map_or(&view.me, |record| &record.holder),
            &standby.member,
        ),
        is_in_leaders_zone: view.state.is_in_leaders_zone(&standby.member),
        priority: tags.sync_priority,
        is_next_leader: view.state.awaited_leader() == Some(&standby.member)
            || !view.state.settings.failback_after.is_off()
                && view.state.is_preferred_to(&standby.member, &view.me),
        is_incomplete: view.recent_peer(&standby.member).is_some_and(|peer| peer.facts.lacks_slot)
            || !view.state.is_fit(&standby.member),
        flushed,
        standby,
    }
}

/// The current commit quorum. For a server that has just started, it is derived from the log.
fn current_quorum(view: &View<'_>, pg: &RunningPg) -> CommitQuorum {
    if let Some(commits) = &pg.sync.commits
        && commits.is_meaningful()
    {
        return commits.clone();
    }
    match view.state.sync.record() {
        Some(sync) if !view.state.barrier_pending() => sync.elections.commit_quorum(),
        _ => CommitQuorum::default(),
    }
}
