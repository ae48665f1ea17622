//! The admin console of PgBouncer, for PAUSE, RESUME and RECONNECT when the primary changes.
//!
//! The console supports only the simple query protocol (see "Admin console" in PgBouncer's
//! documentation).

use std::time::Duration;

use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::session::SessionError;

/// A session on an admin console, closed on drop.
pub struct Console {
    client: Client,
}

impl Console {
    /// Connects to `host`: a name, an address, or the directory of a Unix socket. Fails with
    /// `TimedOut` after `limit`.
    pub async fn open(
        host: &str,
        port: u16,
        username: &str,
        password: Option<&str>,
        limit: Duration,
    ) -> Result<Self, SessionError> {
        let mut config = Config::new();
        config.host(host).port(port).user(username).dbname("pgbouncer").connect_timeout(limit);
        if let Some(password) = password {
            config.password(password);
        }
        let connected = tokio::time::timeout(limit, config.connect(NoTls)).await;
        let (client, connection) =
            connected.map_err(|_| SessionError::TimedOut(limit))?.map_err(SessionError::of)?;
        // The task ends when the client is dropped.
        tokio::spawn(connection);
        Ok(Self { client })
    }

    /// Runs a command to its end. Fails with `TimedOut` after `limit`.
    pub async fn command(&self, command: &str, limit: Duration) -> Result<(), SessionError> {
        self.answer(command, limit).await.map(drop)
    }

    /// Such as `1.26.2`.
    pub async fn version(&self, limit: Duration) -> Result<String, SessionError> {
        let rows = self.columns("SHOW VERSION", ["version"], limit).await?;
        Ok(rows.iter().flatten().map(|text| text.trim_start_matches("PgBouncer ")).collect())
    }

    /// Whether further processes can listen on the same port.
    pub async fn shares_its_port(&self, limit: Duration) -> Result<bool, SessionError> {
        let settings = self.columns("SHOW CONFIG", ["key", "value"], limit).await?;
        Ok(settings.iter().any(|[key, value]| key == "so_reuseport" && value != "0"))
    }

    /// Whether a connection to a server is being opened.
    pub async fn has_logins(&self, limit: Duration) -> Result<bool, SessionError> {
        let pools = self.columns("SHOW POOLS", ["sv_login"], limit).await?;
        Ok(pools.iter().any(|[count]| !count.is_empty() && count != "0"))
    }

    /// A missing value is empty.
    async fn columns<const N: usize>(
        &self,
        command: &str,
        names: [&str; N],
        limit: Duration,
    ) -> Result<Vec<[String; N]>, SessionError> {
        let mut rows = Vec::new();
        for message in self.answer(command, limit).await? {
            if let SimpleQueryMessage::Row(row) = message {
                let value = |name| row.try_get(name).ok().flatten().unwrap_or_default().to_owned();
                rows.push(names.map(value));
            }
        }
        Ok(rows)
    }

    async fn answer(
        &self,
        command: &str,
        limit: Duration,
    ) -> Result<Vec<SimpleQueryMessage>, SessionError> {
        let done = tokio::time::timeout(limit, self.client.simple_query(command)).await;
        done.map_err(|_| SessionError::TimedOut(limit))?.map_err(SessionError::of)
    }
}
