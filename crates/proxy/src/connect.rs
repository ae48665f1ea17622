//! Opens and monitors connections.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use howdah_os::lookup::Lookup;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Time limit for connecting to a server. Then a new session tries again or uses another server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Names are resolved at this interval even without clients, so that recent addresses are known when DNS fails.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// Connects to servers. While a name cannot be resolved, its last known address is used.
#[derive(Debug, Default)]
pub struct Connector {
    /// By HOST:PORT, with the time of the last regular lookup.
    lookups: Mutex<BTreeMap<String, (Lookup, Option<Instant>)>>,
}

impl Connector {
    /// Forgets all other servers, and begins the lookups that are due.
    pub fn set_servers(&self, servers: &[&str]) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut lookups = self.lookups.lock();
        lookups.retain(|server, _| servers.contains(&server.as_str()));
        for server in servers.iter().filter(|server| server.parse::<SocketAddr>().is_err()) {
            let (lookup, last) =
                lookups.entry((*server).to_owned()).or_insert_with(|| (Lookup::new(server), None));
            if last.is_none_or(|at| at.elapsed() >= LOOKUP_INTERVAL) {
                *last = Some(Instant::now());
                let lookup = lookup.clone();
                runtime.spawn(async move { lookup.addresses(CONNECT_TIMEOUT).await });
            }
        }
    }

    /// Connects to the server at HOST:PORT.
    pub async fn connect(&self, server: &str) -> io::Result<TcpStream> {
        let known = self.lookups.lock().get(server).cloned();
        let lookup = known.map_or_else(|| Lookup::new(server), |(lookup, _)| lookup);
        let addresses = lookup.addresses_promptly(CONNECT_TIMEOUT).await?;
        let stream = connect_to(&addresses).await?;
        prepare(&stream)?;
        Ok(stream)
    }
}

/// Whether the machine of HOST:PORT does not answer a connection. One that refuses it does answer.
pub async fn is_silent(server: &str) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    let Ok(addresses) = Lookup::new(server).addresses(CONNECT_TIMEOUT).await else { return false };
    let error = connect_to(&addresses).await.err();
    error.is_some_and(|error| {
        matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
    })
}

async fn connect_to(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(addresses)).await;
    connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Disables the delay of small packets, and enables the detection of unreachable peers.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(5))
        .with_retries(3);
    // No TCP_USER_TIMEOUT: it also resets a connection whose peer is alive and reads nothing for that long.
    socket.set_tcp_keepalive(&keepalive)
}

/// Waits until the peer has closed its side. May never return if unread data has arrived, because
/// the end of the connection cannot be detected behind it.
pub async fn closed(stream: &TcpStream) {
    loop {
        match stream.ready(Interest::READABLE).await {
            Ok(ready) if ready.is_read_closed() => return,
            Ok(_) => {}
            Err(_) => return,
        }
        let mut one = [MaybeUninit::uninit()];
        match stream.try_io(Interest::READABLE, || SockRef::from(stream).peek(&mut one)) {
            Ok(0) => return,
            Ok(_) => std::future::pending().await,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_peer_that_does_not_read_has_no_time_limit() -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let stream = Connector::default().connect(&listener.local_addr()?.to_string()).await?;
        let socket = SockRef::from(&stream);
        assert_eq!((socket.keepalive()?, socket.tcp_user_timeout()?), (true, None));
        Ok(())
    }
}
