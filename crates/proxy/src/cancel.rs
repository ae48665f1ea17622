//! Forwards CancelRequests, which have a connection of their own and no answer.
//!
//! A request contains the process id of a backend and a secret key, but does not identify the
//! server. On the read-write port, it goes to the primary. On the other ports, it goes to every
//! running server: servers ignore requests with a wrong key.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::listener::Listener;

/// Time limit for each server.
const LIMIT: Duration = Duration::from_secs(5);

/// Forwards a request, and returns when each server has processed it or failed to answer. The caller
/// then closes the client's connection, which is the only answer that the client gets.
pub async fn forward(listener: &Listener, request: &[u8]) {
    let to_one = async |address: String| {
        let mut server = listener.connector.connect(&address).await?;
        server.write_all(request).await?;
        // PostgreSQL closes the connection after it has sent a signal to the backend.
        server.read(&mut [0]).await
    };
    // An unreachable server has nothing to cancel, and must not delay the request to the others.
    let all = futures::future::join_all(listener.addresses().into_iter().map(to_one));
    let _ = tokio::time::timeout(LIMIT, all).await;
}
