//! The process that holds the virtual address.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use howdah_core::BootInstant;
use howdah_os::clock::{boot_now, timer_span};
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{MsgFlags, recv, send};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, setsid};

use super::announce::announce;
use super::netlink::{Addresses, Found, NO_END};
use super::{MESSAGE, Vip, VipCommand, VipStatus};
use crate::log::log;
use crate::sys;

/// Maximum sleep. The clock of `poll` stops while the machine is suspended, so this limits how long
/// an expired address remains afterwards.
const POLL: Duration = Duration::from_millis(500);
/// When the address is announced, counted from the time when it was added. The first announcements
/// can be lost.
const ANNOUNCE_AFTER: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(10),
];
/// How long the guard waits for this process to exit.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

/// The address while this machine has it.
struct Holding {
    /// `None`: until the guard's next command.
    until: Option<BootInstant>,
    /// When the address was added.
    since: BootInstant,
    /// Number of announcements so far.
    announced: usize,
}

struct State {
    vip: Vip,
    addresses: Addresses,
    link: OwnedFd,
    held: Option<Holding>,
    /// The guard has requested the address without a time limit, and does not repeat that command.
    is_wanted_indefinitely: bool,
    reported: Option<VipStatus>,
}

/// Runs until the guard has ended, and returns the exit code.
pub(super) fn run(vip: Vip, link: OwnedFd) -> i32 {
    // Only the guard gets the terminal's Ctrl-C.
    let _ = setsid();
    sys::set_name(c"howdah-vip");
    let addresses = match Addresses::open() {
        Ok(addresses) => addresses,
        Err(why) => {
            log!("cannot hold the virtual address: open a netlink socket: {why}");
            return 1;
        }
    };
    let mut state =
        State { vip, addresses, link, held: None, is_wanted_indefinitely: false, reported: None };
    let result = state.remove_leftover();
    state.report(result);
    while state.turn() {}
    // `release` writes an error to the log itself.
    let _ = state.release();
    0
}

impl State {
    /// One turn of the loop. Returns false when the guard has ended.
    fn turn(&mut self) -> bool {
        let now = boot_now();
        if self.held.as_ref().and_then(|held| held.until).is_some_and(|until| now >= until) {
            let result = self.release();
            self.report(result.map(|()| false));
        }
        if !self.read_commands() {
            return false;
        }
        // An administrator or a restart of the network can remove the address.
        if self.is_wanted_indefinitely
            && self.index().and_then(|index| self.find(index)) == Ok(Found::Absent)
        {
            self.held = None;
            let result = self.hold(None);
            self.report(result);
        }
        self.announce_if_due();
        let mut fds = [PollFd::new(self.link.as_fd(), PollFlags::POLLIN)];
        let limit = self.due().map_or(POLL, |due| timer_span(due.since(boot_now())).min(POLL));
        let millis = u16::try_from(limit.as_nanos().div_ceil(1_000_000)).unwrap_or(u16::MAX);
        // If poll is interrupted or fails, the next turn checks everything.
        let _ = poll(&mut fds, PollTimeout::from(millis));
        true
    }

    fn due(&self) -> Option<BootInstant> {
        let held = self.held.as_ref()?;
        let next = ANNOUNCE_AFTER.get(held.announced).map(|after| held.since + *after);
        held.until.into_iter().chain(next).min()
    }

    /// Reads all commands and carries out the last one. Returns false when the guard has ended.
    fn read_commands(&mut self) -> bool {
        let mut last = None;
        let mut bytes = [0_u8; MESSAGE];
        let connected = loop {
            match recv(self.link.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(0) => break false,
                Ok(count) => {
                    last = serde_json::from_slice::<VipCommand>(&bytes[..count]).ok().or(last)
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break true,
                Err(_) => break false,
            }
        };
        let result = match last {
            _ if !connected => return false,
            None => return true,
            Some(VipCommand::Drop) => self.release().map(|()| false),
            Some(VipCommand::Hold { until }) => self.hold(until),
        };
        self.is_wanted_indefinitely = last == Some(VipCommand::Hold { until: None });
        self.report(result);
        true
    }

    /// Adds the address, or changes the time until which it is held. If this time has already passed,
    /// releases the address and returns false.
    fn hold(&mut self, until: Option<BootInstant>) -> Result<bool, String> {
        let now = boot_now();
        let lifetime = until.map_or(NO_END, |until| until.since(now));
        if lifetime.is_zero() {
            return self.release().map(|()| false);
        }
        let index = self.index()?;
        if self.held.is_none() {
            self.find(index)?;
        }
        let added = self.addresses.set(&self.vip, index, lifetime);
        added.map_err(|why| self.cannot("add", &why))?;
        if let Some(held) = &mut self.held {
            held.until = until;
        } else {
            log!("added {} to {}", self.vip.address, self.vip.interface);
            self.held = Some(Holding { until, since: now, announced: 0 });
        }
        Ok(true)
    }

    fn announce_if_due(&mut self) {
        let now = boot_now();
        let Some(held) = self.held.as_mut() else { return };
        let due =
            ANNOUNCE_AFTER.get(held.announced).is_some_and(|after| now >= held.since + *after);
        if !due {
            return;
        }
        held.announced += 1;
        let result = if_nametoindex(self.vip.interface.as_str())
            .map_err(std::io::Error::from)
            .and_then(|index| announce(self.vip.address, index));
        if let Err(why) = result {
            log!("cannot announce {} on {}: {why}", self.vip.address, self.vip.interface);
        }
    }

    fn release(&mut self) -> Result<(), String> {
        if self.held.take().is_none() {
            return Ok(());
        }
        let gone = self.index().and_then(|index| {
            self.addresses.remove(&self.vip, index).map_err(|why| self.cannot("remove", &why))
        });
        match &gone {
            Ok(()) => log!("removed {}", self.vip.address),
            Err(why) => {
                log!("{why}; remove it with `ip address del`, or wait until its lifetime expires")
            }
        }
        gone
    }

    /// Removes an address that a previous process left behind.
    fn remove_leftover(&mut self) -> Result<bool, String> {
        let index = self.index()?;
        if self.find(index)? == Found::Temporary {
            let gone = self.addresses.remove(&self.vip, index);
            gone.map_err(|why| self.cannot("remove", &why))?;
        }
        Ok(false)
    }

    /// Checks whether the interface has the address. Fails if an administrator has configured it.
    fn find(&mut self, index: u32) -> Result<Found, String> {
        let address = self.vip.address;
        let interface = &self.vip.interface;
        match self.addresses.find(&self.vip, index) {
            Ok(Found::Permanent) => Err(format!(
                "the virtual address {address} was configured on {interface} by other means; \
                 remove it there"
            )),
            Ok(found) => Ok(found),
            Err(why) => Err(self.cannot("check", &why)),
        }
    }

    /// The kernel's number of the interface.
    fn index(&self) -> Result<u32, String> {
        let interface = &self.vip.interface;
        if_nametoindex(interface.as_str()).map_err(|why| match why {
            Errno::ENODEV => format!("vip.interface: interface {interface} does not exist"),
            why => format!("vip.interface {interface}: {why}"),
        })
    }

    fn cannot(&self, what: &str, why: &std::io::Error) -> String {
        let address = self.vip.address;
        let interface = &self.vip.interface;
        let hint = match why.kind() {
            std::io::ErrorKind::PermissionDenied => {
                "; start howdah as root or with CAP_NET_ADMIN and CAP_NET_RAW"
            }
            _ => "",
        };
        format!("cannot {what} the virtual address {address} on {interface}: {why}{hint}")
    }

    /// Sends the status to the guard, if it has changed. `result` states whether this machine has
    /// the address, or what went wrong.
    fn report(&mut self, result: Result<bool, String>) {
        let status = match result {
            Ok(held) => VipStatus { held, trouble: None },
            Err(why) => VipStatus { held: self.held.is_some(), trouble: Some(why) },
        };
        if self.reported.as_ref() == Some(&status) {
            return;
        }
        if let Some(why) = &status.trouble {
            log!("{why}");
        }
        if let Ok(text) = serde_json::to_vec(&status) {
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
            let _ = send(self.link.as_raw_fd(), &text, flags);
        }
        self.reported = Some(status);
    }
}

/// Called by the guard when everything else has ended: waits until the process `pid`, which holds the
/// address, has exited, and kills it after [`EXIT_LIMIT`].
pub(super) fn wait_for_end(pid: i32) {
    let pid = Pid::from_raw(pid);
    let until = boot_now() + EXIT_LIMIT;
    while let Ok(WaitStatus::StillAlive) | Err(Errno::EINTR) =
        waitpid(pid, Some(WaitPidFlag::WNOHANG))
    {
        if boot_now() >= until {
            // Except in maintenance mode, the kernel removes the address soon after the deadline.
            let _ = kill(pid, Signal::SIGKILL);
            let _ = waitpid(pid, None);
            return;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}
