//! The values that problems contain.

use serde::{Deserialize, Serialize};

use crate::ids::MemberName;
use crate::text::{Diagnostic, clip};

/// One of two Raft groups of a cluster. The times are formatted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    pub member: MemberName,
    pub recovered_at: Option<String>,
    /// Only of the side that has stopped.
    pub last_renewal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotProblem {
    /// This standby could not continue the leader's slot.
    NoCopy,
    /// This standby does not retain all WAL that the consumer of the leader's physical slot needs.
    CopyBeginsLate,
    /// The slot with the name of a permanent one has this other type, database or plugin.
    Differs(Diagnostic),
    /// Why the option cannot be set with which PostgreSQL copies the slot.
    NoFailover(Diagnostic),
    AwaitsTransaction(Diagnostic),
    /// It is no longer permanent, but a consumer is connected.
    NotDropped,
}

/// Why the user's `archive_command` leaves WAL waiting, although PostgreSQL has counted no failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveObstacle {
    NoCommand,
    /// After an exit status above 125, or a signal, the archiver ends without counting a failure.
    ArchiverEnds,
    CommandHangs,
    /// Files are being archived, but more slowly than they are written.
    TooSlow,
}

/// Why a slot does not advance, although its consumer is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotObstacle {
    Consumer,
    /// A logical slot retains the WAL from the beginning of the oldest transaction.
    Transaction,
}

/// What keeps vacuum from freezing rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VacuumObstacle {
    Slot(String),
    PreparedTransaction(String),
    Session { pid: i32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Volume {
    Data,
    Wal,
    RaftLog,
    Tablespace,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeState {
    Inaccessible(Diagnostic),
    ReadOnly,
    /// It is the container's own file system.
    NotPersistent,
    /// A write has not ended for some seconds.
    Stalled,
    NearlyFull {
        free_mb: u64,
        total_mb: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        largest: Option<(Consumer, u64)>,
    },
}

/// What takes the most space on a volume. Its size is given in MB.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consumer {
    /// A table or an index, with its schema.
    Relation {
        name: String,
        database: String,
    },
    /// The name is unknown, because no server runs.
    UnnamedRelation,
    Wal,
    TemporaryFiles,
    Log,
    /// What Howdah keeps of replaced data, in this directory.
    Kept(String),
}

/// Something in a configuration that PostgreSQL refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// For example `postgresql.pg_hba, line 2`.
    pub place: String,
    pub cause: Diagnostic,
}

/// The first refusals. There can be any number of them, and each status of a member contains its problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusals {
    pub first: Vec<Refusal>,
    /// The number of those that are not listed.
    pub others: usize,
}

impl Refusals {
    /// `None` if PostgreSQL refuses nothing.
    pub fn of(refusals: impl IntoIterator<Item = Refusal>) -> Option<Self> {
        let mut refusals = refusals.into_iter();
        let mut first: Vec<_> = refusals.by_ref().take(3).collect();
        for refusal in &mut first {
            clip(&mut refusal.place);
            clip(&mut refusal.cause.0);
        }
        (!first.is_empty()).then(|| Self { first, others: refusals.count() })
    }
}

/// The date on which a certificate becomes or ceases to be valid, as YYYY-MM-DD.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Validity {
    Begins(String),
    Ends(String),
}

/// A value of `synchronous_commit` set with ALTER ROLE or ALTER DATABASE, or for a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncCommitOverride {
    /// All roles if missing, unless `subscription` is set.
    pub role: Option<String>,
    /// All databases if missing.
    pub database: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
    pub value: String,
}
