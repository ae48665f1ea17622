//! Pauses PgBouncer while the primary stops for maintenance, so that its clients see a delay instead of an error.
//!
//! `PAUSE` ends when all transactions have ended, or after `pause_timeout`; the remaining transactions then get an error. A paused
//! PgBouncer is resumed as soon as a primary accepts clients, when this process ends, and after [`MAX_PAUSE`] at the latest. It is
//! also resumed at the start, because a process that died may have left it paused.

mod consoles;
pub mod version;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use howdah_config::PgbouncerConfig;
use howdah_core::Epoch;
use howdah_pgdata::session::SessionError;
use howdah_proxy::route::Topology;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use consoles::{Consoles, Paused, RESPONSE_LIMIT};

/// A paused PgBouncer is resumed after this time, even without a primary.
const MAX_PAUSE: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What PgBouncer has to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PauseRequest {
    /// Serve clients, with server connections of this epoch or later.
    Serve(Epoch),
    /// Pause, because the primary of this epoch is about to stop.
    Pause(Epoch),
    /// Do nothing, because clients cannot use a primary yet.
    #[default]
    Unchanged,
    /// Serve clients from now on, because this process ends.
    Release,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The console does not answer, so the leader should not wait for a pause.
    #[default]
    Unreachable,
    Serving,
    /// It has got `PAUSE` for the leader of this epoch, and waits for its transactions.
    Pausing(Epoch),
    /// It has paused for the leader of this epoch, or has failed to pause.
    Paused(Epoch),
    Released,
}

/// The process that controls PgBouncer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controller {
    Agent,
    /// It sends no `RECONNECT` after a failover, because it resets the sessions with a former primary itself.
    SeparateProxy,
}

/// The PgBouncers of a member, or of a separate proxy.
#[derive(Clone)]
pub struct PgBouncers {
    request: watch::Sender<PauseRequest>,
    states: Vec<watch::Receiver<State>>,
}

impl PgBouncers {
    /// `start` must [run](PgBouncer::run) each one in a task. Returns `None` if there is no address.
    pub fn start(
        config: &PgbouncerConfig,
        controller: Controller,
        mut start: impl FnMut(PgBouncer),
    ) -> Option<Self> {
        let request = watch::Sender::default();
        let start_one = |address: &String| {
            let (state, receiver) = watch::channel(State::default());
            start(PgBouncer {
                address: address.clone(),
                consoles: Consoles::at(address, config),
                pause_timeout: config.pause_timeout,
                controller,
                request: request.subscribe(),
                state,
            });
            receiver
        };
        let states: Vec<_> = config.addresses.iter().map(start_one).collect();
        (!states.is_empty()).then_some(Self { request, states })
    }

    /// Pauses or resumes all PgBouncers.
    pub fn follow(&self, topology: &Topology) {
        let request = match &topology.leader {
            Some(leader) if leader.handing_over => PauseRequest::Pause(leader.epoch),
            Some(leader) if leader.open && leader.members_with_old_sessions.is_empty() => {
                PauseRequest::Serve(leader.epoch)
            }
            _ => PauseRequest::Unchanged,
        };
        self.request.send_if_modified(|known| {
            *known != PauseRequest::Release && std::mem::replace(known, request) != request
        });
    }

    /// The topology for the proxy behind these PgBouncers. The proxy holds new connections only when they have got `PAUSE`,
    /// because the logins that they have begun until then must complete.
    pub fn for_proxy(all: Option<&Self>, topology: &Topology) -> Topology {
        let mut topology = topology.clone();
        if let Some((all, leader)) = all.zip(topology.leader.as_mut()) {
            leader.handing_over &= all.states.iter().all(|state| *state.borrow() != State::Serving);
        }
        topology
    }

    /// Ends a pause, and begins no further one.
    pub async fn release(&self) {
        self.request.send_replace(PauseRequest::Release);
        let released = self.states.iter().map(async |state| {
            let _ = state.clone().wait_for(|state| *state == State::Released).await;
        });
        // A PgBouncer that does not answer must not keep this process from ending.
        let _ = timeout(RESPONSE_LIMIT * 3, join_all(released)).await;
    }

    pub fn can_pause(&self) -> bool {
        self.states.iter().any(|state| *state.borrow() != State::Unreachable)
    }

    /// Whether each PgBouncer has paused for the leader of this epoch, or cannot pause.
    pub fn have_paused(&self, epoch: Epoch) -> bool {
        let done = [State::Paused(epoch), State::Unreachable, State::Released];
        self.states.iter().all(|state| done.contains(&state.borrow()))
    }

    /// Waits until the result of `can_pause` or `have_paused` may have changed; without PgBouncers, forever.
    pub async fn changed(all: &mut Option<Self>) {
        let Some(Self { states, .. }) = all else { return std::future::pending().await };
        let _ =
            futures::future::select_all(states.iter_mut().map(|state| Box::pin(state.changed())))
                .await;
    }
}

#[derive(Clone)]
pub struct PgBouncer {
    pub address: String,
    consoles: Consoles,
    pause_timeout: Duration,
    controller: Controller,
    request: watch::Receiver<PauseRequest>,
    state: watch::Sender<State>,
}

impl PgBouncer {
    pub async fn run(mut self) {
        self.insist(|| self.consoles.resume_all(false)).await;
        self.set(State::Serving);
        // The epoch of its server connections; `None` if none of them can lead to a former primary.
        let mut connections_of = None;
        loop {
            let request = *self.request.borrow_and_update();
            match request {
                PauseRequest::Pause(epoch) if *self.state.borrow() != State::Paused(epoch) => {
                    self.pause(epoch).await;
                    connections_of = None;
                    continue;
                }
                PauseRequest::Serve(epoch) => {
                    self.set(State::Serving);
                    if connections_of.replace(epoch).is_some_and(|old| old < epoch) {
                        self.reconnect().await;
                    }
                }
                PauseRequest::Release => {
                    self.set(State::Released);
                    return std::future::pending().await;
                }
                _ => {}
            }
            if self.next_request().await.is_err() {
                return;
            }
        }
    }

    fn set(&self, state: State) {
        self.state.send_if_modified(|known| std::mem::replace(known, state) != state);
    }

    async fn next_request(&self) -> Result<(), watch::error::RecvError> {
        let mut request = self.request.clone();
        loop {
            tokio::select! {
                changed = request.changed() => return changed,
                _ = self.until_console_fails(), if self.controller == Controller::SeparateProxy => {}
            }
            self.set(State::Unreachable);
            sleep(RETRY_INTERVAL).await;
            // Unlike `RESUME`, this respects an operator's pause.
            self.insist(|| self.consoles.send_to_all("SHOW VERSION")).await;
            self.set(State::Serving);
        }
    }

    /// One application's machine with a silent PgBouncer must not prolong the pause for all others.
    async fn until_console_fails(&self) -> Result<(), SessionError> {
        sleep(RETRY_INTERVAL).await;
        self.consoles.until_failure().await
    }

    /// Returns when PgBouncer is resumed.
    async fn pause(&self, epoch: Epoch) {
        let mut request = self.request.clone();
        let processes = tokio::select! {
            processes = self.send_pause(epoch) => processes,
            _ = request.wait_for(|request| *request == PauseRequest::Release) => Vec::new(),
        };
        self.set(State::Paused(epoch));
        let has_ended = |request: &PauseRequest| {
            ![PauseRequest::Pause(epoch), PauseRequest::Unchanged].contains(request)
        };
        let is_over = timeout(MAX_PAUSE, request.wait_for(has_ended)).await.is_ok();
        // After a restart, or a switchover that was given up, the next pause has the same epoch.
        let state = if is_over { State::Serving } else { State::Paused(epoch) };
        self.set(state);
        if !is_over {
            tracing::warn!(
                pgbouncer = self.address,
                "resuming PgBouncer without a primary: it was paused for {MAX_PAUSE:?}"
            );
        }
        let forgotten = join_all(processes.iter().map(Paused::forget_server)).await;
        if forgotten.is_empty() || forgotten.contains(&false) {
            let _ = self.consoles.send_to_all("RECONNECT").await;
        }
        let resumed = join_all(processes.iter().map(Paused::end)).await;
        if resumed.is_empty() || resumed.contains(&false) {
            self.insist(|| self.consoles.resume_all(true)).await;
        }
        self.set(state);
    }

    /// Returns when the transactions have ended, or after `pause_timeout`.
    async fn send_pause(&self, epoch: Epoch) -> Vec<Paused> {
        let sessions = match self.consoles.open_all().await {
            Ok(sessions) => sessions,
            Err(why) => {
                tracing::warn!(pgbouncer = self.address, "cannot pause PgBouncer: {why}");
                return Vec::new();
            }
        };
        let to_prepare = AtomicUsize::new(sessions.len());
        let pause = async |session| {
            consoles::await_logins(&session).await;
            if to_prepare.fetch_sub(1, Ordering::Relaxed) == 1 {
                self.set(State::Pausing(epoch));
            }
            Paused::send(session, self.pause_timeout).await
        };
        let processes = join_all(sessions.into_iter().map(pause)).await;
        match processes.iter().find_map(|process| process.failure.as_ref()) {
            None => tracing::info!(pgbouncer = self.address, "paused PgBouncer"),
            Some(SessionError::TimedOut(limit)) => tracing::warn!(
                pgbouncer = self.address,
                "PgBouncer has not paused within {limit:?}; its open transactions will get an error"
            ),
            Some(why) => tracing::warn!(pgbouncer = self.address, "cannot pause PgBouncer: {why}"),
        }
        processes
    }

    /// Repeats an action until the console answers.
    async fn insist<F: Future<Output = Result<(), SessionError>>>(&self, action: impl Fn() -> F) {
        let mut has_warned = false;
        while let Err(why) = action().await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    pgbouncer = self.address,
                    "cannot control PgBouncer, so maintenance causes errors for its clients: {why}"
                );
            }
            if *self.request.borrow() == PauseRequest::Release {
                return;
            }
            self.set(State::Unreachable);
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn reconnect(&self) {
        if self.controller == Controller::Agent
            && let Err(why) = self.consoles.send_to_all("RECONNECT").await
        {
            tracing::warn!(pgbouncer = self.address, "cannot send RECONNECT to PgBouncer: {why}");
        }
    }
}
