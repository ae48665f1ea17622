//! Reaps child processes, and starts and restarts the agent.

use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use howdah_core::BootInstant;
use howdah_os::clock::boot_now;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};

use super::Guard;
use super::kill::{KillReason, send};
use super::link::Link;
use crate::log::log;
use crate::options::EXIT_FOR_INSTALLED;
use crate::spawn::{Inherited, Program, spawn};
use crate::vip::VipProcess;
use crate::wire::LastExit;

/// Pause before the agent is restarted, unless it has ended quickly several times.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Longest pause before the agent is restarted.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The pauses between restarts grow with the number of quick exits. For each period of this length
/// that an agent runs, the number decreases by one. The pauses therefore grow for an agent that
/// fails at its start, but not for one that is killed repeatedly after some seconds: the lease can
/// be renewed only if the next agent starts before the deadline.
const STABLE_RUN: Duration = Duration::from_secs(2);
/// How long an agent may continue to run after it has closed its connection.
const EXIT_LIMIT: Duration = Duration::from_secs(5);
/// An agent that exceeds its timeout gets additional time: the timeout divided by this number.
const GRACE_DIVISOR: u32 = 4;
/// Pause between two scans for child processes of an agent that has ended.
const HELPER_SCAN_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) enum Agent {
    Running {
        pid: i32,
        since: BootInstant,
        /// Set when the agent has closed its connection.
        kill_at: Option<BootInstant>,
        last_request: BootInstant,
        /// When the timeout was first exceeded. The agent gets some more time then, because the
        /// machine or the guard may have been suspended as well.
        suspected_at: Option<BootInstant>,
    },
    Dead {
        /// When the next agent is started; `None`: never.
        restart: Option<BootInstant>,
        /// Consecutive scans that found no child process of the agent. Two prove that none is left.
        clean_scans: u32,
        /// Why the agent could not be forked.
        why: Option<String>,
    },
}

impl Agent {
    pub fn new() -> Self {
        Self::Dead { restart: None, clean_scans: 2, why: None }
    }

    pub fn pid(&self) -> Option<i32> {
        match self {
            Self::Running { pid, .. } => Some(*pid),
            Self::Dead { .. } => None,
        }
    }

    /// Whether the agent and all its child processes have ended.
    pub fn all_gone(&self) -> bool {
        matches!(self, Self::Dead { clean_scans: 2.., .. })
    }

    pub fn connection_closed(&mut self, now: BootInstant) {
        if let Self::Running { kill_at, .. } = self {
            *kill_at = Some(now + EXIT_LIMIT);
        }
    }

    pub fn request_received(&mut self, now: BootInstant) {
        if let Self::Running { last_request, suspected_at, .. } = self {
            (*last_request, *suspected_at) = (now, None);
        }
    }

    /// Whether the agent exceeds the timeout, and the additional time has passed as well.
    fn is_hanging(&mut self, timeout: Duration, now: BootInstant) -> bool {
        let Self::Running { last_request, suspected_at, .. } = self else { return false };
        if now.since(*last_request) < timeout {
            return false;
        }
        let since = *suspected_at.get_or_insert(now);
        now.since(since) >= timeout / GRACE_DIVISOR
    }

    pub fn cancel_restart(&mut self) {
        if let Self::Dead { restart, .. } = self {
            *restart = None;
        }
    }

    pub fn due(&self, timeout: Duration) -> Option<BootInstant> {
        match self {
            Self::Running { kill_at, last_request, suspected_at, .. } => {
                let hangs_at =
                    suspected_at.map_or(*last_request + timeout, |at| at + timeout / GRACE_DIVISOR);
                Some(kill_at.map_or(hangs_at, |kill_at| kill_at.min(hangs_at)))
            }
            Self::Dead { clean_scans: ..2, .. } => Some(boot_now() + HELPER_SCAN_PAUSE),
            Self::Dead { restart, .. } => *restart,
        }
    }
}

/// Pause before a restart, after this number of quick exits.
fn pause(quick_exits: u32) -> Duration {
    match quick_exits {
        0 => FIRST_PAUSE,
        more => Duration::from_secs(1 << (more - 1).min(5)).min(LONGEST_PAUSE),
    }
}

/// The quick exits that remain after an agent has run for this long.
fn remaining_quick_exits(quick_exits: u32, ran_for: Duration) -> u32 {
    let forgiven = ran_for.as_millis() / STABLE_RUN.as_millis();
    quick_exits.saturating_sub(u32::try_from(forgiven).unwrap_or(u32::MAX))
}

impl Guard {
    /// Reaps all child processes that have ended.
    pub(super) fn reap(&mut self) {
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => self.ended(pid.as_raw(), Some(code), None),
                Ok(WaitStatus::Signaled(pid, signal, _)) => {
                    self.ended(pid.as_raw(), None, Some(signal as i32));
                }
                Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return,
                Ok(_) | Err(Errno::EINTR) => {}
                // nix cannot decode the status, for example because of an undefined signal number.
                // The child process was reaped.
                Err(_) => return self.find_missing(),
            }
        }
    }

    /// Finds the child process that was reaped although its status could not be decoded.
    fn find_missing(&mut self) {
        let task = self.disk_tasks.front().and_then(|task| task.pid);
        let postmaster = self.postmaster.as_ref().map(|postmaster| postmaster.pid);
        let vip_process = self.address.process.as_ref().and_then(VipProcess::pid);
        for pid in [self.agent.pid(), postmaster, task, vip_process].into_iter().flatten() {
            if nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), None) == Err(Errno::ESRCH) {
                self.ended(pid, None, None);
            }
        }
    }

    fn ended(&mut self, pid: i32, code: Option<i32>, signal: Option<i32>) {
        if self.agent.pid() == Some(pid) {
            return self.agent_ended(code, signal);
        }
        if self.disk_tasks.front().is_some_and(|task| task.pid == Some(pid)) {
            return self.disk_task_ended(code);
        }
        if self.vip_process_ended(pid, &describe(code, signal)) {
            return;
        }
        if self.postmaster.as_ref().is_none_or(|postmaster| postmaster.pid != pid) {
            return;
        }
        self.postmaster = None;
        let at = boot_now();
        let exit = LastExit { pid, at, status: describe(code, signal), code, signal };
        self.last_exit = Some(exit.clone());
        // Without a postmaster, its backends continue to commit and to answer their clients.
        self.kill_postgres(KillReason::Exited(exit), at);
    }

    fn agent_ended(&mut self, code: Option<i32>, signal: Option<i32>) {
        let now = boot_now();
        let ran_for = match &self.agent {
            Agent::Running { since, .. } => now.since(*since),
            Agent::Dead { .. } => Duration::ZERO,
        };
        self.quick_exits = remaining_quick_exits(self.quick_exits, ran_for);
        self.beats.grace.configure(None);
        self.link = None;
        self.agent = Agent::Dead { restart: None, clean_scans: 0, why: None };
        self.kill_helpers();
        // The agent may have suspended PostgreSQL, and ended before it could say so.
        if self.watchdog.take_was_set() {
            self.continue_if_supported();
        }
        if self.shuts_down_after_agent(code) {
            return;
        }
        if code == Some(EXIT_FOR_INSTALLED.into())
            && let Some(installed) = self.command.installed.take()
        {
            self.command.program = installed;
        }
        let status = describe(code, signal);
        if self.options.agent_restart {
            let pause = pause(self.quick_exits);
            self.quick_exits = self.quick_exits.saturating_add(1);
            self.agent = Agent::Dead { restart: Some(now + pause), clean_scans: 0, why: None };
            log!("the agent ended ({status}); it is restarted in {} ms", pause.as_millis());
        } else {
            log!("the agent ended ({status}); restarts are disabled");
        }
    }

    /// Kills a hanging agent, kills the child processes of an agent that has ended, and starts the
    /// next agent when it is due.
    pub(super) fn supervise_agent(&mut self) {
        let now = boot_now();
        if self.agent.is_hanging(self.options.agent_timeout, now) {
            let limit = self.options.agent_timeout;
            log!("the agent has sent no request for more than {limit:?}; it hangs and is killed");
            self.kill_agent();
            // Restarts the timeout, so that the next turns of the guard's loop do not report and kill
            // the agent again.
            self.agent.request_received(now);
            return;
        }
        match &self.agent {
            Agent::Running { kill_at: Some(limit), .. } if now >= *limit => {
                log!("the agent closed its connection, but does not exit; it is killed");
                self.kill_agent();
                // Restarts this limit for the same reason.
                self.agent.connection_closed(now);
            }
            Agent::Running { .. } => {}
            Agent::Dead { clean_scans: ..2, .. } => self.kill_helpers(),
            Agent::Dead { restart: Some(at), .. } if now >= *at => {
                self.restarts += 1;
                self.start_agent();
            }
            Agent::Dead { .. } => {}
        }
    }

    pub(super) fn kill_agent(&mut self) {
        if let Some(pid) = self.agent.pid() {
            send(pid, Signal::SIGKILL);
        }
    }

    /// Kills the child processes that a dead agent has left. They become children of the guard, so
    /// this kills all its descendants except PostgreSQL and those in `excluded_from_kill`.
    fn kill_helpers(&mut self) {
        let mut excluded = self.excluded_from_kill();
        excluded.extend(self.postmaster.as_ref().map(|postmaster| postmaster.pid));
        let Ok(scan) = self.scan() else { return };
        let left = scan.descendants_except(self.own_pid(), &excluded);
        for pid in &left {
            send(*pid, Signal::SIGKILL);
        }
        if let Agent::Dead { clean_scans, .. } = &mut self.agent {
            *clean_scans = if left.is_empty() { *clean_scans + 1 } else { 0 };
        }
    }

    /// Starts an agent with a new connection.
    pub(super) fn start_agent(&mut self) {
        self.lease.forget_newest();
        let now = boot_now();
        match self.fork_agent() {
            Ok((pid, link)) => {
                self.serial += 1;
                self.link = Some(link);
                self.agent = Agent::Running {
                    pid,
                    since: now,
                    kill_at: None,
                    last_request: now,
                    suspected_at: None,
                };
                self.report_vip();
                self.beats.reported = Default::default();
            }
            Err(why) => {
                log!("cannot start the agent: {why}");
                let restart = Some(now + pause(self.quick_exits));
                self.quick_exits = self.quick_exits.saturating_add(1);
                self.agent = Agent::Dead { restart, clean_scans: 2, why: Some(why) };
            }
        }
    }

    fn fork_agent(&self) -> Result<(i32, Link), String> {
        let (ours, theirs) = UnixStream::pair().map_err(|error| error.to_string())?;
        let link = Link::new(ours).map_err(|error| error.to_string())?;
        let program = Program {
            program: &self.command.program,
            args: self.command.args.iter().map(|arg| arg.as_os_str()).collect(),
            env: Vec::new(),
            cwd: None,
            inherited: Some(Inherited { link: theirs.as_raw_fd(), watchdog: self.watchdog.raw() }),
            close: vec![link.raw()],
            cgroup: None,
            nice: crate::sys::nice(),
            // The agent outlives the guard, to kill what the guard could not.
            death_signal: None,
            log: None,
            not_after: None,
        };
        Ok((spawn(&program).map_err(|error| error.to_string())?, link))
    }
}

fn describe(code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal.map(|number| (number, Signal::try_from(number)))) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some((_, Ok(signal)))) => format!("killed by {signal}"),
        (None, Some((number, Err(_)))) => format!("killed by signal {number}"),
        (None, None) => "unknown status".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_slow_down() {
        let pauses: Vec<u128> = (0..9).map(|exits| pause(exits).as_millis()).collect();
        let expected = [100, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000, 30_000];
        assert_eq!(pauses, expected);
    }

    /// The pauses after agents that ran for these times, in milliseconds.
    fn pauses(run_times: &[u64]) -> Vec<u128> {
        let mut quick_exits = 0;
        let mut pauses = Vec::new();
        for ran_for in run_times {
            quick_exits = remaining_quick_exits(quick_exits, Duration::from_millis(*ran_for));
            pauses.push(pause(quick_exits).as_millis());
            quick_exits += 1;
        }
        pauses
    }

    #[test]
    fn restarts_slow_down_only_after_quick_exits() {
        assert_eq!(pauses(&[300, 300, 300, 300]), [100, 1000, 2000, 4000]);
        assert_eq!(pauses(&[1999; 4]), [100, 1000, 2000, 4000]);
        // Killed repeatedly while it works: the pauses are too short to lose the lease.
        assert_eq!(pauses(&[2500; 5]), [100; 5]);
        // Stable runs reduce the number of quick exits step by step.
        assert_eq!(pauses(&[300, 300, 300, 4000, 300, 8000]), [100, 1000, 2000, 1000, 2000, 100]);
        assert_eq!(pauses(&[300, 300, 300, u64::MAX]), [100, 1000, 2000, 100]);
    }
}
