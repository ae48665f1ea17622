//! Events of a member's PostgreSQL.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::history::incident::Incident;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{ClusterState, EventDetail};
use crate::ids::{MemberName, WallTime};

/// Records an event of a member's PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordIncident {
    pub member: MemberName,
    pub incident: Incident,
    /// When it happened.
    pub at: WallTime,
}

impl Apply for RecordIncident {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { member, incident, at } = self;
        if !state.members.contains_key(&member) {
            return Err(Rejection::UnknownMember(member));
        }
        entry.record(state, at, &member, EventDetail::Incident(incident.clipped()));
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}
