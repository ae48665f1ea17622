//! Records which problems the webhook knows of, so that any member can report their end.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::ClusterState;
use crate::cluster::history::journal::NotifiedProblem;
use crate::cluster::rules::apply::Entry;
use crate::ids::WallTime;

/// The beginning or the end of a problem was sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordNotification {
    pub key: String,
    /// `None` for the end.
    pub problem: Option<NotifiedProblem>,
}

impl RecordNotification {
    /// Whether the state has this already. A member that was cut off reports the same problem as the others.
    pub fn is_known(&self, state: &ClusterState) -> bool {
        match (state.journal.notified.get(&self.key), &self.problem) {
            // A known problem is news only if it has become more severe. `Error` is the lowest value of `Severity`.
            (Some(known), Some(new)) => known.severity <= new.severity,
            (known, new) => known.is_none() && new.is_none(),
        }
    }
}

impl Apply for RecordNotification {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        if !self.is_known(state) {
            let notified = &mut state.journal.edit().notified;
            match self.problem {
                Some(problem) => notified.insert(self.key, problem),
                None => notified.remove(&self.key),
            };
        }
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}
