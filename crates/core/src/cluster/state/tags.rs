//! A member's tags.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::MemberName;

/// Tags that Howdah sets, or that it reads although they have no field.
const LEAVING: &str = "leaving";
pub const ZONE: &str = "zone";
pub const NODE: &str = "node";
const DELAYED: &str = "delayed_replay";

/// Tags of a member, with Patroni's names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tags {
    pub nofailover: bool,
    pub noloadbalance: bool,
    pub clonefrom: bool,
    pub nosync: bool,
    /// Standbys with a higher value are preferred as synchronous standbys; 0 is the same as `nosync`.
    pub sync_priority: u32,
    /// Among candidates with the same WAL, the one with the highest value wins, unless an operator has named one.
    pub failover_priority: i32,
    pub other: BTreeMap<String, String>,
}

impl Default for Tags {
    fn default() -> Self {
        Self {
            nofailover: false,
            noloadbalance: false,
            clonefrom: false,
            nosync: false,
            sync_priority: 1,
            failover_priority: 1,
            other: BTreeMap::new(),
        }
    }
}

impl Tags {
    pub fn zone(&self) -> Option<&str> {
        self.other.get(ZONE).map(String::as_str)
    }

    /// The tags of a member that is being removed. It can still win an election, because it may have the only copy of a
    /// commit.
    #[must_use]
    pub fn leaving(mut self) -> Self {
        self.other.insert(LEAVING.to_owned(), "true".to_owned());
        Self { nosync: true, noloadbalance: true, clonefrom: false, failover_priority: 0, ..self }
    }
}

/// These tags are in `other`, so that version 0.1.0 stores the same record.
impl Tags {
    pub fn replicatefrom(&self) -> Option<MemberName> {
        if self.nostream() {
            return None;
        }
        let name = self.other.get("replicatefrom")?;
        (!name.is_empty()).then(|| name.as_str().into())
    }

    pub fn nostream(&self) -> bool {
        self.other.get("nostream").is_some_and(|value| value == "true")
    }

    /// The standby has a `recovery_min_apply_delay`.
    pub fn is_delayed(&self) -> bool {
        self.other.get(DELAYED).is_some_and(|value| value == "true")
    }

    /// The tags of a standby whose data is old on purpose. It neither leads, nor acknowledges commits, nor serves readers
    /// or other members.
    #[must_use]
    pub fn delayed(mut self) -> Self {
        self.other.insert(DELAYED.to_owned(), "true".to_owned());
        Self { nofailover: true, nosync: true, noloadbalance: true, clonefrom: false, ..self }
    }
}
