//! Reads the clocks for decisions and timestamps.
//!
//! Decisions about PostgreSQL and the lease use only `boot`. `wall` is for display, and for the
//! expiry of tokens.

use howdah_core::WallTime;
use howdah_core::ids::millis;

/// The boot clock, which continues while the machine is suspended.
pub use howdah_os::clock::boot_now as boot;

#[allow(clippy::disallowed_methods, reason = "decisions do not use it")]
pub fn wall() -> WallTime {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    WallTime(since.map_or(0, millis))
}

/// A time for display.
pub fn rfc3339(at: WallTime) -> String {
    let ms = i64::try_from(at.0).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).map(|at| at.to_string()).unwrap_or_default()
}

/// The time for the next round of a regular task; see [`howdah_os::clock::next_tick`].
pub fn next_tick(every: std::time::Duration) -> tokio::time::Instant {
    howdah_os::clock::next_tick(every).into()
}
