//! The TCP proxy: ports that route to the current primary or to standbys.
//!
//! It runs in the agent, on threads of its own, so that clients and the control loop do not delay
//! each other. The agent passes a new [`Topology`] whenever something changes; [`route`] calculates
//! from it where each port routes, and [`relay`] forwards the data of a session.
//!
//! - At most one primary is used: the holder in the applied leader record. Data that is read from it
//!   after the deadline of its lease does not reach a client ([`lease_gate`]).
//! - The gate of an earlier epoch is closed before sessions of a later one begin on this member.
//!
//! The state is only in memory. When the agent ends, its proxy and all sessions end with it, and
//! clients can use the proxy of another member.

mod activity;
mod admission;
mod cancel;
mod connect;
pub mod counters;
pub mod error_response;
#[doc(hidden)]
pub mod fuzzing;
mod header;
pub mod lease_gate;
mod listener;
mod login;
mod login_queue;
pub mod packet;
mod relay;
pub mod route;
mod session;
mod sessions;
mod silent_standbys;
mod startup;
mod threads;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::Admission;
pub use admission::ServerRules;
use connect::Connector;
pub use connect::is_silent;
pub use counters::Counts;
pub use howdah_core::options::proxy::{Limits, Network, Options, PortKind};
use howdah_core::{Epoch, MemberName};
use lease_gate::LeaseGate;
use listener::{Listener, RoutingState};
use parking_lot::Mutex;
use route::{ReadExclusion, Routes, Topology, Write, routes};
use silent_standbys::SilentStandbys;
use threads::Threads;
pub use threads::bind;
use tokio::sync::watch;

/// How often a caller that waits for logins should ask [`Proxy::logins_make_progress`].
pub const LOGIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Why the proxy could not be started.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "cannot listen on {address} (proxy.{}): {why}; check whether another program uses the port",
        .kind.name()
    )]
    Listen { kind: PortKind, address: SocketAddr, why: std::io::Error },
    #[error("cannot start the threads of the proxy: {0}")]
    Threads(std::io::Error),
}

/// The state of a port, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerStatus {
    pub kind: PortKind,
    /// The address on which it listens.
    pub address: SocketAddr,
    pub connections: usize,
    pub sessions: usize,
    /// Connections that are waiting for a server.
    pub waiting: usize,
    pub counts: Counts,
}

/// One session, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStatus {
    pub port: PortKind,
    pub client: SocketAddr,
    pub server: MemberName,
    /// The address that PostgreSQL takes for the client's.
    pub source: SocketAddr,
    pub age: Duration,
}

/// The proxy of one member. Dropping it ends all sessions.
#[derive(Debug)]
pub struct Proxy {
    listeners: Vec<(SocketAddr, Arc<Listener>)>,
    threads: Threads,
    connector: Arc<Connector>,
    admission: Arc<Admission>,
    silent_standbys: SilentStandbys,
    routing: watch::Sender<Arc<RoutingState>>,
    /// Gates that were closed, and whose sessions may not all have ended.
    closed_gates: Mutex<Vec<Arc<LeaseGate>>>,
    /// Incremented when the last session of a closed gate has ended.
    old_sessions_ended: Arc<watch::Sender<u64>>,
}

impl Proxy {
    /// Opens the ports. Clients wait until the first [`Proxy::update`].
    pub fn open(options: &Options) -> Result<Self, OpenError> {
        Self::open_with(options, bind)
    }

    /// The same, with the sockets that `open` returns.
    pub fn open_with(
        options: &Options,
        mut open: impl FnMut(SocketAddr) -> std::io::Result<std::net::TcpListener>,
    ) -> Result<Self, OpenError> {
        let nowhere = Routes {
            write: Write::Wait("this member has just started".into()),
            read: Vec::new(),
            why_no_read: "this member has just started".into(),
            lagging: Vec::new(),
            any: Vec::new(),
            is_cut_off: false,
        };
        let standbys = BTreeMap::new();
        let routing =
            RoutingState { routes: nowhere, primary: None, standbys, primary_address: None };
        let admission = Arc::<Admission>::default();
        admission.set_allowlist(&options.allowlist);
        let routing = watch::Sender::new(Arc::new(routing));
        let threads = Threads::start(options.threads).map_err(OpenError::Threads)?;
        let mut listeners = Vec::new();
        let connector = Arc::<Connector>::default();
        for (kind, address) in &options.listen {
            let listener = Arc::new(Listener::new(
                *kind,
                options.limits,
                (connector.clone(), admission.clone()),
                routing.subscribe(),
            ));
            let bound = threads
                .listen(|| open(*address), listener.clone())
                .map_err(|why| OpenError::Listen { kind: *kind, address: *address, why })?;
            listeners.push((bound, listener));
        }
        let old_sessions_ended = Arc::new(watch::Sender::new(0));
        Ok(Self {
            listeners,
            threads,
            connector,
            admission,
            silent_standbys: SilentStandbys::default(),
            routing,
            closed_gates: Mutex::default(),
            old_sessions_ended,
        })
    }

    /// Replaces the networks from which clients may connect. Open sessions continue.
    pub fn set_allowlist(&self, allowlist: &[Network]) {
        self.admission.set_allowlist(allowlist);
    }

    /// Replaces the lines of `pg_hba` by which new clients of this server are judged, unless there is an allowlist.
    pub fn set_rules(&self, server: MemberName, rules: ServerRules) {
        self.admission.set_rules(server, rules);
    }

    /// Sets the certificate with which the proxy sends its own errors to clients that request TLS.
    pub fn set_certificate(&self, certificate: Option<&rustls::ServerConfig>) {
        self.admission.set_certificate(certificate);
    }

    /// Applies a new topology: resets sessions that are no longer permitted, and wakes waiting
    /// connections.
    pub fn update(&self, topology: &Topology) {
        let servers: Vec<&str> =
            topology.members.iter().map(|backend| backend.address.as_str()).collect();
        self.connector.set_servers(&servers);
        let current = self.routing.borrow().clone();
        let primary = self.primary_gate(current.primary.as_ref(), topology);
        let standbys = self.standby_gates(&current.standbys, topology);
        self.silent_standbys.update(&topology.members, &standbys, &self.threads);
        let routes = routes(topology);
        let primary_address = topology.leader.as_ref().map(|leader| leader.address.clone());
        self.routing.send_if_modified(|routing| {
            let same = routing.routes == routes
                && routing.primary_address == primary_address
                && routing.standbys.len() == standbys.len()
                && routing.primary.as_ref().map(|gate| gate.epoch())
                    == primary.as_ref().map(|gate| gate.epoch())
                && routing.standbys.iter().zip(&standbys).all(|((_, a), (_, b))| Arc::ptr_eq(a, b));
            if !same {
                *routing = Arc::new(RoutingState { routes, primary, standbys, primary_address });
            }
            !same
        });
    }

    /// Returns the gate of the current primary, with its new deadline. The gate of another epoch is
    /// closed.
    fn primary_gate(
        &self,
        known: Option<&Arc<LeaseGate>>,
        topology: &Topology,
    ) -> Option<Arc<LeaseGate>> {
        let leader = topology.leader.as_ref();
        if let (Some(gate), Some(leader)) = (known, leader)
            && gate.epoch() == leader.epoch
        {
            gate.extend(leader.until);
            return Some(gate.clone());
        }
        if let Some(gate) = known {
            self.close_gate(gate);
        }
        leader.map(|leader| {
            Arc::new(LeaseGate::new(leader.epoch, leader.until, self.old_sessions_ended.clone()))
        })
    }

    /// Returns the gates of all members except the leader. Sessions with a lagging standby continue.
    /// Sessions with a member that has become the leader, or was removed, are reset.
    fn standby_gates(
        &self,
        known: &BTreeMap<MemberName, Arc<LeaseGate>>,
        topology: &Topology,
    ) -> BTreeMap<MemberName, Arc<LeaseGate>> {
        let mut gates = BTreeMap::new();
        for backend in topology
            .members
            .iter()
            .filter(|backend| backend.read_exclusion != Some(ReadExclusion::Leads))
        {
            let gate = known.get(&backend.name).cloned().unwrap_or_else(|| {
                Arc::new(LeaseGate::new(Epoch(0), None, self.old_sessions_ended.clone()))
            });
            gates.insert(backend.name.clone(), gate);
        }
        for (_, gate) in known.iter().filter(|(name, _)| !gates.contains_key(*name)) {
            self.close_gate(gate);
        }
        gates
    }

    fn close_gate(&self, gate: &Arc<LeaseGate>) {
        let ended = gate.close();
        if ended > 0 {
            self.threads.count_reset(ended);
        }
        let mut closed_gates = self.closed_gates();
        closed_gates.push(gate.clone());
        closed_gates.retain(|gate| gate.sessions() > 0);
    }

    /// Whether sessions of a closed gate still exist on this member: with a previous primary, or with
    /// a standby that has become the leader or was removed.
    pub fn has_old_sessions(&self) -> bool {
        self.closed_gates().iter().any(|gate| gate.sessions() > 0)
    }

    /// Whether clients of the read-write port or the any port are logging in to the primary, and make progress. If the
    /// primary stopped now, they would get an error. Nothing announces a change; see [`LOGIN_CHECK_INTERVAL`].
    pub fn logins_make_progress(&self) -> bool {
        let mut listeners = self.listeners.iter().map(|(_, listener)| listener);
        listeners.any(|listener| listener.kind != PortKind::Read && listener.logins_make_progress())
    }

    /// Changes when the last session of a closed gate has ended.
    pub fn old_sessions_ended(&self) -> watch::Receiver<u64> {
        self.old_sessions_ended.subscribe()
    }

    pub fn status(&self) -> Vec<ListenerStatus> {
        let status = |(address, listener): &(SocketAddr, Arc<Listener>)| ListenerStatus {
            kind: listener.kind,
            address: *address,
            connections: listener.connections(),
            sessions: listener.sessions().all().len(),
            waiting: listener.waiting(),
            counts: self.threads.counts(listener.kind),
        };
        self.listeners.iter().map(status).collect()
    }

    pub fn sessions(&self) -> Vec<SessionStatus> {
        let mut all = Vec::new();
        for (_, listener) in &self.listeners {
            all.extend(listener.sessions().all().map(|session| SessionStatus {
                port: listener.kind,
                client: session.client,
                server: session.server.clone(),
                source: session.source,
                age: session.activity.age(),
            }));
        }
        all
    }

    /// Accepts no more connections.
    pub fn stop_accepting(&self) {
        self.threads.stop_accepting();
    }

    /// Accepts no more connections, and waits for the sessions to end. After `limit`, the remaining
    /// ones are reset.
    pub async fn drain(&self, limit: Duration) {
        self.stop_accepting();
        let deadline = tokio::time::Instant::now() + limit;
        let sessions = || {
            self.listeners
                .iter()
                .map(|(_, listener)| listener.sessions().all().len())
                .sum::<usize>()
        };
        while sessions() > 0 && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for (_, listener) in &self.listeners {
            listener.sessions().all().for_each(|session| session.handle.abort());
        }
    }

    fn closed_gates(&self) -> parking_lot::MutexGuard<'_, Vec<Arc<LeaseGate>>> {
        self.closed_gates.lock()
    }
}
