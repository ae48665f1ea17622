//! Standby clusters, which follow a source that Howdah does not control (docs/protocol.md, "Standby clusters").
//!
//! Such a cluster has not chosen its first data yet, so it has no lease, no elections and no timelines in the log. The
//! member that holds the grant of the bootstrap is the standby leader.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::{Bootstrap, ClusterState};
use crate::ids::{MemberName, WallTime};
use crate::text::Diagnostic;

/// The setting `standby_cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyCluster {
    /// Empty if the source is an archive.
    pub hosts: Vec<SourceHost>,
    /// The standby leader's replication slot at the source.
    pub slot: Option<String>,
    /// The values of [`Self::PARAMETERS`].
    pub parameters: BTreeMap<String, String>,
}

impl StandbyCluster {
    /// The parameters of PostgreSQL that apply only until the promotion.
    pub const PARAMETERS: [&str; 3] =
        ["restore_command", "archive_cleanup_command", "recovery_min_apply_delay"];

    pub fn restore_command(&self) -> Option<&String> {
        self.parameters.get("restore_command")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceHost {
    pub host: String,
    pub port: u16,
}

/// What an operator accepts with a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Risk {
    Nothing,
    /// The loss of commits, but not a source that accepts writes.
    LostCommits,
    Anything,
}

/// An operator's request to promote the standby leader. It ends with the grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub accepts: Risk,
    pub by: String,
    /// Set when the standby leader has refused it.
    pub refusal: Option<StandbyRefusal>,
}

/// Why a standby cluster is not promoted, or refuses another command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyRefusal {
    NeedsPrimary,
    /// `howdah recover` needs a leader record.
    NeedsAdoption,
    NoStandbyLeader,
    NotRunning(MemberName),
    /// The standby leader has changed, or has taken too long.
    Interrupted,
    CannotExamine(Diagnostic),
    SourceRuns(SourceHost),
    SourceIsSilent(SourceHost),
    /// This host ran after the last WAL had arrived, and may have had more.
    SourceContinued(SourceHost),
    /// The standby leader cannot know whether that has happened, or has never streamed from the source.
    NotWatched,
    NotStoppedCleanly {
        last_commit: Option<WallTime>,
    },
    OnlyArchive,
    ArchiveHasMore,
    MemberIsAhead(MemberName),
}

impl ClusterState {
    pub fn is_standby_cluster(&self) -> bool {
        self.settings.standby_cluster.is_some()
    }

    /// Whether the members of this standby cluster get their WAL only from an archive.
    pub fn follows_archive(&self) -> bool {
        self.settings.standby_cluster.as_ref().is_some_and(|source| source.hosts.is_empty())
    }

    /// The member that gets the WAL from the source; `None` unless this is a standby cluster.
    pub fn standby_leader(&self) -> Option<&MemberName> {
        match &self.bootstrap {
            Bootstrap::Granted { member, .. } if self.is_standby_cluster() => Some(member),
            _ => None,
        }
    }

    /// The member from which the others stream: the leader, or the standby leader.
    pub fn first_upstream(&self) -> Option<&MemberName> {
        self.held().map(|record| &record.holder).or(self.standby_leader())
    }

    /// The promotion that the standby leader has neither completed nor refused.
    pub fn pending_promotion(&self) -> Option<&Promotion> {
        self.promotion.as_ref().filter(|promotion| promotion.refusal.is_none())
    }
}
