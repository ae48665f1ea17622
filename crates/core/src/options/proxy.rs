//! The ports of the proxy, and their limits.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub listen: BTreeMap<PortKind, SocketAddr>,
    pub limits: Limits,
    /// The networks from which clients may connect. Empty: those that gain nothing by the proxy's address.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Network {
    pub address: IpAddr,
    pub bits: u32,
}

impl Network {
    pub const EVERYWHERE: [Self; 2] = [
        Self { address: IpAddr::V4(Ipv4Addr::UNSPECIFIED), bits: 0 },
        Self { address: IpAddr::V6(Ipv6Addr::UNSPECIFIED), bits: 0 },
    ];

    pub fn of_host(address: IpAddr) -> Self {
        Self { address, bits: if address.is_ipv4() { 32 } else { 128 } }
    }

    /// `None` if the mask has a gap.
    pub fn with_mask(address: IpAddr, mask: IpAddr) -> Option<Self> {
        let (bits, all) = match mask {
            IpAddr::V4(mask) => (mask.to_bits().leading_ones(), mask.to_bits().count_ones()),
            IpAddr::V6(mask) => (mask.to_bits().leading_ones(), mask.to_bits().count_ones()),
        };
        (bits == all).then_some(Self { address, bits })
    }

    /// Its first address, and the first one after it.
    pub fn edges(self) -> [IpAddr; 2] {
        match self.address {
            IpAddr::V4(address) => {
                let (all, hosts) = (address.to_bits(), u32::MAX.unbounded_shr(self.bits));
                [all & !hosts, (all | hosts).wrapping_add(1)]
                    .map(|bits| Ipv4Addr::from(bits).into())
            }
            IpAddr::V6(address) => {
                let (all, hosts) = (address.to_bits(), u128::MAX.unbounded_shr(self.bits));
                [all & !hosts, (all | hosts).wrapping_add(1)]
                    .map(|bits| Ipv6Addr::from(bits).into())
            }
        }
    }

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
