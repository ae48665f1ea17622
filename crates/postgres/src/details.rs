//! The part of the local PostgreSQL's status that decisions do not use.

use howdah_pgdata::session::Replication;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerDetails {
    /// For example 150018.
    pub server_version: u32,
    /// Milliseconds since 1970.
    pub started_ms: u64,
    /// The clients of this server's WAL senders.
    pub replication: Vec<Replication>,
    /// The age of the last replayed commit, in steps of a second; 0 if there is nothing left to
    /// replay.
    pub replay_lag_ms: u64,
    pub replay_paused: bool,
    /// On a standby: the end of the replayed WAL.
    pub replayed: Option<howdah_core::Lsn>,
    /// On a primary: the end of the flushed WAL.
    pub flushed: Option<howdah_core::Lsn>,
    /// Whether the server replays the leader's WAL with a delay. `None` if this is not known, because it follows no
    /// leader: it may be a former leader that must win the next election.
    pub is_delayed: Option<bool>,
    /// The time of the last replayed commit, by the primary's clock.
    pub last_replayed: Option<howdah_core::WallTime>,
    /// The server to which the WAL receiver is connected.
    pub upstream: Option<howdah_core::cluster::standby_cluster::SourceHost>,
    /// The first logical slots that would stay on this member in a change of leader.
    pub logical_slots: Vec<String>,
    /// See `MemberFacts::copied_slots`.
    pub copied_slots: Option<std::collections::BTreeSet<String>>,

    /// On a primary: from where on the slots of the members and the permanent slots retain WAL.
    pub slot_positions: std::collections::BTreeMap<String, howdah_core::Lsn>,
}

/// Progress of a copy or rewind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub percent: u32,
    /// Bytes copied so far; 0 during a rewind.
    pub bytes: u64,
}
