//! The section `proxy`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use howdah_core::options::proxy::{Limits, Network, Options, PortKind, PrimaryReads};

use crate::schema::reader::{Section, defaults};

/// Configuration of the proxy. A port that is not configured is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    pub listen: BTreeMap<PortKind, SocketAddr>,
    pub limits: Limits,
    /// The networks from which clients may connect. Empty: all.
    pub allowlist: Vec<Network>,
    /// `None` means one per core, but at most four.
    pub threads: Option<usize>,
    /// How long a stop keeps the ports open.
    pub stop_delay: Duration,
    /// How long a stop waits for the sessions with the servers of other members.
    pub drain_timeout: Duration,
    /// Standbys with a larger lag get no read-only connections.
    pub max_lag_bytes: u64,
    /// Whether the read-only port may route to the primary.
    pub primary_reads: PrimaryReads,
    /// The port for HAProxy's agent check.
    pub agent_check: Option<SocketAddr>,
}

impl Default for ProxyConfig {
    fn default() -> Self {
        defaults(read)
    }
}

impl ProxyConfig {
    /// Returns the options for the crate `howdah-proxy`.
    pub fn options(&self) -> Options {
        let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get().min(4));
        let listen = self.listen.clone();
        let limits = self.limits;
        let allowlist = self.allowlist.clone();
        Options { listen, limits, allowlist, threads: self.threads.unwrap_or_else(cores) }
    }
}

pub(crate) fn read(top: &Section<'_>) -> ProxyConfig {
    let section = top.section("proxy");
    let port = |key: &str| {
        section.resolved(key, "off");
        section.get::<SocketAddr>(key)
    };
    let ports =
        [(PortKind::Write, "read_write"), (PortKind::Read, "read_only"), (PortKind::Any, "any")];
    let idle_timeout = section.get::<Duration>("idle_timeout").filter(|limit| !limit.is_zero());
    if idle_timeout.is_none() {
        section.resolved("idle_timeout", "off");
    }
    section.resolved("threads", "one per core");
    let threads = section.get::<usize>("threads");
    ProxyConfig {
        listen: ports.into_iter().filter_map(|(kind, key)| Some((kind, port(key)?))).collect(),
        limits: Limits {
            hold_timeout: section.value("hold_timeout"),
            hold_limit: section.value("hold_limit"),
            max_connections: section.value("max_connections"),
            idle_timeout,
            accept_proxy_protocol: section.value("accept_proxy_protocol"),
            send_proxy_protocol: section.value("send_proxy_protocol"),
            read_affinity: section.value("read_affinity"),
        },
        allowlist: allowlist(&section),
        threads: threads.map(|count| section.resolved("threads", count.min(64))),
        stop_delay: section.value("stop_delay"),
        drain_timeout: section.value("drain_timeout"),
        max_lag_bytes: section.value("max_lag"),
        primary_reads: match section.value::<String>("primary_reads").as_str() {
            "always" => PrimaryReads::Always,
            "fallback" => PrimaryReads::Fallback,
            _ => PrimaryReads::Never,
        },
        agent_check: port("agent_check"),
    }
}

const BY_HBA: &str = "as pg_hba permits";

fn allowlist(section: &Section<'_>) -> Vec<Network> {
    const KEY: &str = "allowlist";
    let entries = section.list(KEY);
    let mut networks = Vec::new();
    for (text, place) in &entries {
        match Network::parse(text) {
            Some(network) => networks.push(network),
            None => {
                let remedy = "write an IP address, or a network such as 10.0.0.0/24";
                section.report.error(
                    place,
                    &section.path(KEY),
                    format!("invalid entry `{text}`"),
                    remedy,
                );
            }
        }
    }
    if entries.is_empty() {
        section.resolved(KEY, BY_HBA);
        // A template whose variable is missing must not open the ports to everyone.
        if section.has(KEY) {
            section.error(
                KEY,
                "is empty",
                "list the clients' networks, or remove the key, so that pg_hba decides",
            );
        }
    }
    networks
}
