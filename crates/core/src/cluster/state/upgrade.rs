//! Upgrades of PostgreSQL to another major version: their part of the replicated state (docs/protocol.md, "Major upgrades").
//!
//! `pg_upgrade` creates a new system identifier and begins again with timeline 1. Positions in the data of two systems
//! therefore cannot be compared.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::backup::Archive;
use crate::cluster::{ClusterState, Tags, Timelines};
use crate::ids::{ClusterId, DataId, Lsn, MemberName, Position, Timeline, WallTime};
use crate::text::Diagnostic;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upgrades {
    /// How many attempts have begun, to upgrade or to undo. It is also the id of the last one.
    pub begun: u64,
    /// The attempt to upgrade that is in progress. It ends with the lease under which it has begun.
    pub attempt: Option<Attempt>,
    /// The last attempt that has succeeded.
    pub last: Option<Upgraded>,
    /// Set while `last` is being undone, which fences all members. It contains the members that were fenced before, and that
    /// stay fenced afterwards.
    pub undoing: Option<BTreeSet<MemberName>>,
    /// The system identifiers that the cluster's data has had in other versions.
    pub retired: BTreeSet<u64>,
}

/// What an operator has requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradePlan {
    /// The two major versions.
    pub from: u32,
    pub to: u32,
    /// The standby that keeps the data of the old version.
    pub keeper: Option<MemberName>,
    pub max_pause_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub id: u64,
    pub epoch: crate::ids::Epoch,
    pub plan: UpgradePlan,
    /// At least this many standbys must link their files.
    pub needed: usize,
    pub bundle: Option<Bundle>,
    /// The id of the data from which each member has built the new data; `None` if it cannot build it.
    pub answers: BTreeMap<MemberName, Option<DataId>>,
}

/// The result of `pg_upgrade`, from which each member builds the new data with its own files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The start of the leader's shutdown checkpoint.
    pub checkpoint: Position,
    /// The end of the old WAL.
    pub old_end: Lsn,
    pub system_identifier: u64,
    /// The end of the new WAL, on [`FIRST_TIMELINE`].
    pub new_end: Lsn,
    /// The SHA-256 hash of the file, in Base64.
    pub hash: String,
}

pub const FIRST_TIMELINE: Timeline = Timeline(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgraded {
    pub id: u64,
    pub plan: UpgradePlan,
    pub at: WallTime,
    pub bundle: Bundle,
    /// The members that have built the new data, including the keeper. Their data keeps its id.
    pub ready: BTreeMap<MemberName, DataId>,
    pub previous: Previous,
    pub way_back: WayBack,
    /// A leader has collected the statistics for the planner.
    pub is_analyzed: bool,
}

/// What the state has said about the data before an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Previous {
    pub system_identifier: u64,
    pub timelines: Timelines,
    /// See [`ClusterState::archive_group`].
    pub archive_group: ClusterId,
    pub archive: Option<Archive>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_archive: Option<Archive>,
    /// See [`Backups::foreign_timeline`](crate::cluster::backup::Backups::foreign_timeline).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub foreign_timeline: Option<Timeline>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WayBack {
    /// The keeper has the old data.
    Open,
    Closed,
    /// The upgrade was undone.
    Taken,
}

/// Why an attempt has ended without an effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeFailure {
    /// A step of the leader, or in an undo of the keeper, has failed.
    Failed(Diagnostic),
    TooSlow {
        limit_ms: u64,
    },
    /// These members have not built the new data, and the others are too few.
    NotReady(Vec<MemberName>),
    /// The leader's PostgreSQL or its agent has ended, or must end.
    Interrupted,
    LeaseEnded,
    KeeperSilent(MemberName),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeEvent {
    Requested(UpgradePlan),
    Converted { end: Lsn },
    Ready { is_keeper: bool },
    Declined(Diagnostic),
    Cancelled { id: u64, cause: UpgradeFailure },
    Completed { from: u32, to: u32 },
    Analyzed,
    Finished { from: u32 },
    UndoRequested { to: u32 },
    UndoCancelled { id: u64, cause: UpgradeFailure },
    Undone { to: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeConflict {
    /// An upgrade is in progress, or is being undone.
    Running,
    /// The proposer saw another attempt, or another step of it.
    Outdated,
    /// A keeper still has the data from before the last upgrade.
    WayBackOpen,
    NoWayBack,
    NotReady,
}

impl Upgrades {
    pub fn is_unused(&self) -> bool {
        self.begun == 0
    }

    pub fn is_running(&self) -> bool {
        self.attempt.is_some() || self.undoing.is_some()
    }

    /// The last upgrade, unless it was undone.
    pub fn in_force(&self) -> Option<&Upgraded> {
        self.last.as_ref().filter(|last| last.way_back != WayBack::Taken)
    }

    /// The upgrade that can be undone, and its keeper.
    pub fn way_back(&self) -> Option<(&Upgraded, &MemberName)> {
        let last = self.last.as_ref().filter(|last| last.way_back == WayBack::Open)?;
        Some((last, last.plan.keeper.as_ref()?))
    }

    /// Whether `member` may still need the new data that it has built in the attempt `id`. A state that does not know
    /// the attempt is outdated, and proves nothing.
    pub fn needs_new_data(&self, member: &MemberName, id: u64) -> bool {
        id > self.begun
            || self.attempt.as_ref().is_some_and(|attempt| attempt.id == id)
            || self.in_force().is_some_and(|last| last.id == id && last.ready.contains_key(member))
    }

    /// Whether the keeper of the attempt `id` may still need the old data.
    pub fn needs_old_data(&self, id: u64) -> bool {
        id > self.begun
            || self.attempt.as_ref().is_some_and(|attempt| attempt.id == id)
            || self
                .last
                .as_ref()
                .is_some_and(|last| last.id == id && last.way_back != WayBack::Closed)
    }
}

impl UpgradePlan {
    /// A tenth of the permitted pause is left to start the old version again.
    pub fn time_for_work(max_pause: std::time::Duration) -> std::time::Duration {
        max_pause / 10 * 9
    }
}

impl Attempt {
    /// The id of the data from which this member has built the new data.
    pub fn data_of(&self, member: &MemberName) -> Option<DataId> {
        self.answers.get(member).copied().flatten()
    }

    pub fn is_keeper(&self, member: &MemberName) -> bool {
        self.plan.keeper.as_ref() == Some(member)
    }
}

impl Tags {
    /// Whether a standby with these tags has the leader's shutdown checkpoint in time.
    pub fn permit_linking(&self) -> bool {
        !self.is_delayed() && !self.nostream()
    }
}

impl ClusterState {
    /// The major version of the cluster's data; `None` before the first leader.
    pub fn postgres_major(&self) -> Option<u32> {
        match &self.upgrades.last {
            Some(last) if last.way_back == WayBack::Taken => Some(last.plan.from),
            Some(last) => Some(last.plan.to),
            None => Some(self.members.get(&self.leader.as_ref()?.holder)?.postgres_major),
        }
    }

    /// Whether all members are fenced, because other data is about to replace the cluster's.
    pub fn awaits_other_data(&self) -> bool {
        self.backups.restoring.is_some() || self.upgrades.undoing.is_some()
    }

    /// The standbys that can link their files, if `keeper` does not.
    pub fn linking_standbys<'a>(
        &'a self,
        keeper: Option<&'a MemberName>,
    ) -> impl Iterator<Item = &'a MemberName> + Clone {
        let leader = self.leader.as_ref().map(|record| &record.holder);
        let able = self.members.iter().filter(|(_, member)| member.tags.permit_linking());
        able.map(|(name, _)| name).filter(move |name| ![leader, keeper].contains(&Some(name)))
    }

    /// Whether enough members have built the new data.
    pub fn is_ready_for(&self, attempt: &Attempt) -> bool {
        self.has_enough_for(attempt, |name| attempt.data_of(name).is_some())
    }

    /// Whether the members that meet the condition include the leader, the keeper, and enough other standbys.
    pub(crate) fn has_enough_for(
        &self,
        attempt: &Attempt,
        counts: impl Fn(&MemberName) -> bool,
    ) -> bool {
        let leader = self.held().map(|record| &record.holder);
        let keeper = attempt.plan.keeper.as_ref();
        leader.into_iter().chain(keeper).all(|name| self.members.contains_key(name) && counts(name))
            && self
                .linking_standbys(keeper)
                .filter(|name| self.is_at_leaders_site(name) && counts(name))
                .count()
                >= attempt.needed
    }
}
