//! Which clients may connect, and how a rejected client gets its error.
//!
//! libpq tries its next host after the error "cannot connect now", but not after a server has declined TLS. The proxy
//! therefore encrypts its own errors, with the certificate of this member's PostgreSQL, or with its own. It decrypts no session.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use howdah_core::MemberName;
use howdah_core::options::client_rules::{ClientRules, PlainLogin};
use howdah_core::options::proxy::{Network, permits};
use parking_lot::{Mutex, RwLock};
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::error_response::{CANNOT_CONNECT_NOW, ErrorResponse, NOT_AUTHORIZED};
use crate::packet;

/// A client that begins with TLS requires this protocol.
const ALPN: &[u8] = b"postgresql";
/// A proxy that has just started learns the rules from the same members as the routes, a moment earlier or later.
const RULES_DELAY: Duration = Duration::from_secs(10);
/// The verdicts on this many clients are remembered.
const VERDICTS_KEPT: usize = 10_000;
const DISTRUST_KEPT: Duration = Duration::from_secs(600);

/// What the proxy knows of one server's `pg_hba`.
#[derive(Debug, Default)]
pub struct ServerRules {
    rules: ClientRules,
    /// The proxy's address after a translation on the way to the server.
    translated: Option<IpAddr>,
    /// Whether a client gains by a source.
    verdicts: Mutex<HashMap<(IpAddr, IpAddr), bool>>,
}

impl ServerRules {
    pub fn new(rules: ClientRules, translated: Option<IpAddr>) -> Self {
        Self { rules, translated, verdicts: Mutex::default() }
    }

    fn gains(&self, client: IpAddr, local: IpAddr, login: Option<&PlainLogin>) -> bool {
        let source = self.translated.unwrap_or(local);
        let known = self.verdicts.lock().get(&(client, source)).copied();
        let gains = known.unwrap_or_else(|| {
            let line = self.rules.gain(client, source).map(|gain| &gain.by_proxy.beginning);
            if let Some(line) = line {
                tracing::info!(
                    "the proxy rejects {client}, which would get the line `{line}` of pg_hba; proxy.allowlist can permit that"
                );
            }
            let mut verdicts = self.verdicts.lock();
            if verdicts.len() >= VERDICTS_KEPT {
                verdicts.clear();
            }
            verdicts.insert((client, source), line.is_some());
            line.is_some()
        });
        gains || login.is_some_and(|login| self.rules.lends_members_role(client, source, login))
    }
}

/// A connection that is about to be forwarded.
pub struct Attempt<'a> {
    /// The other end of the connection, and the client that its PROXY header names.
    pub clients: [IpAddr; 2],
    /// The local address of the connection to the server.
    pub local: IpAddr,
    pub server: &'a MemberName,
    pub login: Option<PlainLogin>,
}

/// All ports share it. It can change while the proxy runs.
#[derive(Debug, Default)]
pub struct Admission {
    allowlist: RwLock<Vec<Network>>,
    certificate: RwLock<Option<Arc<ServerConfig>>>,
    /// When each client has last refused that certificate.
    distrusted: Mutex<HashMap<IpAddr, Instant>>,
    rules: watch::Sender<BTreeMap<MemberName, Arc<ServerRules>>>,
}

impl Admission {
    pub fn set_allowlist(&self, allowlist: &[Network]) {
        allowlist.clone_into(&mut self.allowlist.write());
    }

    pub fn set_rules(&self, server: MemberName, rules: ServerRules) {
        self.rules.send_modify(|all| drop(all.insert(server, Arc::new(rules))));
    }

    pub fn set_certificate(&self, certificate: Option<&ServerConfig>) {
        let certificate = certificate.cloned().map(|mut config| {
            config.alpn_protocols = vec![ALPN.to_vec()];
            config.send_tls13_tickets = 0;
            Arc::new(config)
        });
        *self.certificate.write() = certificate;
    }

    pub fn certificate(&self) -> Option<Arc<ServerConfig>> {
        self.certificate.read().clone()
    }

    /// Whether this client would blame the certificate instead of showing the error.
    pub fn is_distrusted_by(&self, client: IpAddr) -> bool {
        self.distrusted.lock().get(&client).is_some_and(|at| at.elapsed() < DISTRUST_KEPT)
    }

    pub fn note_distrust(&self, client: IpAddr) {
        let mut distrusted = self.distrusted.lock();
        if distrusted.len() >= VERDICTS_KEPT {
            distrusted.clear();
        }
        distrusted.insert(client, Instant::now());
    }

    /// The error for a client that may not connect.
    pub fn refusal(&self, client: IpAddr) -> Option<ErrorResponse> {
        let allowlist = self.allowlist.read();
        (!permits(&allowlist, client)).then(|| ErrorResponse {
            hint: "Add its network to proxy.allowlist.".to_owned(),
            ..ErrorResponse::new(NOT_AUTHORIZED, format!("the proxy rejects host \"{client}\""))
        })
    }

    /// Without an allowlist, the error for a client that would get in more easily than from its own address.
    pub async fn refusal_by_rules(&self, attempt: &Attempt<'_>) -> Option<ErrorResponse> {
        // A program on this machine can connect from the proxy's address anyway.
        let [peer, named] = attempt.clients.map(|client| client.to_canonical());
        let is_local = |client: IpAddr| client.is_loopback() || client == attempt.local;
        if is_local(peer) && is_local(named) || !self.allowlist.read().is_empty() {
            return None;
        }
        let mut changes = self.rules.subscribe();
        let all = match tokio::time::timeout(RULES_DELAY, changes.wait_for(|all| !all.is_empty()))
            .await
        {
            // Until that server's member has answered, the rules of all others count.
            Ok(Ok(all)) => match all.get(attempt.server) {
                Some(rules) => vec![rules.clone()],
                None => all.values().cloned().collect(),
            },
            _ => {
                let text = "the proxy has not received the lines of pg_hba yet";
                return Some(ErrorResponse::new(CANNOT_CONNECT_NOW, text));
            }
        };
        let gains = |client: &IpAddr| {
            let login = attempt.login.as_ref();
            !is_local(*client) && all.iter().any(|rules| rules.gains(*client, attempt.local, login))
        };
        let client = [peer, named].into_iter().find(gains)?;
        Some(ErrorResponse {
            detail: "PostgreSQL would see the proxy's address, which pg_hba gives more access than this host.".to_owned(),
            hint: "Give this host the same lines in pg_hba, or list the proxy's clients in proxy.allowlist.".to_owned(),
            ..ErrorResponse::new(NOT_AUTHORIZED, format!("the proxy rejects host \"{client}\", which is not in proxy.allowlist"))
        })
    }
}

/// Completes a TLS handshake, of which `received` is the beginning, and answers the client's request with an error.
pub async fn refuse_encrypted(
    client: &mut TcpStream,
    received: &[u8],
    certificate: Arc<ServerConfig>,
    refusal: &ErrorResponse,
) -> io::Result<()> {
    let (reads, writes) = client.split();
    let stream = tokio::io::join(received.chain(reads), writes);
    let mut stream = TlsAcceptor::from(certificate).accept(stream).await?;
    // Unread data would make the kernel reset the connection, and the client could miss the error.
    let length = u64::from(stream.read_u32().await?).min(packet::LONGEST as u64);
    let mut request = (&mut stream).take(length.saturating_sub(4));
    tokio::io::copy(&mut request, &mut tokio::io::sink()).await?;
    stream.write_all(&refusal.fatal()).await?;
    stream.shutdown().await
}
