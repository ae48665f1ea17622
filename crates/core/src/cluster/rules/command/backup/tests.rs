use crate::cluster::backup::{
    ArchiveProgress, BACKUP, BackupCommand, BackupConflict, Done, RestorePlan, Run, StoreTask,
    Target,
};
use crate::cluster::command::{AdvanceUpgrade, CloseElection, Command, SetFence, UpgradeChange};
use crate::cluster::plans::backup_schedule::{self, Due, RunnerCandidate, Slots, runner};
use crate::cluster::upgrade::{Bundle, UpgradePlan};
use crate::cluster::{
    Bootstrap, ClusterState, LeaderRecord, LeaseState, MemberRecord, Outcome, Rejection,
};
use crate::ids::*;
use crate::text::Diagnostic;

const START: Position = Position { timeline: Timeline(1), lsn: Lsn(100) };

/// n1 leads in epoch 1, and has opened the archive at the time 0.
fn cluster() -> ClusterState {
    let mut state =
        ClusterState { feature_level: crate::level::FEATURE_LEVEL, ..ClusterState::default() };
    state.members = ["n1", "n2", "n3"].map(|name| (name.into(), MemberRecord::default())).into();
    state.timelines.begin_with(Epoch(1), Timeline(1), &[]);
    let (holder, epoch) = ("n1".into(), Epoch(1));
    state.leader =
        Some(LeaderRecord { holder, epoch, state: LeaseState::Held, ..LeaderRecord::default() });
    let (destination, at) = ("/b".to_owned(), WallTime(0));
    assert_eq!(
        apply(
            &mut state,
            BackupCommand::Open {
                epoch,
                destination,
                segment_size: 100,
                from: START,
                beside: None,
                at
            }
        ),
        None
    );
    state
}

fn apply(state: &mut ClusterState, command: BackupCommand) -> Option<Rejection> {
    let (before, index) = (state.clone(), state.events.back().map_or(1, |event| event.index + 1));
    let Outcome::Rejected(why) = state.apply(index, Command::Backup(command)) else { return None };
    assert_eq!(*state, before, "a rejected command has changed the state");
    Some(why)
}

fn run(state: &ClusterState, task: StoreTask) -> Run {
    let (id, epoch) = (state.backups.begun + 1, state.epoch());
    Run {
        id,
        task,
        runner: "n2".into(),
        epoch,
        at: WallTime(0),
        slot: None,
        attempt: 0,
        store: None,
    }
}

fn end(state: &mut ClusterState, is_ok: bool, at: u64) {
    let result = if is_ok { Ok(Done::Discarded) } else { Err(Diagnostic("no".into())) };
    let id = state.backups.begun;
    assert_eq!(
        apply(state, BackupCommand::End { id, result, recoverable_since: None, at: WallTime(at) }),
        None
    );
}

fn due(backups: &crate::cluster::backup::Backups, slots: Slots, now: WallTime) -> Option<Due> {
    backup_schedule::next(backups, backups.archives().map(|archive| (archive, slots)), now)
        .map(|(_, due)| due)
}

/// Runs what is due at `now`, and returns the task and its attempt.
fn run_due(
    state: &mut ClusterState,
    slots: Slots,
    now: u64,
    is_ok: bool,
) -> Option<(StoreTask, u32)> {
    let due = due(&state.backups, slots, WallTime(now))?;
    let begin = BackupCommand::Begin(Run {
        slot: due.slot,
        attempt: due.attempt,
        ..run(state, due.task.clone())
    });
    assert_eq!(apply(state, begin.clone()), None);
    assert!(matches!(
        apply(state, begin.clone()),
        Some(Rejection::Backup(BackupConflict::Busy(_)))
    ));
    end(state, is_ok, now);
    assert_eq!(
        apply(state, begin),
        Some(Rejection::Backup(BackupConflict::Outdated)),
        "a delayed copy"
    );
    Some((due.task, due.attempt))
}

#[test]
fn each_slot_has_one_runner_and_a_failed_backup_is_repeated_twice() {
    let (mut state, incremental) = (cluster(), StoreTask::Backup { full: false });
    let slots = |full, incremental, drill| Slots {
        full: Some(WallTime(full)),
        incremental: Some(WallTime(incremental)),
        drill: Some(WallTime(drill)),
    };
    for (slots, now, is_ok, expected) in [
        (slots(0, 0, 0), 1, true, Some((BACKUP, 1))),
        (slots(0, 0, 0), 2, true, None),
        (slots(0, 10, 0), 10, false, Some((incremental.clone(), 1))),
        (slots(0, 10, 0), 11, false, None),
        (slots(0, 10, 0), 6000, false, Some((incremental, 2))),
        (slots(0, 10, 0), 12_000, false, Some((BACKUP, 3))),
        (slots(0, 10, 0), 18_000, true, None),
        // Several slots were missed.
        (slots(20_000, 30_000, 25_000), 31_000, true, Some((BACKUP, 1))),
        (slots(20_000, 30_000, 25_000), 31_001, true, Some((StoreTask::Drill, 1))),
        (slots(20_000, 30_000, 25_000), 31_002, true, None),
    ] {
        assert_eq!(run_due(&mut state, slots, now, is_ok), expected, "at {now}");
    }
}

#[test]
fn the_upgrade_repeats_the_last_backup_if_it_was_incremental() {
    let incremental = StoreTask::Backup { full: false };
    for (full, expected) in [(0, Some((incremental, 1))), (10, None)] {
        let mut state = cluster();
        run_due(&mut state, Slots::default(), 1, true);
        let slots =
            Slots { full: Some(WallTime(full)), incremental: Some(WallTime(10)), drill: None };
        run_due(&mut state, slots, 10, true);
        state.feature_level = crate::cluster::earlier::Earlier::BackupsMayLackPages.last_level();
        state
            .members
            .values_mut()
            .for_each(|member| member.feature_level = crate::level::FEATURE_LEVEL);
        state.raise_feature_level();
        assert_eq!(run_due(&mut state, slots, 20, true), expected);
        state.raise_feature_level();
        assert_eq!(run_due(&mut state, slots, 30, true), None);
    }
}

#[test]
fn the_last_attempt_is_that_of_the_leader() {
    let standby = |name: &str, is_synchronous| RunnerCandidate {
        is_synchronous,
        lag_bytes: 0,
        name: name.into(),
    };
    let standbys = vec![standby("n2", true), standby("n3", false), standby("n4", true)];
    assert_eq!(
        [0, 1, 2, 3].map(|attempt| runner(
            &ClusterState::default(),
            standbys.clone(),
            &"n1".into(),
            attempt
        )
        .0),
        ["n3", "n3", "n2", "n1"]
    );
}

#[test]
fn only_the_current_epoch_advances_the_archive_and_a_gap_requires_a_new_backup() {
    let mut state = cluster();
    let archived = |epoch, how| BackupCommand::Archived {
        store: None,
        epoch: Epoch(epoch),
        seen: START,
        next: Position { lsn: Lsn(300), ..START },
        how,
        at: WallTime(5),
    };
    let outdated = Some(Rejection::Backup(BackupConflict::Outdated));
    assert_eq!(apply(&mut state, archived(0, ArchiveProgress::ByLeader)), outdated);
    let first = BackupCommand::Begin(run(&state, BACKUP));
    assert_eq!(apply(&mut state, first), None);
    assert_eq!(apply(&mut state, archived(1, ArchiveProgress::Skipped)), None);
    assert_eq!(apply(&mut state, archived(1, ArchiveProgress::ByLeader)), outdated);
    end(&mut state, true, 6);
    assert_eq!(run_due(&mut state, Slots::default(), 7, true), Some((BACKUP, 1)));
    assert_eq!(
        state.backups.archive.map(|archive| (archive.gap, archive.needs_backup)),
        Some((None, false))
    );
}

#[test]
fn the_last_success_is_kept_however_many_tasks_fail() {
    let mut state = cluster();
    for nth in 0..50 {
        let begin = BackupCommand::Begin(run(&state, BACKUP));
        apply(&mut state, begin);
        end(&mut state, nth == 0, nth);
    }
    assert_eq!(
        (
            state.backups.results.len(),
            state.backups.last_success(&BACKUP).map(|success| success.run.id)
        ),
        (20, Some(1))
    );
}

#[test]
fn a_restore_gets_a_new_timeline_and_the_lease_only_after_the_leader_has_stopped() {
    let mut state = cluster();
    state.fenced.insert("n3".into());
    let plan = RestorePlan {
        keeps_closed: false,
        needs_all_wal: false,
        target: Target::Latest,
        backup: "a".into(),
        timeline: Timeline(1),
        must_reach: Lsn(0),
    };
    let begin = |state: &mut ClusterState| {
        apply(state, BackupCommand::Begin(run(state, StoreTask::Restore(plan.clone()))))
    };
    assert_eq!(begin(&mut state), None);
    end(&mut state, false, 1);
    assert_eq!(state.fenced.len(), 1, "a failed restore lets the cluster continue");

    assert_eq!((begin(&mut state), state.fenced.len()), (None, 3));
    let unfence = Command::from(SetFence { member: "n1".into(), fenced: false, at: WallTime(0) });
    let close = Command::from(CloseElection {
        epoch: Epoch(2),
        waited_ms: 0,
        missing: Vec::new(),
        expected: None,
        at: WallTime(0),
    });
    for command in [unfence, close] {
        let busy = BackupConflict::Busy(Box::new(StoreTask::Restore(plan.clone())));
        assert_eq!(state.apply(9, command), Outcome::Rejected(Rejection::Backup(busy)));
    }
    let parent = HistoryEntry { timeline: Timeline(1), end: Lsn(150) };
    let finish = BackupCommand::FinishRestore {
        id: 2,
        incarnation: Incarnation(7),
        parent,
        end: Lsn(180),
        at: WallTime(2),
    };
    let conflict = |conflict| Some(Rejection::Backup(conflict));
    let decide = BackupCommand::DecideRestore { id: 2 };
    assert_eq!(apply(&mut state, decide.clone()), conflict(BackupConflict::LeaseHeld));
    state.leader.as_mut().unwrap().state = LeaseState::Released;
    assert_eq!(apply(&mut state, finish.clone()), conflict(BackupConflict::Outdated));
    assert_eq!(apply(&mut state, decide), None);
    let cancel =
        BackupCommand::CancelRestore { id: 2, cause: Diagnostic::default(), at: WallTime(0) };
    assert_eq!(apply(&mut state, cancel), conflict(BackupConflict::RestoreDecided("n2".into())));
    assert_eq!(apply(&mut state, finish.clone()), None);
    assert_eq!(apply(&mut state, finish), Some(Rejection::Backup(BackupConflict::NotRunning)));

    // The failed restore has used number 2.
    assert_eq!(state.timelines.chain(), [(Timeline(1), Some(Lsn(150))), (Timeline(3), None)]);
    assert_eq!(
        state.followable().map(|record| (record.holder.as_str(), record.epoch)),
        Some(("n2", Epoch(2)))
    );
    assert!(state.timelines.diverges_at(Position { lsn: Lsn(900), ..START }, &[]).is_some());
    assert_eq!((state.fenced.len(), state.timelines.next_free()), (1, Timeline(4)));
}

#[test]
fn each_store_gets_its_backups_and_drills_alternate() {
    let mut state = cluster();
    let (destination, beside, at) = ("/c".to_owned(), Some("/b".to_owned()), WallTime(0));
    let open = BackupCommand::Open {
        epoch: Epoch(1),
        destination,
        segment_size: 100,
        from: START,
        beside,
        at,
    };
    assert_eq!(apply(&mut state, open), None);
    let mut begun = Vec::new();
    for now in [10, 10, 10, 10, 20, 20, 30].map(WallTime) {
        let slots = Slots { drill: Some(now), ..Slots::default() };
        let stores = state.backups.archives().map(|archive| (archive, slots));
        let Some((archive, due)) = backup_schedule::next(&state.backups, stores, now) else {
            continue;
        };
        begun.push(format!("{} {}", due.task, archive.destination));
        let run = Run {
            store: Some(archive.destination.clone()),
            slot: due.slot,
            ..run(&state, due.task)
        };
        assert_eq!(apply(&mut state, BackupCommand::Begin(run)), None);
        end(&mut state, true, now.0);
    }
    assert_eq!(
        begun,
        [
            "full backup /b",
            "full backup /c",
            "restore drill /b",
            "restore drill /c",
            "restore drill /b"
        ]
    );
}

#[test]
fn the_cluster_never_uses_the_number_of_a_foreign_timeline() {
    let mut state = cluster();
    for timeline in [18, 18, u32::MAX].map(Timeline) {
        assert_eq!(
            apply(&mut state, BackupCommand::AvoidTimeline { epoch: Epoch(1), timeline }),
            None
        );
        assert_eq!(state.timelines.next_free(), Timeline(35));
    }
    assert_eq!(
        [1, 2, 18, 35].map(|number| state.is_foreign_in_archive(Timeline(number))),
        [false, true, true, false]
    );
}

/// Upgrades the cluster, with n3 as the keeper.
fn upgrade(state: &mut ClusterState) {
    let plan = UpgradePlan { keeper: Some("n3".into()), ..UpgradePlan::default() };
    advance_upgrade(state, 1, UpgradeChange::Request { epoch: state.epoch(), plan });
    let bundle = Bundle { system_identifier: 2, ..Bundle::default() };
    advance_upgrade(state, 1, UpgradeChange::Converted(bundle));
    for member in ["n1", "n2", "n3"].map(MemberName::from) {
        advance_upgrade(state, 1, UpgradeChange::Answer { member, result: Ok(DataId::default()) });
    }
    advance_upgrade(state, 1, UpgradeChange::Complete);
}

fn undo_upgrade(state: &mut ClusterState) {
    advance_upgrade(state, 2, UpgradeChange::Undo);
    state.leader.as_mut().unwrap().state = LeaseState::Released;
    advance_upgrade(state, 2, UpgradeChange::CompleteUndo(Incarnation::default()));
}

fn advance_upgrade(state: &mut ClusterState, id: u64, change: UpgradeChange) {
    let index = state.events.back().map_or(1, |event| event.index + 1);
    let outcome = state.apply(index, AdvanceUpgrade::new(id, change).into());
    assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
}

#[test]
fn a_foreign_timeline_is_known_again_after_an_upgrade_is_undone() {
    let bootstrap = Bootstrap::Done { system_identifier: 1 };
    let mut state =
        ClusterState { feature_level: crate::level::FEATURE_LEVEL, bootstrap, ..cluster() };
    let timeline = Timeline(18);
    apply(&mut state, BackupCommand::AvoidTimeline { epoch: Epoch(1), timeline });
    assert!(state.is_foreign_in_archive(timeline));
    upgrade(&mut state);
    assert!(!state.is_foreign_in_archive(timeline), "the new version has a new archive");
    undo_upgrade(&mut state);
    assert!(state.is_foreign_in_archive(timeline));
}

#[test]
fn the_retention_of_a_store_becomes_shorter_only_if_a_setting_changes() {
    use crate::cluster::backup::stores::Retention;

    let mut state = cluster();
    let retention = Retention { period_s: 90, in_file_s: 90, cluster_wide_s: Some(2) };
    let set =
        BackupCommand::SetRetention { epoch: Epoch(1), destination: "/b".to_owned(), retention };
    assert_eq!(apply(&mut state, set), None);
    for (period_s, in_file_s, cluster_wide_s, expected_s) in
        [(2, 90, 2, 90), (3, 90, 3, 3), (30, 30, 2, 30)]
    {
        let configured = Retention { period_s, in_file_s, cluster_wide_s: Some(cluster_wide_s) };
        let archive = state.backups.archive.as_ref().unwrap();
        assert_eq!(archive.retention_for(configured).period_s, expected_s);
    }
}
