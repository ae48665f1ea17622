//! Connections that wait for a server.
//!
//! At most `hold_limit` connections wait at a port, for at most `hold_timeout`. Then they get an error with the reason.

use std::net::IpAddr;

use tokio::net::TcpStream;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use crate::connect;
use crate::counters::Counters;
use crate::listener::{Counted, Listener, NoServer, Target};
use crate::login_queue::Turn;

/// A client that needs a server.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub stream: &'a TcpStream,
    pub address: IpAddr,
    /// When it has connected.
    pub since: Instant,
    /// False if it may require TLS, and the proxy has no certificate.
    pub can_read_error: bool,
    pub counters: &'a Counters,
}

/// The waiting time of one connection.
pub struct Wait<'a> {
    listener: &'a Listener,
    client: Client<'a>,
    /// Counts the connection in `Listener::waiting`, from the first wait.
    counted: Option<Counted<'a>>,
    /// A connection can wait both before and after its turn, but the statistics count it once.
    has_waited: bool,
}

impl<'a> Wait<'a> {
    pub fn new(listener: &'a Listener, client: Client<'a>) -> Self {
        Self { listener, client, counted: None, has_waited: false }
    }

    /// Waits for permission to connect to a server.
    pub async fn acquire_slot(&mut self) -> Result<SemaphorePermit<'a>, NoServer> {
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

    /// Waits until the server has answered enough earlier clients; `None` if the route has changed. This takes any time while
    /// the server makes progress, as it would without a proxy.
    pub async fn for_turn(&mut self, target: &Target) -> Result<Option<Turn>, NoServer> {
        let listener = self.listener;
        let queue = &target.gate.logins;
        self.counted = None;
        let turn = tokio::select! {
            biased;
            () = listener.target_changed(target) => None,
            turn = queue.turn() => turn,
            () = connect::closed(self.client.stream) => return Err(NoServer::ClientGone),
            () = queue.until_stalled(listener.limits.hold_timeout) => {
                let why = format!("{} at {} answers no new connection", target.name, target.address);
                return Err(NoServer::Rejected(listener.unavailable(&why)));
            }
        };
        // The time in this queue does not count toward `hold_timeout`.
        self.client.since = Instant::now();
        Ok(turn)
    }

    /// Waits for `event`. Fails if a limit is exceeded or the client disconnects. `why` is the reason
    /// for waiting, which becomes part of the client's error.
    pub async fn wait_for(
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
            if !std::mem::replace(&mut self.has_waited, true) {
                self.client.counters.wait();
            }
        }
        tokio::select! {
            biased;
            () = event => Ok(()),
            () = connect::closed(self.client.stream) => Err(NoServer::ClientGone),
            () = tokio::time::sleep_until(self.client.since + listener.limits.hold_timeout) => {
                let mut refusal = listener.unavailable(why);
                let seconds = listener.limits.hold_timeout.as_secs_f64();
                refusal.hint = format!("Timed out after {seconds} s (proxy.hold_timeout).");
                Err(NoServer::Rejected(refusal))
            }
        }
    }
}
