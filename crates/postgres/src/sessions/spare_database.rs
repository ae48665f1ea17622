//! Keeps a way into PostgreSQL if users close both of the agent's databases. Without a session, no server can be started,
//! and so none would accept the statement that opens them again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_pgdata::files;
use howdah_pgdata::session::{self, Account, DATABASES, Session, literal};

use super::Sessions;
use crate::error::RequestError;

/// This file in the data directory names another database that accepts connections.
const FILE: &str = "howdah_database";

/// Such a name needs no escaping in the HBA file.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}

impl Sessions {
    /// Records a spare database. On a primary, opens one of the agent's databases if all are closed.
    pub(crate) async fn keep_way_in(&self, session: &Session) -> Result<(), RequestError> {
        if !self.uses_first_database() && session.is_superuser {
            self.return_to_first_database(session).await?;
        }
        let own = DATABASES.map(literal).join(", ");
        let sql = format!(
            "SELECT (SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2
                     AND datname NOT IN ({own}) AND datname ~ '^[A-Za-z0-9_.-]+$' ORDER BY oid LIMIT 1),
                    (SELECT min(datname::text) FROM pg_database WHERE datname IN ({own})
                     HAVING NOT bool_or(datallowconn) AND NOT pg_is_in_recovery())"
        );
        let row = session.row(&session.repeated(&[&sql]).await?).await?;
        if let Some(spare) = row.maybe::<String>(0, "a spare database")? {
            files::write_if_changed(&self.context.data_dir().join(FILE), spare.as_bytes(), 0o600)?;
        }
        if let Some(closed) = row.maybe::<String>(1, "a closed database")? {
            session.execute(&format!("ALTER DATABASE {closed} ALLOW_CONNECTIONS true")).await?;
            tracing::warn!("database {closed} accepts connections again, because Howdah needs it");
        }
        Ok(())
    }

    /// The spare database, if the agent's own databases have refused its last login.
    pub(crate) fn spare_database(&self) -> Option<String> {
        if !self.needs_spare.load(Ordering::Relaxed) {
            return None;
        }
        std::fs::read_to_string(self.context.data_dir().join(FILE))
            .ok()
            .filter(|name| is_plain(name))
    }

    /// While clients are blocked, this succeeds only after the HBA file was written again, as it is for the next start.
    pub(super) async fn session_in_spare(
        &self,
        account: Account<'_>,
        limit: Duration,
    ) -> Option<Session> {
        self.needs_spare.store(true, Ordering::Relaxed);
        let config = &self.context.config;
        let socket_dir = config.socket_dir();
        let spare = self.spare_database()?;
        let opened = session::connect_to_database(
            &socket_dir,
            config.postgresql.port,
            (account, &spare),
            limit,
        );
        let session = opened.await.ok()?;
        if let Err(why) = self.keep_way_in(&session).await {
            tracing::debug!(%why, "cannot open the agent's database again");
        }
        Some(session)
    }
}
