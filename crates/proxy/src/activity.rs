//! What the relay of a session tells its port.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::login::Login;

const ANSWERED: u64 = u64::MAX;

#[derive(Debug)]
pub struct SessionActivity {
    /// Set with each chunk. The listener resets it to detect idle sessions.
    pub transferred: AtomicBool,
    /// Once this is set, a chunk no longer needs the lock of `login`.
    is_logged_in: AtomicBool,
    login: Mutex<Login>,
    /// Whether `asked_ms` is set, which costs a reading of the clock for each request.
    times_requests: bool,
    /// The age of the session at the client's last chunk, or [`ANSWERED`] if the server has sent one since.
    asked_ms: AtomicU64,
    /// When the relay of the session began, usually during the client's login.
    since: Instant,
}

impl SessionActivity {
    pub fn new(login: Login, times_requests: bool) -> Self {
        Self {
            transferred: true.into(),
            is_logged_in: false.into(),
            login: Mutex::new(login),
            times_requests,
            asked_ms: ANSWERED.into(),
            since: Instant::now(),
        }
    }

    pub fn client_has_sent(&self, chunk: &[u8]) {
        if let Some(mut login) = self.login() {
            login.client_has_sent(chunk);
        }
        self.transferred.store(true, Relaxed);
        if self.times_requests {
            self.asked_ms.store(self.age().as_millis().try_into().unwrap_or(ANSWERED), Relaxed);
        }
    }

    pub fn server_has_sent(&self, chunk: &[u8]) {
        self.transferred.store(true, Relaxed);
        self.asked_ms.store(ANSWERED, Relaxed);
        if let Some(mut login) = self.login() {
            login.server_has_sent(chunk);
            if login.has_ended() {
                self.is_logged_in.store(true, Relaxed);
            }
        }
    }

    /// `None` if the login has ended.
    fn login(&self) -> Option<MutexGuard<'_, Login>> {
        if self.is_logged_in.load(Relaxed) {
            return None;
        }
        Some(self.login.lock())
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

    pub fn login_makes_progress(&self) -> bool {
        self.login().is_some_and(|login| login.makes_progress())
    }
}
