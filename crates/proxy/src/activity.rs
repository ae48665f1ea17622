//! What the relay of a session tells its port.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::time::Instant;

const ANSWERED: u64 = u64::MAX;

#[derive(Debug)]
pub struct SessionActivity {
    /// Set with each chunk. The listener resets it to detect idle sessions.
    pub transferred: AtomicBool,
    /// Whether the server was ready for a query at least once.
    pub ready: AtomicBool,
    /// Whether the proxy reads the server's messages, which show when the server is ready.
    readable: bool,
    /// Whether `asked_ms` is set, which costs a reading of the clock for each request.
    times_requests: bool,
    /// The age of the session at the client's last chunk, or [`ANSWERED`] if the server has sent one since.
    asked_ms: AtomicU64,
    /// When the relay of the session began, usually during the client's login.
    since: Instant,
    /// The time from the proxy to the server and back.
    round_trip: Duration,
}

impl SessionActivity {
    pub fn new(readable: bool, times_requests: bool, round_trip: Duration) -> Self {
        let (transferred, ready, asked_ms) = (true.into(), false.into(), ANSWERED.into());
        Self {
            transferred,
            ready,
            readable,
            times_requests,
            asked_ms,
            since: Instant::now(),
            round_trip,
        }
    }

    pub fn client_has_sent(&self) {
        self.transferred.store(true, Relaxed);
        if self.times_requests {
            self.asked_ms.store(self.age().as_millis().try_into().unwrap_or(ANSWERED), Relaxed);
        }
    }

    pub fn server_has_sent(&self) {
        self.transferred.store(true, Relaxed);
        self.asked_ms.store(ANSWERED, Relaxed);
    }

    pub fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// For how long the client has been waiting for the server.
    pub fn unanswered_for(&self) -> Duration {
        match self.asked_ms.load(Relaxed) {
            ANSWERED => Duration::ZERO,
            asked_ms => self.age().saturating_sub(Duration::from_millis(asked_ms)),
        }
    }

    /// Whether the client is still logging in. If the proxy does not read the server's messages, it
    /// assumes that a login takes the typical time, and the round trips for TLS and SCRAM.
    pub fn is_starting(&self) -> bool {
        const TYPICAL: Duration = Duration::from_millis(200);
        (self.readable || self.age() < TYPICAL + self.round_trip * 5) && !self.ready.load(Relaxed)
    }
}
