//! Pauses PgBouncer during a switchover, so that its clients see a delay instead of an error.
//!
//! There is one task for each configured PgBouncer; `proxy_control` sends the requests. `PAUSE`
//! ends when all transactions have ended, or after `pause_timeout`: then the switchover continues,
//! and the remaining transactions get an error. A paused PgBouncer is resumed as soon as a primary
//! accepts clients, and after [`MAX_PAUSE`] at the latest. Each one is also resumed at the start,
//! because an agent that died may have left it paused. Only `RESUME` is repeated until PgBouncer
//! responds.

use std::sync::Arc;
use std::time::Duration;

use howdah_config::{PgbouncerConfig, parse_pgbouncer_address};
use howdah_core::Epoch;
use howdah_node::Supervisor;
use howdah_postgres::pgbouncer::Console;
use howdah_postgres::session::SessionError;
use tokio::sync::watch;

/// A paused PgBouncer is resumed after this time, even without a primary.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Time limit for a response of the admin console, except to `PAUSE`.
const RESPONSE_LIMIT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What PgBouncer has to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PauseRequest {
    /// Serve clients, with server connections of this epoch or later.
    Serve(Epoch),
    /// Pause, because the leader of this epoch is handing over.
    Pause(Epoch),
    /// Do nothing, because clients cannot use a primary yet.
    #[default]
    Unchanged,
}

/// The configured PgBouncers of this member.
#[derive(Clone)]
pub struct PgBouncers {
    request: watch::Sender<PauseRequest>,
    /// For each PgBouncer, the last epoch for which it has paused, or has failed to pause.
    paused: Vec<watch::Receiver<Epoch>>,
}

impl PgBouncers {
    /// Starts a task for each configured PgBouncer.
    pub fn start(config: &PgbouncerConfig, tasks: &Supervisor) -> Option<Self> {
        if config.addresses.is_empty() {
            return None;
        }
        let (request, config) =
            (watch::Sender::new(PauseRequest::Unchanged), Arc::new(config.clone()));
        let start_one = |address: &String| {
            let (paused_for, paused) = watch::channel(Epoch(0));
            let pgbouncer = PgBouncer {
                address: address.clone(),
                config: config.clone(),
                paused_for,
                connections_since: Epoch(0),
            };
            let input = (pgbouncer, request.subscribe());
            tasks.spawn(&format!("PgBouncer {address}"), input, |(it, request)| it.run(request));
            paused
        };
        let paused = config.addresses.iter().map(start_one).collect();
        Some(Self { request, paused })
    }

    /// Changes the request to all PgBouncers.
    pub fn request(&self, request: PauseRequest) {
        self.request.send_if_modified(|known| {
            let changed = *known != request;
            *known = request;
            changed
        });
    }

    /// Whether each PgBouncer has paused for the leader of this epoch, or has failed to pause.
    pub fn have_paused(&self, epoch: Epoch) -> bool {
        self.paused.iter().all(|paused| *paused.borrow() >= epoch)
    }

    /// Waits until the result of `have_paused` may have changed.
    pub async fn changed(&mut self) {
        let waits = self.paused.iter_mut().map(|paused| Box::pin(paused.changed()));
        let _ = futures::future::select_all(waits).await;
    }
}

#[derive(Clone)]
struct PgBouncer {
    address: String,
    config: Arc<PgbouncerConfig>,
    /// See [`PgBouncers::paused`].
    paused_for: watch::Sender<Epoch>,
    /// Its server connections were opened in this epoch or later; 0 after the start of the agent,
    /// when this is unknown.
    connections_since: Epoch,
}

impl PgBouncer {
    async fn run(mut self, mut request: watch::Receiver<PauseRequest>) {
        self.resume().await;
        loop {
            let now = *request.borrow_and_update();
            if matches!(now, PauseRequest::Serve(_)) {
                // Forget the epoch for which PgBouncer has paused: if this switchover was given up,
                // the next one can have the same epoch.
                self.paused_for.send_if_modified(|epoch| std::mem::take(epoch) != Epoch(0));
            }
            match now {
                PauseRequest::Pause(epoch) if *self.paused_for.borrow() < epoch => {
                    let paused = self.pause(epoch).await;
                    let mut next = request.clone();
                    let served = next.wait_for(|request| matches!(request, PauseRequest::Serve(_)));
                    match tokio::time::timeout(MAX_PAUSE, served)
                        .await
                        .map(|now| now.map(|now| *now))
                    {
                        // A pause closes all server connections.
                        Ok(Ok(PauseRequest::Serve(epoch))) if paused => {
                            self.connections_since = epoch
                        }
                        Ok(_) => {}
                        Err(_) => tracing::warn!(
                            pgbouncer = self.address,
                            "resuming PgBouncer without a primary: it was paused for {MAX_PAUSE:?}"
                        ),
                    }
                    self.resume().await;
                }
                PauseRequest::Serve(epoch) if epoch > self.connections_since => {
                    // Old connections go to the previous primary. After a pause, there are none.
                    if self.connections_since != Epoch(0) {
                        self.reconnect().await;
                    }
                    self.connections_since = epoch;
                }
                _ => {
                    if request.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Returns whether PgBouncer has paused.
    async fn pause(&mut self, epoch: Epoch) -> bool {
        let limit = self.config.pause_timeout;
        let paused = async { self.console().await?.command("PAUSE", limit).await };
        let result = paused.await;
        match &result {
            Ok(()) => tracing::info!(pgbouncer = self.address, "paused PgBouncer"),
            Err(why) => tracing::warn!(pgbouncer = self.address, "cannot pause PgBouncer: {why}"),
        }
        self.paused_for.send_replace(epoch);
        result.is_ok()
    }

    /// Repeats `RESUME` until it succeeds, because clients are waiting.
    async fn resume(&self) {
        let mut warned = false;
        loop {
            let resumed = async { self.console().await?.command("RESUME", RESPONSE_LIMIT).await };
            match resumed.await {
                Ok(()) => return,
                // PgBouncer reports an error if it was not paused.
                Err(SessionError::Statement { .. }) => return,
                Err(why) if !warned => {
                    tracing::warn!(pgbouncer = self.address, "cannot resume PgBouncer yet: {why}");
                    warned = true;
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn reconnect(&self) {
        let reconnected =
            async { self.console().await?.command("RECONNECT", RESPONSE_LIMIT).await };
        if let Err(why) = reconnected.await {
            tracing::warn!(pgbouncer = self.address, "cannot send RECONNECT to PgBouncer: {why}");
        }
    }

    async fn console(&self) -> Result<Console, SessionError> {
        // The address was checked when the configuration was read.
        let (host, port) = parse_pgbouncer_address(&self.address).unwrap_or_default();
        let role = &self.config.role;
        let password = role.password.as_ref().map(|password| password.reveal());
        Console::open(&host, port, &role.username, password, RESPONSE_LIMIT).await
    }
}
