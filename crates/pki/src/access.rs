//! The credentials with which a member or a client opens and accepts connections.

use crate::{TlsStore, TokenClientTls};

/// How connections are secured.
#[derive(Clone, Debug, Default)]
pub enum Access {
    /// Neither encryption nor certificates: for `insecure: true`, REST without TLS, local sockets and tests.
    #[default]
    Insecure,
    /// Both sides present certificates.
    Tls(TlsStore),
    /// For clients with a token: only the server presents a certificate.
    TokenClientTls(TokenClientTls),
}
