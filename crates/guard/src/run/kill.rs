//! Kills every process of PostgreSQL, and proves that none is left.
//!
//! The guard first halts the server (see `halt`), and then
//! goes through the process tree: it keeps the postmaster suspended, so that no new processes start, kills
//! all other descendants of the guard except those in `excluded_from_kill`, and the postmaster
//! last. Orphans become children of the guard, so the next scan finds them. The proof is complete
//! when two consecutive scans find nothing, not even zombies. Killing a process group or session
//! would not be enough, because every backend has its own.
//!
//! A kill takes several turns of the guard's loop. A process that hangs in the kernel delays the
//! proof, but never the loop.

use std::time::Duration;

use howdah_core::{BootInstant, Epoch};
use howdah_os::clock::boot_now;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Guard;
use crate::log::{self, log};
use crate::procfs::Scan;
use crate::sys;
use crate::vip::VipProcess;
use crate::wire::{Event, KillProof, LastExit, Reply};

/// For this long after a kill begins, scans follow each other quickly.
const FAST_SCANS: Duration = Duration::from_secs(2);
/// Pause between two scans during [`FAST_SCANS`].
const PAUSE: Duration = Duration::from_millis(1);
/// Pause between two scans afterwards.
const LONG_PAUSE: Duration = Duration::from_millis(50);
/// A kill that takes longer is reported in the log.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// Why PostgreSQL is killed. This determines what the guard does when no process is left.
#[derive(Debug)]
pub(super) enum KillReason {
    /// The lease has expired or was lost.
    Deadline {
        epoch: Epoch,
    },
    /// The agent has requested it. The reply goes to request `id` of connection `serial`.
    Requested {
        serial: u64,
        id: u64,
    },
    /// The postmaster has ended; the processes that it left behind are killed.
    Exited(LastExit),
    Shutdown,
}

/// A kill that is in progress.
#[derive(Debug)]
pub(super) struct Killing {
    /// With the time when each reason arose.
    reasons: Vec<(KillReason, BootInstant)>,
    began: BootInstant,
    clean_scans: u32,
    reported: bool,
}

impl Killing {
    /// When the next scan is due.
    pub fn due(&self, now: BootInstant) -> BootInstant {
        now + if now.since(self.began) < FAST_SCANS { PAUSE } else { LONG_PAUSE }
    }
}

impl Guard {
    /// Starts a kill, or adds a reason to the one in progress. `since` is when the reason arose.
    pub(super) fn kill_postgres(&mut self, why: KillReason, since: BootInstant) {
        self.halt_server();
        self.release_vip();
        let began = boot_now();
        let killing = self.killing.get_or_insert_with(|| Killing {
            reasons: Vec::new(),
            began,
            clean_scans: 0,
            reported: false,
        });
        killing.reasons.push((why, since));
        self.send_kill();
        self.thaw();
    }

    /// Continues the kill in progress, and reports the result once nothing is left.
    pub(super) fn continue_killing(&mut self) {
        // If a scan finds a process, the next turn of the guard's loop first reaps what has ended,
        // and then scans again.
        while self.killing.is_some() {
            let nothing_left = self.send_kill() && self.postmaster.is_none();
            let Some(killing) = self.killing.as_mut() else { return };
            if !nothing_left {
                killing.clean_scans = 0;
                if !killing.reported && boot_now().since(killing.began) > REPORT_AFTER {
                    killing.reported = true;
                    log!("processes of PostgreSQL hang in the kernel and do not end; retrying");
                }
                return;
            }
            killing.clean_scans += 1;
            if killing.clean_scans >= 2 {
                self.finish_killing();
            }
        }
    }

    /// Sends one round of signals. Returns true if no process was found.
    ///
    /// `cgroup.kill` can wait for a lock of the kernel while other programs create control groups. It is therefore used
    /// last, for processes that the signals do not reach.
    fn send_kill(&mut self) -> bool {
        let postmaster = self.postmaster.as_ref().map(|postmaster| postmaster.pid);
        if let Some(pid) = postmaster {
            send(pid, Signal::SIGSTOP);
        }
        let scan = Scan::take();
        if let Err(error) = &scan {
            log!("cannot list processes: {error}");
        }
        let found =
            scan.map(|scan| scan.descendants_except(self.own_pid(), &self.excluded_from_kill()));
        let targets = found.as_deref().unwrap_or_default();
        // The postmaster is last: at its end, a backend that waits for a standby stops waiting, and
        // makes its commit visible.
        for pid in targets.iter().filter(|pid| Some(**pid) != postmaster) {
            send(*pid, Signal::SIGKILL);
        }
        if let Some(pid) = postmaster {
            send(pid, Signal::SIGKILL);
        }
        let group = self.cgroup.as_ref().filter(|_| targets.is_empty());
        let empty = group.is_none_or(|cgroup| cgroup.is_empty().unwrap_or(true));
        if let Some(cgroup) = group.filter(|_| !empty || found.is_err())
            && let Err(error) = cgroup.kill()
        {
            log!("cannot use cgroup.kill: {error}; processes are found by their parents");
        }
        found.is_ok() && empty && targets.is_empty()
    }

    /// Loads the code for a suspension and a kill into memory, where it remains; see `memory`.
    pub(super) fn rehearse_kill(&mut self) {
        send(self.own_pid(), None);
        crate::procfs::children(self.own_pid());
        self.signal_all(Signal::SIGCONT);
        self.kill_postgres(KillReason::Shutdown, boot_now());
        self.continue_killing();
        self.keep_used_pages();
    }

    /// The agent, and the guard's child processes for disk tasks, the virtual address and the log.
    pub(super) fn excluded_from_kill(&self) -> Vec<i32> {
        let task = self.disk_tasks.front().and_then(|task| task.pid);
        let vip_process = self.address.process.as_ref().and_then(VipProcess::pid);
        [self.agent.pid(), task, vip_process, log::writer_pid()].into_iter().flatten().collect()
    }

    pub(super) fn own_pid(&self) -> i32 {
        std::process::id().cast_signed()
    }

    fn finish_killing(&mut self) {
        let Some(killing) = self.killing.take() else { return };
        let now = boot_now();
        let path = self.kill_path();
        let mut fired: Option<(Epoch, Duration)> = None;
        for (why, since) in killing.reasons {
            let took = now.since(since);
            match why {
                KillReason::Deadline { epoch } => fired = Some((epoch, took)),
                KillReason::Requested { serial, id } => {
                    let proof = KillProof { path, took };
                    self.reply(serial, id, Reply::Killed { proof });
                }
                KillReason::Exited(exit) => self.send_event(exited(exit)),
                KillReason::Shutdown => {}
            }
        }
        let Some((epoch, took)) = fired else { return };
        match sys::random_incarnation() {
            Ok(incarnation) => self.incarnation = incarnation,
            Err(error) => {
                // The old incarnation must not become valid again, so the lease stays expired.
                log!(
                    "cannot generate an incarnation: {error}; this guard no longer accepts a lease"
                );
                return;
            }
        }
        self.lease.reset();
        self.support.forget_terms();
        self.beats.grace.forget_terms();
        log!("no process of PostgreSQL is left {} ms after the deadline", took.as_millis());
        self.send_event(Event::DeadlineFired { epoch, new_incarnation: self.incarnation, took });
    }
}

fn exited(exit: LastExit) -> Event {
    let LastExit { pid, status, code, signal, .. } = exit;
    Event::PostmasterExited { pid, status, code, signal, all_gone: true }
}

/// Ignores errors: either the process has ended, or the next scan finds it again.
pub(super) fn send(pid: i32, signal: impl Into<Option<Signal>>) {
    let _ = kill(Pid::from_raw(pid), signal);
}
