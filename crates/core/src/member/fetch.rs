//! What a member remembers about fetching WAL during the open election.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Member;
use super::task::Purpose;
use crate::cluster::ClusterState;
use crate::cluster::activity::job::Job;
use crate::cluster::plans::fetch::Fetch;
use crate::cluster::rules::peer::ArchiveAnswer;
use crate::ids::{BootInstant, Position};
use crate::member::reason::Reason;
use crate::member::view::Failure;
use crate::text::Diagnostic;

/// Why an election waits for a fetch. This determines for how long it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    /// No member can win without it.
    NoWinner,
    /// The promotion of the only possible winner has just failed.
    FailedWinner,
    /// An operator has allowed the loss of data, and the fetch reduces this loss.
    SmallerLoss,
    /// The election could close without it.
    BetterResult,
}

#[derive(Clone, Debug, Default)]
pub struct FetchView {
    /// The WAL that has arrived and is valid, but is not in `pg_wal` yet.
    pub received: Option<Fetch>,
    /// The failures of fetches from donors.
    pub failed: Option<Failure>,
    pub archive_failed: Option<Failure>,
    pub archive_answer: Option<ArchiveAnswer>,
    /// The end of the WAL on disk when this agent last voted. It can lie within a record, and then after the ballot's position.
    pub disk_end_at_vote: Option<Position>,
    /// The last fetch that has begun is one from the archive.
    is_from_archive: bool,
    /// When this member first waited for a fetch, its own or another member's.
    pub awaited_since: BTreeMap<Need, BootInstant>,
}

impl FetchView {
    pub fn failures(&self) -> u32 {
        self.failed.as_ref().map_or(0, |failed| failed.count)
    }

    pub(super) fn note_begun(&mut self, fetch: &Fetch) {
        self.received = None;
        self.is_from_archive = fetch.donor.is_none();
        if self.is_from_archive && self.archive_answer.is_some() {
            self.archive_answer = Some(ArchiveAnswer::Retrying);
        }
    }

    /// `to` is the end of the WAL that has arrived.
    pub(super) fn note_fetched(&mut self, fetch: Fetch, to: Position) {
        let is_new = to.lsn > fetch.from.lsn;
        if fetch.donor.is_none() {
            self.archive_answer = (!is_new).then_some(ArchiveAnswer::Exhausted);
            self.archive_failed = None;
        }
        self.received = (is_new || fetch.donor.is_some()).then_some(Fetch { to, ..fetch });
    }

    pub(super) fn note_failure(&mut self, why: Diagnostic, at: BootInstant) {
        let failed = if self.is_from_archive {
            self.archive_answer = Some(ArchiveAnswer::Failed);
            &mut self.archive_failed
        } else {
            &mut self.failed
        };
        let count = failed.as_ref().map_or(0, |earlier| earlier.count) + 1;
        *failed = Some(Failure { job: Job::AddWal, at, count, why });
    }

    /// Whether the running fetch repeats one that has failed.
    pub(super) fn is_repeated(&self) -> bool {
        if self.is_from_archive { self.archive_failed.is_some() } else { self.failed.is_some() }
    }

    pub(super) fn note_decision(&mut self, reason: &Reason, now: BootInstant) {
        if let Reason::AwaitsWal { need, .. } = reason {
            self.awaited_since.entry(*need).or_insert(now);
        }
    }
}

impl Member {
    /// A fetch ends with its election.
    pub(super) fn observe_election(&mut self, next: &ClusterState) {
        let epoch = |state: &ClusterState| state.election.as_ref().map(|open| open.epoch);
        if epoch(next) != epoch(&self.state) {
            self.abort(Purpose::Fetch);
            self.fetch = FetchView::default();
        }
    }
}
