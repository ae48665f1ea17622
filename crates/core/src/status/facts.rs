//! The facts that a member publishes about itself for operators. They reach the other members and the command line as JSON,
//! without further code.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Clients, Delay, KnownProxies, LongWork, OwnSettings, UnloggedTables};
use crate::ids::{Epoch, Lsn, MemberName, WallTime};
use crate::text::Diagnostic;

/// Every viewer can read these facts, so they must contain no secrets. A fact that the sender's version does not know has
/// its default value. Facts on which decisions depend are in [`PeerFacts`](crate::cluster::rules::peer::PeerFacts).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberFacts {
    pub agent: Option<AgentFacts>,
    /// The version of the cluster-wide settings that is in force.
    pub settings_version: u64,
    /// PostgreSQL presents the member's certificate, which the cluster's CA has issued.
    pub uses_member_certificate: bool,
    pub load: Load,
    /// The time of the last commit in its WAL. It is determined only while the member has no majority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_commit: Option<WallTime>,
    /// The first logical slots that would stay on this member in a change of leader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logical_slots: Vec<String>,
    /// On a primary, the slots of other programs that standbys can copy; on a standby, its usable copies. `None` if this is
    /// unknown.
    pub copied_slots: Option<BTreeSet<String>>,
    /// Only on a primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlogged: Option<UnloggedTables>,
    /// On a primary: how long its last checkpoint needed to flush the files to disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint_sync_ms: Option<u64>,
    /// The memory of its machine or container, as long as `shared_buffers` has PostgreSQL's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub untuned_memory_mb: Option<u64>,
    /// Whether data checksums are on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_checksums: Option<bool>,
    /// On a primary, the standbys that are behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delays: Option<BTreeMap<MemberName, Delay>>,
    /// Only on a primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients: Option<Clients>,
    /// The oldest few.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub long_work: Vec<LongWork>,
    #[serde(skip_serializing_if = "KnownProxies::is_empty")]
    pub proxies: KnownProxies,
    /// On a primary, the first databases whose transactions are read-only by default.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read_only_databases: Vec<String>,
    /// On the leader: for how long its supporters wait for a beat. After a suspension, this exceeds `failover_after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub support_ms: Option<u64>,
    /// Its guard has suspended PostgreSQL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// It makes progress with work that grows with the data, such as a start, a promotion, a copy or the replay of a backlog.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_working: bool,
    /// A complete copy of the data has arrived in this epoch, with the WAL up to this position, and does not stream yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_to: Option<(Epoch, Lsn)>,
    /// On a standby leader: the host from which it streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_host: Option<String>,
    /// On a standby leader that does not stream: whether a promotion would lose nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Result<(), crate::cluster::standby_cluster::StandbyRefusal>>,
    /// The names of libpq's variables that the agent has, but that PostgreSQL does not inherit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withheld_variables: Vec<String>,
    /// It has a section `notifications`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub notifies: bool,
    /// `None` without `apply_file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileFacts>,
    /// Only while the settings have a value that an earlier release may have taken as its default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<crate::cluster::plans::new_defaults::FileMentions>,
    /// `None` until its running server was asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<OwnSettings>,
    /// Its list of pending parameters is older than its configuration files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unchecked_settings: bool,
    /// Its tags do not show yet whether the databases of its running server work.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unchecked_databases: bool,
    /// For each member whose PostgreSQL it has tried to reach: why that has failed, if it has.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tried_servers: BTreeMap<MemberName, Option<Diagnostic>>,
    /// Only on a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failback: Option<Failback>,
    /// On the leader, by the names of the databases.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub migrations: BTreeMap<String, MigrationProgress>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MigrationProgress {
    /// The step of the migration that this is about.
    pub step: u32,
    /// Tables, bytes and an estimate; empty in a short step.
    pub text: String,
    /// Why the step fails again and again.
    pub failure: Option<Diagnostic>,
    /// The WAL that the source keeps, if this is much.
    pub retained_bytes: Option<u64>,
}

/// A member that has a higher `failover_priority` than the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failback {
    pub member: MemberName,
    pub stage: FailbackStage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailbackStage {
    /// It has been ready for long, but `failback_after` is off.
    LeftToOperator,
    /// The text says for what it waits.
    Blocked(String),
    /// It takes over at this time if it stays ready.
    Until(WallTime),
    Due,
}

/// The file that `apply_file` names, as this member has read it last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileFacts {
    /// It is short, so that it does not help to guess a password in the file.
    pub checksum: u16,
    /// This member has found the cluster as the file describes it.
    pub is_applied: bool,
}

/// How much of its connections and of its fullest volume a member uses. `None` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    pub connections: Option<Usage>,
    /// In bytes, rounded to a thousandth of the volume.
    pub volume: Option<Usage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub used: u64,
    pub limit: u64,
}

impl Usage {
    pub fn percent(self) -> u64 {
        let percent = (u128::from(self.used) * 100).checked_div(u128::from(self.limit));
        percent.map_or(100, |percent| percent.min(100) as u64)
    }
}

/// The process that sends a status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentFacts {
    /// The version of Howdah.
    pub version: String,
    pub started_at: WallTime,
}
