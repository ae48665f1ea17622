//! The boot clock, with which leases are measured: the time since the machine started, including suspension, at the
//! rate of the hardware.
//!
//! Time synchronisation changes the rate of CLOCK_BOOTTIME and CLOCK_MONOTONIC: chrony by up to 8 %, and a lease
//! tolerates only 1 %. CLOCK_MONOTONIC_RAW keeps its rate, but stops while the machine is suspended. The difference
//! between the first two clocks is the duration of all suspensions, because both have the same rate.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use howdah_core::BootInstant;
use nix::time::{ClockId, clock_gettime};

/// If reading the clocks takes longer than this, in nanoseconds, their difference is not reliable.
const READING_MAX: u64 = 1_000_000;

/// The duration of all suspensions in nanoseconds, as it was last measured.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);

/// The time of the boot clock.
pub fn boot_now() -> BootInstant {
    Reading::take().boot
}

/// CLOCK_MONOTONIC: the time since the machine started, without suspension.
pub fn monotonic_now() -> Duration {
    Duration::from_nanos(nanos(ClockId::CLOCK_MONOTONIC))
}

/// The next multiple of `every` on a clock that all tasks of this process share. If regular tasks wait for it instead of
/// for an interval, they run together, and an idle process wakes up less often.
pub fn next_tick(every: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let origin = *ORIGIN;
    let now = Instant::now();
    let past = now.duration_since(origin).as_nanos().checked_rem(every.as_nanos()).unwrap_or(0);
    now + (every - Duration::from_nanos_u128(past))
}

/// The duration for a timer of the kernel that must end before `remaining` has passed. It is 10 % shorter, because time
/// synchronisation can slow the timer down. If the timer ends too early, the caller sets it again.
pub fn timer_span(remaining: Duration) -> Duration {
    const SHORTEST: Duration = Duration::from_micros(100);
    (remaining * 9 / 10).max(SHORTEST)
}

/// A reading of the boot clock, and how much of this time the machine was suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    pub boot: BootInstant,
    /// For how long the machine has been suspended since it started.
    pub suspended: Duration,
}

impl Reading {
    pub fn take() -> Self {
        let suspended = suspended();
        let boot = BootInstant(nanos(ClockId::CLOCK_MONOTONIC_RAW).saturating_add(suspended));
        Self { boot, suspended: Duration::from_nanos(suspended) }
    }
}

/// The duration of all suspensions in nanoseconds. It changes only with a suspension, so that the boot clock never runs
/// backwards.
fn suspended() -> u64 {
    let known = SUSPENDED.load(Ordering::Relaxed);
    let (tolerance, measured) = measure_suspended();
    if measured.abs_diff(known) <= tolerance.max(READING_MAX) {
        return known;
    }
    // If another thread has just stored its own measurement, use that one, so that both agree.
    match SUSPENDED.compare_exchange(known, measured, Ordering::Relaxed, Ordering::Relaxed) {
        Ok(_) => measured,
        Err(other) => other,
    }
}

/// Returns by how much the measurement can be wrong, and the duration of all suspensions, both in nanoseconds. Reads the
/// clocks within a short time, so that a preempted thread does not look like a suspended machine.
fn measure_suspended() -> (u64, u64) {
    let mut best = (u64::MAX, 0);
    for _ in 0..5 {
        let before = nanos(ClockId::CLOCK_MONOTONIC);
        let boot = nanos(ClockId::CLOCK_BOOTTIME);
        let after = nanos(ClockId::CLOCK_MONOTONIC);
        best = best.min((after.saturating_sub(before), boot.saturating_sub(after)));
        if best.0 <= READING_MAX {
            break;
        }
    }
    best
}

fn nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock).expect("Linux has had this clock since 2.6.39");
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(time.tv_nsec()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_clock_has_the_rate_of_the_hardware() {
        let start = Reading::take();
        let mut last = start;
        while last.boot.since(start.boot) < Duration::from_millis(20) {
            let raw = nanos(ClockId::CLOCK_MONOTONIC_RAW);
            let now = Reading::take();
            assert!(now.boot >= last.boot, "the boot clock runs backwards");
            assert!(now.boot.0 >= raw && now.suspended == start.suspended);
            let after = nanos(ClockId::CLOCK_MONOTONIC_RAW) + suspended();
            assert!(now.boot.0 <= after, "the boot clock is ahead of the hardware clock");
            last = now;
        }
    }

    #[test]
    fn timer_ends_early_even_if_its_clock_is_slow() {
        let remaining = Duration::from_secs(4);
        let slowest = timer_span(remaining) * 100 / 91;
        assert!(slowest < remaining);
        assert!(timer_span(Duration::ZERO) > Duration::ZERO, "a timer of 0 s is not set");
    }
}
