//! The part of a member's status that decisions use. [`super::election::eligibility`] judges a candidate by it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::election::eligibility::backlog_steps;
use crate::cluster::sync::Standby;
use crate::ids::{DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, Position};
use crate::timings::Timings;

/// The last status of another member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    /// Time since it was received.
    pub age: Duration,
    /// The incarnation of its guard.
    pub incarnation: Incarnation,
    /// `None` if the member has not read its data directory yet.
    pub data: Option<PeerData>,
    /// PostgreSQL accepts connections.
    pub running: bool,
    pub in_recovery: bool,
    /// The epoch of the leader from which it streams, directly or through other standbys.
    pub streaming_epoch: Epoch,
    /// The end of its WAL.
    pub position: Position,
    /// How far its running server has replayed this WAL.
    pub replayed: Option<Lsn>,
    pub data_id: DataId,
    /// It can lead, as far as the member itself can determine.
    pub eligible: bool,
    pub admits_clients: bool,
    /// It has completed a checkpoint since its promotion.
    pub checkpointed: bool,
    pub stopping: bool,
    /// On a primary: the oldest WAL that it still has.
    pub oldest_wal: Option<Lsn>,
    /// On a primary: how long its commits have been waiting, because too few standbys stream.
    pub commits_waited: Duration,
    /// Until the cluster has its first data: the newest timelines from which the timeline of `position` descends.
    pub history: Vec<HistoryEntry>,
    /// Until the cluster has its first data: the last server that used the data was not in recovery.
    pub was_writable: bool,
    pub facts: PeerFacts,
}

/// The part of a member's status that decisions use, and that reaches the other members as JSON without further code. A
/// fact that the sender's version does not know has its default value, so that must lead to the cautious decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerFacts {
    /// Until the cluster has its first data: the inspection of the data began after this attempt was granted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inspected_in: Option<u64>,
    /// Set if the member expects to cast a ballot with which it can win: the newest epoch that it knows, including that
    /// of an open election.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub candidacy: Option<Epoch>,
    /// A candidate may fetch its WAL before it has voted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub offers_wal: bool,
    /// It has added fetched WAL since it voted in the open election, and will vote again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replaces_ballot: bool,
    /// How often it has failed to fetch WAL in the open election.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_fetches: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_answer: Option<ArchiveAnswer>,
    /// See `Ballot::lacks_slot`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_slot: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
    /// See `Replay::Blocked`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replay_blocked: bool,
    /// The member is getting its data, and will soon be able to pass it on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gets_data: bool,
    /// In a standby cluster: it gets WAL, from the source or through the standby leader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gets_wal_of_source: bool,
    /// In a standby cluster: see `LocalView::cannot_start`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_start: bool,
    /// With sites: see `LocalView::has_caught_up`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_caught_up: bool,
    /// It is the keeper, and is stopping its server or checking its old data for an undo.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prepares_undo: bool,
    /// Its server runs, but its last check has failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_serve: bool,
    /// The leader cannot serve, and this standby has just passed the same check.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub would_serve: bool,
    /// It has replayed its WAL, and has been trying in vain to stream from the leader of this epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cannot_connect: Option<Epoch>,
    /// Its data is missing or has diverged, and a rewind or a copy is due or running.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_being_repaired: bool,
    /// It leads, and its PostgreSQL has recently crashed, hung or stopped its clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_just_failed: bool,
    /// Its checks fail, but open sessions still commit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub still_commits: bool,
    /// See `ServerStatus::lacks_room`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_room: bool,
}

impl PeerView {
    /// Whether the status is recent enough for most decisions.
    pub fn is_recent(&self, timings: &Timings) -> bool {
        self.age <= timings.status_recent
    }

    /// The status with the position that the leader knows to be flushed. The member's own report can be older than the
    /// leader's, and would then make it seem behind, by a whole segment after a WAL switch.
    #[must_use]
    pub fn with_flushed(mut self, flushed: Option<Lsn>) -> Self {
        self.position.lsn = self.position.lsn.max(flushed.unwrap_or_default());
        self
    }

    /// The WAL that this standby has received, but not replayed.
    pub fn backlog_bytes(&self) -> u64 {
        match self.replayed {
            Some(replayed) if self.in_recovery => self.position.lsn.bytes_since(replayed),
            _ => 0,
        }
    }

    /// Whether its replay would delay its promotion, or its connection to a new leader.
    pub fn has_backlog(&self) -> bool {
        backlog_steps(self.backlog_bytes(), self.facts.is_replay_blocked) > 0
    }

    /// The identity with which it connects to the leader.
    pub fn standby(&self, member: &MemberName) -> Standby {
        Standby { member: member.clone(), data_id: self.data_id }
    }
}

/// How far a standby is with a restart. Standbys that need one for the same reason take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    Due,
    Begun,
}

/// The contents of another member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerData {
    Empty,
    /// Data with this system identifier.
    Cluster(u64),
    Unusable,
}

/// What has become of a candidate's question to the archive in the open election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveAnswer {
    Failed,
    /// An attempt has failed, and another one is running.
    Retrying,
    /// The candidate has all WAL of the archive.
    Exhausted,
}
