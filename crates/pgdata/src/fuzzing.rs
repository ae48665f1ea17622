//! Gives `fuzz/properties` access to private parsers. This is not a public interface.

use std::time::Duration;

use howdah_core::member::Identity;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::{Config, NoTls};

use crate::create::clone;
use crate::data::identity;
use crate::install;
use crate::session::{Probe, Session, SessionError};
use crate::wal::saved_wal::{self, Transaction};

/// Parses an identity file.
pub fn identity(bytes: &[u8]) -> Result<Identity, String> {
    identity::decode(bytes)
}

/// The contents of an identity file.
pub fn identity_file(identity: &Identity) -> Vec<u8> {
    identity::encode(identity)
}

/// Parses a line of pg_waldump.
pub fn transaction(line: &str) -> Option<Transaction> {
    saved_wal::transaction_of(line)
}

/// Parses a line of pg_basebackup: the received and the total number of bytes.
pub fn progress(line: &str) -> Option<(u64, u64)> {
    clone::parse_progress(line).map(|progress| (progress.bytes, progress.total))
}

/// Whether the output of `postgres --describe-config` includes TLS ciphers.
pub fn has_tls(described: &str) -> bool {
    install::has_tls(described)
}

/// Probes a server over this connection.
pub async fn probe<S>(server: S, limit: Duration) -> Result<Probe, SessionError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut config = Config::new();
    config.user("postgres").password("secret-of-this-test");
    let connected = tokio::time::timeout(limit, Box::pin(config.connect_raw(server, NoTls))).await;
    let connected = connected.map_err(|_| SessionError::TimedOut(limit))?;
    let (client, connection) = connected.map_err(SessionError::of)?;
    Session::over(client, connection, limit).probe().await
}

/// Parses what a server of a standby cluster's source says about itself, and returns its system identifier.
pub fn source_identity(output: &str) -> Option<u64> {
    crate::identify::parse_identity(output).map(|server| server.system_identifier)
}
