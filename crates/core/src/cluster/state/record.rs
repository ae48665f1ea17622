//! The parts of the replicated state: members, the leader record, elections and changes of leader.
//!
//! Only `apply` changes them. The serialized names are those of version 0.1.0.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::history::event::ChangeReason;
use crate::cluster::{Ineligible, LogPosition, Tags};
use crate::ids::{
    DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, NodeId, Nonce, Position, Timeline,
    WallTime,
};

/// A member as it announced itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRecord {
    pub node_id: NodeId,
    /// HOST:PORT of its gRPC services.
    pub control_address: String,
    /// HOST:PORT of its PostgreSQL.
    pub postgres_address: String,
    /// URL of its REST API.
    pub api_url: String,
    pub tags: Tags,
    pub postgres_major: u32,
    /// The highest feature level that its version of Howdah supports.
    pub feature_level: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Hash)]
pub enum LeaseState {
    /// The holder may renew the lease, and act until its deadline.
    Held,
    /// The holder gave the lease back. Its PostgreSQL was proven to be stopped or in recovery.
    #[default]
    Released,
    /// An election was opened, which has ended the epoch.
    Revoked,
}

/// The leader record. Every change is a compare-and-set, except that of `paused` while the lease is not held.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderRecord {
    /// The member whose PostgreSQL is the primary, or is about to be promoted.
    pub holder: MemberName,
    /// The lease is valid only for this incarnation of the holder's guard.
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub ttl_ms: u64,
    /// Renewals in this epoch.
    pub renewals: u64,
    /// The renewal that was applied last.
    pub nonce: Nonce,
    /// The last known WAL position of the primary, usually from its last renewal.
    pub wal_lsn: Lsn,
    /// Maintenance mode is in force.
    pub paused: bool,
    pub state: LeaseState,
    /// An operator ended the epoch: renewals are rejected.
    pub evicted: bool,
    /// The timeline that the holder's promotion must start.
    pub reserved: Timeline,
    /// A new node has taken the holder's name in this epoch. The former one may be on another machine, where its
    /// PostgreSQL is still running.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub node_replaced: bool,
    /// If this is set, an election can open before the lease has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub support: Option<crate::cluster::support::Support>,
    /// If this is set, the lease can outlast its `ttl` while the log is slow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace: Option<super::grace::GraceGuards>,
}

/// Why an election was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpenReason {
    /// No renewal was applied for one ttl.
    LeaseRanOut,
    Released,
    /// The new leader has never renewed its lease, and its time limit for the first renewal has expired.
    GrantUnused,
    Operator,
    /// Enough supporters have received no beat for `failover_after`.
    SupportWithdrawn,
    /// Enough supporters have withdrawn, and one or more with `Withdraw::has_ended`.
    LeaderEnded,
}

/// A vote: the member promises not to acknowledge WAL of older epochs, and states its WAL position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ballot {
    /// If the member wins, the lease is valid for this incarnation of its guard.
    pub incarnation: Incarnation,
    pub data_id: DataId,
    /// End of the valid WAL on its disk, without WAL that was written after a promotion by hand.
    pub position: Position,
    /// Earlier timelines of its data, as far as the log does not contain them; see `Timelines::new_part`.
    pub history: Vec<HistoryEntry>,
    /// Why the member cannot lead, according to its own checks.
    #[serde(rename = "barred")]
    pub ineligible: Option<Ineligible>,
    /// The member released its last lease because of a failure, such as a crash of PostgreSQL. The ballot
    /// wins only if no other member can win.
    #[serde(rename = "bar_only")] // tools/wording: alias
    pub non_electable: bool,
    /// The member's `failover_priority`.
    pub priority: i32,
    /// The data is not known to descend from the cluster's data, so its position proves nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unknown_origin: bool,
    /// The member has not had all of a leader's WAL since its agent started. Its machine may have been restored from a
    /// snapshot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restarted: bool,
    /// The member sorts text differently than the indexes assume. The ballot wins only if no other can.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub other_collation: bool,
    /// The member lacks an extension that a database uses. The ballot wins only if no other can.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_extension: bool,
    /// Any other reason why the member is not fit to lead. The ballot wins only if no other can, or if an operator has named
    /// the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfit: Option<crate::cluster::Unfit>,
    /// The member has no copy of a permanent logical slot. Among equals, it comes last.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_slot: bool,
    /// A volume of the member is nearly full. Among equals, it comes last, whatever its priority.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_room: bool,
    /// After a promotion by hand: the end of the WAL that `position` leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_to: Option<Lsn>,
    /// How much the member must replay before it can be promoted; see [`backlog_steps`](crate::cluster::rules::election::eligibility::backlog_steps).
    #[serde(skip_serializing_if = "is_zero")]
    pub backlog: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Ballot {
    /// Whether the ballot wins only if no other can.
    pub fn is_last_resort(&self) -> bool {
        self.non_electable || self.unfitness().is_some()
    }
}

/// An open election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The winner's epoch.
    pub epoch: Epoch,
    pub reason: OpenReason,
    pub opened_by: MemberName,
    /// The leader of the previous epoch.
    pub former: Option<MemberName>,
    /// The former leader's last known position, from which the allowed lag is measured.
    pub wal_lsn: Lsn,
    /// The candidate that an operator has named. It wins only if no other eligible member has more WAL.
    pub preferred: Option<MemberName>,
    /// An operator accepts the loss of commits: neither the election quorum nor the limit for the lag applies.
    pub allow_data_loss: bool,
    /// An operator has requested a failover while the election was open.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_requested: bool,
    /// `synchronous_mode` was on before a change of the settings during this election.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_synchronous: bool,
    pub ballots: BTreeMap<MemberName, Ballot>,
    /// The time at which the election was opened, by the clock of `opened_by`; for display only.
    pub opened_at: WallTime,
}

/// A requested switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    pub from: MemberName,
    /// The request is void in any other epoch.
    pub epoch: Epoch,
    pub to: MemberName,
}

/// A transferred lease that the target has not renewed yet. Until then, the source may reclaim it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub from: MemberName,
    /// The incarnation of the source's guard.
    pub incarnation: Incarnation,
    /// The target's epoch.
    pub epoch: Epoch,
}

/// An operator's request for a failover, until an election takes it into account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRequest {
    /// The epoch that is to end.
    pub epoch: Epoch,
    pub candidate: Option<MemberName>,
    pub allow_data_loss: bool,
    /// The operator guarantees that the holder's PostgreSQL is stopped (maintenance mode only).
    #[serde(default)]
    pub holder_is_stopped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The first leader, which started the cluster.
    Bootstrap,
    /// The leader won an election.
    Election,
    /// The previous leader handed over.
    Switchover,
    /// The source of a switchover reclaimed the lease, because the new leader had not renewed it.
    #[serde(rename = "TakeBack")]
    Reclaim,
    /// The leader restored a backup.
    Restore,
    /// The cluster changed to another major version of PostgreSQL.
    Upgrade,
    /// It returned to the data from before the upgrade.
    UpgradeUndo,
}

impl std::fmt::Display for ChangeKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ChangeKind::Bootstrap => "bootstrap",
            ChangeKind::Election => "election",
            ChangeKind::Switchover => "switchover",
            ChangeKind::Reclaim => "take-back",
            ChangeKind::Restore => "restore",
            ChangeKind::Upgrade => "upgrade",
            ChangeKind::UpgradeUndo => "upgrade-undo",
        })
    }
}

/// The evaluation of one ballot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub member: MemberName,
    /// The position that its ballot states.
    pub position: Position,
    /// `position` in terms of the recorded timelines; `None` if the data is unrelated.
    pub reach: Option<LogPosition>,
    /// `None` if the member was eligible.
    pub ineligible: Option<Ineligible>,
    pub priority: i32,
    pub chosen: bool,
}

/// A change of leader, kept for the history. From it, members also learn which epochs they were granted, and which
/// position they stated in their ballots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The new epoch.
    pub epoch: Epoch,
    pub kind: ChangeKind,
    pub from: Option<MemberName>,
    pub to: MemberName,
    /// The proposer's clock, for display only.
    pub at: WallTime,
    pub reason: ChangeReason,
    pub verdicts: Vec<Verdict>,
    /// The position that the winner had to reach.
    #[serde(rename = "bar")]
    pub required_position: Option<LogPosition>,
    /// How long the proposer waited for ballots.
    pub waited_ms: u64,
    /// Members without a ballot.
    #[serde(rename = "not_heard")]
    pub missing: Vec<MemberName>,
    /// The recorded timeline and its fork point.
    pub timeline: Option<(Timeline, Lsn)>,
    /// The predecessor's last reported position. WAL between the fork point and this position
    /// may be lost.
    pub former_wal_lsn: Lsn,
    pub allow_data_loss: bool,
    /// `synchronous_mode` was on, and no operator allowed data loss: no acknowledged commit is lost.
    #[serde(default)]
    pub synchronous: bool,
    /// The supporters whose withdrawals opened the election.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<MemberName>,
}

/// How the cluster gets its first data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bootstrap {
    #[default]
    Pending,
    /// One member creates the data, or contributes its own.
    Granted { attempt: u64, member: MemberName, incarnation: Incarnation },
    /// The cluster has data. Only a major upgrade changes the identifier.
    Done { system_identifier: u64 },
}

impl Bootstrap {
    /// The attempt that is in progress.
    pub fn attempt(&self) -> Option<u64> {
        match self {
            Self::Granted { attempt, .. } => Some(*attempt),
            Self::Pending | Self::Done { .. } => None,
        }
    }
}

/// Passwords that all members share. They are stored in the log and never shown.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    pub replication: String,
    pub rewind: String,
    /// Increases with each replacement.
    #[serde(default)]
    pub version: u64,
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secrets(hidden)")
    }
}
