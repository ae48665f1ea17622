//! The agent's requests. The lease is checked immediately before each effect.

use std::ffi::OsStr;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;

use howdah_core::{BootInstant, Epoch};
use howdah_os::clock::{Reading, boot_now};
use nix::sys::signal::Signal;

use super::Guard;
use super::kill::{KillReason, send};
use super::link::Link;
use crate::log::log;
use crate::spawn::{self, Program};
use crate::terms::{Armed, Refusal};
use crate::vip::VipProcess;
use crate::wire::{
    Postmaster, ProcessInfo, Reply, Request, StartPostgres, Status, VERSION, VERSION_MIN,
};
use crate::{lock_file, signal_file};

/// Work that a child process does, because the disk may hang.
#[derive(Debug)]
pub(super) struct DiskTask {
    /// The child process, if it was started.
    pub pid: Option<i32>,
    /// The connection that gets the reply.
    serial: u64,
    /// The request to which the reply belongs.
    id: u64,
    what: DiskTaskKind,
    data_dir: PathBuf,
}

#[derive(Clone, Debug)]
enum DiskTaskKind {
    PutStandbySignal,
    Promote {
        epoch: Epoch,
    },
    /// Remove the file that requests a promotion. If it remained, any later SIGUSR1 would promote the server.
    CancelPromotion {
        why: Refusal,
    },
}

fn system_error(what: impl Into<String>, error: impl ToString) -> Refusal {
    Refusal::System { what: what.into(), error: error.to_string() }
}

impl Guard {
    /// Handles a request. `None`: the reply follows later.
    pub(super) fn handle(&mut self, id: u64, request: Request) -> Option<Reply> {
        let done = |result: Result<(), Refusal>| match result {
            Ok(()) => Reply::Done,
            Err(why) => Reply::Refused(why),
        };
        Some(match request {
            Request::Hello { version } if version < VERSION_MIN => {
                Reply::Refused(Refusal::Version { version, least: VERSION_MIN })
            }
            Request::Hello { .. } | Request::Status => Reply::Status(self.status()),
            Request::Arm { epoch, renewals, deadline, cut, has_support } => {
                done(self.arm(Armed { epoch, renewals, deadline }, cut, has_support))
            }
            Request::Network(network) => done(self.configure_beats(network)),
            Request::Enforce { epoch, seen, terms } => done(self.enforce(epoch, seen, terms)),
            Request::Withdraw { epoch, renewals } => {
                let withdrawn = self.support.withdraw(epoch, renewals, boot_now());
                withdrawn.map_or_else(Reply::Refused, |()| Reply::Status(self.status()))
            }
            Request::Grace(terms) => done(self.set_grace_terms(terms)),
            Request::EndGrace { epoch, renewals } => {
                done(self.beats.grace.end(epoch, renewals, boot_now()))
            }
            Request::ContinueIfSupported => {
                self.continue_if_supported();
                Reply::Done
            }
            Request::Disarm { epoch, renewals, lease_lost } => {
                done(self.disarm(epoch, renewals, lease_lost))
            }
            Request::StartPostgres(start) => match self.start_postgres(start) {
                Ok(pid) => Reply::Started { pid },
                Err(why) => Reply::Refused(why),
            },
            Request::Signal { pid, signal, authority } => done(self.signal(pid, signal, authority)),
            Request::Promote { epoch, data_dir } => match self.may_promote(epoch, &data_dir) {
                Ok(_) => {
                    self.queue(id, DiskTaskKind::Promote { epoch }, data_dir);
                    return None;
                }
                Err(why) => Reply::Refused(why),
            },
            Request::PutStandbySignal { data_dir } => {
                self.queue(id, DiskTaskKind::PutStandbySignal, data_dir);
                return None;
            }
            Request::KillPostgres => {
                let why = KillReason::Requested { serial: self.serial, id };
                self.kill_postgres(why, boot_now());
                return None;
            }
            Request::Processes => self.processes(),
            Request::HoldVip { epoch } => done(self.hold_vip(epoch)),
            Request::DropVip => {
                self.release_vip();
                Reply::Done
            }
            Request::ExtendShutdown => {
                self.extend_shutdown();
                Reply::Done
            }
            Request::Shutdown => {
                self.agent_will_exit();
                Reply::Done
            }
        })
    }

    fn status(&self) -> Status {
        Status {
            version: VERSION,
            incarnation: self.incarnation,
            armed: self.lease.armed(),
            postmaster: self.postmaster.clone(),
            last_exit: self.last_exit.clone(),
            kill_path: self.kill_path(),
            agent_restarts: self.restarts,
            watchdog_fd: Some(self.watchdog.raw()),
        }
    }

    fn arm(&mut self, armed: Armed, cut: bool, has_support: bool) -> Result<(), Refusal> {
        let first = self.lease.armed().is_none_or(|before| before.epoch != armed.epoch);
        self.lease.arm(armed, cut, Reading::take())?;
        if !has_support {
            self.support.relax(armed.epoch, armed.renewals);
        }
        self.extend_vip(self.lease.armed());
        if first {
            self.keep_used_pages();
        }
        Ok(())
    }

    /// Removes the deadline. Only in maintenance mode may a primary run without one.
    fn disarm(&mut self, epoch: Epoch, renewals: u64, lease_lost: bool) -> Result<(), Refusal> {
        let primary = self.postmaster.as_ref().filter(|server| server.authority.is_some());
        if let Some(primary) = primary.filter(|_| lease_lost) {
            return Err(Refusal::Running { pid: primary.pid });
        }
        self.lease.disarm(epoch, renewals, Reading::take())?;
        if lease_lost {
            self.support.forget_terms();
            self.beats.grace.forget_terms();
        } else {
            self.support.relax(epoch, renewals);
        }
        self.extend_vip(None);
        Ok(())
    }

    fn start_postgres(&mut self, start: StartPostgres) -> Result<i32, Refusal> {
        if self.shutdown.is_final() {
            return Err(Refusal::Shutdown);
        }
        if self.killing.is_some() {
            return Err(Refusal::Killing);
        }
        if let Some(postmaster) = &self.postmaster {
            return Err(Refusal::Running { pid: postmaster.pid });
        }
        // A slow disk can delay the guard here. This is harmless, because no server is running, and
        // the child process checks the deadline again before it starts PostgreSQL.
        match lock_file::remove_stale(&start.data_dir, &self.excluded_from_kill()) {
            Ok(None) => {}
            Ok(Some(pid)) => {
                log!("removed postmaster.pid, because process {pid} is not its server")
            }
            // PostgreSQL reports what is wrong with the directory.
            Err(error) => log!("cannot check postmaster.pid: {error}"),
        }
        let mut not_after = None;
        if let Some(epoch) = start.authority {
            self.authority(epoch)?;
            not_after = self.lease.armed().map(|armed| armed.deadline);
            signal_file::remove_standby(&start.data_dir)
                .map_err(|error| system_error("remove standby.signal", error))?;
        } else if !signal_file::standby(&start.data_dir).exists() {
            return Err(Refusal::NoStandbySignal { data_dir: start.data_dir });
        }
        let started = self.fork_postmaster(&start, not_after);
        if started.is_err()
            && start.authority.is_some()
            && let Err(error) = signal_file::put_standby(&start.data_dir)
        {
            log!("cannot restore standby.signal: {error}");
        }
        started
    }

    /// Starts the postmaster. Checks the lease again, because the disk may have delayed the guard.
    fn fork_postmaster(
        &mut self,
        start: &StartPostgres,
        not_after: Option<BootInstant>,
    ) -> Result<i32, Refusal> {
        let data_dir = start.data_dir.clone();
        let authority = start.authority;
        if let Some(epoch) = authority {
            self.authority(epoch)?;
        }
        let start_instant = boot_now();
        let env = self.postgres_env.iter().chain(&start.env);
        let pid = spawn::spawn(&Program {
            program: &start.program,
            args: start.args.iter().map(OsStr::new).collect(),
            env: env.map(|(name, value)| (name.into(), value.into())).collect(),
            cwd: Some(&start.cwd),
            inherited: None,
            close: self.link.iter().map(|link| link.raw()).collect(),
            cgroup: self.cgroup.as_ref(),
            nice: self.nice_of_postgres,
            death_signal: Some(Signal::SIGQUIT),
            log: start.log.as_deref(),
            not_after,
        })
        .map_err(|error| system_error("start PostgreSQL", error))?;
        self.postmaster = Some(Postmaster { pid, start_instant, data_dir, authority });
        Ok(pid)
    }

    fn signal(&mut self, pid: i32, number: i32, authority: Option<Epoch>) -> Result<(), Refusal> {
        let bad = Refusal::BadSignal { signal: number };
        let signal = Signal::try_from(number).map_err(|_| bad.clone())?;
        let server = self.postmaster.as_ref().ok_or(Refusal::NoPostmaster)?;
        let postmaster = server.pid;
        // SIGUSR1 promotes if the directory contains the file `promote`.
        if pid == postmaster && signal == Signal::SIGUSR1 {
            return Err(bad);
        }
        // A scan for each of a thousand sessions would take seconds.
        let is_child =
            || crate::procfs::process(pid).is_some_and(|process| process.ppid == postmaster);
        if pid != postmaster && !is_child() {
            let scan = self.scan().map_err(|error| system_error("list processes", error))?;
            if pid <= 0 || !scan.descendants(postmaster).contains(&pid) {
                return Err(Refusal::NotOurs { pid });
            }
        }
        if let Some(epoch) = authority {
            self.authority_of_primary(epoch)?;
        }
        let sent = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), signal);
        sent.map_err(|error| system_error(format!("send {signal} to process {pid}"), error))
    }

    /// Like [`Self::authority`], but the running primary of this epoch needs no deadline in maintenance mode.
    pub(super) fn authority_of_primary(&self, epoch: Epoch) -> Result<(), Refusal> {
        let runs =
            self.postmaster.as_ref().is_some_and(|postmaster| postmaster.authority == Some(epoch));
        match self.authority(epoch) {
            Err(Refusal::NotArmed) if runs => Ok(()),
            permitted => permitted,
        }
    }

    /// Checks whether a promotion is permitted now, and returns the postmaster's process id.
    fn may_promote(&self, epoch: Epoch, data_dir: &PathBuf) -> Result<i32, Refusal> {
        let postmaster = self.postmaster.as_ref().ok_or(Refusal::NoPostmaster)?;
        if self.killing.is_some() {
            return Err(Refusal::Killing);
        }
        if self.data_dir() != Some(data_dir) {
            return Err(Refusal::WrongDirectory { running: postmaster.data_dir.clone() });
        }
        self.authority(epoch)?;
        Ok(postmaster.pid)
    }

    fn processes(&mut self) -> Reply {
        let Some(postmaster) = self.postmaster.clone() else {
            return Reply::Refused(Refusal::NoPostmaster);
        };
        let scan = match self.scan() {
            Ok(scan) => scan,
            Err(error) => return Reply::Refused(system_error("list processes", error)),
        };
        let mut pids = scan.descendants(postmaster.pid);
        pids.sort_unstable();
        pids.insert(0, postmaster.pid);
        // The agent reads the titles, because that can wait for the process, and would delay the guard.
        let info = |pid| {
            let ppid = scan.processes.get(&pid)?.ppid;
            Some(ProcessInfo { pid, ppid, title: String::new() })
        };
        Reply::Processes(pids.into_iter().filter_map(info).collect())
    }

    /// Queues a task. Request `id` gets its reply when the task has ended.
    fn queue(&mut self, id: u64, what: DiskTaskKind, data_dir: PathBuf) {
        self.disk_tasks.push_back(DiskTask { pid: None, serial: self.serial, id, what, data_dir });
        self.start_disk_task();
    }

    /// Connections that must end with the guard, even if a child process hangs on the disk.
    fn fds_to_close(&self) -> Vec<RawFd> {
        let vip_process = self.address.process.as_ref().map(VipProcess::raw);
        let beats = self.beats.socket.as_ref().map(AsRawFd::as_raw_fd);
        self.link.iter().map(Link::raw).chain(vip_process).chain(beats).collect()
    }

    /// Starts the next task, unless one is running.
    pub(super) fn start_disk_task(&mut self) {
        let close = self.fds_to_close();
        while let Some(task) = self.disk_tasks.front_mut() {
            if task.pid.is_some() {
                return;
            }
            let data_dir = &task.data_dir;
            let started = match &task.what {
                DiskTaskKind::PutStandbySignal => {
                    spawn::run_in_child(&close, || signal_file::put_standby(data_dir))
                }
                DiskTaskKind::Promote { .. } => {
                    spawn::run_in_child(&close, || signal_file::put_promote(data_dir))
                }
                DiskTaskKind::CancelPromotion { .. } => {
                    spawn::run_in_child(&close, || signal_file::remove_promote(data_dir))
                }
            };
            match started {
                Ok(pid) => task.pid = Some(pid),
                Err(error) => self.finish_disk_task(Err(system_error("fork", error))),
            }
        }
    }

    /// Called when the child process of the first task has ended. `code` is 0 or an error number.
    pub(super) fn disk_task_ended(&mut self, code: Option<i32>) {
        let Some(task) = self.disk_tasks.front() else { return };
        let what = task.what.clone();
        let data_dir = task.data_dir.clone();
        let written = match code {
            Some(0) => Ok(()),
            other => {
                let error = match other {
                    Some(number) => std::io::Error::from_raw_os_error(number).to_string(),
                    None => "the child process was killed".to_owned(),
                };
                Err(system_error(format!("write to {}", data_dir.display()), error))
            }
        };
        let result = match what {
            DiskTaskKind::PutStandbySignal => written,
            DiskTaskKind::Promote { epoch } => {
                match written.and_then(|()| self.promote(epoch, &data_dir)) {
                    Err(why) => return self.cancel_promotion(why),
                    promoted => promoted,
                }
            }
            DiskTaskKind::CancelPromotion { why } => {
                if let Err(error) = written {
                    log!("cannot remove the file that requests a promotion: {error}");
                }
                Err(why)
            }
        };
        self.finish_disk_task(result);
    }

    /// Turns the first task, a promotion that has failed, into its cancellation.
    fn cancel_promotion(&mut self, why: Refusal) {
        if let Some(task) = self.disk_tasks.front_mut() {
            (task.pid, task.what) = (None, DiskTaskKind::CancelPromotion { why });
        }
        self.start_disk_task();
    }

    fn promote(&mut self, epoch: Epoch, data_dir: &PathBuf) -> Result<(), Refusal> {
        let pid = self.may_promote(epoch, data_dir)?;
        send(pid, Signal::SIGUSR1);
        if let Some(postmaster) = self.postmaster.as_mut() {
            postmaster.authority = Some(epoch);
        }
        Ok(())
    }

    fn finish_disk_task(&mut self, result: Result<(), Refusal>) {
        if let Some(task) = self.disk_tasks.pop_front() {
            let reply = match result {
                Ok(()) => Reply::Done,
                Err(why) => Reply::Refused(why),
            };
            self.reply(task.serial, task.id, reply);
        }
    }
}
