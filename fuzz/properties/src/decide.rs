//! Decisions of a member, which depend on its own state and on the status of the others.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::history::event::ReleaseReason;
use howdah_core::cluster::sync::{CommitQuorum, Standby};
use howdah_core::member::cascade::WalSource;
use howdah_core::member::decide::decide as core_decide;
use howdah_core::member::health::{Failing, Symptom};
use howdah_core::member::postgres::checkpoints::{Checkpoints, Round, Running};
use howdah_core::member::view::{
    AgentView, ClusterData, DataView, Failure, LeaseView, LocalView, PgView, Replay, RunningPg,
    Stopping, SyncView, View,
};
use howdah_core::text::Diagnostic;
use howdah_core::{
    Action, BootInstant, DataId, Decision, Epoch, HistoryEntry, Incarnation, Lsn, MemberName,
    Position, Profile, Timeline, Timings, WallTime,
};

use crate::draw::Draw;
use crate::parts;
use crate::situation::{NOW, Situation};

/// Input: bytes from which the local state is derived, and a [`Situation`].
///
/// There is always a decision with a reason, and the same input always gives the same one.
/// PostgreSQL becomes writable only if this member has a valid lease. Applying the proposed
/// commands does not panic.
pub fn decide(bytes: &[u8]) -> bool {
    let parts = parts(bytes, 5);
    let Some(situation) = Situation::of(&parts[1..]) else { return false };
    let mut draw = Draw(parts[0]);
    let view = view(&mut draw, &situation);
    let decision = core_decide(&view);
    assert_eq!(core_decide(&view), decision);
    assert!(!decision.reason.to_string().is_empty());
    for action in &decision.actions {
        assert!(!action.to_string().is_empty());
        check_lease(&view, action);
    }
    check_number_of_jobs(&decision);
    let mut state = situation.state.clone();
    for action in decision.actions {
        if let Action::Propose(command) = action {
            state.apply(1, command.stamped(WallTime(1)));
        }
    }
    true
}

/// Actions that make PostgreSQL writable, and renewals, need the member's own lease.
fn check_lease(view: &View<'_>, action: &Action) {
    let epoch = match action {
        Action::StartInPlace { epoch } | Action::Promote { epoch, .. } => *epoch,
        Action::Renew { epoch, .. } => {
            assert_eq!(own_lease(view), Some(*epoch));
            return;
        }
        _ => return,
    };
    assert_eq!(own_lease(view), Some(epoch), "{action} without a lease");
    let before_deadline = view.lease.deadline.is_some_and(|deadline| view.now < deadline);
    let armed = before_deadline && view.lease.armed == Some(epoch) && view.lease.own_renewal;
    assert!(armed || view.state.paused(), "{action} after the deadline");
}

fn own_lease(view: &View<'_>) -> Option<Epoch> {
    let record = view.state.held()?;
    let own = record.holder == view.me && record.incarnation == view.agent.incarnation;
    own.then_some(record.epoch)
}

/// A member has one job at a time, so that a decision can start at most one.
fn check_number_of_jobs(decision: &Decision) {
    let is_job = |action: &&Action| {
        !matches!(
            action,
            Action::Renew { .. }
                | Action::Propose(_)
                | Action::Vote { .. }
                | Action::Kill
                | Action::Checkpoint
                | Action::UnblockReplay
        )
    };
    assert!(decision.actions.iter().filter(is_job).count() <= 1, "{:?}", decision.actions);
}

fn view<'a>(draw: &mut Draw<'_>, situation: &'a Situation) -> View<'a> {
    let profile = draw.choose(&[Profile::Default, Profile::Fast]);
    let timings =
        Timings::for_profile(profile, profile.ttl()).expect("a profile's own ttl is safe");
    let peers: BTreeMap<MemberName, _> = situation
        .peers
        .iter()
        .map(|(name, report)| (name.clone(), report.status.peer_view(NOW.since(report.at))))
        .collect();
    View {
        state: &situation.state,
        me: situation.me.clone(),
        now: NOW,
        timings,
        agent: AgentView {
            registered_at: BootInstant::default(),
            node_id: Default::default(),
            incarnation: incarnation(draw, situation),
            started: instant(draw),
            stopping: draw.choose(&[Stopping::No, Stopping::No, Stopping::Orderly, Stopping::Fast]),
            stopping_since: instant(draw),
            registered: draw.flag(),
            has_moved: draw.byte() == u8::MAX,
            members_expected: usize::from(draw.byte() % 8),
            is_stopped_side: false,
            has_old_guard: false,
        },
        lease: LeaseView {
            record_seen: instant(draw),
            election_seen: instant(draw),
            deadline: draw.flag().then(|| instant(draw)),
            armed: draw.flag().then(|| epoch(draw, situation)),
            own_renewal: draw.flag(),
            renewal_sent: draw.flag().then(|| instant(draw)),
            renewed: draw.flag().then(|| instant(draw)),
            renewal_blocked: draw.flag(),
        },
        local: local(draw, situation),
        peers,
        support: howdah_core::cluster::rules::election::support::SupportReport {
            is_late: draw.flag(),
            ..Default::default()
        },
        has_offered_terms: draw.flag(),
    }
}

/// In most cases, a time at most about ten seconds before or after `NOW`, otherwise any time.
fn instant(draw: &mut Draw<'_>) -> BootInstant {
    match draw.byte() {
        255 => BootInstant(draw.number()),
        near => BootInstant(NOW.0 - 10_000_000_000 + u64::from(near) * 80_000_000),
    }
}

fn epoch(draw: &mut Draw<'_>, situation: &Situation) -> Epoch {
    let present = situation.state.epoch().0;
    match draw.byte() % 8 {
        0 => Epoch(draw.number()),
        1 => Epoch(present.saturating_sub(1)),
        2 => Epoch(present.saturating_add(1)),
        _ => Epoch(present),
    }
}

fn incarnation(draw: &mut Draw<'_>, situation: &Situation) -> Incarnation {
    let known = situation.state.leader.as_ref().map(|record| record.incarnation);
    if draw.byte().is_multiple_of(4) {
        Incarnation(draw.number())
    } else {
        known.unwrap_or_default()
    }
}

fn position(draw: &mut Draw<'_>) -> Position {
    let timeline = Timeline(u32::from(draw.byte() % 8));
    Position { timeline, lsn: Lsn(draw.number().wrapping_mul(0x10_0000)) }
}

fn history(draw: &mut Draw<'_>) -> Vec<HistoryEntry> {
    let count = draw.byte() % 4;
    let entry = |draw: &mut Draw<'_>| {
        let Position { timeline, lsn: end } = position(draw);
        HistoryEntry { timeline, end }
    };
    (0..count).map(|_| entry(draw)).collect()
}

fn local(draw: &mut Draw<'_>, situation: &Situation) -> LocalView {
    LocalView {
        fetch: Default::default(),
        upgrade: Default::default(),
        source: Default::default(),
        data: data(draw, situation),
        data_id: DataId(u64::from(draw.byte())),
        promise: epoch(draw, situation),
        promise_proven: draw.flag().then(|| epoch(draw, situation)),
        pg: server(draw, situation),
        pg_since: instant(draw),
        upstream_failed: None,
        job: draw.byte().is_multiple_of(5).then(|| job(draw)),
        failed: draw.byte().is_multiple_of(3).then(|| Failure {
            job: job(draw),
            at: instant(draw),
            count: u32::from(draw.byte() % 40),
            why: Diagnostic("it failed".into()),
        }),
        gives_up: draw
            .byte()
            .is_multiple_of(4)
            .then(|| (epoch(draw, situation), ReleaseReason::Crashed)),
        reinit: draw.byte().is_multiple_of(8),
        restart_due: Some(BootInstant::default()),
        restart: draw.byte().is_multiple_of(8),
        primary_prepared: draw.flag(),
        guard_hangs: draw.flag(),
        checkpoints: checkpoints(draw),
        sync_settled: draw.flag().then(|| situation.state.sync.generation()),
        may_write: draw.byte() == u8::MAX,
        lost_wal: draw.byte() == u8::MAX,
        has_caught_up: draw.flag(),
        has_streamed: draw.byte() == u8::MAX,
        has_known_origin: draw.flag(),
        inspected_in: situation.state.bootstrap.attempt().filter(|_| draw.flag()),
        promoted_by_hand: draw.byte().is_multiple_of(8).then_some(Timeline(2)),
        useless_copies: (0..draw.byte() % 5).map(|_| instant(draw)).collect(),
        leader_is_full: draw.flag(),
        failing: draw.byte().is_multiple_of(4).then(|| Failing {
            since: instant(draw),
            repeated_at: instant(draw),
            lasted: Duration::from_secs(draw.byte().into()),
            symptom: if draw.flag() { Symptom::NeedsRestart } else { Symptom::NoCommits },
            cause: Diagnostic("no answer".into()),
            commits_complete: draw.flag(),
        }),
        unproven_restart: None,
        stayed: None,
        all_full_at: None,
        failed_rewinds: 0,
        has_restarted_for_wal: false,
        checked_since: draw.flag().then(|| instant(draw)),
        standby_fit_since: draw.flag().then(|| instant(draw)),
        primary_since: draw.flag().then(|| instant(draw)),
        restarted: draw.flag().then(|| u32::from(draw.byte())),
    }
}

fn checkpoints(draw: &mut Draw<'_>) -> Checkpoints {
    let round = |draw: &mut Draw<'_>| Round {
        began: instant(draw),
        checkpoint_ended: instant(draw),
        end: draw.flag().then(|| position(draw).lsn).ok_or(Diagnostic("it failed".into())),
        replayed: (position(draw).lsn, instant(draw)),
        took: draw.flag().then(|| std::time::Duration::from_millis(u64::from(draw.byte()) * 10)),
    };
    Checkpoints {
        running: draw
            .byte()
            .is_multiple_of(4)
            .then(|| Running { since: instant(draw), may_be_first: draw.flag() }),
        has_first: draw.flag(),
        is_needed_for_quorum: draw.byte().is_multiple_of(8),
        failed_at: draw.byte().is_multiple_of(8).then(|| instant(draw)),
        rounds: (0..draw.byte() % 4).map(|_| round(draw)).collect(),
    }
}

fn data(draw: &mut Draw<'_>, situation: &Situation) -> DataView {
    match draw.byte() % 10 {
        0 => DataView::Unknown,
        1 => DataView::Empty,
        2 => DataView::Incomplete,
        3 => DataView::Unusable(Diagnostic("of another version".into())),
        other => DataView::Cluster(ClusterData {
            missing_tablespace: None,
            system_identifier: match (other, situation.state.system_identifier()) {
                (4, _) | (_, None) => draw.number(),
                (_, Some(known)) => known,
            },
            disk_end: draw.flag().then(|| position(draw)),
            history: history(draw),
            wal_segment_bytes: 64,
            can_rewind: draw.flag(),
            was_writable: false,
            is_provisional: false,
            shutdown_end: draw.flag().then(|| position(draw).lsn),
            damage: (other == 9).then(|| Diagnostic("invalid page".into())),
        }),
    }
}

fn server(draw: &mut Draw<'_>, situation: &Situation) -> PgView {
    match draw.byte() % 10 {
        1 | 2 => PgView::Stopped,
        3 => PgView::Starting,
        4 => PgView::Hung,
        other => PgView::Running(RunningPg {
            replay: match other {
                5 | 6 => Replay::Blocked,
                7 => Replay::Held,
                8 => Replay::NeedsRestart,
                9 => Replay::WalDoesNotFit(Diagnostic("invalid record".into())),
                _ => Replay::Continues,
            },
            replayed_by: Default::default(),
            has_remote_apply: other == 5,
            has_stuck_query: other == 6,
            is_end_exact: other == 7,
            stalled: false,
            unloaded: (other == 10).then_some(howdah_core::member::view::Unloaded::Slot),
            source: if other == 11 { WalSource::Archive } else { WalSource::Leader },
            in_recovery: draw.flag(),
            following: draw.flag().then(|| (member_name(draw, situation), epoch(draw, situation))),
            has_upstream: draw.flag(),
            streaming: draw.flag(),
            timeline: position(draw).timeline,
            received: position(draw).lsn,
            replayed: position(draw).lsn,
            admits_clients: draw.flag(),
            primary_epoch: draw.flag().then(|| epoch(draw, situation)),
            standbys: standbys(draw, situation),
            sync: SyncView {
                commits: draw.flag().then(|| quorum(draw, situation)),
                proven_at: draw.flag().then(|| position(draw).lsn),
                alone_since: draw.flag().then(|| instant(draw)),
                changed: instant(draw),
                ..SyncView::default()
            },
        }),
    }
}

fn member_name(draw: &mut Draw<'_>, situation: &Situation) -> MemberName {
    let names: Vec<&MemberName> = situation.state.members.keys().collect();
    if names.is_empty() { situation.me.clone() } else { draw.choose(&names).clone() }
}

fn standbys(draw: &mut Draw<'_>, situation: &Situation) -> BTreeMap<Standby, Lsn> {
    let count = draw.byte() % 4;
    let standby = |draw: &mut Draw<'_>| {
        let standby = Standby {
            member: member_name(draw, situation),
            data_id: DataId(u64::from(draw.byte() % 8)),
        };
        (standby, position(draw).lsn)
    };
    (0..count).map(|_| standby(draw)).collect()
}

fn quorum(draw: &mut Draw<'_>, situation: &Situation) -> CommitQuorum {
    let standbys = standbys(draw, situation).into_keys().collect();
    match draw.byte() % 8 {
        0 => CommitQuorum::blocked(),
        acks => CommitQuorum { acks: usize::from(acks - 1), standbys },
    }
}

fn job(draw: &mut Draw<'_>) -> Job {
    draw.choose(&[
        Job::Start,
        Job::StartInPlace,
        Job::Stop,
        Job::Restart,
        Job::Kill,
        Job::Initdb,
        Job::Promise,
        Job::Promote,
        Job::Follow,
        Job::Rewind,
        Job::Clone,
        Job::AdmitClients,
        Job::Prepare,
        Job::SwitchOver,
        Job::Sync,
    ])
}
