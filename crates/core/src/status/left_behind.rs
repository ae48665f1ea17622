//! What a change of leader loses although all WAL arrives, because the WAL does not contain it.

use serde::{Deserialize, Serialize};

use super::problem::SlotProblem;
use super::{ClusterView, MemberStatus, Problem};
use crate::cluster::settings::PermanentSlot;
use crate::ids::MemberName;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnloggedTables {
    pub count: u64,
    /// `DATABASE.SCHEMA.TABLE`
    pub example: String,
    /// With their indexes.
    #[serde(default)]
    pub megabytes: u64,
}

impl UnloggedTables {
    /// An estimate of the time for which a switchover copies them.
    pub fn copy_seconds(megabytes: u64) -> u64 {
        const MEGABYTES_PER_SECOND: u64 = 100;
        megabytes / MEGABYTES_PER_SECOND
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftBehind {
    /// No standby copies these logical slots.
    Slots(Vec<String>),
    /// This candidate has no usable copy of these logical slots.
    SlotsWith(MemberName, Vec<String>),
    /// This candidate does not retain all WAL that the consumers of these physical slots need.
    WalWith(MemberName, Vec<String>),
    /// This candidate is too old to report its copies.
    UnknownWith(MemberName),
    /// Members of the previous release do not carry them.
    Unlogged(UnloggedTables),
    /// Nothing is lost, but their copy prolongs the pause by a second or more.
    LargeUnlogged(UnloggedTables),
}

impl ClusterView<'_> {
    /// What is lost if one of these members takes over.
    pub fn left_behind<'n>(
        &self,
        candidates: impl IntoIterator<Item = &'n MemberName>,
    ) -> Vec<LeftBehind> {
        let Some(leader) = self.last_status_of_leader() else { return Vec::new() };
        let not_copied = Some(leader.facts.logical_slots.clone()).filter(|slots| !slots.is_empty());
        let of_candidates = candidates
            .into_iter()
            .filter_map(|name| Some(self.missing_on(name, self.recent_status(name)?)))
            .flatten();
        let unlogged = match self.state.feature_level >= crate::level::V0_7_0 {
            true => self.large_unlogged_tables().cloned().map(LeftBehind::LargeUnlogged),
            false => leader.facts.unlogged.clone().map(LeftBehind::Unlogged),
        };
        not_copied.map(LeftBehind::Slots).into_iter().chain(of_candidates).chain(unlogged).collect()
    }

    /// The leader's unlogged tables, if a switchover would need a second or more to copy them.
    pub fn large_unlogged_tables(&self) -> Option<&UnloggedTables> {
        let tables = self.last_status_of_leader()?.facts.unlogged.as_ref();
        tables.filter(|tables| UnloggedTables::copy_seconds(tables.megabytes) > 0)
    }

    /// The problem of this member if it may become the leader, but could not continue a slot.
    pub fn missing_copy(&self) -> Option<Problem> {
        self.state
            .members
            .get(self.me)
            .filter(|member| !member.tags.nofailover && self.own.is_standby())?;
        let (slots, what) = match self.missing_on(self.me, self.own).into_iter().next()? {
            LeftBehind::SlotsWith(_, slots) => (slots, SlotProblem::NoCopy),
            LeftBehind::WalWith(_, slots) => (slots, SlotProblem::CopyBeginsLate),
            _ => return None,
        };
        Some(Problem::Slot { slot: slots.into_iter().next()?, what })
    }

    fn missing_on(&self, name: &MemberName, standby: &MemberStatus) -> Vec<LeftBehind> {
        let leader = self.last_status_of_leader().filter(|status| status.is_primary());
        let Some(wanted) = leader
            .and_then(|status| status.facts.copied_slots.as_ref())
            .filter(|slots| !slots.is_empty())
        else {
            return Vec::new();
        };
        let Some(copies) = &standby.facts.copied_slots else {
            return vec![LeftBehind::UnknownWith(name.clone())];
        };
        let is_physical =
            |slot: &String| self.state.settings.slots.get(slot) == Some(&PermanentSlot::Physical);
        let (physical, logical): (Vec<_>, Vec<_>) =
            wanted.difference(copies).cloned().partition(is_physical);
        let logical = (!logical.is_empty()).then(|| LeftBehind::SlotsWith(name.clone(), logical));
        let physical = (!physical.is_empty()).then(|| LeftBehind::WalWith(name.clone(), physical));
        logical.into_iter().chain(physical).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cluster::{ClusterState, LeaderRecord, LeaseState};
    use crate::ids::BootInstant;
    use crate::status::RaftStatus;

    #[test]
    fn a_missing_copy_is_distinguished_from_an_unknown_one() {
        let (me, other): (MemberName, MemberName) = ("n1".into(), "n2".into());
        let record =
            LeaderRecord { holder: me.clone(), state: LeaseState::Held, ..LeaderRecord::default() };
        let mut state = ClusterState { leader: Some(record), ..ClusterState::default() };
        state.settings.slots.insert("backup".into(), PermanentSlot::Physical);
        let with = |slots: Option<&[&str]>| MemberStatus {
            running: true,
            facts: crate::status::MemberFacts {
                copied_slots: slots.map(|names| names.iter().map(ToString::to_string).collect()),
                ..Default::default()
            },
            ..MemberStatus::default()
        };
        let (own, peers, raft) =
            (with(Some(&["backup", "cdc"])), BTreeMap::new(), RaftStatus::default());
        let view = ClusterView {
            state: &state,
            me: &me,
            own: &own,
            peers: &peers,
            raft: &raft,
            now: BootInstant::default(),
        };
        for (copies, expected) in [
            (Some(&["backup", "cdc"][..]), None),
            (Some(&["backup"]), Some(LeftBehind::SlotsWith(other.clone(), vec!["cdc".into()]))),
            (Some(&["cdc"]), Some(LeftBehind::WalWith(other.clone(), vec!["backup".into()]))),
            (None, Some(LeftBehind::UnknownWith(other.clone()))),
        ] {
            assert_eq!(view.missing_on(&other, &with(copies)), Vec::from_iter(expected));
        }
    }
}
