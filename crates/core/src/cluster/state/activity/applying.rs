//! What the log stores about `howdah apply`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::settings_history::ChangeSettings;
use crate::cluster::{Audit, ClusterState, OperationError};
use crate::ids::{MemberName, WallTime};
use crate::provision::Objects;

/// The changes that an operator has confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    pub added: BTreeSet<MemberName>,
    /// How long the new members may take to become ready.
    pub wait_ms: u64,
    pub settings: Option<ChangeSettings>,
    /// The roles and databases. The passwords of the roles are stored as verifiers.
    pub objects: Objects,
    pub removed: BTreeSet<MemberName>,
    /// PostgreSQL is restarted where a parameter needs it.
    pub restart: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Join,
    /// The settings change in the same entry of the log with which this stage begins.
    Settings,
    Objects,
    Removal,
    Restart,
    /// The sequence with this id has begun.
    Restarting(u64),
    Extensions,
    Ended(Result<(), OperationError>),
}

impl Stage {
    /// The settings and the removals can need the new members. An extension can need a library that only a restart loads.
    pub const ORDER: [Self; 6] =
        [Self::Join, Self::Settings, Self::Objects, Self::Removal, Self::Restart, Self::Extensions];

    pub fn successor(&self) -> Self {
        let present = if matches!(self, Self::Restarting(_)) { &Self::Restart } else { self };
        let mut later = Self::ORDER.into_iter().skip_while(|stage| stage != present).skip(1);
        later.next().unwrap_or(Self::Ended(Ok(())))
    }

    /// The part of the roles and databases that this stage creates.
    pub fn part_of(&self, objects: &Objects) -> Objects {
        let mut part = objects.clone();
        if *self == Self::Extensions {
            part.roles.clear();
            part.databases.retain(|_, database| !database.extensions.is_empty());
            for database in part.databases.values_mut() {
                database.access = None;
                database.schemas.clear();
            }
        } else {
            part.databases.values_mut().for_each(|database| database.extensions.clear());
        }
        part
    }
}

/// A `howdah apply`. The state keeps this record after the end, without the changes, so that a client can read the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applying {
    /// The command that began it. Its id is that of the procedure.
    pub audit: Audit,
    pub changes: Changes,
    pub stage: Stage,
    /// When the stage began.
    pub progressed_at: WallTime,
}

impl ClusterState {
    /// The `howdah apply` that is in progress.
    pub fn running_apply(&self) -> Option<&Applying> {
        self.applying.as_ref().filter(|applying| !matches!(applying.stage, Stage::Ended(_)))
    }
}
