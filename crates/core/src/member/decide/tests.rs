//! Decisions in situations that the golden scripts cannot create.

use super::*;
use crate::cluster::rules::peer::PeerView;
use crate::cluster::{Bootstrap, ClusterState, Election, LeaseState, OpenReason};
use crate::ids::{Epoch, Incarnation, Timeline};
use crate::member::view::{
    AgentView, ClusterData, LeaseView, LocalView, PgView, RunningPg, Stopping,
};
use crate::timings::{Profile, Timings};

/// n1 holds the lease of epoch 3, and has recorded its timeline.
fn state() -> ClusterState {
    let leader = LeaderRecord {
        holder: "n1".into(),
        incarnation: Incarnation(1),
        epoch: Epoch(3),
        state: LeaseState::Held,
        reserved: Timeline(1),
        renewals: 1,
        ttl_ms: 5000,
        ..LeaderRecord::default()
    };
    let bootstrap = Bootstrap::Done { system_identifier: 0 };
    let mut state = ClusterState { leader: Some(leader), bootstrap, ..ClusterState::default() };
    state.timelines.begin_with(Epoch(3), Timeline(1), &[]);
    state
}

/// The view of a member with data, whose guard has never held the lease.
fn view<'a>(state: &'a ClusterState, me: &str, pg: PgView) -> View<'a> {
    View {
        state,
        me: me.into(),
        now: BootInstant(10),
        timings: Timings::for_profile(Profile::Default, Profile::Default.ttl()).unwrap(),
        agent: AgentView { incarnation: Incarnation(2), registered: true, ..AgentView::default() },
        lease: LeaseView::default(),
        support: Default::default(),
        has_offered_terms: false,
        local: LocalView {
            pg,
            data: DataView::Cluster(ClusterData::default()),
            ..LocalView::default()
        },
        peers: [].into(),
    }
}

#[test]
fn primary_without_a_known_status_is_killed_at_the_deadline() {
    let state = state();
    for (may_write, deadline, killed) in [(true, 10, true), (true, 11, false), (false, 10, false)] {
        let mut view = view(&state, "n1", PgView::Starting);
        (view.local.may_write, view.lease.deadline) = (may_write, Some(BootInstant(deadline)));
        assert_eq!(decide(&view).actions.contains(&Action::Kill), killed);
    }
}

#[test]
fn a_requested_restart_stops_a_server_that_gives_no_status() {
    let state = state();
    for (is_requested, waited_ttls, stops) in [(true, 2, true), (true, 1, false), (false, 2, false)]
    {
        let mut view = view(&state, "n2", PgView::Starting);
        view.local.restart = is_requested;
        view.now = view.local.pg_since + view.timings.ttl * waited_ttls;
        view.lease.record_seen = view.now;
        assert_eq!(decide(&view).actions.contains(&Action::StopToRestart), stops);
    }
}

#[test]
fn an_election_kills_a_server_that_gives_no_status_and_makes_no_progress() {
    let mut state = state();
    state.election =
        state.leader.as_ref().map(|record| Election::after(record, OpenReason::Operator, None));
    let at = |seconds| BootInstant(0) + Duration::from_secs(seconds);
    for (opened_s, progress_s, job, is_killed) in [
        (0, 0, None, true),
        (1, 0, None, false),
        (0, 1, None, false),
        (0, 0, Some(Job::Start), false),
    ] {
        let mut view = view(&state, "n2", PgView::Starting);
        (view.lease.election_seen, view.local.pg_since) = (at(opened_s), at(progress_s));
        (view.local.job, view.now) = (job, at(10));
        assert_eq!(decide(&view).actions.contains(&Action::Kill), is_killed);
    }
}

#[test]
fn a_server_without_a_status_is_killed_if_nobody_opens_the_election() {
    let at = |seconds| BootInstant(0) + Duration::from_secs(seconds);
    for (renewed_s, is_paused, is_killed) in
        [(50, false, true), (51, false, false), (50, true, false)]
    {
        let mut state = state();
        state.leader.as_mut().unwrap().paused = is_paused;
        let mut view = view(&state, "n2", PgView::Starting);
        (view.lease.record_seen, view.now) = (at(renewed_s), at(60));
        assert_eq!(decide(&view).actions.contains(&Action::Kill), is_killed);
    }
}

#[test]
fn a_replacement_machine_does_not_release_the_lease_of_the_original() {
    let releases = |view: &View<'_>| decide(view).reason == Reason::ReleasesPreviousLease(Epoch(3));
    let mut state = state();
    let restarted = view(&state, "n1", PgView::Stopped);
    assert!(releases(&restarted));
    let (mut without_data, mut new_node) = (restarted.clone(), restarted);
    (without_data.local.data, new_node.agent.registered) = (DataView::Empty, false);
    assert!(!releases(&without_data) && !releases(&new_node));
    state.leader.as_mut().unwrap().node_replaced = true;
    assert!(!releases(&view(&state, "n1", PgView::Stopped)));
}

#[test]
fn a_leader_whose_epoch_is_below_the_promise_is_not_followed() {
    let state = state();
    let standby = RunningPg { in_recovery: true, timeline: Timeline(1), ..RunningPg::default() };
    for (promise, follows) in [(3, true), (4, false)] {
        let mut view = view(&state, "n2", PgView::Running(standby.clone()));
        view.local.promise = Epoch(promise);
        assert_eq!(decide(&view).reason == Reason::Follows("n1".into()), follows);
    }
}

#[test]
fn a_former_primary_that_rejects_clients_runs_only_with_a_majority() {
    let mut state = state();
    state.membership.voters = ["n1", "n2", "n3"].map(Into::into).into();
    // The timeline of this epoch is not recorded yet.
    state.leader.as_mut().unwrap().epoch = Epoch(4);
    let actions = |pg: PgView, change: fn(&mut View<'_>)| {
        let mut view = view(&state, "n2", pg);
        view.now = view.now + view.timings.status_valid * 2;
        view.lease.record_seen = view.now;
        change(&mut view);
        decide(&view).actions
    };
    let running = || PgView::Running(RunningPg { in_recovery: true, ..RunningPg::default() });
    let with_n3 = |view: &mut View<'_>| drop(view.peers.insert("n3".into(), PeerView::default()));
    assert_eq!(actions(running(), |_| ()), [Action::Stop]);
    assert_eq!(actions(running(), with_n3), []);
    assert_eq!(actions(running(), |view| view.local.has_streamed = true), []);
    assert_eq!(actions(running(), |view| view.agent.started = view.now), []);
    assert_eq!(actions(PgView::Stopped, |view| view.agent.started = view.now), []);
    assert_eq!(actions(PgView::Stopped, with_n3), [Action::StartIsolated]);
}

#[test]
fn a_member_that_will_vote_later_does_not_close_the_election() {
    let mut state = state();
    state.membership.voters = ["n1", "n2", "n3"].map(Into::into).into();
    state.members = ["n1", "n2", "n3"].map(|name| (name.into(), Default::default())).into();
    state.leader.as_mut().unwrap().state = LeaseState::Released;
    let mut ballot = crate::cluster::Ballot::default();
    ballot.position.timeline = Timeline(1);
    state.election = Some(crate::cluster::Election {
        epoch: Epoch(4),
        reason: crate::cluster::OpenReason::Released,
        opened_by: "n1".into(),
        former: Some("n1".into()),
        wal_lsn: Default::default(),
        preferred: None,
        allow_data_loss: false,
        is_requested: false,
        was_synchronous: false,
        ballots: [("n3".into(), ballot)].into(),
        opened_at: Default::default(),
    });
    let closes = |change: fn(&mut View<'_>)| {
        let mut view = view(&state, "n1", PgView::Stopped);
        view.now = view.now + Duration::from_secs(60);
        change(&mut view);
        decide(&view).reason == Reason::ClosesElection("n3".into())
    };
    assert!(closes(|view| view.local.data = DataView::Empty));
    assert!(!closes(|_| ()), "it has no status from a majority");
}

#[test]
fn only_a_leader_that_serves_under_a_deadline_names_supporters() {
    let mut state = ClusterState { feature_level: crate::level::FEATURE_LEVEL, ..state() };
    state.settings.failover_after.ms = Some(700);
    state.membership.voters = ["n1", "n2", "n3"].map(Into::into).into();
    state.members.insert("n2".into(), Default::default());
    let names_supporters = |state: &ClusterState, change: fn(&mut View<'_>)| {
        let primary = RunningPg { admits_clients: true, ..RunningPg::default() };
        let mut view = view(state, "n1", PgView::Running(primary));
        let mut standby =
            PeerView { running: true, in_recovery: true, eligible: true, ..PeerView::default() };
        standby.position.timeline = Timeline(1);
        view.peers.insert("n2".into(), standby);
        view.support.answering = ["n2", "n3"].map(|name| (name.into(), Incarnation(7))).into();
        view.support.steady = view.support.answering.keys().cloned().collect();
        change(&mut view);
        support::terms(&view, state.held().unwrap()).is_some()
    };
    assert!(names_supporters(&state, |_| {}));
    assert!(!names_supporters(&state, |view| view.support.is_late = true));
    assert!(!names_supporters(&state, |view| view.support.steady.clear()));
    assert!(!names_supporters(&state, |view| view.agent.stopping = Stopping::Fast));
    state.leader.as_mut().unwrap().paused = true;
    assert!(!names_supporters(&state, |_| {}), "the renewal that ends maintenance mode");
}

#[test]
fn a_member_that_gets_no_connection_copies_only_if_commits_have_waited_for_it() {
    let mut state = state();
    state.members.insert("n2".into(), Default::default());
    let copies = |state: &ClusterState, leader_is_full, seconds| {
        let standby =
            RunningPg { in_recovery: true, timeline: Timeline(1), ..RunningPg::default() };
        let mut view = view(state, "n2", PgView::Running(standby));
        view.local.leader_is_full = leader_is_full;
        let commits_waited = Duration::from_secs(seconds);
        let leader =
            PeerView { running: true, checkpointed: true, commits_waited, ..PeerView::default() };
        view.peers.insert("n1".into(), leader);
        matches!(decide(&view).actions[..], [Action::Clone { .. }])
    };
    assert!(copies(&state, true, 15));
    assert!(!copies(&state, true, 14) && !copies(&state, false, 15));
    state.members.get_mut(&"n2".into()).unwrap().tags.nosync = true;
    assert!(!copies(&state, true, 15));
}

#[test]
fn a_restarted_leader_without_standbys_stops_waiting_when_the_mode_is_switched_off() {
    use crate::cluster::sync::{CommitQuorum, Mode, Standby};
    use crate::cluster::{SyncRecord, SyncState};

    let standby = Standby { member: "n2".into(), data_id: crate::ids::DataId(2) };
    let elections = CommitQuorum { acks: 1, standbys: [standby].into() }.election_quorum();
    let mut state = state();
    state.sync = SyncState::Sync(SyncRecord {
        epoch: Epoch(3),
        complete: [].into(),
        generation: 1,
        elections,
    });
    state.settings.synchronous_mode_strict = true;
    let mut pg = RunningPg::default();
    pg.sync.commits = Some(CommitQuorum::blocked());
    for (mode, waits) in [(Mode::Quorum, true), (Mode::Off, false)] {
        state.settings.synchronous_mode = mode;
        let view = view(&state, "n1", PgView::Running(pg.clone()));
        let decision = sync::before_clients(&view, state.leader.as_ref().unwrap(), &pg).unwrap();
        assert_eq!(decision.actions.is_empty(), waits, "{decision:?}");
    }
}

#[test]
fn without_a_quorum_only_the_ballot_of_the_last_writer_is_conclusive() {
    use crate::cluster::history::event::ChangeReason;
    use crate::cluster::rules::apply::change_of;
    use crate::cluster::{Ballot, Change, ChangeKind};
    use crate::ids::WallTime;

    let mut state = ClusterState { feature_level: crate::FEATURE_LEVEL, ..state() };
    state.settings.synchronous_mode = crate::cluster::sync::Mode::Quorum;
    // n1 has written. Then n2, and n1 again, have won an election, but have begun no timeline.
    for (leader, timeline) in
        [("n1", Some((Timeline(1), crate::ids::Lsn(0)))), ("n2", None), ("n1", None)]
    {
        let change = change_of(
            &state,
            ChangeKind::Election,
            &leader.into(),
            WallTime(0),
            ChangeReason::Undo { to: 0 },
        );
        state.changes.push_back(Change { timeline, ..change });
    }
    for (voter, is_conclusive) in [("n1", true), ("n2", false)] {
        let mut open = Election::after(state.leader.as_ref().unwrap(), OpenReason::Operator, None);
        open.ballots.insert(voter.into(), Ballot::default());
        assert_eq!(
            closing::is_conclusive(&view(&state, "n3", PgView::Stopped), &open),
            is_conclusive
        );
    }
}
