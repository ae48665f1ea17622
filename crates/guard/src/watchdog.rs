//! Lets the agent suspend PostgreSQL if the guard does not do it in time (rule F2).
//!
//! The two processes share a timer of the kernel, which the guard keeps just behind the end of its support or its lease. The agent waits
//! for it, and so needs no CPU time while the guard runs.

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::PathBuf;
use std::time::Duration;

use howdah_core::BootInstant;
use howdah_os::clock::timer_span;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::client::{GuardCallError, GuardClient};
use crate::orphans::{OrphanError, suspend_postgres_of};
use crate::wire::Request;

/// The guard's part of the time that rule F1 leaves for a suspension.
const DELAY: Duration = Duration::from_millis(50);
/// The timer is not set again for a smaller change.
const PRECISION: Duration = Duration::from_millis(5);
/// Pause while the guard's connection is full.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// The guard's side.
#[derive(Debug)]
pub(crate) struct Watchdog {
    timer: TimerFd,
    due: Option<BootInstant>,
    was_set: bool,
}

impl Watchdog {
    pub fn new() -> nix::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        Ok(Self { timer, due: None, was_set: false })
    }

    pub fn raw(&self) -> RawFd {
        self.timer.as_fd().as_raw_fd()
    }

    /// `end`: when the running primary loses its support or its lease; `None` if nothing would have to be suspended.
    pub fn set(&mut self, end: Option<BootInstant>, now: BootInstant) {
        self.was_set |= self.due.is_some();
        let due = end.map(|end| now + timer_span((end + DELAY).since(now)));
        let result = match (self.due, due) {
            (None, None) => return,
            (Some(old), Some(new)) if old.since(new).max(new.since(old)) < PRECISION => return,
            (_, Some(new)) => {
                let span = Expiration::OneShot(TimeSpec::from_duration(new.since(now)));
                self.timer.set(span, TimerSetTimeFlags::empty())
            }
            (_, None) => self.timer.unset(),
        };
        // After an error, the next call tries again.
        if result.is_ok() {
            self.due = due;
        }
    }

    /// Whether the timer may have fired since the previous call.
    pub fn take_was_set(&mut self) -> bool {
        std::mem::take(&mut self.was_set) || self.due.is_some()
    }
}

/// Starts the agent's side, unless the guard is older and has no such timer. `report` gets the result of each suspension.
pub fn start(
    guard: GuardClient,
    data_dir: PathBuf,
    report: impl Fn(Result<(), OrphanError>) + Send + 'static,
) -> std::io::Result<()> {
    let Some(timer) = guard.take_watchdog() else { return Ok(()) };
    let watch = move || {
        while timer.wait().is_ok() {
            let result = suspend_postgres_of(&data_dir);
            // Only the guard knows whether PostgreSQL has support again.
            while let Err(GuardCallError::Busy) = guard.submit(Request::ContinueIfSupported, drop) {
                std::thread::sleep(RETRY_PAUSE);
            }
            report(result);
        }
    };
    std::thread::Builder::new().name("watchdog".into()).spawn(watch).map(drop)
}
