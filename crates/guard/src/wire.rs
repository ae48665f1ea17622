//! The messages between guard and agent, as JSON with one message per frame ([`encode`],
//! [`Frames`]).
//!
//! The guard starts its own executable as the agent, so both normally have the same version. They
//! also work together if one of them is one version older: fields are only added, unknown fields are
//! ignored, an unknown request is refused without ending the connection, and an unknown event is
//! skipped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use howdah_core::cluster::rules::election::support::SupportReport;
use howdah_core::cluster::support::Terms;
use howdah_core::member::grace::GraceTerms;
use howdah_core::{BootInstant, ClusterId, Epoch, Incarnation, MemberName, NodeId};
use serde::{Deserialize, Serialize};

pub use crate::frame::{FRAME_MAX, FrameError, Frames, encode};
use crate::support::Pace;
use crate::support::datagram::Key;
use crate::terms::{Armed, Refusal};

/// Version of these messages. In version 1, times were readings of CLOCK_BOOTTIME, and the guard read the titles of
/// processes.
pub const VERSION: u32 = 2;
/// Oldest version that is understood.
pub const VERSION_MIN: u32 = 2;
/// Environment variable with the number of the agent's descriptor.
pub const FD_VARIABLE: &str = "HOWDAH_GUARD_FD";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FromAgent {
    /// Chosen by the agent, unique within a connection; the reply repeats it.
    pub id: u64,
    pub request: Request,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromGuard {
    Reply {
        /// Id of the request.
        id: u64,
        reply: Reply,
    },
    Event(Event),
}

/// A request of the agent. `epoch` and `renewals` are those of the leader record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The first message of a connection; answered by `Status`.
    Hello {
        /// The agent's version of these messages.
        version: u32,
    },
    Status,
    /// Permits PostgreSQL to be writable under this epoch until the deadline.
    Arm {
        epoch: Epoch,
        renewals: u64,
        deadline: BootInstant,
        /// Permits a deadline that is earlier than the current one.
        cut: bool,
        /// The renewal names supporters. Otherwise, the guard stops enforcing earlier terms.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_support: bool,
    },
    /// The guards with which beats are exchanged.
    Network(Network),
    /// Suspends the primary of this epoch whenever the terms are not met, until a renewal after `seen` has none.
    Enforce {
        epoch: Epoch,
        seen: u64,
        terms: Terms,
    },
    /// Answers no more beats of this renewal or of earlier ones; answered by `Status`.
    Withdraw {
        epoch: Epoch,
        renewals: u64,
    },
    /// Permits grace on these terms.
    Grace(GraceTerms),
    /// Gives no more grace for this renewal or for earlier ones.
    EndGrace {
        epoch: Epoch,
        renewals: u64,
    },
    /// The agent has suspended PostgreSQL, because the guard was late.
    ContinueIfSupported,
    /// Removes the deadline until a newer renewal sets one. The agent sends this in maintenance
    /// mode, and when its member no longer holds the lease.
    Disarm {
        epoch: Epoch,
        renewals: u64,
        /// If this is set, the guard refuses the request while a server that may write is running.
        #[serde(default)]
        lease_lost: bool,
    },
    /// Answered by `Started`.
    StartPostgres(StartPostgres),
    /// Sends a signal to the postmaster or one of its descendants.
    Signal {
        pid: i32,
        signal: i32,
        /// Epoch that must be armed, if the signal requires the lease.
        authority: Option<Epoch>,
    },
    Promote {
        /// Epoch that must be armed.
        epoch: Epoch,
        /// Must be the directory of the running server.
        data_dir: PathBuf,
    },
    /// Writes `standby.signal` and flushes it to disk.
    PutStandbySignal {
        data_dir: PathBuf,
    },
    /// Kills every process of PostgreSQL; answered by `Killed` when it is proven that none is left.
    KillPostgres,
    /// Lists the postmaster and its descendants; answered by `Processes`.
    Processes,
    /// Holds the virtual address until the deadline of this epoch. Renewals extend this time limit, and
    /// `Disarm` removes it. The guard releases the address earlier if the server ends or another epoch
    /// is armed.
    HoldVip {
        /// Epoch that must be armed.
        epoch: Epoch,
    },
    DropVip,
    /// PostgreSQL makes progress. If a shutdown was requested, its time limit begins again.
    ExtendShutdown,
    /// The agent has stopped everything as requested, and is about to exit.
    Shutdown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The cluster uses early elections.
    pub is_wanted: bool,
    pub listen: SocketAddr,
    pub group: ClusterId,
    pub key: Key,
    pub me: NodeId,
    /// The members that get beats while this one leads.
    pub peers: BTreeMap<MemberName, (NodeId, SocketAddr)>,
    pub pace: Pace,
    /// `None` unless all members know grace.
    #[serde(default)]
    pub grace: Option<GraceNetwork>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GraceNetwork {
    pub ttl: Duration,
    /// The guards that are asked while this member leads.
    pub peers: Vec<(NodeId, SocketAddr)>,
    /// The device that has the replicated log.
    pub log_device: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartPostgres {
    /// The `postgres` executable.
    pub program: PathBuf,
    /// Without the program's name.
    pub args: Vec<String>,
    /// Added to the guard's own environment.
    pub env: Vec<(String, String)>,
    pub cwd: PathBuf,
    pub data_dir: PathBuf,
    /// `None` starts a standby. With an epoch, the server starts read-write, if exactly this epoch
    /// is armed.
    pub authority: Option<Epoch>,
    /// File to which the output is appended; `None`: the guard's stderr.
    pub log: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Refused(Refusal),
    Status(Status),
    /// The postmaster's process was started. It can still fail to start up.
    Started {
        /// The postmaster.
        pid: i32,
    },
    /// No process of PostgreSQL is left.
    Killed {
        proof: KillProof,
    },
    /// The postmaster is first.
    Processes(Vec<ProcessInfo>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The guard's version of these messages.
    pub version: u32,
    pub incarnation: Incarnation,
    /// The deadline, if there is one.
    pub armed: Option<Armed>,
    /// `None`: PostgreSQL is not running.
    pub postmaster: Option<Postmaster>,
    /// How the previous server ended.
    pub last_exit: Option<LastExit>,
    pub kill_path: KillPath,
    /// How often the agent was restarted.
    pub agent_restarts: u32,
    /// Number of the timer's descriptor, which the agent has inherited; see [`crate::watchdog`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watchdog_fd: Option<i32>,
}

/// The server that runs under this guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Postmaster {
    pub pid: i32,
    pub start_instant: BootInstant,
    pub data_dir: PathBuf,
    /// Epoch under which it was started read-write or promoted; `None`: a standby.
    pub authority: Option<Epoch>,
}

/// How a server ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastExit {
    pub pid: i32,
    /// When the guard detected it.
    pub at: BootInstant,
    /// Exit code or signal, as text.
    pub status: String,
    /// `None`: a signal ended the process.
    pub code: Option<i32>,
    /// `None`: the process exited, or the signal is unknown.
    pub signal: Option<i32>,
}

/// How the guard finds and kills the processes of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KillPath {
    /// With `cgroup.kill`, in a separate control group.
    Cgroup,
    /// By their parents. The guard is a subreaper, so orphans become its children.
    Subreaper,
}

/// Describes a kill after which no process was left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KillProof {
    pub path: KillPath,
    /// Time from the request until no process was left.
    pub took: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessInfo {
    pub pid: i32,
    /// The parent.
    pub ppid: i32,
    /// The command line. The guard leaves it empty, and the agent reads it ([`crate::process_title`]).
    pub title: String,
}

/// A message of the guard that is not an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The postmaster ended, and the guard killed the processes that were left.
    PostmasterExited {
        pid: i32,
        /// Exit code or signal, as text.
        status: String,
        /// `None`: a signal ended the process.
        code: Option<i32>,
        /// `None`: the process exited, or the signal is unknown.
        signal: Option<i32>,
        /// Whether it is proven that no process is left.
        all_gone: bool,
    },
    /// The deadline passed or the machine was suspended, and no process of PostgreSQL is left.
    DeadlineFired {
        /// The epoch that was armed.
        epoch: Epoch,
        /// The guard's incarnation from now on. Grants for the previous one are no longer valid.
        new_incarnation: Incarnation,
        /// Time from the loss of the lease until no process was left.
        took: Duration,
    },
    /// The state of the virtual address. Sent when it changes, and to each new agent.
    Vip {
        /// Whether this machine has the address.
        held: bool,
        trouble: Option<String>,
    },
    /// Sent when it changes, and to each new agent.
    Support(SupportReport),
    /// Hand over and stop.
    Terminate {
        /// Do not wait for a switchover.
        fast: bool,
    },
    /// Read the configuration again.
    Reload,
    /// The guard has received SIGUSR2. The agent only writes to its log that this has no effect.
    Reexec,
    /// The guard is dead. This is never sent: the client reports it when the connection ends.
    #[serde(skip)]
    GuardGone,
}
