//! What a member remembers about fetching WAL during the open election.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Member;
use super::task::Purpose;
use crate::cluster::ClusterState;
use crate::cluster::election::fetch::Fetch;
use crate::cluster::job::Job;
use crate::ids::BootInstant;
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
    pub failed: Option<Failure>,
    /// When this member first waited for a fetch, its own or another member's.
    pub awaited_since: BTreeMap<Need, BootInstant>,
}

impl FetchView {
    pub fn failures(&self) -> u32 {
        self.failed.as_ref().map_or(0, |failed| failed.count)
    }

    pub(super) fn note_failure(&mut self, why: Diagnostic, at: BootInstant) {
        self.failed = Some(Failure { job: Job::AddWal, at, count: self.failures() + 1, why });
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
