//! What the log stores about `howdah migrate` (docs/migrate.md). It never contains the address or the password of the source.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ChangeKind, ClusterState};
use crate::ids::{Epoch, WallTime};
use crate::text::Diagnostic;

/// The move of one database. The record remains after the end, so that a client can read the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Migration {
    pub id: u32,
    /// It grows with each change. A command names the step that its proposer saw, and the source refuses the actions of earlier steps.
    pub step: u32,
    pub stage: MigrationStage,
    pub excluded_extensions: BTreeSet<String>,
    /// The other objects that are left out, as the operator has named them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub excluded_objects: BTreeSet<String>,
    /// The last epoch whose leader has taken over the subscription.
    pub attended_in: Epoch,
    /// Each replicated table was found equal, and no election has happened since.
    pub is_compared: bool,
    pub max_pause_ms: u64,
    pub has_way_back: bool,
    /// The step with which the last pause began, and its time.
    pub paused: (u32, WallTime),
    pub pause_ms: u64,
    /// Why the last `--finish` was given up, or why the source could not be cleaned up.
    pub failure: Option<Diagnostic>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationStage {
    /// The database, its schema and the subscription are created.
    #[default]
    Preparing,
    /// The operator has repeated the first command, which accepts the source's present schema.
    Resuming,
    Replicating,
    /// The work that need not be a part of the pause.
    Finishing,
    /// The source is closed, or may be.
    Pausing,
    Reopening,
    /// The source stays closed, and the standbys have all its data.
    Decided,
    Opened,
    Done,
    Cancelling,
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationChange {
    // An operator causes these.
    Begin {
        id: u32,
        excluded_extensions: BTreeSet<String>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        excluded_objects: BTreeSet<String>,
    },
    Repeat {
        excluded_extensions: BTreeSet<String>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        excluded_objects: BTreeSet<String>,
    },
    Finish {
        max_pause_ms: u64,
        has_way_back: bool,
    },
    Cancel,
    // The leader reports these.
    Prepared,
    /// The subscription does not exist, because a failover has lost it.
    Unprepared,
    Resumed {
        has_changed: bool,
    },
    Attended,
    Compared,
    /// A table may not be as the source has it.
    Differs,
    Pause,
    GiveUp(Diagnostic),
    Reopened,
    Decide,
    Open,
    /// With the reason why objects remain at the source.
    End(Option<Diagnostic>),
}

impl Migration {
    pub fn is_running(&self) -> bool {
        !matches!(self.stage, MigrationStage::Done | MigrationStage::Cancelled)
    }

    /// Returns false if the change does not fit the stage. The record must then be discarded.
    pub(crate) fn advance(
        &mut self,
        change: MigrationChange,
        state: &ClusterState,
        at: WallTime,
    ) -> bool {
        use MigrationChange as C;
        use MigrationStage as S;
        let epoch = state.epoch();
        // Rule M2: the source is closed, and given up, only while the copy is known to be complete.
        let is_proven = self.is_compared && self.attended_in == epoch;
        self.step = self.step.saturating_add(1);
        match (self.stage, change) {
            (S::Preparing, C::Repeat { excluded_extensions, excluded_objects }) => {
                self.excluded_extensions = excluded_extensions;
                self.excluded_objects = excluded_objects;
            }
            (S::Preparing, C::Prepared) => (self.stage, self.attended_in) = (S::Replicating, epoch),
            (S::Resuming | S::Replicating, C::Repeat { .. }) => self.stage = S::Resuming,
            // The password of the source may have changed.
            (S::Reopening, C::Repeat { .. }) => {}
            (S::Resuming | S::Replicating, C::Unprepared) => {
                (self.stage, self.is_compared) = (S::Preparing, false)
            }
            (S::Resuming | S::Replicating, C::Attended) => {
                // Rule M1: after an election, the subscription can have skipped commits without an error.
                self.is_compared &= state.has_only_switched_over_since(self.attended_in);
                self.attended_in = epoch;
            }
            (S::Resuming, C::Resumed { has_changed }) => {
                self.stage = S::Replicating;
                self.is_compared &= !has_changed;
            }
            (S::Replicating, C::Compared) if self.attended_in == epoch => self.is_compared = true,
            (S::Replicating, C::Differs) => self.is_compared = false,
            (S::Replicating, C::Finish { max_pause_ms, has_way_back }) if is_proven => {
                (self.stage, self.failure) = (S::Finishing, None);
                (self.max_pause_ms, self.has_way_back) = (max_pause_ms, has_way_back);
            }
            (S::Finishing, C::Pause) if is_proven => {
                (self.stage, self.paused) = (S::Pausing, (self.step, at))
            }
            (S::Pausing, C::Decide) if is_proven => self.stage = S::Decided,
            // Rule M4: after the decision, the leader gives up only if it lacks the data, or if an operator has reopened the source.
            (S::Finishing | S::Pausing | S::Decided | S::Opened, C::GiveUp(why)) => {
                (self.stage, self.failure) = (S::Reopening, Some(why));
            }
            (S::Reopening, C::Reopened) => self.stage = S::Replicating,
            (S::Decided, C::Open) => {
                (self.stage, self.pause_ms) =
                    (S::Opened, crate::ids::millis(at.since(self.paused.1)));
            }
            (S::Opened, C::End(failure)) => (self.stage, self.failure) = (S::Done, failure),
            (
                S::Preparing
                | S::Resuming
                | S::Replicating
                | S::Finishing
                | S::Pausing
                | S::Reopening,
                C::Cancel,
            ) => {
                self.stage = S::Cancelling;
            }
            (S::Cancelling, C::End(failure)) => {
                (self.stage, self.failure) = (S::Cancelled, failure)
            }
            _ => return false,
        }
        true
    }
}

impl ClusterState {
    pub fn running_migrations(&self) -> impl Iterator<Item = (&String, &Migration)> {
        self.migrations.iter().filter(|(_, migration)| migration.is_running())
    }

    /// The history is limited, so an epoch that it lacks counts as an election.
    fn has_only_switched_over_since(&self, epoch: Epoch) -> bool {
        let later = self.changes.iter().filter(|change| change.epoch > epoch);
        let switchovers = later.filter(|change| change.kind == ChangeKind::Switchover).count();
        self.epoch().0.checked_sub(epoch.0) == Some(switchovers as u64)
    }
}
