//! A network of namespaces: one for each member, one for clients, and a router that connects them. Faults
//! discard packets in the router, so that members receive no errors, as with a broken cable.
//!
//! The names of the namespaces contain the id of this process. The network does not change the host's own
//! namespace and routes, and is removed on drop.

use std::ffi::OsStr;
use std::fs::File;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns};

use crate::cluster::printed;
use crate::test_env::skip;

/// The namespaces of one test. A node is the namespace of a member or of the clients, not a node of the Raft group.
pub struct Net {
    prefix: String,
    members: u16,
}

/// Packets that the router discards, as selectors of `ip rule`.
#[derive(Clone, Debug)]
pub struct Blackhole(Vec<String>);

impl Blackhole {
    /// All packets from and to a node.
    pub fn of(net: &Net, node: u16) -> Self {
        let address = net.address(node);
        Self(vec![format!("from {address}"), format!("to {address}")])
    }

    /// All packets to a node. The others still receive its packets.
    pub fn towards(net: &Net, node: u16) -> Self {
        Self(vec![format!("to {}", net.address(node))])
    }

    /// All packets from a node. It still receives the packets of the others.
    pub fn away_from(net: &Net, node: u16) -> Self {
        Self(vec![format!("from {}", net.address(node))])
    }

    /// All packets between two nodes.
    pub fn between(net: &Net, one: u16, other: u16) -> Self {
        let (one, other) = (net.address(one), net.address(other));
        Self(vec![format!("from {one} to {other}"), format!("from {other} to {one}")])
    }

    /// All UDP packets from and to a node.
    pub fn of_beats(net: &Net, node: u16) -> Self {
        Self(
            ["from", "to"]
                .map(|direction| format!("{direction} {} ipproto udp", net.address(node)))
                .into(),
        )
    }

    /// All TCP packets from and to a node whose source or destination port is in this range.
    pub fn on_ports(net: &Net, node: u16, ports: (u16, u16)) -> Self {
        let (address, (first, last)) = (net.address(node), ports);
        let selectors = ["from", "to"].into_iter().flat_map(|direction| {
            let address = address.clone();
            ["sport", "dport"]
                .map(move |port| format!("{direction} {address} ipproto tcp {port} {first}-{last}"))
        });
        Self(selectors.collect())
    }
}

pub(crate) fn ip(args: &str) -> Result<()> {
    let output = Command::new("ip").args(args.split_whitespace()).output().context("run ip")?;
    if !output.status.success() {
        bail!("ip {args}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

impl Net {
    /// Node number of the clients' namespace.
    pub const CLIENTS: u16 = 100;
    /// Interface of each node in the shared Ethernet segment of [`Self::with_lan`].
    pub const LAN: &str = "lan0";

    /// Whether this host and this user can create network namespaces.
    pub fn possible() -> bool {
        nix::unistd::geteuid().is_root() && ip("netns list").is_ok()
    }

    /// A network for three members. If this host or this user cannot create it, calls [`skip`] and returns `None`.
    pub fn or_skip() -> Result<Option<Self>> {
        if !Self::possible() {
            return skip("network namespaces need root and iproute2").map(|()| None);
        }
        Self::new(3).map(Some)
    }

    /// Creates `members` namespaces for members, numbered from 1, and one for clients.
    pub fn new(members: u16) -> Result<Self> {
        // The name of an interface has at most 15 characters, so one letter distinguishes the networks of a process.
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let letter =
            ('a'..='z').cycle().nth(CREATED.fetch_add(1, Ordering::Relaxed)).unwrap_or('a');
        let net = Self { prefix: format!("hw{}{letter}", std::process::id()), members };
        ip(&format!("netns add {}", net.router()))?;
        ip(&format!("-n {} link set lo up", net.router()))?;
        let forward = format!("netns exec {} sysctl -qw net.ipv4.ip_forward=1", net.router());
        ip(&forward)?;
        for node in (1..=members).chain([Self::CLIENTS]) {
            let (ns, router) = (net.name(node), net.router());
            let (inner, outer) = (format!("{ns}i"), format!("{ns}o"));
            ip(&format!("netns add {ns}"))?;
            ip(&format!("-n {router} link add {outer} type veth peer name {inner}"))?;
            ip(&format!("-n {router} link set {inner} netns {ns}"))?;
            ip(&format!("-n {router} addr add 10.77.{node}.1/24 dev {outer}"))?;
            ip(&format!("-n {router} link set {outer} up"))?;
            ip(&format!("-n {ns} link set lo up"))?;
            ip(&format!("-n {ns} addr add {}/24 dev {inner}", net.address(node)))?;
            ip(&format!("-n {ns} link set {inner} up"))?;
            // The default of Linux, whatever the host uses. It fills the queue of a slow link.
            ip(&format!("-n {ns} route add default via 10.77.{node}.1 congctl cubic"))?;
        }
        Ok(net)
    }

    /// Adds a shared Ethernet segment, with the interface `lan0` in each namespace. A virtual address can move
    /// only between members of one segment.
    pub fn with_lan(self) -> Result<Self> {
        let router = self.router();
        ip(&format!("-n {router} link add lan type bridge"))?;
        ip(&format!("-n {router} link set lan up"))?;
        for node in (1..=self.members).chain([Self::CLIENTS]) {
            let ns = self.name(node);
            let port = format!("lan{node}");
            ip(&format!("-n {router} link add {port} type veth peer name {}", Self::LAN))?;
            ip(&format!("-n {router} link set {} netns {ns}", Self::LAN))?;
            ip(&format!("-n {router} link set {port} master lan up"))?;
            ip(&format!("-n {ns} addr add 10.78.0.{node}/24 dev {}", Self::LAN))?;
            ip(&format!("-n {ns} link set {} up", Self::LAN))?;
        }
        Ok(self)
    }

    /// The members' nodes that have this address on `lan0`.
    pub fn holders(&self, address: &str) -> Result<Vec<u16>> {
        let mut holders = Vec::new();
        for node in 1..=self.members {
            let ns = self.name(node);
            let args = ["-n", &ns, "-o", "addr", "show", "dev", Self::LAN];
            let output = Command::new("ip").args(args).output().context("run ip")?;
            let shown = String::from_utf8_lossy(&output.stdout);
            if shown.contains(&format!(" {address}/")) {
                holders.push(node);
            }
        }
        Ok(holders)
    }

    pub fn router(&self) -> String {
        format!("{}r", self.prefix)
    }

    pub fn name(&self, node: u16) -> String {
        format!("{}n{node}", self.prefix)
    }

    pub fn address(&self, node: u16) -> String {
        format!("10.77.{node}.2")
    }

    /// Discards all packets from and to a node.
    pub fn isolate(&self, node: u16) -> Result<()> {
        self.cut(&Blackhole::of(self, node))
    }

    /// Ends [`Self::isolate`].
    pub fn heal(&self, node: u16) -> Result<()> {
        self.restore(&Blackhole::of(self, node))
    }

    /// Discards these packets from now on.
    pub fn cut(&self, blackhole: &Blackhole) -> Result<()> {
        self.rules("add", blackhole)
    }

    /// Forwards these packets again.
    pub fn restore(&self, blackhole: &Blackhole) -> Result<()> {
        self.rules("del", blackhole)
    }

    /// Limits the traffic to a node, with the queue of an ordinary router. `None` removes the limit.
    pub fn limit_rate(&self, node: u16, megabits_per_second: Option<u32>) -> Result<()> {
        let device = format!("dev {}o root", self.name(node));
        let change = match megabits_per_second {
            Some(rate) => format!("add {device} tbf rate {rate}mbit burst 32kb latency 400ms"),
            None => format!("del {device}"),
        };
        printed(Command::new("tc").args(["-n", &self.router(), "qdisc"]).args(change.split(' ')))
            .map(drop)
    }

    fn rules(&self, verb: &str, blackhole: &Blackhole) -> Result<()> {
        let router = self.router();
        blackhole.0.iter().try_for_each(|packets| {
            ip(&format!("-n {router} rule {verb} {packets} blackhole pref 10"))
        })
    }

    /// Moves the calling thread to a node's namespace. Sockets that it opens later belong to this namespace.
    pub fn enter(&self, node: u16) -> Result<()> {
        enter(&self.name(node))
    }
}

pub fn enter(name: &str) -> Result<()> {
    let file = File::open(format!("/run/netns/{name}")).context("open the namespace")?;
    setns(file, CloneFlags::CLONE_NEWNET).context("enter the namespace")
}

/// The addresses from which a member in this namespace, or without one, gets connections.
pub fn subnet(netns: Option<&str>) -> &'static str {
    if netns.is_some() { "10.77.0.0/16" } else { "127.0.0.1/32" }
}

/// Runs a program in a namespace. Unlike `ip netns exec`, this does not create a mount namespace, which would
/// keep file systems in use after they have been unmounted.
pub fn command(netns: Option<&str>, program: impl AsRef<OsStr>) -> Command {
    let Some(name) = netns else { return Command::new(program) };
    // `nsenter` replaces itself with the program, so the child is the program itself.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{name}")).arg("--").arg(program);
    command
}

impl Drop for Net {
    fn drop(&mut self) {
        for node in (1..=self.members).chain([Self::CLIENTS]) {
            let _ = ip(&format!("netns del {}", self.name(node)));
        }
        let _ = ip(&format!("netns del {}", self.router()));
    }
}
