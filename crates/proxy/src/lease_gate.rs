//! Checks the deadline of the lease for every chunk of data from a primary.
//!
//! There is one [`LeaseGate`] for the current primary. The agent extends its deadline when renewals
//! are applied, and closes it when the epoch ends or the deadline has passed. Each other member has a
//! gate without a deadline. A closed gate never opens again, and ends every session that registers
//! with it. If a renewal is applied late, the primary gets a new gate.
//!
//! A thread that is suspended between the check and its write can forward this one chunk too late,
//! and data that is already in the kernel's buffers is also sent. With synchronous replication,
//! acknowledged writes are safe even then, because of the promises (rule S7).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use howdah_core::{BootInstant, Epoch};
use howdah_os::clock::boot_now;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::login_queue::LoginQueue;

const CLOSED: u64 = 0;
const NO_DEADLINE: u64 = u64::MAX;

/// Permits data from the primary of one epoch, or from a standby.
#[derive(Debug)]
pub struct LeaseGate {
    epoch: Epoch,
    /// Nanoseconds of the boot clock, [`CLOSED`] or [`NO_DEADLINE`].
    until: AtomicU64,
    sessions: Mutex<Sessions>,
    /// Incremented when the last session of a closed gate has ended.
    old_sessions_ended: Arc<watch::Sender<u64>>,
    /// The clients that have not had an answer from this server yet.
    pub logins: LoginQueue,
}

#[derive(Debug, Default)]
struct Sessions {
    last_number: u64,
    /// Sessions that were not aborted.
    open: BTreeMap<u64, AbortHandle>,
    /// Number of sessions that have not ended yet.
    alive: usize,
}

impl LeaseGate {
    /// A gate that is open until `until`. `None`: until it is closed.
    pub fn new(
        epoch: Epoch,
        until: Option<BootInstant>,
        old_sessions_ended: Arc<watch::Sender<u64>>,
    ) -> Self {
        let until_ns = AtomicU64::new(NO_DEADLINE);
        let sessions = Mutex::default();
        let logins = LoginQueue::default();
        let gate = Self { epoch, until: until_ns, sessions, old_sessions_ended, logins };
        gate.extend(until);
        gate
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Changes the deadline, unless the gate is closed.
    pub fn extend(&self, until: Option<BootInstant>) {
        let until = until.map_or(NO_DEADLINE, |until| until.0.max(CLOSED + 1));
        // An error means that the gate is closed, which is permanent.
        let _ = self.until.try_update(Ordering::SeqCst, Ordering::SeqCst, |known| {
            (known != CLOSED).then_some(until)
        });
    }

    /// Whether data from the primary is permitted now. Reads the clock only if there is a deadline.
    pub fn is_open_now(&self) -> bool {
        self.is_open(boot_now)
    }

    fn is_open(&self, now: impl FnOnce() -> BootInstant) -> bool {
        let until = self.until.load(Ordering::SeqCst);
        until == NO_DEADLINE || now().0 < until
    }

    /// Closes the gate permanently and ends its sessions. Returns their number.
    pub fn close(&self) -> usize {
        self.until.store(CLOSED, Ordering::SeqCst);
        self.end_sessions()
    }

    /// Ends the present sessions, and returns their number.
    pub fn end_sessions(&self) -> usize {
        let open = std::mem::take(&mut self.lock().open);
        for session in open.values() {
            session.abort();
        }
        open.len()
    }

    /// Registers a session, and returns its number. If the gate is closed, aborts the session and
    /// returns `None`.
    pub fn register(&self, session: AbortHandle) -> Option<u64> {
        let mut sessions = self.lock();
        // Checked under the lock, so that `close` does not miss a session.
        if self.until.load(Ordering::SeqCst) == CLOSED {
            session.abort();
            return None;
        }
        sessions.last_number += 1;
        sessions.alive += 1;
        let number = sessions.last_number;
        sessions.open.insert(number, session);
        Some(number)
    }

    /// Must be called when a registered session has ended and its connections are closed.
    pub fn unregister(&self, number: u64) {
        let mut sessions = self.lock();
        sessions.open.remove(&number);
        sessions.alive -= 1;
        let closed = self.until.load(Ordering::SeqCst) == CLOSED;
        if sessions.alive == 0 && closed {
            self.old_sessions_ended.send_modify(|count| *count += 1);
        }
    }

    /// The number of sessions that have not ended yet.
    pub fn sessions(&self) -> usize {
        self.lock().alive
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn gate_is_open_until_its_deadline_and_closes_permanently() {
        let old_sessions_ended = Arc::new(watch::Sender::new(0));
        let gate = LeaseGate::new(Epoch(3), Some(BootInstant(100)), old_sessions_ended.clone());
        assert!(gate.is_open(|| BootInstant(99)));
        assert!(!gate.is_open(|| BootInstant(100)));
        gate.extend(Some(BootInstant(200)));
        assert!(gate.is_open(|| BootInstant(150)));
        let session = tokio::spawn(std::future::pending::<()>());
        let number = gate.register(session.abort_handle());
        assert_eq!(number, Some(1));
        assert_eq!(gate.close(), 1);
        assert!(session.await.unwrap_err().is_cancelled());
        assert_eq!((gate.sessions(), *old_sessions_ended.borrow()), (1, 0));
        gate.unregister(1);
        assert_eq!((gate.sessions(), *old_sessions_ended.borrow()), (0, 1));
        gate.extend(Some(BootInstant(300)));
        gate.extend(None);
        assert!(!gate.is_open(|| BootInstant(1)));
        let late = tokio::spawn(std::future::pending::<()>());
        assert_eq!(gate.register(late.abort_handle()), None);
        assert!(late.await.unwrap_err().is_cancelled());
    }

    #[test]
    fn gate_without_deadline_stays_open() {
        let gate = LeaseGate::new(Epoch(3), None, Arc::new(watch::Sender::new(0)));
        assert!(gate.is_open(|| BootInstant(u64::MAX - 1)));
    }
}
