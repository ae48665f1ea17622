//! One connection, from its beginning to its end.
//!
//! Each connection is a task on one thread. The task is aborted if the session's gate is closed, the
//! session is idle for too long, or the proxy ends. When the task is dropped, it first closes both
//! connections, and then removes its registrations.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::task::AbortHandle;

use crate::activity::SessionActivity;
use crate::counters::Counters;
use crate::error_response::{ErrorResponse, TOO_MANY_CONNECTIONS};
use crate::lease_gate::LeaseGate;
use crate::listener::{Counted, Listener, Server};
use crate::login::Login;
use crate::relay::{Ended, Relay};
use crate::sessions::Session;
use crate::startup::{self, ClientStartup};

/// This many connections above the limit get an error message. Further ones are closed without one.
const MAX_ANSWERED: usize = 100;

/// Serves one connection. `handle` aborts this task.
pub async fn serve(
    listener: Arc<Listener>,
    counters: Arc<Counters>,
    client: TcpStream,
    peer: SocketAddr,
    handle: AbortHandle,
) {
    counters.accept();
    // Allocated on the heap, so that this memory is free during the session.
    let begun = Box::pin(begin(&listener, &counters, client, peer, handle)).await;
    let Some((_registration, mut relay, first)) = begun else { return };
    if relay.run(first).await == Ended::LeaseExpired {
        counters.reset();
    }
}

/// Finds a server, and registers the session. The last result is data from the server that the client has not received yet.
async fn begin<'a>(
    listener: &'a Listener,
    counters: &'a Arc<Counters>,
    client: TcpStream,
    peer: SocketAddr,
    handle: AbortHandle,
) -> Option<(Registration<'a>, Relay, Vec<u8>)> {
    let forbidden = listener.admission.refusal(peer.ip());
    let (counted, count) = listener.count_connection(forbidden.is_none());
    let limit = if forbidden.is_none() { listener.limits.max_connections } else { 0 };
    if count > limit + MAX_ANSWERED {
        counters.refuse();
        return None;
    }
    let refusal = forbidden.or_else(|| {
        (count > limit).then(|| ErrorResponse {
            hint: format!("This port already has {limit} connections (proxy.max_connections)."),
            ..ErrorResponse::new(TOO_MANY_CONNECTIONS, "sorry, too many clients already")
        })
    });
    let ClientStartup { client, peer, server, is_encrypted, first } =
        startup::open(listener, counters, client, peer, refusal).await?;
    let Server { stream: server, target, starting, round_trip, .. } = server;
    let source = server.local_addr().ok()?;
    let Some(gate_entry) = target.gate.register(handle.clone()) else {
        counters.reset();
        return None;
    };
    tracing::debug!(port = listener.kind.name(), "client {peer} is {source} on {}", target.name);
    let login = Login::new(!is_encrypted, round_trip);
    let activity = Arc::new(SessionActivity::new(login, listener.has_affinity()));
    let session = Session {
        server: target.name,
        client: peer,
        source,
        handle,
        activity: activity.clone(),
        was_preferred: target.is_preferred,
        idle_rounds: 0,
    };
    let listener_entry = listener.sessions().add(session, listener.has_affinity());
    let gate = target.gate.clone();
    let registration =
        Registration { listener, gate, listener_entry, gate_entry, _counted: counted };
    listener.note_login_step();
    drop(starting);
    counters.begin();
    let relay = Relay::new(client, server, target.gate, activity, counters.clone());
    Some((registration, relay, first))
}

/// A session's registrations with its listener and its gate, until dropped.
struct Registration<'a> {
    listener: &'a Listener,
    gate: Arc<LeaseGate>,
    listener_entry: u64,
    gate_entry: u64,
    _counted: Counted<'a>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.listener.sessions().remove(self.listener_entry);
        self.gate.unregister(self.gate_entry);
    }
}
