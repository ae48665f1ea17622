//! A cluster in each state that the summary distinguishes, for the golden files of all front ends.

mod cluster;

use std::time::Duration;

use howdah_core::cluster::backup::{Archive, BACKUP, BackupProblem, Done, Ended, Run};
use howdah_core::cluster::command::{SetFence, SetPause};
use howdah_core::cluster::history::journal::OutageCause;
use howdah_core::cluster::support::{Support, Terms};
use howdah_core::member::view::WaitingCommits;
use howdah_core::status::problem::{VacuumObstacle, Volume, VolumeState};
use howdah_core::status::{BackupFacts, StoreFacts};
use howdah_core::status::{
    Blocker, BlockerState, ClientSession, Clients, Delay, MemberState, Reported, Usage,
};
use howdah_core::text::Diagnostic;
use howdah_core::{
    Bootstrap, ClusterState, Epoch, Incarnation, Operation, Position, Problem, Reason, Switchover,
    Timeline, WallTime,
};

pub use cluster::Situation;

/// A text that must be shown, not interpreted.
pub const HOSTILE: &str = "<img src=x onerror=alert(1)>\"'&\u{1b}[2J\r\n\u{202e}";

/// Compares a text with a file. With `UPDATE_GOLDENFILES=1`, it writes the file instead.
#[allow(clippy::disallowed_methods, reason = "only tests call it")]
pub fn assert_golden(path: &str, text: &str) {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        let dir = std::path::Path::new(path).parent().expect("the file is in a directory");
        return std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(path, text))
            .expect("the file can be written");
    }
    let expected = std::fs::read_to_string(path).unwrap_or_default();
    let difference = expected.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(
        expected == text,
        "{path} differs, first in {difference:#?}; UPDATE_GOLDENFILES=1 updates it"
    );
}

type Change = fn(&mut Situation);

/// Each name begins with that of the state in the summary.
const ALL: [(&str, Change); 19] = [
    ("two_primaries", |it| {
        it.stop_streaming("n3");
        it.status("n3", |status| {
            (status.in_recovery, status.reason) = (false, Reported::Text(String::new()))
        });
    }),
    ("no_majority", no_majority),
    ("commits_wait", commits_wait),
    ("election", election),
    ("not_writable_promotion", promotion),
    ("not_writable_wraparound", wraparound),
    ("leader_not_responding", |it| it.silence("n1", 2700)),
    ("switchover", |it| {
        it.state.switchover =
            Some(Switchover { from: "n1".into(), epoch: it.state.epoch(), to: "n2".into() })
    }),
    ("clients_refused", |it| {
        it.problem("n1", Problem::FewConnectionsLeft { clients: 95, howdah: 2, allowed: 97 })
    }),
    ("clients_blocked", |it| block_clients(it, "psql")),
    ("problem_no_wal", |it| {
        let delay = Delay { receive_s: 85, replay_s: 85, stalled_s: 85, is_connected: false };
        it.status("n1", |status| status.facts.delays = Some([("n3".into(), delay)].into()));
    }),
    ("maintenance", maintenance),
    ("no_candidate", no_candidate),
    ("no_candidate_without_majority", |it| it.silence("n3", 250_000)),
    ("member_down", |it| {
        it.stop_streaming("n3");
        it.status("n3", |status| {
            (status.state, status.running, status.in_recovery) =
                (MemberState::Stopped, false, false)
        });
    }),
    ("backup_overdue", backup_overdue),
    ("problem", full_volume),
    ("initializing", initializing),
    ("healthy", healthy),
];

pub fn all() -> Vec<(&'static str, Situation)> {
    ALL.iter().map(|(name, _)| (*name, named(name))).collect()
}

/// One of [`all`], or `hostile_texts`.
pub fn named(name: &str) -> Situation {
    let mut situation = Situation::healthy();
    let change = ALL.iter().find(|(known, _)| *known == name).map(|(_, change)| *change);
    change.or((name == "hostile_texts").then_some(hostile_texts)).expect("the situation exists")(
        &mut situation,
    );
    situation
}

/// With a backup, and with early elections.
fn healthy(it: &mut Situation) {
    back_up(it, 3);
    let supporters = ["n2", "n3"].map(|name| (name.into(), Default::default())).into();
    let terms = Terms { supporters, withdrawals: 2 };
    if let Some(record) = &mut it.state.leader {
        record.support = Some(Support { terms, withdrawn: Default::default(), has_ended: false });
    }
}

fn no_majority(it: &mut Situation) {
    ["n1", "n3"].into_iter().for_each(|name| it.silence(name, 21_000));
    it.raft.quorum = false;
    it.open_outage(21_000, OutageCause::NoMajority);
    it.stop_streaming("n2");
}

fn commits_wait(it: &mut Situation) {
    let waiting = WaitingCommits { missing: vec!["n2".into(), "n3".into()] };
    it.state.settings.synchronous_mode_strict = true;
    it.open_outage(41_000, OutageCause::StandbysMissing(waiting.missing.clone()));
    it.status("n1", |status| {
        status.waiting_commits = Some((Reported::Known(waiting), Duration::from_secs(41)))
    });
    ["n2", "n3"].into_iter().for_each(|name| it.stop_streaming(name));
}

fn lose_leader(it: &mut Situation) {
    it.silence("n1", 5400);
    it.open_outage(5400, OutageCause::LeaderSilent);
    ["n2", "n3"].into_iter().for_each(|name| it.stop_streaming(name));
}

fn election(it: &mut Situation) {
    lose_leader(it);
    it.open_election(it.ago(400), &["n2"]);
}

fn promotion(it: &mut Situation) {
    lose_leader(it);
    it.open_election(it.ago(400), &["n2", "n3"]);
    it.close_election(it.ago(200));
    it.status("n2", |status| status.reason = Reported::Known(Reason::Promotes(Epoch(4))));
}

fn wraparound(it: &mut Situation) {
    let held_by = Some(VacuumObstacle::Slot("forgotten".into()));
    it.problem(
        "n1",
        Problem::Wraparound { database: "shop".into(), is_multixact: false, ids_left: 0, held_by },
    );
}

fn block_clients(it: &mut Situation, application: &str) {
    let session = |pid, application: &str| ClientSession {
        pid,
        user: "app".into(),
        database: "shop".into(),
        application: application.into(),
    };
    let blocker = Blocker {
        session: session(4711, application),
        began: it.ago(190_000),
        age_s: 190,
        state: BlockerState::IdleInTransaction,
        can_be_canceled: false,
        waiters: 30,
        first_waiters: (4801..4804).map(|pid| session(pid, "checkout")).collect(),
        waited_s: 48,
    };
    let clients = Clients {
        commits_per_s: 0,
        sessions: 34,
        active: 30,
        busy: 30,
        idle_in_transaction: 1,
        waiting: 30,
        blockers: vec![blocker],
    };
    it.problem("n1", clients.problem().expect("the wait is long"));
    it.history.observe(it.now, Some(&clients), None);
    it.status("n1", |status| status.facts.clients = Some(clients));
}

fn maintenance(it: &mut Situation) {
    let at = it.ago(3 * 3_600_000 - 60_000);
    it.requested(at, Operation::Pause, SetPause { paused: true, at });
    it.state.leader.iter_mut().for_each(|record| record.paused = true);
}

fn no_candidate(it: &mut Situation) {
    it.state.settings.synchronous_mode = Default::default();
    it.state.sync = Default::default();
    for (name, ms) in [("n2", 480_000), ("n3", 420_000)] {
        let at = it.ago(ms);
        it.requested(
            at,
            Operation::Fence { member: name.into() },
            SetFence { member: name.into(), fenced: true, at },
        );
        it.stop_streaming(name);
        it.status(name, |status| {
            (status.state, status.running, status.replay_lsn) = (MemberState::Stopped, false, None);
            (status.reason, status.facts.load.connections) =
                (Reported::Known(Reason::Fenced), None);
        });
    }
}

fn back_up(it: &mut Situation, hours_ago: u64) {
    let at = it.ago(hours_ago * 3_600_000);
    let run = Run {
        store: None,
        id: 1,
        task: BACKUP,
        runner: "n3".into(),
        epoch: Epoch(1),
        at,
        slot: None,
        attempt: 1,
    };
    let result = Ok(Done::BackedUp { label: "F".into(), stored_bytes: 12 << 30 });
    it.state.backups.results.push_back(Ended { run, at, result });
    let first = StoreFacts {
        destination: "s3://backups".into(),
        can_use_store: true,
        ..StoreFacts::default()
    };
    it.status("n1", |status| {
        status.backups = Some(BackupFacts { first, ..BackupFacts::default() })
    });
    it.state.backups.archive = Some(Archive {
        destination: "s3://backups".into(),
        segment_size: 16 << 20,
        opened_at: at,
        first_timeline: Timeline(1),
        next: Position::default(),
        archived_at: at,
        leader_lacks_next: false,
        gap: None,
        needs_backup: false,
        flushes_asked: 0,
        flushes_done: 0,
        recoverable_since: Some(it.ago(14 * 86_400_000)),
        retention: None,
        backup_slot: at,
        drill_slot: WallTime(0),
    });
}

fn backup_overdue(it: &mut Situation) {
    back_up(it, 31);
    it.problem("n1", Problem::Backup(BackupProblem::Overdue { hours: 31 }));
}

fn full_volume(it: &mut Situation) {
    let state = VolumeState::NearlyFull { free_mb: 900, total_mb: 200 << 10, largest: None };
    it.problem(
        "n3",
        Problem::Volume { volume: Volume::Data, path: "/var/lib/howdah/data".into(), state },
    );
    it.status("n3", |status| {
        status.facts.load.volume = Some(Usage { used: 199 << 30, limit: 200 << 30 })
    });
}

fn initializing(it: &mut Situation) {
    let bootstrap =
        Bootstrap::Granted { attempt: 1, member: "n1".into(), incarnation: Incarnation(0) };
    let ClusterState { scope, members, settings, .. } = std::mem::take(&mut it.state);
    it.state = ClusterState { scope, members, settings, bootstrap, ..ClusterState::default() };
    for (name, state) in [
        ("n1", MemberState::Initializing),
        ("n2", MemberState::Stopped),
        ("n3", MemberState::Stopped),
    ] {
        it.status(name, |status| {
            let (member, node_id) = (status.member.clone(), status.node_id);
            *status =
                howdah_core::status::MemberStatus { member, node_id, state, ..Default::default() };
        });
    }
}

fn hostile_texts(it: &mut Situation) {
    it.state.scope = HOSTILE.into();
    for member in it.state.members.values_mut() {
        member.tags.other.insert(HOSTILE.into(), HOSTILE.into());
        (member.postgres_address, member.api_url) =
            (HOSTILE.into(), format!("javascript:{HOSTILE}"));
    }
    it.problem("n1", Problem::LoginFails(Diagnostic(HOSTILE.into())));
    it.status("n3", |status| {
        (status.reason, status.state) = (Reported::Text(HOSTILE.into()), HOSTILE.into())
    });
    block_clients(it, HOSTILE);
    maintenance(it);
    it.state.audits.iter_mut().for_each(|audit| audit.who = format!("operator {HOSTILE} (token)"));
}
