//! How the guard ends: after a signal, or because the agent must not be restarted.

use std::time::Duration;

use howdah_core::BootInstant;
use howdah_os::clock::boot_now;
use nix::sys::signal::Signal;

use super::Guard;
use super::kill::{KillReason, send};
use crate::log::log;
use crate::wire::Event;

/// Exit code of the agent: invalid command line or configuration.
const USAGE: i32 = 64;
/// Exit code of the agent: an internal error, or writing to disk failed.
const INTERNAL: i32 = 70;
/// Exit code of the agent: a directory is damaged or belongs to something else, or the member's
/// node was removed from the Raft group.
const FOREIGN: i32 = 78;
/// Exit code of the guard: the agent did not end in time, so everything was killed.
const KILLED: i32 = 1;

#[derive(Debug)]
pub(super) enum Shutdown {
    No,
    /// The agent is stopping, and has time until `until`.
    Requested {
        until: BootInstant,
    },
    /// The agent has ended or is being killed. PostgreSQL is stopping, and is killed at `until`.
    Finishing {
        /// Exit code of the guard.
        code: i32,
        until: BootInstant,
        /// Whether PostgreSQL is already being killed.
        killed: bool,
    },
}

impl Shutdown {
    pub fn due(&self) -> Option<BootInstant> {
        match self {
            Self::No | Self::Finishing { killed: true, .. } => None,
            Self::Requested { until } | Self::Finishing { until, .. } => Some(*until),
        }
    }

    /// Whether nothing new may be started.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Finishing { .. })
    }
}

impl Guard {
    /// Handles SIGTERM. SIGINT and a second SIGTERM request a fast shutdown.
    pub(super) fn begin_shutdown(&mut self, fast: bool) {
        let (until, fast) = match self.shutdown {
            Shutdown::No => (boot_now() + self.options.stop_grace, fast),
            Shutdown::Requested { until } => (until, true),
            Shutdown::Finishing { .. } => return,
        };
        log!("received a request for a {}shutdown", if fast { "fast " } else { "" });
        if self.agent.pid().is_none() {
            return self.finish(0, false);
        }
        self.shutdown = Shutdown::Requested { until };
        self.send_event(Event::Terminate { fast });
    }

    /// The last checkpoint can take any time, and a kill would only move its work to the next start.
    pub(super) fn extend_shutdown(&mut self) {
        if let Shutdown::Requested { until } = &mut self.shutdown {
            *until = boot_now() + self.options.stop_grace;
        }
    }

    /// Called when the agent reports that everything has stopped and that it is about to exit. The
    /// guard then ends instead of restarting the agent.
    pub(super) fn agent_will_exit(&mut self) {
        if matches!(self.shutdown, Shutdown::No) {
            let until = boot_now() + self.options.stop_grace;
            self.shutdown = Shutdown::Requested { until };
        }
    }

    /// Called when the agent has ended. Returns false if the agent can be restarted. Otherwise, the
    /// guard shuts down, and this begins the last phase unless it has begun already.
    pub(super) fn shuts_down_after_agent(&mut self, code: Option<i32>) -> bool {
        match (code, &self.shutdown) {
            (_, Shutdown::Finishing { .. }) => {}
            (Some(INTERNAL), _) => {
                log!("the agent had a fatal error (exit code 70); PostgreSQL is killed");
                self.finish(INTERNAL, true);
            }
            (Some(code @ (USAGE | FOREIGN)), _) => {
                log!("the agent must not be restarted (exit code {code}); PostgreSQL is stopped");
                self.finish(code, false);
            }
            (_, Shutdown::Requested { .. }) => self.finish(0, false),
            (_, Shutdown::No) => return false,
        }
        true
    }

    /// Begins the last phase, which cannot be canceled. PostgreSQL is killed if `kill` is set, and
    /// otherwise gets time to stop.
    fn finish(&mut self, code: i32, kill: bool) {
        let now = boot_now();
        let grace = if kill { Duration::ZERO } else { self.options.stop_grace };
        self.shutdown = Shutdown::Finishing { code, until: now + grace, killed: kill };
        self.agent.cancel_restart();
        self.release_vip();
        if kill {
            self.kill_postgres(KillReason::Shutdown, now);
        } else if let Some(postmaster) = &self.postmaster {
            send(postmaster.pid, Signal::SIGINT);
        }
    }

    /// Returns the exit code when everything has ended.
    pub(super) fn continue_shutdown(&mut self) -> Option<i32> {
        let now = boot_now();
        match self.shutdown {
            Shutdown::Requested { until } if now >= until => {
                log!("the agent did not end in time; all processes are killed");
                self.finish(KILLED, true);
                self.kill_agent();
            }
            Shutdown::Finishing { code, until, killed: false } if now >= until => {
                log!("PostgreSQL did not stop in time; it is killed");
                self.shutdown = Shutdown::Finishing { code, until, killed: true };
                self.kill_postgres(KillReason::Shutdown, now);
            }
            _ => {}
        }
        let Shutdown::Finishing { code, .. } = self.shutdown else { return None };
        let over = self.agent.all_gone() && self.postmaster.is_none() && self.killing.is_none();
        over.then_some(code)
    }
}
