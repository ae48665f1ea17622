//! How guard, agent and PostgreSQL end, with and without errors.

use std::fs;
use std::time::{Duration, Instant};

use howdah_guard::wire::{Event, KillPath, Reply, Request};
use nix::sys::signal::Signal;

use crate::member::{LIMIT, Member, check_kill_time, is_alive, signal, until};

fn wait_until_postgres_has_ended(member: &Member) {
    until("PostgreSQL's end", || member.postgres_processes().is_empty().then_some(()));
}

fn postgres_log(member: &Member) -> String {
    fs::read_to_string(member.path("postgres.log")).unwrap()
}

pub fn sigterm_stops_everything_cleanly() {
    let mut member = Member::new("cgroup");
    member.start_busy();
    let agent = member.agent_pid();
    signal(member.guard_pid(), Signal::SIGHUP);
    until("Reload", || member.events().contains(&Event::Reload).then_some(()));
    signal(member.guard_pid(), Signal::SIGTERM);
    assert_eq!(member.guard_ends(), Some(0));
    assert_eq!(member.postgres_processes(), [0; 0]);
    assert!(!is_alive(agent));
    assert!(member.events().contains(&Event::Terminate { fast: false }));
    let log = postgres_log(&member);
    assert!(log.contains("database system is shut down"), "{log}");
}

pub fn shutdown_lasts_while_the_agent_reports_progress() {
    let mut member = Member::new("short-grace");
    let postmaster = member.start_busy();
    signal(postmaster, Signal::SIGSTOP);
    signal(member.guard_pid(), Signal::SIGTERM);
    let began = Instant::now();
    until("the end of the first time limit", || {
        assert_eq!(member.ask(Request::ExtendShutdown), Reply::Done);
        (began.elapsed() > Duration::from_secs(6)).then_some(())
    });
    assert!(is_alive(postmaster));
    assert_eq!(member.guard_ends(), Some(1));
}

pub fn inherited_child_process_is_not_killed() {
    let mut member = Member::new("background-job");
    let job = fs::read_to_string(member.path("job.pid")).unwrap().parse().unwrap();
    member.start_busy();
    assert!(matches!(member.ask(Request::KillPostgres), Reply::Killed { .. }));
    assert_eq!(member.postgres_processes(), [0; 0]);
    signal(member.guard_pid(), Signal::SIGTERM);
    assert_eq!(member.guard_ends(), Some(0));
    assert!(is_alive(job));
    signal(job, Signal::SIGKILL);
}

/// The kernel's signal (PR_SET_PDEATHSIG) is sufficient: the agent does nothing in this test.
pub fn postgres_ends_when_the_guard_is_killed() {
    let mut member = Member::new("cgroup");
    member.start_busy();
    fs::write(member.path("ignore-orphans"), "").unwrap();
    signal(member.guard_pid(), Signal::SIGKILL);
    assert_eq!(member.guard_ends(), None);
    wait_until_postgres_has_ended(&member);
    let log = postgres_log(&member);
    assert!(log.contains("received immediate shutdown request"), "{log}");
}

/// The postmaster is suspended, so the kernel's SIGQUIT has no effect.
pub fn agent_kills_postgres_when_the_guard_is_killed() {
    let mut member = Member::new("");
    let pid = member.start_busy();
    signal(pid, Signal::SIGSTOP);
    signal(member.guard_pid(), Signal::SIGKILL);
    member.guard_ends();
    wait_until_postgres_has_ended(&member);
    let killed = until("the number of killed processes", || {
        // The file is created a moment before the number is written.
        fs::read_to_string(member.path("orphans")).ok()?.parse::<u32>().ok()
    });
    assert!(killed >= 6, "{killed}");
}

pub fn backends_end_when_the_postmaster_is_killed() {
    for options in ["", "cgroup"] {
        let mut member = Member::new(options);
        let pid = member.start_busy();
        signal(pid, Signal::SIGKILL);
        let exited = until("the postmaster's exit", || {
            member.events().into_iter().find_map(|event| match event {
                Event::PostmasterExited { pid, signal, all_gone, .. } => {
                    Some((pid, signal, all_gone))
                }
                _ => None,
            })
        });
        assert_eq!(member.postgres_processes(), [0; 0], "processes left after the event");
        assert_eq!(exited, (pid, Some(libc::SIGKILL), true));
        assert!(member.status().armed.is_some(), "the deadline was removed");
    }
}

pub fn kill_request_is_answered_when_no_process_is_left() {
    for (options, preferred) in [("", KillPath::Subreaper), ("cgroup", KillPath::Cgroup)] {
        let mut member = Member::new(options);
        let path = member.status().kill_path;
        // The guard may not be permitted to create a control group.
        assert!(path == preferred || path == KillPath::Subreaper);
        member.start_busy();
        match member.ask(Request::KillPostgres) {
            Reply::Killed { proof } => {
                assert_eq!(proof.path, path);
                check_kill_time(proof.took);
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(member.postgres_processes(), [0; 0], "processes left after the reply");
        // Without any process, the reply follows at once.
        assert!(matches!(member.ask(Request::KillPostgres), Reply::Killed { .. }));
    }
}

pub fn agent_exit_codes_that_end_the_guard() {
    for (code, clean) in [(78, true), (64, true), (70, false)] {
        let mut member = Member::new("");
        member.start_busy();
        assert_eq!(member.send(&format!("exit {code}")), None);
        assert_eq!(member.guard_ends(), Some(code));
        assert_eq!(member.postgres_processes(), [0; 0], "processes left after exit code {code}");
        let log = postgres_log(&member);
        assert_eq!(log.contains("database system is shut down"), clean, "{code}: {log}");
    }
}

pub fn broken_connection_ends_only_the_agent() {
    let mut member = Member::new("cgroup");
    let pid = member.start_busy();
    member.arm(1, 2, LIMIT);
    let (agent, armed) = (member.agent_pid(), member.status().armed);
    let _ = member.send("garbage");
    member.next_agent(agent);
    assert!(!is_alive(agent));
    let status = member.status();
    assert_eq!((status.armed, status.postmaster.map(|it| it.pid)), (armed, Some(pid)));
    assert!(member.sql("select 1").is_some());
    // An unexpected exit with code 0 is treated like any other.
    let agent = member.agent_pid();
    assert_eq!(member.send("exit 0"), None);
    member.next_agent(agent);
    assert_eq!(member.status().agent_restarts, 2);
}

pub fn hanging_agent_is_replaced() {
    let mut member = Member::new("short-timeout");
    let postmaster = member.start_busy();
    // The agent sends no request while PostgreSQL starts, so it may have been replaced already.
    let (restarts, first) = (member.status().agent_restarts, member.agent_pid());
    // An agent that sends requests is not killed, even after its timeout has passed.
    let began = std::time::Instant::now();
    until("four seconds of requests", || {
        assert_eq!(member.status().agent_restarts, restarts);
        (began.elapsed() > Duration::from_secs(4)).then_some(())
    });
    signal(first, Signal::SIGSTOP);
    let second = member.next_agent(first);
    assert_ne!(first, second);
    assert!(member.log().contains("it hangs and is killed"), "{}", member.log());
    assert_eq!(member.status().agent_restarts, restarts + 1);
    // This does not affect PostgreSQL.
    assert!(is_alive(postmaster));
}
