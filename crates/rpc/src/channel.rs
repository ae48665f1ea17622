//! gRPC channels to members. Keep-alive messages detect dead connections, which are then replaced.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_os::lookup::Lookup;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
pub use tonic::transport::Channel;
use tonic::transport::{Endpoint, Uri};

use crate::access::Access;

/// Prefix of an address that is the path of a local socket.
pub const SOCKET_PREFIX: &str = "unix:";

#[derive(Debug, thiserror::Error)]
#[error("invalid address `{address}`; use HOST:PORT, for example 10.0.0.1:7432")]
pub struct BadAddress {
    pub address: String,
}

const SILENCE_LIMIT: Duration = Duration::from_secs(1);
/// A keep-alive message waits behind the data.
const BULK_SILENCE_LIMIT: Duration = Duration::from_secs(45);
/// So much can be on its way, which allows 1 Gbit/s with a round trip of 60 ms.
const WINDOW_BYTES: u32 = 8 << 20;

/// The time limits for a new connection.
#[derive(Clone, Copy)]
struct Opening {
    round_trip: Duration,
    /// After each `round_trip` without an answer, a further attempt begins, and the earlier ones continue.
    attempts: u32,
}

impl Opening {
    fn slowest_round_trip(self) -> Duration {
        self.round_trip.saturating_mul(self.attempts)
    }
}

/// The time for a lookup, TCP, TLS and a first call, each of which can take a round trip.
pub fn opening_limit(connect_timeout: Duration) -> Duration {
    connect_timeout.saturating_mul(4)
}

/// A channel to `address` (`HOST:PORT` or `unix:PATH`) that connects at the first call and reconnects automatically.
/// With TLS, the server must be a member of the cluster. `connect_timeout` applies to each round trip of a new
/// connection. If a call ends earlier, the next one continues to open it.
///
/// # Errors
/// If the address is malformed. If the peer is unreachable, the calls fail.
pub fn lazy(
    address: &str,
    connect_timeout: Duration,
    access: &Access,
) -> Result<Channel, BadAddress> {
    with_silence_limit(address, connect_timeout, SILENCE_LIMIT, access)
}

/// Like [`lazy`], but a round trip may take several times as long, as it does while WAL fills the link.
///
/// # Errors
/// If the address is malformed.
pub fn between_members(
    address: &str,
    connect_timeout: Duration,
    access: &Access,
) -> Result<Channel, BadAddress> {
    open(address, Opening { round_trip: connect_timeout, attempts: 4 }, SILENCE_LIMIT, access)
}

/// Like [`lazy`], but a connection ends only if a keep-alive message has no answer for `silence_limit`.
///
/// # Errors
/// If the address is malformed.
pub fn with_silence_limit(
    address: &str,
    connect_timeout: Duration,
    silence_limit: Duration,
    access: &Access,
) -> Result<Channel, BadAddress> {
    open(address, Opening { round_trip: connect_timeout, attempts: 1 }, silence_limit, access)
}

/// A channel for much data. It has its own connection, on which it delays no other message.
///
/// # Errors
/// If the address is malformed.
pub fn for_bulk(
    address: &str,
    connect_timeout: Duration,
    access: &Access,
) -> Result<Channel, BadAddress> {
    open(address, Opening { round_trip: connect_timeout, attempts: 4 }, BULK_SILENCE_LIMIT, access)
}

fn open(
    address: &str,
    opening: Opening,
    silence_limit: Duration,
    access: &Access,
) -> Result<Channel, BadAddress> {
    let bad = || BadAddress { address: address.to_owned() };
    if let Some(path) = address.strip_prefix(SOCKET_PREFIX) {
        let path = PathBuf::from(path);
        // tonic requires a URI, but only the connector determines the destination.
        let endpoint = Endpoint::from_static("http://member").connect_timeout(opening.round_trip);
        let connect = move |_| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        };
        return Ok(endpoint.connect_with_connector_lazy(tower::service_fn(connect)));
    }
    if !address.contains(':') || address.contains('/') {
        return Err(bad());
    }
    // The scheme is `http`, because the connector, not tonic, adds TLS.
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| bad())?;
    let endpoint = endpoint
        .connect_timeout(opening_limit(opening.slowest_round_trip()))
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(silence_limit)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .keep_alive_while_idle(true);
    Ok(match access {
        Access::Insecure => {
            let lookup = Lookup::new(address);
            let connect = move |_| {
                let lookup = lookup.clone();
                async move { connect_tcp(&lookup, opening).await.map(TokioIo::new) }
            };
            endpoint.connect_with_connector_lazy(tower::service_fn(connect))
        }
        Access::Tls(store) => {
            let store = store.clone();
            let config = move || store.current().client.clone();
            endpoint.connect_with_connector_lazy(connector(config, address, opening))
        }
        Access::TokenClientTls(tls) => {
            let config = tls.client();
            let config = move || config.clone();
            endpoint.connect_with_connector_lazy(connector(config, address, opening))
        }
    })
}

/// Calls `config` for each connection, so that a reloaded certificate is used.
fn connector(
    config: impl Fn() -> Arc<ClientConfig> + Clone + Send + 'static,
    address: &str,
    opening: Opening,
) -> impl tower::Service<
    Uri,
    Response = TokioIo<TlsStream<TcpStream>>,
    Error = io::Error,
    Future: Send + 'static,
> + Send
+ 'static {
    let (address, lookup) = (address.to_owned(), Lookup::new(address));
    tower::service_fn(move |_: Uri| {
        let config = config();
        let address = address.clone();
        let lookup = lookup.clone();
        async move {
            let stream = connect_tcp(&lookup, opening).await?;
            connect_tls(config, &address, stream, opening.slowest_round_trip())
                .await
                .map(TokioIo::new)
        }
    })
}

async fn connect_tcp(lookup: &Lookup, opening: Opening) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    for _ in 0..opening.attempts {
        let addresses = lookup.addresses(opening.round_trip).await?;
        attempts.spawn(async move { TcpStream::connect(&*addresses).await });
        if let Ok(Some(connected)) = timeout(opening.round_trip, attempts.join_next()).await {
            let stream = connected??;
            stream.set_nodelay(true)?;
            return Ok(stream);
        }
    }
    Err(timed_out("connection timed out"))
}

/// The innermost cause: `Connection refused` rather than `transport error`.
pub fn root_cause(status: &tonic::Status) -> String {
    let mut cause: Option<&dyn std::error::Error> = std::error::Error::source(status);
    let mut text = status.message().to_owned();
    while let Some(inner) = cause {
        text = inner.to_string();
        cause = inner.source();
    }
    text
}

/// Why the TLS handshake has failed, if a server has answered and one side has refused the other's certificate.
pub fn refused_certificate(status: &tonic::Status) -> Option<String> {
    let cause = root_cause(status);
    let is_refusal = cause.starts_with("TLS: ") && cause.contains("certificate")
        || cause.contains("fatal alert");
    is_refusal.then_some(cause)
}

fn timed_out(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what.to_owned())
}

async fn connect_tls(
    config: Arc<ClientConfig>,
    address: &str,
    stream: TcpStream,
    connect_timeout: Duration,
) -> io::Result<TlsStream<TcpStream>> {
    // The verifier ignores the server name. It is sent for load balancers that route by it (SNI).
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(host).or_else(|_| ServerName::try_from("member"));
    let name = name.map_err(io::Error::other)?;
    let connector = TlsConnector::from(config);
    let connected = timeout(connect_timeout, connector.connect(name, stream)).await;
    connected
        .map_err(|_| timed_out("TLS: handshake timed out"))?
        .map_err(|why| with_tls_reason(&why))
}

/// Replaces the text of an I/O error by the reason that rustls has attached to it.
pub(crate) fn with_tls_reason(why: &io::Error) -> io::Error {
    let inner = why.get_ref().and_then(|inner| inner.downcast_ref::<tokio_rustls::rustls::Error>());
    let text = inner.map_or_else(|| why.to_string(), howdah_pki::describe_tls_error);
    io::Error::new(why.kind(), format!("TLS: {text}"))
}
