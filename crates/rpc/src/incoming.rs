//! Accepts connections for the gRPC and REST servers, and authenticates them by certificate or local user.
//!
//! Handshakes are limited in total and for each address. Addresses of members have their own limits, so that a flood of
//! connections does not separate the members from each other. The connections of other clients are also limited,
//! separately for viewers, for others with a certificate, and for those without one. A connection ends when its client's certificate is no longer
//! valid.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use howdah_os::lookup::canonical;
use howdah_pki::tls_store::{CertificateValidity, verified_identity};
use howdah_pki::{Role, TlsStore};
use nix::unistd::{Uid, User};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use crate::access::{
    Access, AuthMethod, Caller, ConnectionInfo, Principal, RequestAuthorized, Subject, Tokens,
};
use crate::channel::with_tls_reason;
use crate::connection_limit::{ConnectionLimiter, Permit};
use crate::log_throttle::LogThrottle;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HANDSHAKES: usize = 512;
const MAX_HANDSHAKES_PER_ADDRESS: usize = 32;
const MAX_MEMBER_ADDRESSES: usize = 64;
/// Connections of operators and administrators with a certificate. The same limit applies to clients without one.
const MAX_CLIENTS: usize = 1024;
const MAX_CLIENTS_PER_ADDRESS: usize = 128;
/// Each separate proxy is a viewer with one connection. All pods of a Kubernetes cluster can count as one address.
const MAX_VIEWERS: usize = 2048;
const MAX_VIEWERS_PER_ADDRESS: usize = 1024;
/// Time until a client without a certificate must have sent a valid token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after a rejected local connection, or an error of the listener itself, for example too many open files.
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub enum Protocol {
    /// Clients need a certificate. If the cluster has tokens, they can send a token with each call instead.
    Grpc(Arc<dyn Tokens>),
    /// Every client can connect. The REST server authenticates each request.
    Rest,
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Local(UnixStream),
}

/// A connection and its caller. A client that authenticates with each request is anonymous here.
pub struct CallerStream {
    stream: Stream,
    caller: Caller,
    /// `None` for clients without a certificate.
    validity: Option<CertificateValidity>,
    /// Closes the connection of a client that has not sent a valid token in time.
    token_deadline: Option<Pin<Box<Sleep>>>,
    request_authorized: RequestAuthorized,
    /// Released when the connection ends.
    _permit: Option<Permit>,
}

type Sender = mpsc::Sender<io::Result<CallerStream>>;

/// The state that all connections of one listener share.
struct Acceptor {
    access: Access,
    protocol: Protocol,
    handshakes: Arc<ConnectionLimiter>,
    /// Handshakes from addresses from which members have connected before.
    member_handshakes: Arc<ConnectionLimiter>,
    member_addresses: Mutex<BTreeSet<IpAddr>>,
    /// Connections of clients without a certificate.
    anonymous: Arc<ConnectionLimiter>,
    /// Connections of operators and administrators with a certificate.
    authenticated: Arc<ConnectionLimiter>,
    viewers: Arc<ConnectionLimiter>,
    log: LogThrottle,
}

/// Accepts connections from `listener`. The stream contains those whose handshake was successful.
pub fn incoming(
    listener: TcpListener,
    access: Access,
    protocol: Protocol,
) -> ReceiverStream<io::Result<CallerStream>> {
    let (sender, receiver) = mpsc::channel(64);
    tokio::spawn(accept(listener, Arc::new(Acceptor::new(access, protocol)), sender));
    ReceiverStream::new(receiver)
}

async fn accept(listener: TcpListener, acceptor: Arc<Acceptor>, sender: Sender) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = sender.closed() => return,
        };
        let (stream, from) = match accepted {
            Ok((stream, from)) => (stream, canonical(from)),
            Err(error) => {
                acceptor.log.warn(&format!("cannot accept a connection: {error}"));
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        // With Nagle's algorithm, a response can wait 40 ms for the acknowledgement of the previous one.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY; responses may be delayed");
        }
        match &acceptor.access {
            Access::Tls(store) => {
                let limiter = acceptor.handshake_limiter(from.ip());
                let Some(permit) = ConnectionLimiter::acquire(limiter, from.ip()) else {
                    acceptor.log.warn(&format!(
                        "connection from {from} rejected: too many handshakes at the same time"
                    ));
                    continue;
                };
                let store = store.clone();
                let sender = sender.clone();
                let acceptor = acceptor.clone();
                tokio::spawn(async move {
                    match handshake(&store, stream, from, &acceptor).await {
                        Ok(stream) => drop(sender.send(Ok(stream)).await),
                        // A client that asks several members at once leaves the slower ones, and a port check sends nothing.
                        Err(why) if has_left(&why) => {
                            tracing::debug!(%why, "a client at {from} has left")
                        }
                        Err(why) => {
                            acceptor.log.warn(&format!("connection from {from} rejected: {why}"))
                        }
                    }
                    drop(permit);
                });
            }
            Access::Insecure | Access::TokenClientTls(_) => {
                // Without certificates, members cannot be distinguished from other clients, so gRPC has no limit.
                // `TokenClientTls` is for clients only: a server with it treats every caller as anonymous.
                let (principal, permit) = match (&acceptor.access, &acceptor.protocol) {
                    (Access::Insecure, Protocol::Grpc(_)) => (Principal::Unrestricted, None),
                    _ => match acceptor.limit_client(&Principal::Anonymous, from) {
                        Ok(permit) => (Principal::Anonymous, Some(permit)),
                        Err(why) => {
                            acceptor.log.warn(&format!("connection from {from} rejected: {why}"));
                            continue;
                        }
                    },
                };
                let caller = Caller { principal, from: Some(from) };
                let stream = CallerStream::new(Stream::Plain(stream), caller, permit);
                if sender.send(Ok(stream)).await.is_err() {
                    return;
                }
            }
        }
    }
}

impl Acceptor {
    fn new(access: Access, protocol: Protocol) -> Self {
        Self {
            access,
            protocol,
            handshakes: ConnectionLimiter::new(MAX_HANDSHAKES, MAX_HANDSHAKES_PER_ADDRESS),
            member_handshakes: ConnectionLimiter::new(MAX_HANDSHAKES, MAX_HANDSHAKES_PER_ADDRESS),
            member_addresses: Mutex::default(),
            anonymous: ConnectionLimiter::new(MAX_CLIENTS, MAX_CLIENTS_PER_ADDRESS),
            authenticated: ConnectionLimiter::new(MAX_CLIENTS, MAX_CLIENTS_PER_ADDRESS),
            viewers: ConnectionLimiter::new(MAX_VIEWERS, MAX_VIEWERS_PER_ADDRESS),
            log: LogThrottle::default(),
        }
    }

    fn member_addresses(&self) -> MutexGuard<'_, BTreeSet<IpAddr>> {
        self.member_addresses.lock()
    }

    fn handshake_limiter(&self, from: IpAddr) -> &Arc<ConnectionLimiter> {
        let is_member = self.member_addresses().contains(&from);
        if is_member { &self.member_handshakes } else { &self.handshakes }
    }

    fn add_member_address(&self, from: IpAddr) {
        let mut addresses = self.member_addresses();
        if addresses.len() < MAX_MEMBER_ADDRESSES {
            addresses.insert(from);
        }
    }

    /// Applies the limits for clients that are not members.
    fn limit_client(&self, principal: &Principal, from: SocketAddr) -> io::Result<Permit> {
        let limiter = match principal {
            Principal::Anonymous => &self.anonymous,
            Principal::Authenticated(subject) if subject.role == Role::Viewer => &self.viewers,
            Principal::Authenticated(_) | Principal::Unrestricted => &self.authenticated,
        };
        ConnectionLimiter::acquire(limiter, from.ip())
            .ok_or_else(|| io::Error::other("too many connections at the same time"))
    }
}

fn has_left(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

async fn handshake(
    store: &TlsStore,
    stream: TcpStream,
    from: SocketAddr,
    acceptor: &Acceptor,
) -> io::Result<CallerStream> {
    let loaded = store.current();
    let config = match &acceptor.protocol {
        Protocol::Rest => &loaded.rest,
        Protocol::Grpc(tokens) if tokens.any() => &loaded.server_with_tokens,
        Protocol::Grpc(_) => &loaded.server,
    };
    let accepted = TlsAcceptor::from(config.clone()).accept(stream);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepted)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "TLS: handshake timed out"))?
        .map_err(|why| with_tls_reason(&why))?;
    let principal = match stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()) {
        // The verifier has already rejected certificates without an identity, so the error cannot occur.
        Some(certificate) => Principal::Authenticated(Subject::with_certificate(
            verified_identity(certificate)
                .ok_or_else(|| io::Error::other("TLS: the certificate has no valid identity"))?,
        )),
        None => Principal::Anonymous,
    };
    let is_member =
        matches!(&principal, Principal::Authenticated(subject) if subject.role == Role::Member);
    let permit = match is_member {
        true => {
            acceptor.add_member_address(from.ip());
            None
        }
        false => Some(acceptor.limit_client(&principal, from)?),
    };
    let chain = stream.get_ref().1.peer_certificates();
    let validity =
        chain.map(|chain| CertificateValidity::new(store.clone(), loaded.clone(), chain));
    // The REST server has its own time limits, and authenticates each request.
    let needs_token = validity.is_none() && matches!(acceptor.protocol, Protocol::Grpc(_));
    let caller = Caller { principal, from: Some(from) };
    Ok(CallerStream {
        validity,
        token_deadline: needs_token.then(|| Box::pin(tokio::time::sleep(TOKEN_TIMEOUT))),
        ..CallerStream::new(Stream::Tls(Box::new(stream)), caller, permit)
    })
}

/// Accepts connections through a local socket from root and from the user of this process. Both have the role admin.
pub fn local(listener: UnixListener) -> ReceiverStream<io::Result<CallerStream>> {
    let (sender, receiver) = mpsc::channel(16);
    tokio::spawn(async move {
        let log = LogThrottle::default();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = sender.closed() => return,
            };
            match accepted.and_then(|(stream, _)| authenticate_local(stream)) {
                Ok(stream) => {
                    if sender.send(Ok(stream)).await.is_err() {
                        return;
                    }
                }
                Err(why) => {
                    log.warn(&format!("local connection rejected: {why}"));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    });
    ReceiverStream::new(receiver)
}

/// Identifies the user by the credentials that the kernel reports.
fn authenticate_local(stream: UnixStream) -> io::Result<CallerStream> {
    let uid = Uid::from_raw(stream.peer_cred()?.uid());
    let name = User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name);
    if !uid.is_root() && uid != nix::unistd::geteuid() {
        return Err(io::Error::other(format!(
            "user {name} is neither root nor the user that runs howdah"
        )));
    }
    let principal =
        Principal::Authenticated(Subject { role: Role::Admin, name, by: AuthMethod::Socket });
    let caller = Caller { principal, from: None };
    Ok(CallerStream::new(Stream::Local(stream), caller, None))
}

impl Connected for CallerStream {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo {
            caller: self.caller.clone(),
            request_authorized: self.request_authorized.clone(),
        }
    }
}

impl CallerStream {
    fn new(stream: Stream, caller: Caller, permit: Option<Permit>) -> Self {
        let validity = None;
        let token_deadline = None;
        let request_authorized = RequestAuthorized::default();
        Self { stream, caller, validity, token_deadline, request_authorized, _permit: permit }
    }

    /// The inner stream; an error if the certificate is no longer valid, or if no token has arrived in time.
    fn stream(self: Pin<&mut Self>, context: &mut Context<'_>) -> io::Result<&mut Stream> {
        let own = self.get_mut();
        if own.validity.as_mut().is_some_and(|validity| !validity.is_valid()) {
            return Err(io::Error::other("the client certificate is no longer valid"));
        }
        if own.request_authorized.is_set() {
            own.token_deadline = None;
        }
        if let Some(sleep) = &mut own.token_deadline
            && sleep.as_mut().poll(context).is_ready()
        {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "no valid token received in time"));
        }
        Ok(&mut own.stream)
    }
}

impl AsyncRead for CallerStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.stream(context)? {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Local(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for CallerStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.stream(context)? {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Local(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.stream(context)? {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Stream::Tls(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Stream::Local(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
            Stream::Local(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.stream(context)? {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(context),
            Stream::Local(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.stream(context)? {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Local(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_pki::ca::{CA_LIFETIME, LIFETIME};
    use howdah_pki::{CertificateAuthority, CertificateRequest, Identity, Paths, files};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::pki_types::ServerName;
    use tokio_stream::StreamExt;

    use super::*;
    use crate::access::NoTokens;

    fn store(ca: &CertificateAuthority, dir: &std::path::Path, role: Role, name: &str) -> TlsStore {
        let (paths, hosts) = (Paths::in_dir(&dir.join(name)), vec!["127.0.0.1".to_owned()]);
        let identity = Identity::new("demo", role, name).unwrap();
        ca.issue_into(&CertificateRequest { identity, hosts, lifetime: LIFETIME }, &paths).unwrap();
        TlsStore::load(paths, Some("demo")).unwrap()
    }

    #[tokio::test]
    async fn a_connection_ends_when_its_ca_is_no_longer_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let ca = |name: &str| {
            CertificateAuthority::create(&dir.path().join(name), name, CA_LIFETIME).unwrap()
        };
        let (ours, next) = (ca("ours"), ca("next"));
        let member = store(&ours, dir.path(), Role::Member, "n1");
        let operator = store(&ours, dir.path(), Role::Operator, "ops");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let access = Access::Tls(member.clone());
        let mut accepted = incoming(listener, access, Protocol::Grpc(Arc::new(NoTokens)));
        let connector = TlsConnector::from(operator.current().client.clone());
        let (name, stream) =
            (ServerName::try_from("n1").unwrap(), TcpStream::connect(address).await.unwrap());
        let mut client = connector.connect(name, stream).await.unwrap();
        let mut server = accepted.next().await.unwrap().unwrap();
        client.write_all(b"a").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'a');
        let renewed = store(&next, &dir.path().join("next"), Role::Member, "n1");
        std::fs::copy(&renewed.paths().cert, &member.paths().cert).unwrap();
        std::fs::copy(&renewed.paths().key, &member.paths().key).unwrap();
        let both = format!("{}{}", ours.cert(), next.cert());
        for (trusted, stays_open) in [(both.as_str(), true), (next.cert(), false)] {
            files::write(&member.paths().ca, trusted, 0o644).unwrap();
            assert!(member.reload().unwrap());
            client.write_all(b"b").await.unwrap();
            assert_eq!(server.read_u8().await.is_ok(), stays_open, "{stays_open}");
        }
        let why = server.write_all(b"c").await.unwrap_err().to_string();
        assert!(why.contains("no longer valid"), "{why}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_token_ends_after_a_timeout() {
        for sends_token in [false, true] {
            let (mut client, stream) = UnixStream::pair().unwrap();
            let caller = Caller { principal: Principal::Anonymous, from: None };
            let mut server = CallerStream {
                token_deadline: Some(Box::pin(tokio::time::sleep(TOKEN_TIMEOUT))),
                ..CallerStream::new(Stream::Local(stream), caller, None)
            };
            if sends_token {
                server.request_authorized.set();
            }
            tokio::time::sleep(TOKEN_TIMEOUT * 2).await;
            client.write_all(b"a").await.unwrap();
            match server.read_u8().await {
                Ok(_) => assert!(sends_token, "a connection without a token remains open"),
                Err(why) => assert!(!sends_token && why.kind() == io::ErrorKind::TimedOut, "{why}"),
            }
        }
    }

    #[test]
    fn member_addresses_have_separate_handshake_limits() {
        let acceptor = Acceptor::new(Access::Insecure, Protocol::Rest);
        let (member, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        acceptor.add_member_address(member);
        assert!(Arc::ptr_eq(acceptor.handshake_limiter(member), &acceptor.member_handshakes));
        assert!(Arc::ptr_eq(acceptor.handshake_limiter(other), &acceptor.handshakes));
        for last in 0..=255 {
            acceptor.add_member_address(IpAddr::from([10, 0, 1, last]));
        }
        assert_eq!(acceptor.member_addresses().len(), MAX_MEMBER_ADDRESSES);
    }
}
