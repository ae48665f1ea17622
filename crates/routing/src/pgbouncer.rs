//! Pauses PgBouncer while the primary stops for maintenance, so that its clients see a delay instead of an error.
//!
//! `PAUSE` ends when all transactions have ended, or after `pause_timeout`; the remaining transactions then get an error. A paused
//! PgBouncer is resumed as soon as a primary accepts clients, and after [`MAX_PAUSE`] at the latest. It is also resumed at the
//! start, because a process that died may have left it paused.

use std::time::Duration;

use howdah_config::{PgbouncerConfig, parse_pgbouncer_address};
use howdah_core::Epoch;
use howdah_pgdata::pgbouncer::Console;
use howdah_pgdata::session::SessionError;
use howdah_proxy::route::Topology;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A paused PgBouncer is resumed after this time, even without a primary.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Time limit for a response of the admin console, except to `PAUSE`.
const RESPONSE_LIMIT: Duration = Duration::from_secs(1);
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
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The console does not answer, so the leader should not wait for a pause.
    #[default]
    Unreachable,
    Serving,
    /// It has paused for the leader of this epoch, or has failed to pause.
    Paused(Epoch),
}

/// The process that controls PgBouncer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controller {
    Agent,
    /// It sends no `RECONNECT`, because it resets the sessions with a former primary itself.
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
                config: config.clone(),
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
        self.request.send_if_modified(|known| std::mem::replace(known, request) != request);
    }

    pub fn can_pause(&self) -> bool {
        self.states.iter().any(|state| *state.borrow() != State::Unreachable)
    }

    /// Whether each PgBouncer has paused for the leader of this epoch, or cannot pause.
    pub fn have_paused(&self, epoch: Epoch) -> bool {
        self.states
            .iter()
            .all(|state| [State::Paused(epoch), State::Unreachable].contains(&state.borrow()))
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
    config: PgbouncerConfig,
    controller: Controller,
    request: watch::Receiver<PauseRequest>,
    state: watch::Sender<State>,
}

impl PgBouncer {
    pub async fn run(mut self) {
        self.resume().await;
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
            self.insist("SHOW VERSION").await;
            self.set(State::Serving);
        }
    }

    /// One application's machine with a silent PgBouncer must not prolong the pause for all others.
    async fn until_console_fails(&self) -> Result<(), SessionError> {
        sleep(RETRY_INTERVAL).await;
        let console = self.console().await?;
        loop {
            sleep(RESPONSE_LIMIT).await;
            console.command("SHOW VERSION", RESPONSE_LIMIT).await?;
        }
    }

    /// Returns when PgBouncer is resumed.
    async fn pause(&self, epoch: Epoch) {
        let result = match self.send("PAUSE", self.config.pause_timeout).await {
            // Several members can control the same PgBouncer.
            Err(why @ SessionError::Statement { .. }) if why.to_string().contains("already") => {
                Ok(())
            }
            other => other,
        };
        match &result {
            Ok(()) => tracing::info!(pgbouncer = self.address, "paused PgBouncer"),
            Err(SessionError::TimedOut(limit)) => tracing::warn!(
                pgbouncer = self.address,
                "PgBouncer has not paused within {limit:?}; its open transactions will get an error"
            ),
            Err(why) => tracing::warn!(pgbouncer = self.address, "cannot pause PgBouncer: {why}"),
        }
        self.set(State::Paused(epoch));
        let mut request = self.request.clone();
        let has_ended = |request: &PauseRequest| {
            ![PauseRequest::Pause(epoch), PauseRequest::Unchanged].contains(request)
        };
        if timeout(MAX_PAUSE, request.wait_for(has_ended)).await.is_ok() {
            // After a restart, or a switchover that was given up, the next pause has the same epoch.
            self.set(State::Serving);
        } else {
            tracing::warn!(
                pgbouncer = self.address,
                "resuming PgBouncer without a primary: it was paused for {MAX_PAUSE:?}"
            );
        }
        // A complete pause has closed all server connections. After `RESUME`, this command would break the new logins.
        if result.is_err() {
            self.reconnect().await;
        }
        self.resume().await;
    }

    async fn resume(&self) {
        self.insist("RESUME").await;
    }

    /// Repeats a command until the console answers it.
    async fn insist(&self, command: &str) {
        let mut has_warned = false;
        loop {
            match self.send(command, RESPONSE_LIMIT).await {
                Ok(()) => return,
                Err(why) if why.to_string().contains("not paused") => return,
                Err(why) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(
                        pgbouncer = self.address,
                        "cannot control PgBouncer, so maintenance causes errors for its clients: {why}"
                    );
                }
                Err(_) => {}
            }
            self.set(State::Unreachable);
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn reconnect(&self) {
        if self.controller == Controller::Agent
            && let Err(why) = self.send("RECONNECT", RESPONSE_LIMIT).await
        {
            tracing::warn!(pgbouncer = self.address, "cannot send RECONNECT to PgBouncer: {why}");
        }
    }

    async fn send(&self, command: &str, limit: Duration) -> Result<(), SessionError> {
        self.console().await?.command(command, limit).await
    }

    async fn console(&self) -> Result<Console, SessionError> {
        // The address was checked when the configuration was read.
        let (host, port) = parse_pgbouncer_address(&self.address).unwrap_or_default();
        let role = &self.config.role;
        let password = role.password.as_ref().map(|password| password.reveal());
        Console::open(&host, port, &role.username, password, RESPONSE_LIMIT).await
    }
}
