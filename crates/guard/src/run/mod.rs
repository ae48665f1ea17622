//! The guard's loop, in a single thread.
//!
//! Each turn reads the answers to beats and checks the deadline first, then signals, child processes, a kill in progress, the
//! connection, and everything that is due. Operations that take longer are states that later turns
//! continue, so that nothing delays the deadline.

mod address;
mod beats;
mod children;
mod grace;
mod halt;
mod init;
mod kill;
pub(crate) mod link;
mod memory;
mod overload;
mod requests;
mod setup;
mod shutdown;

use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use howdah_core::{BootInstant, Incarnation};
use howdah_os::clock::{Reading, boot_now, timer_span};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{Expiration, TimerFd, TimerSetTimeFlags};

use crate::cgroup::Cgroup;
use crate::lease::Lease;
use crate::log::{self, log};
use crate::options::{AgentCommand, GuardOptions};
use crate::procfs::Scan;
use crate::support::Support;
use crate::terms::Refusal;
use crate::vip::VipProcess;
use crate::watchdog::Watchdog;
use crate::wire::{Event, FromGuard, KillPath, LastExit, Postmaster, Reply};
use address::Address;
use beats::Beats;
use children::Agent;
use kill::{KillReason, Killing};
use link::Link;
use memory::OwnMemory;
use requests::DiskTask;
use shutdown::Shutdown;

/// Maximum sleep while a deadline is set. It limits how long a suspension of the machine remains
/// unnoticed if it ends before the deadline. The deadline itself has a timer.
const POLL_ARMED: Duration = Duration::from_millis(500);
/// Maximum sleep without a deadline.
const POLL_IDLE: Duration = Duration::from_secs(60);

/// Why the guard could not start.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    #[error("the guard cannot {what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        error: std::io::Error,
    },
    /// The guard could not change to the configured user, or could have become root again.
    #[error("cannot run as user {name}: {why}")]
    Drop { name: String, why: String },
    /// Started as root without another user to run as.
    #[error("PostgreSQL cannot run as root; configure the user to run as")]
    Root,
    #[error("cannot start the agent: {why}")]
    Agent { why: String },
}

/// Adds the failed operation to an error: `result.or_else(system("do something"))`.
fn system<T, E: Into<std::io::Error>>(
    what: &'static str,
) -> impl FnOnce(E) -> Result<T, GuardError> {
    move |error| Err(GuardError::System { what, error: error.into() })
}

/// Runs the guard and the agent until both have ended, and returns the exit code. The process must
/// have only one thread.
///
/// An error is returned only if the guard cannot start. The exit codes are 0 after a requested
/// shutdown, 1 if the agent did not end within `stop_grace` and everything was killed, and 64, 70 or
/// 78 if the agent ended with this code.
pub fn run(mut options: GuardOptions, agent: AgentCommand) -> Result<i32, GuardError> {
    if let Some(code) = init::separate(&mut options)? {
        return Ok(code);
    }
    let mut guard = setup::prepare(options, agent)?;
    guard.rehearse_kill();
    guard.start_agent();
    if let Agent::Dead { why: Some(why), .. } = &guard.agent {
        return Err(GuardError::Agent { why: why.clone() });
    }
    let code = loop {
        if let Some(code) = guard.turn() {
            break code;
        }
    };
    guard.clean_up();
    Ok(code)
}

struct Guard {
    options: GuardOptions,
    command: AgentCommand,
    incarnation: Incarnation,
    lease: Lease,
    support: Support,
    beats: Beats,
    watchdog: Watchdog,
    /// Only fault injection makes this false.
    enforces_deadline: bool,
    agent: Agent,
    restarts: u32,
    /// Determines the pause before the agent is restarted; see `children::STABLE_RUN`.
    quick_exits: u32,
    link: Option<Link>,
    /// Number of the connection. Ensures that an agent never gets the reply to a previous agent.
    serial: u64,
    postmaster: Option<Postmaster>,
    last_exit: Option<LastExit>,
    killing: Option<Killing>,
    /// Only the first one is running.
    disk_tasks: VecDeque<DiskTask>,
    shutdown: Shutdown,
    address: Address,
    cgroup: Option<Cgroup>,
    memory: Option<OwnMemory>,
    signals: SignalFd,
    timer: TimerFd,
    /// The deadline to which the timer is set.
    timer_at: Option<BootInstant>,
    /// Environment variables for PostgreSQL only.
    postgres_env: Vec<(String, String)>,
    nice_of_postgres: i32,
}

impl Guard {
    /// One turn of the loop. Returns the exit code when everything has ended.
    fn turn(&mut self) -> Option<i32> {
        self.exchange_beats();
        self.check_deadline();
        self.read_signals();
        self.reap();
        self.continue_killing();
        self.serve();
        self.supervise_agent();
        self.poll_vip_process();
        self.start_disk_task();
        if let Some(code) = self.continue_shutdown() {
            return Some(code);
        }
        // A request may have ended the enforcement.
        self.check_deadline();
        self.report_support();
        self.set_timer();
        self.sleep();
        None
    }

    /// Ensures that a kill needs no disk; see `memory`.
    fn keep_used_pages(&self) {
        if let Some(Err(error)) = self.memory.as_ref().map(OwnMemory::keep_used_pages) {
            log!("cannot copy its program to memory: {error}");
        }
    }

    /// Kills PostgreSQL if the lease has expired or was lost, and suspends it if it lacks support.
    fn check_deadline(&mut self) {
        if !self.enforces_deadline {
            return;
        }
        if let Some(lost) = self.lease.expire(Reading::take()) {
            self.kill_postgres(KillReason::Deadline { epoch: lost.epoch }, lost.since);
            let cause =
                if lost.suspended { "the machine was suspended" } else { "the lease expired" };
            log!("{cause}: epoch {} has ended, and PostgreSQL is killed", lost.epoch);
        }
        self.check_support();
    }

    /// Lists the processes without delaying the beats or the deadline.
    fn scan(&mut self) -> std::io::Result<Scan> {
        Scan::take_with(|| {
            self.exchange_beats();
            self.check_deadline();
        })
    }

    fn read_signals(&mut self) {
        loop {
            match self.signals.read_signal() {
                Ok(Some(info)) => self.handle_signal(i32::try_from(info.ssi_signo).unwrap_or(0)),
                Ok(None) => return,
                Err(error) => {
                    log!("cannot read signals: {error}");
                    return;
                }
            }
        }
    }

    fn handle_signal(&mut self, number: i32) {
        match Signal::try_from(number) {
            Ok(Signal::SIGTERM) => self.begin_shutdown(false),
            Ok(Signal::SIGINT) => self.begin_shutdown(true),
            Ok(Signal::SIGHUP) => self.send_event(Event::Reload),
            Ok(Signal::SIGUSR2) => self.send_event(Event::Reexec),
            // SIGCHLD: every turn reaps child processes.
            _ => {}
        }
    }

    /// Reads, answers and writes without waiting for the agent.
    fn serve(&mut self) {
        let Some(link) = self.link.as_mut() else { return };
        link.receive();
        while let Some(link) = self.link.as_mut() {
            match link.next_request() {
                Ok(Some((id, request))) => {
                    self.agent.request_received(boot_now());
                    // Many requests in one turn must not delay the deadline.
                    self.check_deadline();
                    let answer = match request {
                        Ok(request) => self.handle(id, request),
                        Err(why) => Some(Reply::Refused(Refusal::Unknown { why })),
                    };
                    if let Some(reply) = answer {
                        self.reply(self.serial, id, reply);
                    }
                }
                Ok(None) => break,
                Err(why) => {
                    log!("the connection to the agent is broken: {why}; the agent is killed");
                    self.kill_agent();
                    self.link = None;
                }
            }
        }
        if let Some(link) = self.link.as_mut() {
            link.flush();
            if link.ended() {
                // The agent is about to exit. The guard waits a moment for its exit code.
                self.link = None;
                self.agent.connection_closed(boot_now());
            }
        }
    }

    /// Sends a reply, unless connection `serial` has ended.
    fn reply(&mut self, serial: u64, id: u64, reply: Reply) {
        if serial == self.serial
            && let Some(link) = self.link.as_mut()
        {
            link.send(FromGuard::Reply { id, reply });
        }
    }

    fn send_event(&mut self, event: Event) {
        if let Some(link) = self.link.as_mut() {
            link.send(FromGuard::Event(event));
        }
    }

    fn kill_path(&self) -> KillPath {
        if self.cgroup.is_some() { KillPath::Cgroup } else { KillPath::Subreaper }
    }

    fn set_timer(&mut self) {
        let deadline = self.lease.armed().map(|armed| armed.deadline);
        let deadline = deadline.filter(|_| self.enforces_deadline);
        if deadline == self.timer_at {
            return;
        }
        let result = match deadline {
            Some(at) => {
                let span = TimeSpec::from_duration(timer_span(at.since(boot_now())));
                self.timer.set(Expiration::OneShot(span), TimerSetTimeFlags::empty())
            }
            None => self.timer.unset(),
        };
        match result {
            Ok(()) => self.timer_at = deadline,
            // The loop also wakes up twice a second, and then tries again.
            Err(error) => log!("cannot set the timer: {error}"),
        }
    }

    /// Waits until something happens or is due.
    fn sleep(&mut self) {
        let now = boot_now();
        let mut limit = if self.lease.armed().is_some() { POLL_ARMED } else { POLL_IDLE };
        let dues = [
            self.agent.due(self.options.agent_timeout),
            self.shutdown.due(),
            self.support.wake_at(self.lease.armed(), now),
            self.beats.grace.wake_at(&self.lease, now),
            self.killing.as_ref().map(|killing| killing.due(now)),
        ];
        for due in dues.into_iter().flatten() {
            limit = limit.min(due.since(now));
        }
        // Rounded up. Otherwise, the loop would spin for the last part of a millisecond.
        let millis = u16::try_from(limit.as_nanos().div_ceil(1_000_000)).unwrap_or(u16::MAX);
        let mut fds = vec![
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.timer.as_fd(), PollFlags::POLLIN),
        ];
        if let Some(link) = &self.link {
            let writes = if link.has_output() { PollFlags::POLLOUT } else { PollFlags::empty() };
            fds.push(PollFd::new(link.as_fd(), PollFlags::POLLIN | writes));
        }
        if let Some(fd) = self.address.process.as_ref().and_then(VipProcess::as_fd) {
            fds.push(PollFd::new(fd, PollFlags::POLLIN));
        }
        fds.extend(
            self.beats.socket.iter().map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN)),
        );
        // If poll is interrupted or fails, the next turn checks everything.
        let _ = poll(&mut fds, PollTimeout::from(millis));
        if fds[1].revents().is_some_and(|events| !events.is_empty()) {
            // Reading resets the timer. The next turn reads the clock itself, and sets the timer again if it was early.
            let _ = self.timer.wait();
            self.timer_at = None;
        }
    }

    fn data_dir(&self) -> Option<&PathBuf> {
        self.postmaster.as_ref().map(|postmaster| &postmaster.data_dir)
    }

    fn clean_up(&mut self) {
        if let Some(vip_process) = self.address.process.take() {
            vip_process.finish();
        }
        log::finish();
        // The process for the virtual address and the one for the log were in the group, which can be removed only when
        // it is empty.
        if let Some(cgroup) = self.cgroup.take() {
            cgroup.remove();
        }
    }
}
