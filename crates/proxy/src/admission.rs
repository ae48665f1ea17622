//! Which clients may connect, and how a rejected client gets its error.
//!
//! libpq tries its next host after the error "cannot connect now", but not after a server has declined TLS. The proxy
//! therefore encrypts its own errors, with the certificate of this member's PostgreSQL. It decrypts no session.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use howdah_core::options::proxy::{Network, permits};
use parking_lot::RwLock;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::error_response::{ErrorResponse, NOT_AUTHORIZED};
use crate::packet;

/// A client that begins with TLS requires this protocol.
const ALPN: &[u8] = b"postgresql";

/// All ports share it. It can change while the proxy runs.
#[derive(Debug, Default)]
pub struct Admission {
    allowlist: RwLock<Vec<Network>>,
    certificate: RwLock<Option<Arc<ServerConfig>>>,
}

impl Admission {
    pub fn set_allowlist(&self, allowlist: &[Network]) {
        allowlist.clone_into(&mut self.allowlist.write());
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

    /// The error for a client that may not connect.
    pub fn refusal(&self, client: IpAddr) -> Option<ErrorResponse> {
        let allowlist = self.allowlist.read();
        (!permits(&allowlist, client)).then(|| ErrorResponse {
            hint: "Add its network to proxy.allowlist.".to_owned(),
            ..ErrorResponse::new(NOT_AUTHORIZED, format!("the proxy rejects host \"{client}\""))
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
