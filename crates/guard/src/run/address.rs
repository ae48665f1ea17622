//! The virtual address is held under an epoch, and never longer than PostgreSQL may be writable.

use howdah_core::Epoch;

use super::Guard;
use crate::log::log;
use crate::terms::{Armed, Refusal};
use crate::vip::VipProcess;
use crate::wire::Event;

/// The process that holds the address, and the epoch under which the agent has requested it.
#[derive(Debug, Default)]
pub(super) struct Address {
    pub process: Option<VipProcess>,
    pub epoch: Option<Epoch>,
}

impl Guard {
    /// Holds the address. The agent repeats this request while its primary admits clients.
    pub(super) fn hold_vip(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        if self.address.process.is_none() {
            return Err(Refusal::NoVip);
        }
        if self.address.epoch == Some(epoch) {
            // A repeated request. The process already has this command.
            return Ok(());
        }
        if self.postmaster.is_none() || self.killing.is_some() {
            return Err(Refusal::NoPostmaster);
        }
        self.authority_of_primary(epoch)?;
        self.address.epoch = Some(epoch);
        self.extend_vip(self.lease.armed());
        Ok(())
    }

    /// Applies a new deadline. `None`: the cluster is in maintenance mode, and the server runs
    /// without one.
    pub(super) fn extend_vip(&mut self, armed: Option<Armed>) {
        let Some(epoch) = self.address.epoch else { return };
        if armed.is_some_and(|armed| armed.epoch != epoch) {
            return self.release_vip();
        }
        if let Some(process) = self.address.process.as_mut() {
            process.hold(armed.map(|armed| armed.deadline));
        }
    }

    /// Releases the address, so that no more clients connect to this machine.
    pub(super) fn release_vip(&mut self) {
        self.address.epoch = None;
        if let Some(process) = self.address.process.as_mut() {
            process.release();
        }
    }

    /// Called in each turn of the guard's loop: repeats commands that could not be sent, and
    /// forwards a new status.
    pub(super) fn poll_vip_process(&mut self) {
        if self.address.process.as_mut().is_some_and(VipProcess::exchange) {
            self.report_vip();
        }
    }

    /// Reports the status to the agent: when it has changed, and when a new agent has started.
    pub(super) fn report_vip(&mut self) {
        if let Some(process) = &self.address.process {
            let status = process.status.clone();
            self.send_event(Event::Vip { held: status.held, trouble: status.trouble });
        }
    }

    /// Called when a child process has ended. If it is the one that holds the address, reports this
    /// to the agent and returns true.
    pub(super) fn vip_process_ended(&mut self, pid: i32, status: &str) -> bool {
        let Some(process) = self.address.process.as_mut().filter(|one| one.pid() == Some(pid))
        else {
            return false;
        };
        process.ended(status);
        self.address.epoch = None;
        log!(
            "the process for the virtual address ended ({status}); the kernel removes the address when its \
             lifetime expires"
        );
        self.report_vip();
        true
    }
}
