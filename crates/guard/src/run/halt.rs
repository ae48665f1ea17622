//! Stops a busy PostgreSQL within the margins of rules S2 and F1.
//!
//! A scan of all processes takes seconds if the guard must share a limited CPU with hundreds of sessions. The guard
//! therefore gets [more of the CPU](crate::priority) than they do, and halts them before it scans.

use nix::sys::signal::Signal;

use super::Guard;
use super::kill::send;
use crate::log::log;
use crate::procfs;

impl Guard {
    /// Sends SIGSTOP to the postmaster and its children. Only a scan proves that none was missed.
    ///
    /// This also precedes SIGKILL, because the exits of the first processes would use up the CPU time of the guard.
    pub(super) fn halt_server(&self) {
        let Some(pid) = self.postmaster.as_ref().map(|postmaster| postmaster.pid) else { return };
        self.set_frozen(true);
        send(pid, Signal::SIGSTOP);
        procfs::children(pid).into_iter().for_each(|child| send(child, Signal::SIGSTOP));
    }

    /// Ends the effect of [`Self::halt_server`] on the control group. All processes must have got their signal.
    pub(super) fn thaw(&self) {
        self.set_frozen(false);
    }

    fn set_frozen(&self, is_frozen: bool) {
        if let Some(Err(error)) = self.cgroup.as_ref().map(|cgroup| cgroup.set_frozen(is_frozen)) {
            log!("cannot use cgroup.freeze: {error}");
        }
    }
}
