//! Limits the connections that a server has not answered yet.
//!
//! The kernel completes a connection at once, however long the postmaster takes to accept it. Without a limit, thousands of
//! logins can wait in the server's listen queue, each for longer than the proxy waits for an answer. The server then starts
//! processes only for connections that were abandoned.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// Enough to keep a distant server busy, and few enough that a slow one answers all of them in time.
const UNANSWERED: usize = 64;

/// The permission to connect to a server, until it is dropped.
pub type Turn = OwnedSemaphorePermit;

#[derive(Debug)]
pub struct LoginQueue {
    turns: Arc<Semaphore>,
    answered_at: Mutex<Instant>,
}

impl Default for LoginQueue {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(UNANSWERED)), answered_at: Instant::now().into() }
    }
}

impl LoginQueue {
    pub fn try_turn(&self) -> Option<Turn> {
        self.turns.clone().try_acquire_owned().ok()
    }

    /// Waits in the order of arrival. The result is never `None`, because the semaphore is never closed.
    pub async fn turn(&self) -> Option<Turn> {
        self.turns.clone().acquire_owned().await.ok()
    }

    pub fn note_answer(&self) {
        *self.answered_at.lock() = Instant::now();
    }

    /// Returns when the server has answered no client for `limit`, counted from this call at the earliest.
    pub async fn until_stalled(&self, limit: Duration) {
        let mut since = Instant::now();
        loop {
            sleep_until(since + limit).await;
            let answered_at = *self.answered_at.lock();
            if answered_at <= since {
                return;
            }
            since = answered_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_wait_as_long_as_the_server_answers_others() {
        let (queue, limit) = (LoginQueue::default(), Duration::from_secs(10));
        let mut turns: Vec<Turn> = std::iter::from_fn(|| queue.try_turn()).collect();
        assert_eq!(turns.len(), UNANSWERED);
        let began = Instant::now();
        let answers = async {
            for _ in 0..5 {
                tokio::time::sleep(limit / 2).await;
                queue.note_answer();
            }
        };
        tokio::join!(queue.until_stalled(limit), answers);
        assert_eq!(began.elapsed().as_secs(), 35);
        turns.pop();
        assert!(queue.turn().await.is_some());
    }
}
