//! The ports of the proxy, and their limits.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub listen: BTreeMap<PortKind, SocketAddr>,
    pub limits: Limits,
    /// The networks from which clients may connect. Empty: all.
    pub allowlist: Vec<Network>,
    /// Threads that forward data.
    pub threads: usize,
}

/// The purpose of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortKind {
    /// Routes to the primary.
    Write,
    /// Routes to a standby or, if `primary_reads` permits it, to the primary.
    Read,
    /// Routes to any running server.
    Any,
}

impl PortKind {
    pub const ALL: [PortKind; 3] = [PortKind::Write, PortKind::Read, PortKind::Any];

    /// The name in the configuration and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            PortKind::Write => "read_write",
            PortKind::Read => "read_only",
            PortKind::Any => "any",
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
    /// On the ports with several servers, the sessions of one client address use the same one.
    pub read_affinity: bool,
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

/// An IP address, and the number of its leading bits that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    pub address: IpAddr,
    pub bits: u32,
}

impl Network {
    /// Parses `ADDRESS[/BITS]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let address: IpAddr = address.parse().ok()?;
        let all = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Some(all), |bits| bits.parse().ok()).filter(|bits| *bits <= all)?;
        Some(Self { address, bits })
    }

    pub fn contains(&self, client: IpAddr) -> bool {
        let common_bits = match (self.address, client.to_canonical()) {
            (IpAddr::V4(one), IpAddr::V4(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(one), IpAddr::V6(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= self.bits
    }
}

impl std::fmt::Display for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

/// Whether this list of permitted networks lets the client connect. An empty list permits all clients.
pub fn permits(allowlist: &[Network], client: IpAddr) -> bool {
    allowlist.is_empty() || allowlist.iter().any(|network| network.contains(client))
}
