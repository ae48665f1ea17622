//! A virtual address that moves with the primary.
//!
//! A separate process ([`process`]) holds the address. Only this process may change and announce
//! addresses (`CAP_NET_ADMIN`, `CAP_NET_RAW`); it is forked before the guard drops its own
//! privileges. The guard sends it the time until which the address may be held, which is never
//! longer than PostgreSQL may be writable.
//!
//! The address has a lifetime in the kernel. Except in maintenance mode, it ends soon after the
//! deadline, so the address disappears even if all processes have ended. If the interface already
//! has the address without a lifetime, it was configured by other means, and is not changed.
//!
//! When the guard ends, the process removes the address and exits. If the process is killed, the kernel
//! removes the address when its lifetime expires, and there is no new process until the guard is
//! restarted. A new process first removes an address that a previous one has left behind.

mod announce;
pub(crate) mod netlink;
mod process;

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use howdah_core::BootInstant;
use howdah_core::options::vip::Vip;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};
use nix::unistd::{ForkResult, fork};
use serde::{Deserialize, Serialize};

use crate::log::log;

/// A command of the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum VipCommand {
    /// Hold the address until this time. `None`: until the next command, because the cluster is in
    /// maintenance mode.
    Hold { until: Option<BootInstant> },
    /// Release the address.
    Drop,
}

/// The status that the process reports whenever it has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VipStatus {
    /// Whether this machine has the address.
    pub held: bool,
    /// Why the address cannot be held or released.
    pub trouble: Option<String>,
}

/// Maximum length of a message between guard and process, in bytes.
const MESSAGE: usize = 4096;

/// The guard's connection to the process. No method waits, except [`VipProcess::finish`].
#[derive(Debug)]
pub(crate) struct VipProcess {
    pid: Option<i32>,
    link: OwnedFd,
    wanted: VipCommand,
    sent: bool,
    pub status: VipStatus,
}

impl VipProcess {
    /// Forks the process. `become_user` drops all privileges except those for changing addresses.
    pub fn fork(vip: Vip, become_user: impl FnOnce() -> Result<(), String>) -> nix::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let (ours, theirs) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags)?;
        // SAFETY: the guard has one thread, so the child inherits no lock of another thread.
        match unsafe { fork() }? {
            ForkResult::Parent { child } => Ok(Self {
                pid: Some(child.as_raw()),
                link: ours,
                wanted: VipCommand::Drop,
                sent: false,
                status: VipStatus::default(),
            }),
            ForkResult::Child => {
                drop(ours);
                let code = match become_user() {
                    Ok(()) => process::run(vip, theirs),
                    Err(why) => {
                        log!("cannot hold the virtual address: {why}");
                        1
                    }
                };
                // SAFETY: ends this process without running the parent's exit handlers or flushing
                // its buffers.
                unsafe { libc::_exit(code) }
            }
        }
    }

    pub fn pid(&self) -> Option<i32> {
        self.pid
    }

    pub fn raw(&self) -> RawFd {
        self.link.as_raw_fd()
    }

    pub fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.pid.map(|_| self.link.as_fd())
    }

    /// Requests that the address is held until this time.
    pub fn hold(&mut self, until: Option<BootInstant>) {
        self.send_command(VipCommand::Hold { until });
    }

    pub fn release(&mut self) {
        self.send_command(VipCommand::Drop);
    }

    fn send_command(&mut self, command: VipCommand) {
        if self.wanted != command {
            (self.wanted, self.sent) = (command, false);
        }
        self.exchange();
    }

    /// Sends a pending command and receives the status. Returns whether there is a new status.
    pub fn exchange(&mut self) -> bool {
        if self.pid.is_none() {
            return false;
        }
        if !self.sent
            && let Ok(text) = serde_json::to_vec(&self.wanted)
        {
            // If the connection is full, the next turn of the guard's loop sends the command. If it
            // is broken, the guard detects the end of the process.
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
            self.sent = send(self.raw(), &text, flags).is_ok();
        }
        let mut changed = false;
        let mut bytes = [0_u8; MESSAGE];
        loop {
            match recv(self.raw(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(0) => return changed,
                Ok(count) => {
                    if let Ok(status) = serde_json::from_slice(&bytes[..count]) {
                        (self.status, changed) = (status, true);
                    }
                }
                Err(Errno::EINTR) => {}
                Err(_) => return changed,
            }
        }
    }

    /// Called when the process has ended, which is unexpected.
    pub fn ended(&mut self, status: &str) {
        self.pid = None;
        let trouble = format!("its process ended ({status}); restart howdah to start it again");
        self.status = VipStatus { held: false, trouble: Some(trouble) };
    }

    /// Makes the process release the address and exit, and waits until it has exited. Call this
    /// only when everything else has ended.
    pub fn finish(self) {
        let Some(pid) = self.pid else { return };
        drop(self.link);
        process::wait_for_end(pid);
    }
}
