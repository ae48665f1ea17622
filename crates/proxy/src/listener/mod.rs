//! One port of the proxy: its current routes, its waiting connections and its sessions.
//!
//! Waiting connections get a server in the order in which they arrived, [`CONCURRENT_CONNECTS`] at
//! a time.

pub mod waiting;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::options::proxy::{Limits, PortKind};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use waiting::{Client, Wait};

use crate::admission::Admission;
use crate::connect::Connector;
use crate::error_response::{CANNOT_CONNECT_NOW, ErrorResponse};
use crate::lease_gate::LeaseGate;
use crate::login;
use crate::login_queue::Turn;
use crate::route::{Candidate, Routes, Write};
use crate::sessions::{Fitness, Session, Sessions};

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
    /// HOST:PORT of the primary, also while new connections wait.
    pub primary_address: Option<String>,
}

/// The server for a connection.
#[derive(Clone, Debug)]
pub struct Target {
    pub name: MemberName,
    /// HOST:PORT.
    pub address: String,
    pub gate: Arc<LeaseGate>,
    /// False if it was chosen only because the client has a session there.
    pub is_preferred: bool,
}

/// A connection to a server, until its session is registered.
pub struct Server<'a> {
    pub stream: TcpStream,
    pub target: Target,
    /// Counts this connection in `Listener::starting` until its session is registered.
    pub starting: Counted<'a>,
    /// How long it took to connect.
    pub round_trip: std::time::Duration,
    /// Its turn in the server's queue of logins, until the server has answered.
    pub turn: Option<Turn>,
}

impl Server<'_> {
    /// Lets the next client begin its login.
    pub fn has_answered(&mut self) {
        if self.turn.take().is_some() {
            self.target.gate.logins.note_answer();
        }
    }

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
    pub kind: PortKind,
    pub limits: Limits,
    pub connector: Arc<Connector>,
    pub admission: Arc<Admission>,
    routing: watch::Receiver<Arc<RoutingState>>,
    pub connect_slots: Semaphore,
    pub waiting: AtomicUsize,
    /// Connections to servers whose sessions are not registered yet.
    starting: AtomicUsize,
    /// When one of these last began, or was answered.
    last_login_step: Mutex<Instant>,
    connections: AtomicUsize,
    /// Connections from outside the permitted networks, which must not use up `max_connections`.
    strangers: AtomicUsize,
    sessions: Mutex<Sessions>,
    /// Decides between equal servers. Otherwise, all proxies would choose the same one for their first client.
    order: RandomState,
}

/// Counts one item until dropped.
#[derive(Debug)]
pub struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    pub fn one(counter: &'a AtomicUsize) -> Self {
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
        kind: PortKind,
        limits: Limits,
        (connector, admission): (Arc<Connector>, Arc<Admission>),
        routing: watch::Receiver<Arc<RoutingState>>,
    ) -> Self {
        Self {
            kind,
            limits,
            connector,
            admission,
            routing,
            connect_slots: Semaphore::new(CONCURRENT_CONNECTS),
            waiting: AtomicUsize::new(0),
            starting: AtomicUsize::new(0),
            last_login_step: Mutex::new(Instant::now()),
            connections: AtomicUsize::new(0),
            strangers: AtomicUsize::new(0),
            sessions: Mutex::default(),
            order: RandomState::new(),
        }
    }

    /// Counts a new connection. Returns the number of such connections including this one.
    pub fn count_connection(&self, is_permitted: bool) -> (Counted<'_>, usize) {
        let counter = if is_permitted { &self.connections } else { &self.strangers };
        (Counted::one(counter), counter.load(Ordering::SeqCst))
    }

    /// Whether the sessions of a client use the same server.
    pub fn has_affinity(&self) -> bool {
        self.limits.read_affinity && self.kind != PortKind::Write
    }

    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    /// Connections that are waiting for a server.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }

    /// Connects to a server for `client`. Waits while there is none.
    pub async fn connect(&self, client: Client<'_>) -> Result<Server<'_>, NoServer> {
        let mut wait = Wait::new(self, client);
        let mut slot = wait.acquire_slot().await?;
        let mut routing = self.routing.clone();
        let mut avoid = Vec::new();
        loop {
            let current = routing.borrow_and_update().clone();
            let why = match self.target(&current, client.address, &avoid) {
                Ok(target) => {
                    let turn = match target.gate.logins.try_turn() {
                        Some(turn) => turn,
                        None => {
                            // A slow server must not delay the clients of the others.
                            drop(slot);
                            let turn = wait.for_turn(&target).await?;
                            slot = wait.acquire_slot().await?;
                            let Some(turn) = turn else { continue };
                            turn
                        }
                    };
                    let began = std::time::Instant::now();
                    let connected = tokio::select! {
                        connected = self.connector.connect(&target.address) => connected,
                        // The route has changed, and the previous server may never answer.
                        () = self.target_changed(&target) => continue,
                    };
                    match connected {
                        Ok(stream) => {
                            // Count first, then check the routes. An agent that changes the routes
                            // and then finds a count of zero can be sure that no more connections
                            // begin with the old routes.
                            self.note_login_step();
                            let starting = Counted::one(&self.starting);
                            if self.leads_to(&target) {
                                return Ok(Server {
                                    stream,
                                    target,
                                    starting,
                                    round_trip: began.elapsed(),
                                    turn: Some(turn),
                                });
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
            // The client's next host may serve it at once.
            if current.routes.is_cut_off && client.can_read_error {
                let hint = "This member is cut off from the others. Connect to another one.".into();
                return Err(NoServer::Rejected(ErrorResponse { hint, ..self.unavailable(&why) }));
            }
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
    pub async fn wait_before_retry(&self, client: Client<'_>, why: &str) -> Result<(), NoServer> {
        let mut wait = Wait::new(self, client);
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

    /// Waits until connections may no longer use this server.
    pub async fn target_changed(&self, target: &Target) {
        // An error is impossible: the sender lives as long as the listeners.
        let _ = self.routing.clone().wait_for(|routing| !leads_to(routing, target)).await;
    }

    /// Selects a server according to the routes.
    fn target(
        &self,
        routing: &RoutingState,
        client: IpAddr,
        avoid: &[MemberName],
    ) -> Result<Target, String> {
        let routes = &routing.routes;
        match self.kind {
            PortKind::Write => match (&routes.write, &routing.primary) {
                (Write::To(primary), Some(gate)) if gate.epoch() == primary.epoch => Ok(Target {
                    name: primary.name.clone(),
                    address: primary.address.clone(),
                    gate: gate.clone(),
                    is_preferred: true,
                }),
                (Write::Wait(why), _) => Err(why.clone()),
                (Write::To(_), _) => Err("the leader is changing".into()),
            },
            PortKind::Read => self
                .choose(routing, (&routes.read, &routes.lagging), client, avoid)
                .ok_or_else(|| match routes.why_no_read.as_str() {
                    "" => "the leader is changing".to_owned(),
                    why => why.to_owned(),
                }),
            PortKind::Any => self
                .choose(routing, (&routes.any, &[]), client, avoid)
                .ok_or_else(|| "no member is reachable".into()),
        }
    }

    /// Chooses the server of the client's other sessions. Otherwise, the nearest candidates are preferred, and
    /// among these the one with the fewest sessions. Those in `avoid` are used only if there is no other.
    fn choose(
        &self,
        routing: &RoutingState,
        (candidates, lagging): (&[Candidate], &[Candidate]),
        client: IpAddr,
        avoid: &[MemberName],
    ) -> Option<Target> {
        let sessions = self.sessions();
        // A new leader has no gate while sessions with the previous one are ending.
        let usable =
            || candidates.iter().filter(|candidate| routing.gate(&candidate.name).is_some());
        let rank = |candidate: &Candidate| (avoid.contains(&candidate.name), candidate.distance);
        let best = usable().min_by_key(|candidate| {
            (
                rank(candidate),
                sessions.count_on(&candidate.name),
                self.order.hash_one(&candidate.name),
            )
        });
        let named =
            |name: &MemberName| usable().chain(lagging).find(|candidate| candidate.name == *name);
        let fitness = |name: &MemberName| match named(name) {
            Some(it) if !lagging.contains(it) && Some(rank(it)) == best.map(rank) => {
                Fitness::Preferred
            }
            Some(_) if !avoid.contains(name) => Fitness::Tolerated,
            _ => Fitness::Unusable,
        };
        let Candidate { name, address, .. } =
            sessions.server_of(client, fitness).and_then(named).or(best)?;
        let gate = routing.gate(name)?;
        let is_preferred = fitness(name) == Fitness::Preferred;
        Some(Target { name: name.clone(), address: address.clone(), gate, is_preferred })
    }

    /// The addresses to which this port forwards cancel requests.
    pub fn addresses(&self) -> Vec<String> {
        let routing = self.routing.borrow();
        let standbys = routing.routes.any.iter().filter(|candidate| {
            self.kind != PortKind::Write
                && Some(&candidate.address) != routing.primary_address.as_ref()
        });
        standbys
            .map(|candidate| &candidate.address)
            .chain(&routing.primary_address)
            .cloned()
            .collect()
    }

    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }

    pub fn note_login_step(&self) {
        *self.last_login_step() = Instant::now();
    }

    fn last_login_step(&self) -> MutexGuard<'_, Instant> {
        self.last_login_step.lock()
    }

    /// Whether clients are logging in to the primary, and make progress. Connections that the server has not answered yet
    /// are in its queue, so they make progress as long as any of them does.
    pub fn logins_make_progress(&self) -> bool {
        let is_queued = self.starting.load(Ordering::SeqCst) > 0;
        if is_queued && self.last_login_step().elapsed() < login::SILENCE {
            return true;
        }
        let routing = self.routing.borrow().clone();
        let is_at_primary = |session: &&Session| !routing.standbys.contains_key(&session.server);
        self.sessions()
            .all()
            .filter(is_at_primary)
            .any(|session| session.activity.login_makes_progress())
    }

    pub fn unavailable(&self, why: &str) -> ErrorResponse {
        let message = match self.kind {
            PortKind::Write => "no primary is available",
            PortKind::Read => "no standby is available",
            PortKind::Any => "no server is available",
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
        && routing.routes.any.iter().any(|candidate| candidate.name == target.name)
}
