//! Finds the client sessions that keep the server from going on.

use std::fmt::{self, Display, Formatter};
use std::net::IpAddr;

use howdah_core::text::clip;

use super::{Session, SessionError, TextRow};

/// A client session. It has no query text, because every viewer can read the messages that name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backend {
    pub pid: i32,
    user: String,
    database: String,
    application: String,
}

impl Backend {
    fn of(row: &TextRow) -> Result<Self, SessionError> {
        const WHAT: &str = "pg_stat_activity";
        let name = |column| {
            let mut name: String = row.maybe(column, WHAT)?.unwrap_or_default();
            clip(&mut name);
            Ok::<_, SessionError>(name)
        };
        Ok(Self {
            pid: row.value(0, WHAT)?,
            user: name(1)?,
            database: name(2)?,
            application: name(3)?,
        })
    }
}

impl Display for Backend {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "process {} of user {} in database {}", self.pid, self.user, self.database)?;
        if self.application.is_empty() { Ok(()) } else { write!(f, " ({})", self.application) }
    }
}

/// `pg_blocking_pids` does not know the startup process. For other conflicts than locks, PostgreSQL does not show which
/// session is in the way, so the oldest snapshot or transaction comes first.
const REPLAY_BLOCKERS: &str = "SELECT a.pid, a.usename, a.datname, a.application_name, s.wait_event_type = 'Lock'
FROM pg_stat_activity s JOIN pg_stat_activity a ON a.backend_type = 'client backend' AND a.pid <> pg_backend_pid()
WHERE s.backend_type = 'startup' AND CASE WHEN s.wait_event_type = 'Lock'
  THEN a.pid IN (SELECT held.pid FROM pg_locks wanted JOIN pg_locks held USING (database, relation)
                 WHERE wanted.pid = s.pid AND NOT wanted.granted AND held.granted)
  ELSE s.wait_event IN ('RecoveryConflictSnapshot', 'RecoveryConflictTablespace', 'BufferPin')
       AND (a.xact_start IS NOT NULL OR a.backend_xmin IS NOT NULL) END
ORDER BY CASE WHEN s.wait_event = 'RecoveryConflictSnapshot' THEN age(a.backend_xmin) END DESC NULLS LAST, a.xact_start";

/// A commit that waits for a standby is left out, because its termination would make it visible.
const LONG_QUERIES: &str = "SELECT pid, usename, datname, application_name FROM pg_stat_activity
WHERE backend_type = 'client backend' AND state = 'active' AND wait_event IS DISTINCT FROM 'SyncRep'
  AND query_start < now() - interval '500 ms'";

/// An idle session cannot begin a commit if its client is gone, so its termination makes none visible.
const IDLE_BLOCKERS: &str = "SELECT pid, usename, datname, application_name FROM pg_stat_activity
WHERE backend_type = 'client backend' AND state LIKE 'idle%' AND query_start < now() - interval '2 s'
  AND pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity WHERE wait_event_type = 'Lock')";

impl Session {
    /// The sessions for which the replay of a standby is waiting.
    pub async fn replay_blockers(&self) -> Result<Vec<Backend>, SessionError> {
        let mut rows = self.rows(&self.repeated(&[REPLAY_BLOCKERS]).await?).await?.concat();
        if rows.first().is_some_and(|row| !row.flag(4, "a conflict").unwrap_or(false)) {
            rows.truncate(1);
        }
        rows.iter().map(Backend::of).collect()
    }

    /// The sessions from this address for which others wait, although they have sent no statement for a while.
    pub async fn idle_blockers(&self, client: IpAddr) -> Result<Vec<Backend>, SessionError> {
        let sql = format!("{IDLE_BLOCKERS} AND client_addr = '{}'", client.to_canonical());
        self.rows(&sql).await?.iter().flatten().map(Backend::of).collect()
    }

    /// The sessions whose statement has been running for a while.
    pub async fn long_queries(&self) -> Result<Vec<Backend>, SessionError> {
        self.rows(LONG_QUERIES).await?.iter().flatten().map(Backend::of).collect()
    }
}
