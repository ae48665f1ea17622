//! Texts about `howdah migrate`.

use crate::cluster::migration::{Migration, MigrationStage};

impl Migration {
    /// What the leader is doing.
    pub fn stage_text(&self) -> &'static str {
        match self.stage {
            MigrationStage::Preparing => "creating the database and its schema",
            MigrationStage::Resuming => "looking for changes at the source",
            MigrationStage::Replicating if self.is_compared => {
                "ready for `howdah migrate --finish`"
            }
            MigrationStage::Replicating => "copying and comparing the tables",
            MigrationStage::Finishing => "rehearsing the pause, and refreshing materialized views",
            MigrationStage::Pausing => "the source accepts no writes; copying the rest",
            MigrationStage::Reopening => "opening the source again",
            MigrationStage::Decided => "opening the database here",
            MigrationStage::Opened | MigrationStage::Cancelling => {
                "removing the subscription and its slot"
            }
            MigrationStage::Done => "finished",
            MigrationStage::Cancelled => "cancelled",
        }
    }
}
