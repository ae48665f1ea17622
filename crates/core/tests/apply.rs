//! `howdah apply` as a procedure: each agent can end after each step, and the next one continues.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;

use howdah_core::cluster::activity::applying::{Changes, Stage};
use howdah_core::cluster::command::{BeginApply, RemoveMember};
use howdah_core::cluster::membership::MembershipRefusal;
use howdah_core::cluster::operation::{Operation, OperationError, WaitingFor};
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::cluster::sync::Mode;
use howdah_core::forecast::first_unmet;
use howdah_core::procedure::{Next, Runner};
use howdah_core::provision::{Objects, Role};
use howdah_core::status::PendingChange;
use howdah_core::{Audit, MemberName, Rejection, Settings};
use howdah_testkit::situations::Situation;

fn names(names: &[&str]) -> BTreeSet<MemberName> {
    names.iter().map(|name| (*name).into()).collect()
}

fn change_of_ttl(it: &Situation, ttl_ms: u64) -> ChangeSettings {
    let settings = Settings { ttl_ms, ..it.state.settings.clone() };
    let (seen, keys, by) = (it.state.settings_history.version(), "ttl".into(), "ann".into());
    ChangeSettings { seen, settings, keys, by, at: it.wall, is_of_data: false }
}

fn begin(it: &mut Situation, changes: Changes) {
    it.raft.leader_name = Some(it.me.0.clone());
    let audit = Box::new(Audit {
        id: 7,
        at: it.wall,
        who: "ann".into(),
        from: String::new(),
        through: it.me.clone(),
        operation: Operation::Apply,
        end: None,
    });
    it.apply(BeginApply { audit, changes: Box::new(changes) });
}

/// Lets a new agent, which has waited for `waited_ms`, take one step. Returns whether it has asked the leader for roles.
fn step(it: &mut Situation, waited_ms: u64) -> bool {
    let mut runner = Runner::new(it.state.applying.clone().unwrap(), it.now);
    it.pass(waited_ms);
    let action = runner.next(&it.view()).filter(|next| matches!(next, Next::Perform(_)));
    action.iter().for_each(|next| runner.record(next.clone(), Some(Ok(())), it.now));
    if let Some(Next::Propose(command)) = runner.next(&it.view()) {
        let command = command.stamped(it.wall);
        it.apply(command.clone());
        // A delayed copy has no effect.
        let before = it.state.clone();
        let _ = it.state.apply(u64::MAX, command);
        assert_eq!(it.state, before);
    }
    action.is_some()
}

fn stage(it: &Situation) -> Stage {
    it.state.applying.clone().unwrap().stage
}

#[test]
fn the_stages_follow_each_other_although_each_has_a_new_agent() {
    let mut it = Situation::healthy();
    let objects = Objects { roles: [("app".into(), Role::default())].into(), ..Objects::default() };
    let (settings, removed) = (Some(change_of_ttl(&it, 9000)), names(&["n3"]));
    begin(&mut it, Changes { settings, objects, removed, restart: true, ..Changes::default() });
    step(&mut it, 0);
    assert_eq!((stage(&it), it.state.settings.ttl_ms), (Stage::Settings, 9000));
    step(&mut it, 0);
    assert_eq!(stage(&it), Stage::Settings, "no member has the settings yet");
    for name in ["n1", "n2", "n3"] {
        it.status(name, |status| {
            status.facts.settings_version = 2;
            status.pending_restart.insert("shared_buffers".into(), PendingChange::parse("1->2"));
        });
    }
    step(&mut it, 0);
    assert!(step(&mut it, 0));
    step(&mut it, 0);
    step(&mut it, 0);
    assert!(stage(&it) == Stage::Removal && it.state.is_leaving(&"n3".into()));
    it.state.sync = Default::default();
    it.apply(RemoveMember { member: "n3".into(), at: it.wall });
    it.raft.voters.retain(|node| node.member != "n3");
    step(&mut it, 0);
    step(&mut it, 0);
    let sequence = it.state.sequence.as_mut().unwrap();
    assert!(sequence.steps.iter().all(|step| step.member.0 != "n3"));
    sequence.steps[0].result = Some(Err(OperationError::Cancelled));
    step(&mut it, 0);
    assert_eq!(stage(&it), Stage::Ended(Err(OperationError::Cancelled)));
    assert_eq!(it.state.applying.unwrap().changes, Changes::default());
}

#[test]
fn nothing_changes_without_the_new_member_or_after_another_change() {
    let mut it = Situation::healthy();
    let settings = Some(change_of_ttl(&it, 9000));
    let changes = Changes { settings, wait_ms: 2000, ..Changes::default() };
    let mut other = Situation::healthy();
    begin(&mut it, Changes { added: names(&["n4"]), ..changes.clone() });
    step(&mut it, 1000);
    assert_eq!(stage(&it), Stage::Join);
    step(&mut it, 2001);
    let waiting_for = WaitingFor::Join { member: "n4".into() };
    assert_eq!(stage(&it), Stage::Ended(Err(OperationError::TimedOut { waiting_for, seconds: 2 })));
    assert_eq!(it.state.settings.ttl_ms, 5000);

    begin(&mut other, changes);
    other.apply(change_of_ttl(&other, 7000));
    step(&mut other, 0);
    let rejected = OperationError::Rejected(Rejection::OtherSettings(2));
    assert_eq!((stage(&other), other.state.settings.ttl_ms), (Stage::Ended(Err(rejected)), 7000));
}

#[test]
fn removals_are_checked_together_and_with_the_new_settings() {
    let mut it = Situation::healthy();
    let obstacle = |it: &Situation, added: usize, removed: &[&str], synchronous_mode_strict| {
        let settings = Settings {
            synchronous_mode: Mode::Quorum,
            synchronous_mode_strict,
            ..Settings::default()
        };
        let settings = Some(ChangeSettings { settings, ..change_of_ttl(it, 5000) });
        let (added, removed) = (names(&["n4", "n5"][..added]), names(removed));
        let changes = Changes { added, removed, settings, ..Changes::default() };
        match first_unmet(&it.view().checks_without(&changes, None)) {
            Some(OperationError::Membership(refusal)) => Some(refusal),
            other => other.map(|why| panic!("{why}")),
        }
    };
    let too_few = MembershipRefusal::TooFewStandbys { needed: 1 };
    assert_eq!(obstacle(&it, 0, &["n2", "n3"], true), Some(too_few));
    assert_eq!(obstacle(&it, 0, &["n2", "n3"], false), None);
    assert_eq!(obstacle(&it, 0, &["n3"], true), None);
    assert_eq!(obstacle(&it, 2, &["n1", "n2", "n3"], true), None);
    let last = MembershipRefusal::LastServer("n3".into());
    assert_eq!(obstacle(&it, 0, &["n1", "n2", "n3"], false), Some(last));
    it.silence("n3", 60_000);
    let no_majority = MembershipRefusal::NoMajorityAfter { reachable: 0, voters: 1 };
    assert_eq!(obstacle(&it, 0, &["n1", "n2"], false), Some(no_majority));
}

#[test]
fn a_cluster_that_is_strict_by_default_can_shrink_to_one_server() {
    let mut it = Situation::healthy();
    it.synchronize();
    it.state.settings.synchronous_mode = Mode::Quorum;
    it.state.settings.not_strict = howdah_core::cluster::settings::NotStrict::Unset;
    assert!(it.state.is_strict());
    let changes = Changes { removed: names(&["n2", "n3"]), ..Changes::default() };
    assert!(first_unmet(&it.view().checks_without(&changes, None)).is_none());
}
