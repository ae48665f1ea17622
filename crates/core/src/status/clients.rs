//! What the clients of the primary are doing. Every viewer can read this, so it contains no text of a query.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterView, Problem};
use crate::ids::{BootInstant, WallTime};

/// Waits for a lock are a problem after this time.
const LONG_WAIT_S: u64 = 15;
/// The time for which one point of a graph stands.
pub const HISTORY_STEP: Duration = Duration::from_secs(30);
/// One hour.
pub const HISTORY_POINTS: usize = 120;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Clients {
    /// As PostgreSQL counts them, including those of transactions that only read.
    pub commits_per_s: u64,
    pub sessions: u64,
    /// The sessions that run a statement, including those that wait.
    pub active: u64,
    pub idle_in_transaction: u64,
    /// The active sessions, and those that have run a statement in the last seconds. Short statements are seldom seen.
    pub busy: u64,
    /// The sessions that wait for a lock of a transaction that is some seconds old.
    pub waiting: u64,
    /// The first few, by the number of their waiters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<Blocker>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientSession {
    /// 0 for a prepared transaction.
    pub pid: i32,
    pub user: String,
    pub database: String,
    pub application: String,
}

/// A session for which others wait, directly or through further sessions, and which does not wait for a lock itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Blocker {
    pub session: ClientSession,
    /// When its transaction began, by the primary's clock. A pool uses one session for many transactions.
    pub began: WallTime,
    pub age_s: u64,
    pub state: BlockerState,
    /// It runs a statement whose cancellation is safe. If the transaction has written, the signal can arrive during its
    /// commit, which PostgreSQL then acknowledges without waiting for a standby.
    pub can_be_canceled: bool,
    pub waiters: u64,
    /// Those that have been waiting longest.
    pub first_waiters: Vec<ClientSession>,
    /// For how long sessions have been waiting for it.
    pub waited_s: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockerState {
    Active,
    IdleInTransaction,
    /// Its commit waits for a standby. An interruption would make it visible, although no standby has it.
    Committing,
    Prepared,
    /// A process of PostgreSQL, such as autovacuum.
    #[default]
    Background,
}

impl BlockerState {
    pub fn can_be_ended(self) -> bool {
        matches!(self, Self::Active | Self::IdleInTransaction)
    }
}

impl Clients {
    /// The blocker that has had the most waiters for a long time.
    pub fn problem(&self) -> Option<Problem> {
        let blocker = self.blockers.iter().find(|blocker| blocker.waited_s >= LONG_WAIT_S)?.clone();
        let stops_most = blocker.waiters >= 2 && self.waiting.saturating_mul(2) >= self.busy;
        Some(Problem::LockWaits { blocker: Box::new(blocker), stops_most })
    }
}

impl<'a> ClusterView<'a> {
    /// `None` without a recent status of the primary.
    pub fn clients(&self) -> Option<&'a Clients> {
        self.recent_status(self.leader()?)?.facts.clients.as_ref()
    }
}

/// The samples of one step: their number, the sum of their commits per second, and the maxima of the other values.
#[derive(Clone, Copy, Debug, Default)]
struct Interval {
    samples: u32,
    commits: u32,
    sessions: u32,
    waiting: u32,
    lag_kb: Option<u32>,
}

/// The last hour. Each member keeps its own, so that it outlasts a failure of the leader.
#[derive(Clone, Debug, Default)]
pub struct ClientHistory {
    steps: VecDeque<Interval>,
    /// The number of the last step, counted from the start of the machine.
    last: u64,
}

impl ClientHistory {
    pub fn observe(&mut self, now: BootInstant, clients: Option<&Clients>, lag_bytes: Option<u64>) {
        let number = now.since(BootInstant(0)).as_secs() / HISTORY_STEP.as_secs();
        let passed = number.saturating_sub(std::mem::replace(&mut self.last, number));
        for _ in 0..passed.min(HISTORY_POINTS as u64) {
            if self.steps.len() == HISTORY_POINTS {
                self.steps.pop_front();
            }
            self.steps.push_back(Interval::default());
        }
        let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        if let Some(step) = self.steps.back_mut() {
            step.lag_kb = step.lag_kb.max(lag_bytes.map(|bytes| narrow(bytes / 1024)));
        }
        if let Some((step, clients)) = self.steps.back_mut().zip(clients) {
            step.samples += 1;
            step.commits = step.commits.saturating_add(narrow(clients.commits_per_s));
            step.sessions = step.sessions.max(narrow(clients.sessions));
            step.waiting = step.waiting.max(narrow(clients.waiting));
        }
    }

    /// The commits per second, the sessions, those that wait, and the lag in kB; oldest first. A step without a sample is `None`.
    pub fn series(&self) -> [Vec<Option<u32>>; 4] {
        let values: [fn(&Interval) -> Option<u32>; 4] = [
            |step| step.commits.checked_div(step.samples),
            |step| (step.samples > 0).then_some(step.sessions),
            |step| (step.samples > 0).then_some(step.waiting),
            |step| step.lag_kb,
        ];
        values.map(|value| self.steps.iter().map(value).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_has_means_maxima_and_gaps_for_one_hour() {
        let mut history = ClientHistory::default();
        for (second, commits_per_s, waiting) in [(9000, 10, 7), (9005, 30, 0), (9060, 5, 0)] {
            let clients = Clients { commits_per_s, waiting, ..Clients::default() };
            history.observe(
                BootInstant(second * 1_000_000_000),
                Some(&clients),
                Some(waiting << 20),
            );
        }
        let [commits, _, waiting, lag_kb] = history.series();
        assert_eq!(lag_kb[HISTORY_POINTS - 3..], [Some(7 << 10), None, Some(0)]);
        assert_eq!(commits[HISTORY_POINTS - 4..], [None, Some(20), None, Some(5)]);
        assert_eq!(waiting[HISTORY_POINTS - 3..], [Some(7), None, Some(0)]);
    }

    #[test]
    fn long_waits_are_an_error_only_if_they_stop_most_clients() {
        for (waited_s, waiting, busy, expected) in [
            (14, 10, 10, None),
            (15, 10, 11, Some(true)),
            (15, 3, 40, Some(false)),
            (900, 1, 1, Some(false)),
        ] {
            let blockers = vec![Blocker { waited_s, waiters: waiting, ..Blocker::default() }];
            let problem = Clients { waiting, busy, blockers, ..Clients::default() }.problem();
            assert_eq!(
                problem
                    .map(|problem| matches!(problem, Problem::LockWaits { stops_most: true, .. })),
                expected
            );
        }
    }
}
