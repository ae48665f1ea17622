//! The ports of the proxy, and their limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub listen: BTreeMap<Kind, SocketAddr>,
    pub limits: Limits,
    /// Threads that forward data.
    pub threads: usize,
}

/// The purpose of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Routes to the primary.
    Write,
    /// Routes to a standby or, if `primary_reads` permits it, to the primary.
    Read,
    /// Routes to any running server.
    Any,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Write, Kind::Read, Kind::Any];

    /// The name in the configuration and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Write => "read_write",
            Kind::Read => "read_only",
            Kind::Any => "any",
        }
    }
}

/// The limits of each port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How long a connection waits for a server.
    pub hold_timeout: Duration,
    /// How many connections may wait.
    pub hold_limit: usize,
    pub max_connections: usize,
    /// A session without any data for this long is ended. `None`: never.
    pub idle_timeout: Option<Duration>,
    /// Clients must begin with a PROXY header.
    pub accept_proxy_protocol: bool,
    /// Servers get a PROXY header first.
    pub send_proxy_protocol: bool,
}

/// When the read-only port may route to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrimaryReads {
    #[default]
    Never,
    /// If no standby is suitable.
    Fallback,
    /// In the same way as to a standby.
    Always,
}
