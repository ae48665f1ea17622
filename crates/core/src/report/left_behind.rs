//! What a change of leader loses although all WAL arrives, because the WAL does not contain it.

use serde::{Deserialize, Serialize};

use super::problem::{Problem, SlotProblem};
use super::{ClusterView, MemberStatus};
use crate::MemberName;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnloggedTables {
    pub count: u64,
    /// `DATABASE.SCHEMA.TABLE`
    pub example: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftBehind {
    /// No standby copies these logical slots.
    Slots(Vec<String>),
    /// This candidate has no usable copy of these slots.
    SlotsWith(MemberName, Vec<String>),
    Unlogged(UnloggedTables),
}

impl ClusterView<'_> {
    /// What is lost if one of these members takes over.
    pub fn left_behind<'n>(
        &self,
        candidates: impl IntoIterator<Item = &'n MemberName>,
    ) -> Vec<LeftBehind> {
        let Some(leader) = self.last_status_of_leader() else { return Vec::new() };
        let not_copied = Some(leader.logical_slots.clone()).filter(|slots| !slots.is_empty());
        let of_candidates = candidates.into_iter().filter_map(|name| {
            let slots = self.slots_missing_on(self.recent_status(name)?);
            (!slots.is_empty()).then(|| LeftBehind::SlotsWith(name.clone(), slots))
        });
        let unlogged = leader.unlogged.clone().map(LeftBehind::Unlogged);
        not_copied.map(LeftBehind::Slots).into_iter().chain(of_candidates).chain(unlogged).collect()
    }

    /// The problem of this member if it may become the leader, but could not continue a slot.
    pub fn missing_copy(&self) -> Option<Problem> {
        self.state
            .members
            .get(self.me)
            .filter(|it| !it.tags.nofailover && self.own.is_standby())?;
        let slot = self.slots_missing_on(self.own).into_iter().next()?;
        Some(Problem::Slot { slot, what: SlotProblem::NoCopy })
    }

    /// A member that does not report its copies is not known to have any.
    fn slots_missing_on(&self, standby: &MemberStatus) -> Vec<String> {
        let leader = self.last_status_of_leader().filter(|it| it.is_primary());
        let wanted = leader.and_then(|it| it.copied_slots.as_ref()).into_iter().flatten();
        let has = |slot: &String| standby.copied_slots.as_ref().is_some_and(|it| it.contains(slot));
        wanted.filter(|slot| !has(slot)).cloned().collect()
    }
}
