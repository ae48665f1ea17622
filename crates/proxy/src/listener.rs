//! One port of the proxy: its current routes, its waiting connections and its sessions.
//!
//! Waiting connections get a server in the order in which they arrived, [`CONCURRENT_CONNECTS`] at
//! a time. At most `hold_limit` connections wait, for at most `hold_timeout`. Then they get an
//! error with the reason.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::options::proxy::{Kind, Limits};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::connect::{self, Connector};
use crate::counters::Counters;
use crate::error_response::{CANNOT_CONNECT_NOW, ErrorResponse};
use crate::lease_gate::LeaseGate;
use crate::relay::SessionActivity;
use crate::route::{Candidate, Routes, Write};

/// How many connections try to reach a server at the same time. The others wait in a queue.
const CONCURRENT_CONNECTS: usize = 16;
/// Pause before the next attempt, if the routes do not change.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The current routes, with the gates of their servers.
#[derive(Debug)]
pub struct RoutingState {
    pub routes: Routes,
    /// The gate of the current primary.
    pub primary: Option<Arc<LeaseGate>>,
    /// The gates of all other members.
    pub standbys: BTreeMap<MemberName, Arc<LeaseGate>>,
}

/// The server for a connection.
#[derive(Clone, Debug)]
pub struct Target {
    pub name: MemberName,
    /// HOST:PORT.
    pub address: String,
    pub gate: Arc<LeaseGate>,
}

/// A connection to a server, until its session is registered.
pub struct Server<'a> {
    pub stream: TcpStream,
    pub target: Target,
    /// Counts this connection in `Listener::starting` until its session is registered.
    pub starting: Counted<'a>,
}

impl Server<'_> {
    /// Closes the connection, and returns the server's name and address.
    pub fn into_target(self) -> Target {
        self.target
    }
}

/// Why a client did not get a server.
#[derive(Debug)]
pub enum NoServer {
    /// The client gets this error.
    Rejected(ErrorResponse),
    /// The client has disconnected.
    ClientGone,
}

/// One port of the proxy.
#[derive(Debug)]
pub struct Listener {
    pub kind: Kind,
    pub limits: Limits,
    pub connector: Arc<Connector>,
    routing: watch::Receiver<Arc<RoutingState>>,
    connect_slots: Semaphore,
    waiting: AtomicUsize,
    /// Connections to servers whose sessions are not registered yet.
    starting: AtomicUsize,
    connections: AtomicUsize,
    sessions: Mutex<Sessions>,
}

#[derive(Debug, Default)]
struct Sessions {
    last_number: u64,
    open: BTreeMap<u64, Session>,
    /// Number of sessions by server.
    by_server: BTreeMap<MemberName, usize>,
}

#[derive(Debug)]
struct Session {
    server: MemberName,
    handle: AbortHandle,
    activity: Arc<SessionActivity>,
    /// How many checks in a row have found no data.
    idle_rounds: u32,
}

/// Counts one item until dropped.
#[derive(Debug)]
pub struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    fn one(counter: &'a AtomicUsize) -> Self {
        counter.fetch_add(1, Ordering::SeqCst);
        Self(counter)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Listener {
    pub fn new(
        kind: Kind,
        limits: Limits,
        connector: Arc<Connector>,
        routing: watch::Receiver<Arc<RoutingState>>,
    ) -> Self {
        Self {
            kind,
            limits,
            connector,
            routing,
            connect_slots: Semaphore::new(CONCURRENT_CONNECTS),
            waiting: AtomicUsize::new(0),
            starting: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            sessions: Mutex::default(),
        }
    }

    /// Counts a new connection. Returns the number of connections including this one.
    pub fn count_connection(&self) -> (Counted<'_>, usize) {
        let counted = Counted::one(&self.connections);
        (counted, self.connections.load(Ordering::SeqCst))
    }

    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    /// Connections that are waiting for a server.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }

    /// Connects to a server for `client`. Waits while there is none.
    pub async fn connect(
        &self,
        client: &TcpStream,
        since: Instant,
        counters: &Counters,
    ) -> Result<Server<'_>, NoServer> {
        let deadline = since + self.limits.hold_timeout;
        let mut wait = Wait { listener: self, deadline, client, counters, counted: None };
        let _slot = wait.acquire_slot().await?;
        let (mut routing, mut avoid) = (self.routing.clone(), Vec::new());
        loop {
            let current = routing.borrow_and_update().clone();
            let why = match self.target(&current, &avoid) {
                Ok(target) => {
                    let connected = tokio::select! {
                        connected = self.connector.connect(&target.address) => connected,
                        // The route has changed, and the previous server may never answer.
                        () = target_changed(&mut routing, &target) => continue,
                    };
                    match connected {
                        Ok(stream) => {
                            // Count first, then check the routes. An agent that changes the routes
                            // and then finds a count of zero can be sure that no more connections
                            // begin with the old routes.
                            let starting = Counted::one(&self.starting);
                            if self.leads_to(&target) {
                                return Ok(Server { stream, target, starting });
                            }
                            continue;
                        }
                        Err(why) => {
                            let why = format!("{} at {}: {why}", target.name, target.address);
                            avoid.push(target.name);
                            why
                        }
                    }
                }
                Err(why) => why,
            };
            let server_failed = !avoid.is_empty();
            wait.wait_for(&why, async {
                tokio::select! {
                    _ = routing.changed() => {}
                    () = tokio::time::sleep(RETRY_PAUSE), if server_failed => {}
                }
            })
            .await?;
        }
    }

    /// Waits before the next attempt after a server has rejected the client. Fails after
    /// `hold_timeout`.
    pub async fn wait_before_retry(
        &self,
        client: &TcpStream,
        since: Instant,
        counters: &Counters,
        why: &str,
    ) -> Result<(), NoServer> {
        let deadline = since + self.limits.hold_timeout;
        let mut wait = Wait { listener: self, deadline, client, counters, counted: None };
        let mut routing = self.routing.clone();
        routing.mark_unchanged();
        wait.wait_for(why, async {
            tokio::select! {
                _ = routing.changed() => {}
                () = tokio::time::sleep(RETRY_PAUSE) => {}
            }
        })
        .await
    }

    /// Whether connections may still use this server.
    pub fn leads_to(&self, target: &Target) -> bool {
        leads_to(&self.routing.borrow(), target)
    }

    /// Whether the server can commit transactions.
    pub fn is_primary(&self, target: &Target) -> bool {
        let routing = self.routing.borrow();
        routing.primary.as_ref().is_some_and(|gate| Arc::ptr_eq(gate, &target.gate))
    }

    /// Selects a server according to the routes. If there are several, servers in this member's
    /// zone are preferred, and among these the one with the fewest sessions. The servers in `avoid`
    /// are used only if there is no other.
    fn target(&self, routing: &RoutingState, avoid: &[MemberName]) -> Result<Target, String> {
        let with_gate = |candidate: &Candidate| {
            let gate = routing.gate(&candidate.name)?;
            let (name, address) = (candidate.name.clone(), candidate.address.clone());
            Some(Target { name, address, gate })
        };
        match self.kind {
            Kind::Write => match (&routing.routes.write, &routing.primary) {
                (Write::To(primary), Some(gate)) if gate.epoch() == primary.epoch => Ok(Target {
                    name: primary.name.clone(),
                    address: primary.address.clone(),
                    gate: gate.clone(),
                }),
                (Write::Wait(why), _) => Err(why.clone()),
                (Write::To(_), _) => Err("the leader is changing".into()),
            },
            Kind::Read => self
                .least_busy(routing, &routing.routes.read, avoid)
                .and_then(with_gate)
                .ok_or_else(|| match routing.routes.why_no_read.as_str() {
                    "" => "the leader is changing".to_owned(),
                    why => why.to_owned(),
                }),
            Kind::Any => self
                .least_busy(routing, &routing.routes.any, avoid)
                .and_then(with_gate)
                .ok_or_else(|| "no member is reachable".into()),
        }
    }

    /// The addresses to which this port forwards cancel requests.
    pub fn addresses(&self) -> Vec<String> {
        let routing = self.routing.borrow();
        match (self.kind, &routing.routes.write) {
            (Kind::Write, Write::To(primary)) => vec![primary.address.clone()],
            (Kind::Write, Write::Wait(_)) => Vec::new(),
            (Kind::Read | Kind::Any, _) => {
                routing.routes.any.iter().map(|candidate| candidate.address.clone()).collect()
            }
        }
    }

    /// Ignores servers without a gate: a new leader has none while sessions with the previous one are ending.
    fn least_busy<'a>(
        &self,
        routing: &RoutingState,
        candidates: &'a [Candidate],
        avoid: &[MemberName],
    ) -> Option<&'a Candidate> {
        let sessions = self.lock();
        let load = |name: &MemberName| sessions.by_server.get(name).copied().unwrap_or(0);
        let usable = candidates.iter().filter(|candidate| routing.gate(&candidate.name).is_some());
        usable.min_by_key(|candidate| {
            let avoided = avoid.contains(&candidate.name);
            (avoided, !candidate.same_zone, load(&candidate.name))
        })
    }

    pub fn register(
        &self,
        server: MemberName,
        handle: AbortHandle,
        activity: Arc<SessionActivity>,
    ) -> u64 {
        let mut sessions = self.lock();
        sessions.last_number += 1;
        let number = sessions.last_number;
        *sessions.by_server.entry(server.clone()).or_default() += 1;
        sessions.open.insert(number, Session { server, handle, activity, idle_rounds: 0 });
        number
    }

    pub fn unregister(&self, number: u64) {
        let mut sessions = self.lock();
        let Some(session) = sessions.open.remove(&number) else { return };
        if let Some(count) = sessions.by_server.get_mut(&session.server) {
            *count -= 1;
        }
    }

    pub fn sessions(&self) -> usize {
        self.lock().open.len()
    }

    /// Whether a server is currently accepting or authenticating a client.
    pub fn has_starting_sessions(&self) -> bool {
        self.starting.load(Ordering::SeqCst) > 0
            || self.lock().open.values().any(|session| session.activity.is_starting())
    }

    pub fn end_sessions(&self) {
        for session in self.lock().open.values() {
            session.handle.abort();
        }
    }

    /// Ends sessions without any data for `idle_timeout`. Must be called `rounds` times during each
    /// `idle_timeout`.
    pub fn end_idle_sessions(&self, rounds: u32) {
        for session in self.lock().open.values_mut() {
            let transferred = session.activity.transferred.swap(false, Ordering::Relaxed);
            session.idle_rounds = if transferred { 0 } else { session.idle_rounds + 1 };
            if session.idle_rounds >= rounds {
                session.handle.abort();
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn unavailable(&self, why: &str) -> ErrorResponse {
        let message = match self.kind {
            Kind::Write => "no primary is available",
            Kind::Read => "no standby is available",
            Kind::Any => "no server is available",
        };
        ErrorResponse { detail: why.to_owned(), ..ErrorResponse::new(CANNOT_CONNECT_NOW, message) }
    }
}

impl RoutingState {
    fn gate(&self, name: &MemberName) -> Option<Arc<LeaseGate>> {
        let leads = matches!(&self.routes.write, Write::To(primary) if primary.name == *name);
        if leads { self.primary.clone() } else { self.standbys.get(name).cloned() }
    }
}

fn leads_to(routing: &RoutingState, target: &Target) -> bool {
    let is_target = |gate: &Arc<LeaseGate>| Arc::ptr_eq(gate, &target.gate);
    if routing.primary.as_ref().is_some_and(is_target) {
        return matches!(routing.routes.write, Write::To(_));
    }
    routing.standbys.values().any(is_target)
}

/// Waits until connections may no longer use `target`.
async fn target_changed(routing: &mut watch::Receiver<Arc<RoutingState>>, target: &Target) {
    // An error is impossible: the sender lives as long as the listeners.
    let _ = routing.wait_for(|routing| !leads_to(routing, target)).await;
}

/// The waiting time of one connection.
struct Wait<'a> {
    listener: &'a Listener,
    deadline: Instant,
    client: &'a TcpStream,
    counters: &'a Counters,
    /// Counts the connection in `Listener::waiting`, from the first wait.
    counted: Option<Counted<'a>>,
}

impl<'a> Wait<'a> {
    /// Waits for permission to connect to a server.
    async fn acquire_slot(&mut self) -> Result<SemaphorePermit<'a>, NoServer> {
        let listener = self.listener;
        if let Ok(slot) = listener.connect_slots.try_acquire() {
            return Ok(slot);
        }
        let mut slot = None;
        self.wait_for("other connections are ahead in the queue", async {
            slot = listener.connect_slots.acquire().await.ok();
        })
        .await?;
        // The semaphore is never closed.
        slot.ok_or(NoServer::ClientGone)
    }

    /// Waits for `event`. Fails if a limit is exceeded or the client disconnects. `why` is the reason
    /// for waiting, which becomes part of the client's error.
    async fn wait_for(
        &mut self,
        why: &str,
        event: impl Future<Output = ()>,
    ) -> Result<(), NoServer> {
        let listener = self.listener;
        if self.counted.is_none() {
            let counted = Counted::one(&listener.waiting);
            if listener.waiting() > listener.limits.hold_limit {
                let mut refusal = listener.unavailable(why);
                refusal.hint = format!(
                    "{} connections are already waiting (proxy.hold_limit).",
                    listener.limits.hold_limit
                );
                return Err(NoServer::Rejected(refusal));
            }
            self.counted = Some(counted);
            self.counters.wait();
        }
        tokio::select! {
            biased;
            () = event => Ok(()),
            () = connect::closed(self.client) => Err(NoServer::ClientGone),
            () = tokio::time::sleep_until(self.deadline) => {
                let mut refusal = listener.unavailable(why);
                let seconds = listener.limits.hold_timeout.as_secs_f64();
                refusal.hint = format!("Timed out after {seconds} s (proxy.hold_timeout).");
                Err(NoServer::Rejected(refusal))
            }
        }
    }
}
