//! The replicated state, which is the same on all members.
//!
//! Snapshots contain it in serialized form, and log entries contain parts of it. A missing field gets its default,
//! and unknown fields are ignored, so that each version can read the data of the previous and the next one. The command
//! `howdah doctor` compares checksums of the serialized states. A new field must therefore be omitted while it has its
//! default (`skip_serializing_if`): otherwise, members of different versions would report different states.
//! `testkit::invariant` checks the invariants.

pub mod access_control;
pub mod activity;
pub mod backup;
pub mod fitness;
pub mod grace;
pub mod history;
pub mod lineage;
pub mod membership;
pub mod migration;
pub mod operation;
pub mod outcome;
pub mod record;
pub mod recovery;
pub mod settings;
pub mod settings_history;
pub mod sites;
pub mod standby_cluster;
pub mod support;
pub mod sync;
pub mod tags;
pub mod upgrade;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use access_control::{Audit, Token, TokenRole};
pub use fitness::Unfit;
pub use history::event::{Event, EventDetail, EventKind};
pub use lineage::{LogPosition, Timelines};
pub use operation::{AuditEnd, Operation, OperationError};
pub use outcome::{Ineligible, Outcome, Rejection};
pub use record::*;
pub use settings::*;
pub use tags::*;

use activity::applying::Applying;
use activity::requested::Requested;
use activity::schedule::Scheduled;
use activity::sequence::Sequence;
use backup::Backups;
use history::journal::Journal;
use membership::Membership;
use recovery::Recovery;
use settings_history::SettingsHistory;
use sync::{ElectionQuorum, Mode, Standby};
use upgrade::Upgrades;

use crate::ids::{ClusterId, Epoch, MemberName, NodeId, WallTime};
use crate::safety_rules::safety_rules;
use crate::timings::Timings;

/// The number of changes of leader that are kept.
pub const CHANGES_KEPT: usize = 200;
/// The number of events that are kept.
pub const EVENTS_KEPT: usize = 500;

/// Whether an election quorum is recorded. [`ClusterState::protection`] says what an election requires without one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncState {
    Async {
        since: Epoch,
        /// Number of the change that led to this state.
        #[serde(default)]
        generation: u64,
    },
    /// Unless an operator allows data loss, an election can close only with the votes that the record requires
    /// (rule S7).
    Sync(SyncRecord),
}

/// What an election requires so that no acknowledged commit is lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRecord {
    /// The epoch whose holder recorded the quorum. A later holder admits clients only after it has passed the
    /// visibility barrier and recorded its own quorum, or has made replication asynchronous.
    pub epoch: Epoch,
    /// Members that have every commit that was acknowledged under this quorum. The ballot of one of them is therefore
    /// sufficient. They are the holder that recorded the quorum, and the leaders since then, because no commit can be
    /// acknowledged under the quorum after a change of leader.
    #[serde(rename = "whole")]
    pub complete: BTreeSet<Standby>,
    /// Number of the change that led to this state. Each change contains the number of the change on which
    /// it is based.
    pub generation: u64,
    #[serde(rename = "pair")]
    pub elections: ElectionQuorum,
}

impl Default for SyncState {
    fn default() -> Self {
        SyncState::Async { since: Epoch(0), generation: 0 }
    }
}

impl SyncState {
    /// Number of the change that led to this state.
    pub fn generation(&self) -> u64 {
        match self {
            SyncState::Async { generation, .. } => *generation,
            SyncState::Sync(record) => record.generation,
        }
    }

    /// What an election requires; `None` if replication is asynchronous.
    pub fn record(&self) -> Option<&SyncRecord> {
        match self {
            SyncState::Async { .. } => None,
            SyncState::Sync(record) => Some(record),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// Identifies the Raft group.
    pub cluster_id: ClusterId,
    /// Name of the cluster.
    pub scope: String,
    /// The highest level that all members support. It decides which commands and formats are used, and
    /// never decreases.
    pub feature_level: u32,
    pub settings: Settings,
    #[serde(skip_serializing_if = "SettingsHistory::is_empty")]
    pub settings_history: SettingsHistory,
    /// If true, a member's own `pg_hba` lines replace the lines in `settings`. In a cluster that version 0.1.0 created,
    /// this is false: the own lines are added after the lines in `settings`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub own_hba_replaces: bool,
    pub secrets: Option<Secrets>,
    /// The members with PostgreSQL.
    pub members: BTreeMap<MemberName, MemberRecord>,
    #[serde(skip_serializing_if = "Membership::is_empty")]
    pub membership: Membership,
    /// How this Raft group has replaced an earlier one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The groups against which an operator has chosen this one, and when.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub overruled: BTreeMap<ClusterId, WallTime>,
    /// When a lease was last renewed, by the clock of its holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_renewal: Option<WallTime>,
    /// Raft nodes that were removed, or are being removed. Their ids are never used again.
    pub tombstones: BTreeSet<NodeId>,
    pub bootstrap: Bootstrap,
    /// In a standby cluster, the last request under the present grant of the bootstrap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotion: Option<standby_cluster::Promotion>,
    pub leader: Option<LeaderRecord>,
    pub election: Option<Election>,
    pub timelines: Timelines,
    pub sync: SyncState,
    /// The synchronous standbys have flushed the WAL up to here. Unlike their disks, the log does not forget this if a
    /// machine is restored from a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<LogPosition>,
    /// The last epoch that began with data of unknown origin, at an operator's request. Data from before it may differ
    /// from the cluster's at the same positions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_data_since: Option<Epoch>,
    pub switchover: Option<Switchover>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedule: Vec<Scheduled>,
    /// The sequence that is in progress, or else the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<Sequence>,
    /// The `howdah apply` that is in progress, or else the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applying: Option<Applying>,
    /// By the names of the databases.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub migrations: BTreeMap<String, migration::Migration>,
    #[serde(skip_serializing_if = "Backups::is_unused")]
    pub backups: Backups,
    #[serde(skip_serializing_if = "Upgrades::is_unused")]
    pub upgrades: Upgrades,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sites: Option<sites::Sites>,
    /// See [`Self::ignores_site_tag`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_site_tag: bool,
    /// The names whose certificates with the role viewer are refused.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked_viewers: BTreeSet<String>,
    pub transfer: Option<Transfer>,
    pub failover: Option<FailoverRequest>,
    /// Maintenance mode is requested. `LeaderRecord::paused` shows whether it is on.
    pub pause_wanted: bool,
    pub fenced: BTreeSet<MemberName>,
    /// Oldest first.
    pub changes: VecDeque<Change>,
    /// The last epoch that ended with [`ReleaseReason::CannotServe`](history::event::ReleaseReason::CannotServe), and the number
    /// in that reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub could_not_serve: Option<(Epoch, u32)>,
    #[serde(skip_serializing_if = "Requested::is_empty")]
    pub requested: Requested,
    pub tokens: BTreeMap<String, Token>,
    /// Oldest first.
    pub audits: VecDeque<Audit>,
    /// Oldest first.
    pub events: VecDeque<Event>,
    #[serde(skip_serializing_if = "Journal::is_empty")]
    pub journal: Journal,
}

impl ClusterState {
    /// Whether the cluster is new, and no standby has been synchronous yet. The first leader needs two changes of
    /// `SyncState` to admit clients, so a generation of up to 2 does not mean that a standby was lost.
    pub fn awaits_first_standby(&self) -> bool {
        self.epoch() == Epoch(1) && matches!(self.sync, SyncState::Async { generation: ..=2, .. })
    }

    /// The epoch of the leader record; zero before the first data exists.
    pub fn epoch(&self) -> Epoch {
        self.leader.as_ref().map(|record| record.epoch).unwrap_or_default()
    }

    /// The leader record, if its lease is held.
    pub fn held(&self) -> Option<&LeaderRecord> {
        self.leader.as_ref().filter(|record| record.state == LeaseState::Held)
    }

    /// The time limits that follow from the settings; `None` before the Raft group is founded. A longer `ttl` applies
    /// only when the holder has renewed its lease with it.
    pub fn timings(&self) -> Option<Timings> {
        if self.cluster_id == ClusterId(0) {
            return None;
        }
        let settings = &self.settings;
        let timings =
            |ttl_ms| Timings::for_profile(settings.profile, Duration::from_millis(ttl_ms)).ok();
        let of_lease = self.held().and_then(|record| timings(record.ttl_ms.min(settings.ttl_ms)));
        of_lease.or_else(|| timings(settings.ttl_ms))
    }

    /// Whether replication is synchronous, or is about to become so.
    pub fn may_be_synchronous(&self) -> bool {
        self.settings.synchronous_mode != Mode::Off || self.sync.record().is_some()
    }

    /// Whether maintenance mode is on.
    pub fn paused(&self) -> bool {
        self.leader.as_ref().is_some_and(|record| record.paused)
    }

    /// PostgreSQL's system identifier, once the cluster has data.
    pub fn system_identifier(&self) -> Option<u64> {
        match self.bootstrap {
            Bootstrap::Done { system_identifier } => Some(system_identifier),
            Bootstrap::Pending | Bootstrap::Granted { .. } => None,
        }
    }

    /// The leader that standbys may follow: its lease is held and its timeline is recorded.
    pub fn followable(&self) -> Option<&LeaderRecord> {
        self.held().filter(|record| {
            self.timelines.recorded_by(record.epoch).is_some() || !safety_rules().recorded_first
        })
    }

    /// Replication is synchronous, and the leader has not passed the visibility barrier yet. While this is true,
    /// clients are not admitted, and the election quorum does not change (rule S9).
    pub fn barrier_pending(&self) -> bool {
        self.sync.record().is_some_and(|sync| sync.epoch != self.epoch())
    }

    /// The previous leader, if the present epoch began with a switchover.
    pub fn switched_over_from(&self) -> Option<&MemberName> {
        let change = self.changes.back().filter(|change| change.kind == ChangeKind::Switchover);
        change.filter(|change| change.epoch == self.epoch())?.from.as_ref()
    }
}
