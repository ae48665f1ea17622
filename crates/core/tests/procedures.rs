//! Each kind of procedure survives an interruption at each of its actions and proposals.

// tier: basic gate

use howdah_core::cluster::activity::sequence::{
    Sequence, SequenceKind, SequenceStep, SequenceTask, StepStart,
};
use howdah_core::cluster::command::{BeginSequence, BeginStep, EndStep, ExtendSequence};
use howdah_core::cluster::sync::Mode;
use howdah_core::procedure::{CurrentStep, Runner};
use howdah_core::status::CopyProgress;
use howdah_core::{
    ClusterState, Command, MemberRecord, OperationError, Outcome, Rejection, Settings, WallTime,
};
use howdah_testkit::short_or_long;
use howdah_testkit::sim::Sim;
use howdah_testkit::sim::interruptions::{Interruption, Subject};
use howdah_testkit::situations::Situation;

#[test]
fn each_procedure_ends_as_done_or_undone_after_any_interruption() {
    let settings = Settings { synchronous_mode: Mode::Quorum, ..Settings::default() };
    let cluster = Sim::settled(settings, "n1 n2 n3").unwrap();
    for subject in Subject::all() {
        let usual =
            subject.run(&cluster, None).unwrap_or_else(|trace| panic!("{subject:?}: {trace}"));
        assert!(usual.is_done && usual.moves >= 4, "{subject:?}: {usual:?}");
        for interruption in Interruption::ALL {
            let mut undone = Vec::new();
            let middle = usual.moves / 2;
            for number in short_or_long(middle..=middle, 1..=usual.moves) {
                let case = format!("{subject:?}, {interruption:?} at move {number}");
                let result = subject.run(&cluster, Some((number, interruption)));
                let ending = result.unwrap_or_else(|trace| panic!("{case}: {trace}"));
                undone.extend((!ending.is_done).then_some(number));
                if matches!(interruption, Interruption::AgentEnds(_) | Interruption::Repeated) {
                    assert!(ending.is_done, "{case}");
                    assert_eq!(ending.starts, usual.starts, "{case}: starts of PostgreSQL");
                }
            }
            println!("{subject:?}, {interruption:?}: {} moves, undone at {undone:?}", usual.moves);
            if short_or_long(false, true) {
                check_undone(subject, interruption, undone.len(), usual.moves);
            }
        }
    }
}

#[test]
fn a_step_times_out_only_when_its_member_has_stopped_working() {
    let mut cluster = Situation::healthy();
    let steps = vec![SequenceStep::new(&"n3".into(), SequenceTask::CatchUp)];
    cluster.state.sequence = Some(Sequence::after(None, SequenceKind::RollingRestart, steps));
    let mut runner = Runner::new(CurrentStep::of(&cluster.state).unwrap(), cluster.now);
    for (is_working, seconds, expected) in [
        (true, 500, None),
        (true, 100, Some("ExtendSequence")),
        (false, 100, None),
        (false, 100, Some("EndStep")),
    ] {
        cluster.status("n3", |status| status.facts.is_working = is_working);
        cluster.pass(seconds * 1000);
        cluster.statuses.values_mut().for_each(|received| received.at = cluster.now);
        let next = runner.next(&cluster.view()).map(|next| match next {
            howdah_core::procedure::Next::Propose(command) => command.name(),
            howdah_core::procedure::Next::Perform(_) => "an action",
        });
        assert_eq!(next, expected);
    }
}

/// What may end a procedure early, beside an operator.
fn check_undone(subject: Subject, interruption: Interruption, undone: usize, moves: usize) {
    let permitted = match (subject, interruption) {
        // The election waits for the end of the lease if a second machine fails.
        (Subject::Withdrawal, Interruption::MachineCrashes(_)) => moves..=moves,
        (Subject::Withdrawal, _) => 0..=0,
        // A restore can be cancelled only before it replaces the data.
        (Subject::Restore, Interruption::Cancelled(_)) => 2..=2,
        (Subject::Sequence(_), Interruption::Cancelled(_)) => moves..=moves,
        // A plain restart leaves out a member that is unreachable when its step should begin. A step that has begun waits
        // for the member. These sequences have three and five steps.
        (Subject::Sequence(SequenceKind::Restart), Interruption::MachineCrashes(_)) => 3..=3,
        (Subject::Sequence(SequenceKind::ScheduledRestart), Interruption::MachineCrashes(_)) => {
            5..=5
        }
        // The leader has the last step of a plain restart, and the first of a scheduled one.
        (Subject::Sequence(SequenceKind::Restart), Interruption::LeaderCrashes) => 1..=moves - 2,
        (Subject::Sequence(SequenceKind::ScheduledRestart), Interruption::LeaderCrashes) => 1..=1,
        // Each of the two switchovers can fail.
        (Subject::Sequence(SequenceKind::RollingRestart), _) => 0..=2,
        // The operator cancels only the restarts, and the one switchover can fail.
        (Subject::Apply, Interruption::Cancelled(_)) => 1..=moves - 6,
        (Subject::Apply, _) => 0..=1,
        (Subject::Restore | Subject::Sequence(_), _) => 0..=0,
    };
    assert!(permitted.contains(&undone), "{subject:?}, {interruption:?}: {undone} were undone");
}

/// The state of a cluster in which a plain restart of n1 and n2 has begun at time 0.
fn restarting() -> ClusterState {
    let members = ["n1", "n2"].map(|name| (name.into(), MemberRecord::default())).into();
    let mut state = ClusterState { members, ..ClusterState::default() };
    let step =
        |name| SequenceStep::new(name, SequenceTask::RestartPostgres { timeout_ms: 0, only: None });
    let sequence =
        Sequence::after(None, SequenceKind::Restart, state.members.keys().map(step).collect());
    assert_eq!(state.apply(1, BeginSequence(Box::new(sequence)).into()), Outcome::Applied);
    state
}

fn begin_at(minute: u64) -> Command {
    let start = StepStart { at: WallTime(minute * 60_000), ..StepStart::default() };
    BeginStep { id: 1, index: 0, start }.into()
}

#[test]
fn a_member_that_has_begun_its_step_is_not_passed_over_as_unreachable() {
    let mut state = restarting();
    assert_eq!(state.apply(2, begin_at(0)), Outcome::Applied);
    let result = Err(OperationError::MemberUnreachable { member: "n1".into() });
    let end = EndStep { id: 1, seen: Some((0, false)), result, at: WallTime(0) };
    assert_eq!(state.apply(3, end.into()), Outcome::Rejected(Rejection::SequenceChanged));
}

#[test]
fn a_sequence_does_not_continue_after_it_has_rested_for_an_hour() {
    for (began, ended, stopped_at) in [(59, 118, None), (61, 61, Some(0)), (0, 61, Some(1))] {
        let mut state = restarting();
        state.apply(2, begin_at(began));
        let at = WallTime(ended * 60_000);
        state.apply(3, EndStep { id: 1, seen: Some((0, true)), result: Ok(None), at }.into());
        assert_eq!(state.sequence.unwrap().stopped_at(), stopped_at, "{began}, {ended}");
    }
}

#[test]
fn progress_extends_a_sequence_unless_it_has_expired() {
    for (minute, stopped_at) in [(50, None), (61, Some(1))] {
        let mut state = restarting();
        state.apply(2, begin_at(0));
        state.apply(3, ExtendSequence { id: 1, at: WallTime(minute * 60_000) }.into());
        let at = WallTime(100 * 60_000);
        state.apply(4, EndStep { id: 1, seen: Some((0, true)), result: Ok(None), at }.into());
        assert_eq!(state.sequence.unwrap().stopped_at(), stopped_at);
    }
}

#[test]
fn a_switchover_names_the_copy_that_it_would_discard() {
    let mut cluster = Situation::healthy();
    cluster.status("n3", |status| status.progress = Some(CopyProgress { percent: 29, bytes: 1 }));
    let (checks, _) = cluster.view().switchover_checks(None, None);
    assert!(checks.iter().all(|check| check.unmet.is_none()));
    assert!(
        checks
            .iter()
            .any(|check| check.found.to_string().starts_with("the copy to n3, now at 29 %"))
    );
}
