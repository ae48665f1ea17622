//! The beginning of a session: reads the client's request, and finds a server that accepts the
//! client.
//!
//! The proxy connects to a server only when the first packet has arrived, so that a mere check of
//! the port costs nothing. It keeps the client's data until the server has answered. If the server
//! rejects the client because it is starting or stopping, the proxy tries again without reporting
//! this to the client. It cannot do so for encrypted sessions, because it cannot read the answer.
//!
//! Before there is a server, the proxy stores less than 2 * [`packet::LONGEST`] bytes of a client.
//! [`PACKET_TIMEOUT`] and `hold_timeout` limit how long a client can stay in this phase. A rejected
//! client gets an error of PostgreSQL's protocol; see [`admission`] for those that require TLS.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use howdah_os::lookup::canonical;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::admission::Attempt;
use crate::counters::Counters;
use crate::error_response::{self, CANNOT_CONNECT_NOW, ErrorResponse, PROTOCOL_VIOLATION};
use crate::listener::waiting::Client;
use crate::listener::{Listener, NoServer, Server, Target};
use crate::packet::{self, StartupRequest};
use crate::{admission, cancel, connect, header};

/// How long a client may take for each packet. PostgreSQL's own authentication_timeout is one
/// minute.
const PACKET_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a server may take for its first answer. It has to fork, and may be busy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for rejecting a client. Before it can read the error, it has to send its packet.
const REJECT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, a member's status has usually reached the other members.
const STATUS_DELAY: Duration = Duration::from_millis(100);
const NO_ANSWER: &str = "no answer";
/// Maximum length of a first answer that is checked, in bytes.
const ANSWER_MAX: usize = 8192;

/// A client with its server. If the server has rejected the client permanently, `first` contains
/// the error.
pub struct ClientStartup<'a> {
    pub client: TcpStream,
    /// The client's address, from its PROXY header if it has one.
    pub peer: SocketAddr,
    pub server: Server<'a>,
    pub is_encrypted: bool,
    /// Data from the server that the client has not received yet.
    pub first: Vec<u8>,
}

/// A client that no server has accepted yet.
struct StartupHandshake<'a> {
    listener: &'a Listener,
    counters: &'a Counters,
    client: TcpStream,
    peer: SocketAddr,
    since: Instant,
    /// Data from the client that no server has answered yet.
    received: Vec<u8>,
    /// The server that has answered a request for encryption.
    server: Option<Server<'a>>,
}

/// Finds a server for a client. `None`: the request was not for a session, or the client was
/// rejected or has disconnected. If there is a `refusal`, the client only gets this error.
pub async fn open<'a>(
    listener: &'a Listener,
    counters: &'a Counters,
    client: TcpStream,
    peer: SocketAddr,
    refusal: Option<ErrorResponse>,
) -> Option<ClientStartup<'a>> {
    let since = Instant::now();
    let received = Vec::new();
    let handshake =
        StartupHandshake { listener, counters, client, peer, since, received, server: None };
    // An error closes the connection without an answer: usually, the client has disconnected, or has
    // not sent a valid packet in time.
    handshake.run(refusal).await.unwrap_or_default()
}

/// The result of a request for encryption.
enum Encryption {
    /// The server does not encrypt. The client sends another packet.
    Declined,
    /// The proxy cannot read the rest of the session.
    Begun,
    /// There is no server, and the client was rejected.
    Refused,
}

impl<'a> StartupHandshake<'a> {
    async fn run(
        mut self,
        mut refusal: Option<ErrorResponse>,
    ) -> io::Result<Option<ClientStartup<'a>>> {
        connect::prepare(&self.client)?;
        if self.listener.limits.accept_proxy_protocol {
            let (source, more) = header::read(&mut self.client, PACKET_TIMEOUT).await?;
            (self.peer, self.received) = (source.unwrap_or(self.peer), more);
            self.peer = canonical(self.peer);
            refusal = refusal.or_else(|| self.listener.admission.refusal(self.peer.ip()));
        }
        if let Some(refusal) = refusal {
            self.refuse(&refusal).await?;
            return Ok(None);
        }
        loop {
            let (kind, length) = match self.packet().await? {
                Ok(packet) => packet,
                Err(invalid) => {
                    let refusal = ErrorResponse::new(PROTOCOL_VIOLATION, invalid.to_string());
                    self.counters.refuse();
                    self.client.write_all(&refusal.fatal()).await?;
                    return Ok(None);
                }
            };
            match kind {
                StartupRequest::Cancel => {
                    self.counters.cancel();
                    let message = [&self.header()?, &self.received[..length]].concat();
                    cancel::forward(self.listener, &message).await;
                    return Ok(None);
                }
                StartupRequest::Encrypt => match self.encrypt().await? {
                    Encryption::Declined => {}
                    Encryption::Begun => return self.encrypted().await,
                    Encryption::Refused => return Ok(None),
                },
                StartupRequest::Tls => return self.encrypted().await,
                StartupRequest::Startup => return self.startup().await,
            }
        }
    }

    /// Reads the client's next packet completely, or the beginning of a TLS record. It is at the
    /// beginning of `received`.
    async fn packet(
        &mut self,
    ) -> io::Result<Result<(StartupRequest, usize), packet::InvalidStartup>> {
        let deadline = Instant::now() + PACKET_TIMEOUT;
        loop {
            match packet::parse_startup(&self.received) {
                Err(invalid) => return Ok(Err(invalid)),
                Ok(Some((kind, length))) if self.received.len() >= length => {
                    return Ok(Ok((kind, length)));
                }
                Ok(_) => {}
            }
            let mut limited = (&mut self.client).take(packet::LONGEST as u64);
            let read = timeout_at(deadline, limited.read_buf(&mut self.received)).await;
            if read.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// The header of the PROXY protocol for a server; empty if it is not configured.
    fn header(&self) -> io::Result<Vec<u8>> {
        if !self.listener.limits.send_proxy_protocol {
            return Ok(Vec::new());
        }
        header::encode(self.peer, canonical(self.client.local_addr()?))
    }

    fn waiting_client(&self) -> Client<'_> {
        let is_plain =
            matches!(packet::parse_startup(&self.received), Ok(Some((StartupRequest::Startup, _))));
        Client {
            stream: &self.client,
            address: self.peer.ip(),
            since: self.since,
            can_read_error: is_plain || self.listener.admission.certificate().is_some(),
            counters: self.counters,
        }
    }

    /// Waits for a server's answer. `false`: it has failed, or may never answer because it is no longer in the routes.
    async fn has_answered<T>(
        &self,
        target: &Target,
        asked: impl Future<Output = io::Result<T>>,
    ) -> bool {
        tokio::select! {
            biased;
            answer = timeout(ANSWER_TIMEOUT, asked) => matches!(answer, Ok(Ok(_))),
            () = self.listener.target_changed(target) => false,
        }
    }

    /// Returns the server that was already found, or finds one. `None`: the client was rejected.
    async fn server(&mut self) -> io::Result<Option<Server<'a>>> {
        let found = match self.server.take() {
            Some(server) => Ok(server),
            None => match self.listener.connect(self.waiting_client()).await {
                Ok(mut server) => {
                    server.stream.write_all(&self.header()?).await?;
                    Ok(server)
                }
                Err(NoServer::ClientGone) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(NoServer::Rejected(refusal)) => Err(refusal),
            },
        };
        let refusal = match found {
            Ok(server) => {
                let attempt = Attempt {
                    clients: [self.client.peer_addr()?.ip(), self.peer.ip()],
                    local: server.stream.local_addr()?.ip(),
                    server: &server.target.name,
                    login: packet::login(&self.received),
                };
                match self.listener.admission.refusal_by_rules(&attempt).await {
                    Some(refusal) => refusal,
                    None => return Ok(Some(server)),
                }
            }
            Err(refusal) => refusal,
        };
        self.refuse(&refusal).await?;
        Ok(None)
    }

    /// Forwards a request for encryption, and the server's answer.
    async fn encrypt(&mut self) -> io::Result<Encryption> {
        loop {
            let Some(mut server) = self.server().await? else {
                return Ok(Encryption::Refused);
            };
            let mut answer = [0];
            let asked = async {
                server.stream.write_all(&self.received[..8]).await?;
                server.stream.read_exact(&mut answer).await
            };
            if !self.has_answered(&server.target, asked).await {
                let target = server.into_target();
                if let Some(refusal) = self.prepare_retry(&target, NO_ANSWER).await? {
                    self.refuse(&refusal).await?;
                    return Ok(Encryption::Refused);
                }
                continue;
            }
            server.has_answered();
            self.received.drain(..8);
            self.client.write_all(&answer).await?;
            self.server = Some(server);
            return Ok(if answer == *b"N" { Encryption::Declined } else { Encryption::Begun });
        }
    }

    /// Begins an encrypted session.
    async fn encrypted(mut self) -> io::Result<Option<ClientStartup<'a>>> {
        let Some(mut server) = self.server().await? else { return Ok(None) };
        server.stream.write_all(&self.received).await?;
        let client = self.client;
        let peer = self.peer;
        let first = Vec::new();
        Ok(Some(ClientStartup { client, peer, server, is_encrypted: true, first }))
    }

    /// Begins a session without encryption, after checking the server's first answer.
    async fn startup(mut self) -> io::Result<Option<ClientStartup<'a>>> {
        loop {
            let Some(mut server) = self.server().await? else { return Ok(None) };
            let mut first = Vec::new();
            let asked = async {
                server.stream.write_all(&self.received).await?;
                first_answer(&mut server.stream, &mut first).await
            };
            let why = match self.has_answered(&server.target, asked).await {
                true => {
                    server.has_answered();
                    self.temporary_rejection(&first, &server.target).await
                }
                false => Some(NO_ANSWER.to_owned()),
            };
            let Some(why) = why else {
                let client = self.client;
                let peer = self.peer;
                return Ok(Some(ClientStartup {
                    client,
                    peer,
                    server,
                    is_encrypted: false,
                    first,
                }));
            };
            let target = server.into_target();
            if let Some(refusal) = self.prepare_retry(&target, &why).await? {
                self.refuse(&refusal).await?;
                return Ok(None);
            }
        }
    }

    /// Returns the server's error message if the rejection is temporary, and another attempt may
    /// succeed.
    async fn temporary_rejection(&self, first: &[u8], target: &Target) -> Option<String> {
        let body = first.strip_prefix(b"E").and_then(|message| message.get(4..))?;
        let code = error_response::field(body, b'C')?;
        let is_temporary = match code {
            code if code == CANNOT_CONNECT_NOW.as_bytes() => true,
            // The server is stopping, or pg_hba.conf rejects the client (28000): either because
            // Howdah blocks all clients of this server, or because of an administrator's rule. If
            // Howdah is the cause, the routes change as soon as the server's status arrives.
            b"28000" | b"57P01" | b"57P02" => {
                tokio::time::sleep(STATUS_DELAY).await;
                !self.listener.leads_to(target)
            }
            _ => false,
        };
        let message = error_response::field(body, b'M').unwrap_or_default();
        is_temporary.then(|| String::from_utf8_lossy(message).into_owned())
    }

    /// Waits before the next attempt. If a limit prevents it, returns the error for the client.
    async fn prepare_retry(
        &mut self,
        target: &Target,
        why: &str,
    ) -> io::Result<Option<ErrorResponse>> {
        self.counters.retry();
        let why = format!("{} at {}: {why}", target.name, target.address);
        match self.listener.wait_before_retry(self.waiting_client(), &why).await {
            Ok(()) => Ok(None),
            Err(NoServer::Rejected(refusal)) => Ok(Some(refusal)),
            Err(NoServer::ClientGone) => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Sends an error to the client. Without a certificate, the proxy declines a request for TLS. A client that has refused the
    /// certificate is only disconnected.
    async fn refuse(&mut self, refusal: &ErrorResponse) -> io::Result<()> {
        self.counters.refuse();
        let admission = self.listener.admission.clone();
        let (certificate, peer) = (admission.certificate(), self.peer.ip());
        let reply = async {
            loop {
                match (self.packet().await?, &certificate) {
                    (Ok((StartupRequest::Encrypt, length)), _) => {
                        let encrypts =
                            certificate.is_some() && packet::requests_tls(&self.received);
                        if encrypts && admission.is_distrusted_by(peer) {
                            return Ok(());
                        }
                        self.received.drain(..length);
                        self.client.write_all(if encrypts { b"S" } else { b"N" }).await?;
                    }
                    (Ok((StartupRequest::Tls, _)), Some(certificate)) => {
                        let client = &mut self.client;
                        let certificate = certificate.clone();
                        let refused = admission::refuse_encrypted(
                            client,
                            &self.received,
                            certificate,
                            refusal,
                        );
                        // Boxed, because each waiting connection would otherwise reserve its memory.
                        let refused = Box::pin(refused).await;
                        // This is the error of an alert.
                        if refused
                            .as_ref()
                            .is_err_and(|why| why.kind() == io::ErrorKind::InvalidData)
                        {
                            admission.note_distrust(peer);
                        }
                        return refused;
                    }
                    (Ok((StartupRequest::Startup, _)), _) => {
                        return self.client.write_all(&refusal.fatal()).await;
                    }
                    _ => return Ok(()),
                }
            }
        };
        timeout(REJECT_TIMEOUT, reply)
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }
}

/// Reads until it is clear whether the server rejects the client. An error message of up to
/// [`ANSWER_MAX`] bytes is read completely.
async fn first_answer(server: &mut TcpStream, first: &mut Vec<u8>) -> io::Result<()> {
    loop {
        let header = first.get(1..5).and_then(|four| <[u8; 4]>::try_from(four).ok());
        if let Some(header) = header {
            let whole = 1 + u32::from_be_bytes(header) as usize;
            if first[0] != b'E' || first.len() >= whole.min(ANSWER_MAX) {
                return Ok(());
            }
        }
        if server.read_buf(first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
