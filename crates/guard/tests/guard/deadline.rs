//! The guard enforces the deadline, whatever happens to the agent.

use std::time::{Duration, Instant};

use howdah_core::Epoch;
use howdah_guard::wire::{Event, KillPath};
use howdah_os::clock::boot_now;
use nix::sys::signal::Signal;

use crate::member::{KILL_LIMIT, Member, check_kill_time, is_alive, signal, until};

/// Time until the deadline, unless a test needs more time before it.
const SHORT: Duration = Duration::from_millis(700);

/// Waits until the guard reports that it has killed PostgreSQL at the deadline.
fn wait_until_fired(member: &Member) -> (Epoch, howdah_core::Incarnation, Duration) {
    until(&format!("the deadline; {}", member.log()), || {
        member.events().into_iter().find_map(|event| match event {
            Event::DeadlineFired { epoch, new_incarnation, took } => {
                Some((epoch, new_incarnation, took))
            }
            _ => None,
        })
    })
}

fn kills_busy_backends(mut member: Member, path: KillPath) {
    assert_eq!(member.status().kill_path, path);
    let pid = member.start_busy();
    let before = member.status();
    // `start_busy` returns when the first clients write. The others may still be connecting.
    until("the clients to connect", || (member.postgres_processes().len() > 8).then_some(()));
    member.arm(1, 2, SHORT);
    let (epoch, incarnation, took) = wait_until_fired(&member);
    assert_eq!(member.postgres_processes(), [0; 0], "processes left after the event");
    check_kill_time(took);
    assert_eq!(epoch, Epoch(1));
    let after = member.status();
    assert!(incarnation == after.incarnation && incarnation != before.incarnation);
    assert_eq!((after.armed, after.postmaster), (None, None));
    let exited = member.events().into_iter().any(|event| {
        matches!(event, Event::PostmasterExited { pid: exited_pid, signal, all_gone: true, .. }
            if exited_pid == pid && signal == Some(libc::SIGKILL))
    });
    assert!(exited, "{:?}", member.events());
    // After the kill, PostgreSQL can be started again as a standby.
    let data_dir = member.data();
    member.ask(howdah_guard::wire::Request::PutStandbySignal { data_dir });
    member.start(None);
    assert_eq!(member.sql("select pg_is_in_recovery()").as_deref(), Some("t"));
}

pub fn kills_busy_backends_with_the_control_group() {
    let member = Member::new("cgroup");
    if member.status().kill_path == KillPath::Cgroup {
        kills_busy_backends(member, KillPath::Cgroup);
    } else {
        eprintln!("skipped, because no control group can be created: {}", member.log());
    }
}

/// Without a control group, the guard finds the backends by their parent processes.
pub fn kills_busy_backends_by_their_parents() {
    kills_busy_backends(Member::new(""), KillPath::Subreaper);
}

pub fn keeps_the_deadline_when_the_agent_is_killed() {
    let mut member = Member::new("cgroup");
    let pid = member.start_busy();
    member.arm(1, 2, Duration::from_secs(6));
    let before = member.status();
    let helper: i32 = member.send("helper").unwrap().parse().unwrap();
    assert!(is_alive(helper));
    let agent = member.agent_pid();
    signal(agent, Signal::SIGKILL);
    member.next_agent(agent);
    assert!(!is_alive(helper), "a child process of the agent is still running");
    let after = member.status();
    assert_eq!(after.agent_restarts, 1);
    assert_eq!(after.armed, before.armed, "the deadline changed");
    assert_eq!(after.postmaster.map(|postmaster| postmaster.pid), Some(pid));
    assert!(member.sql("insert into t values (0) returning n").is_some(), "not writable");
    let (_, _, took) = wait_until_fired(&member);
    check_kill_time(took);
    assert_eq!(member.postgres_processes(), [0; 0]);
}

pub fn kills_postgres_while_the_agent_is_suspended() {
    let mut member = Member::new("");
    member.start_busy();
    member.arm(1, 2, SHORT);
    let agent = member.agent_pid();
    signal(agent, Signal::SIGSTOP);
    let begin = Instant::now();
    until("PostgreSQL to end", || member.postgres_processes().is_empty().then_some(()));
    check_kill_time(begin.elapsed().saturating_sub(SHORT));
    signal(agent, Signal::SIGCONT);
    assert_eq!(wait_until_fired(&member).0, Epoch(1));
}

pub fn kills_postgres_without_an_agent() {
    let mut member = Member::new("no-restart");
    member.start_busy();
    member.arm(1, 2, Duration::from_secs(6));
    signal(member.agent_pid(), Signal::SIGKILL);
    assert!(member.sql("select 1").is_some(), "PostgreSQL ended with the agent");
    until("PostgreSQL to end", || member.postgres_processes().is_empty().then_some(()));
    until("a log entry", || {
        member.log().contains("no process of PostgreSQL is left").then_some(())
    });
    assert!(member.send("\"Status\"").is_none(), "another agent was started");
}

/// The negative control: if the guard does not enforce the deadline, PostgreSQL continues to run. A build without fault
/// injection ignores the variable.
pub fn can_be_disabled_only_with_fault_injection() {
    let mut member = Member::with_env("", &[("HOWDAH_TEST_GUARD_DISABLED", "1")]);
    let pid = member.start_busy();
    member.arm(1, 2, SHORT);
    if cfg!(not(feature = "fault-injection")) {
        return until("the end of PostgreSQL", || (!is_alive(pid)).then_some(()));
    }
    let after = boot_now() + SHORT + KILL_LIMIT;
    until("the deadline", || (boot_now() > after).then_some(()));
    assert!(member.sql("insert into t values (0) returning n").is_some());
    assert!(is_alive(pid));
}
