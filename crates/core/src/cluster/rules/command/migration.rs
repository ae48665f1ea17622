//! The steps of `howdah migrate`.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::ClusterState;
use crate::cluster::migration::{Migration, MigrationChange};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::{Entry, held_record};
use crate::ids::{Epoch, WallTime};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceMigration {
    pub database: String,
    /// That of the leader that has done the work.
    pub epoch: Epoch,
    /// The step that the proposer saw; 0 if the database has no record.
    pub seen: u32,
    pub change: MigrationChange,
    pub at: WallTime,
}

impl Apply for AdvanceMigration {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        matches!(self.change, MigrationChange::Begin { .. }).then_some(ActivityRequest::Migrate)
    }

    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Self { database, epoch, seen, change, at } = self;
        held_record(state, epoch)?;
        let known = state.migrations.get(&database).cloned();
        if known.as_ref().map_or(0, |migration| migration.step) != seen {
            return Err(Rejection::MigrationChanged);
        }
        let migration = match (change, known) {
            (MigrationChange::Begin { .. }, Some(known)) if known.is_running() => {
                return Err(Rejection::Migrating(database));
            }
            (MigrationChange::Begin { id, excluded_extensions, excluded_objects }, _) => {
                Migration {
                    id,
                    step: seen.saturating_add(1),
                    excluded_extensions,
                    excluded_objects,
                    ..Migration::default()
                }
            }
            (change, Some(mut migration)) => {
                if !migration.advance(change, state, at) {
                    return Err(Rejection::MigrationChanged);
                }
                migration
            }
            (_, None) => return Err(Rejection::MigrationChanged),
        };
        state.migrations.insert(database, migration);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}
