//! Finds what keeps the server from going on.

use std::net::IpAddr;

use howdah_core::status::ClientSession;
use howdah_core::text::plain;

use super::{Probe, Session, SessionError, TextRow};
use crate::server::process::polls;

/// The row begins with the process, the user, the database and the application.
pub fn client_session(row: &TextRow) -> Result<ClientSession, SessionError> {
    const WHAT: &str = "pg_stat_activity";
    let name = |column| plain(row.text(column, WHAT).unwrap_or_default());
    Ok(ClientSession {
        pid: row.value(0, WHAT)?,
        user: name(1),
        database: name(2),
        application: name(3),
    })
}

/// `pg_blocking_pids` does not know the startup process. For other conflicts than locks, PostgreSQL does not show which
/// session is in the way, so the oldest snapshot or transaction comes first. After `max_standby_streaming_delay`, and in a
/// conflict with `DROP DATABASE`, the startup process shows no wait event at all.
const REPLAY_BLOCKERS: &str = "SELECT a.pid, a.usename, a.datname, a.application_name, s.wait_event_type = 'Lock',
  CASE WHEN s.wait_event IS NULL THEN s.pid END
FROM pg_stat_activity s JOIN pg_stat_activity a ON a.backend_type = 'client backend' AND a.pid <> pg_backend_pid()
WHERE s.backend_type = 'startup' AND CASE WHEN s.wait_event_type = 'Lock'
  THEN a.pid IN (SELECT held.pid FROM pg_locks wanted JOIN pg_locks held USING (database, relation)
                 WHERE wanted.pid = s.pid AND NOT wanted.granted AND held.granted)
  ELSE coalesce(s.wait_event IN ('RecoveryConflictSnapshot', 'RecoveryConflictTablespace', 'BufferPin', 'BufferCleanup'), true)
       AND (a.xact_start IS NOT NULL OR a.backend_xmin IS NOT NULL) END
ORDER BY CASE WHEN coalesce(s.wait_event = 'RecoveryConflictSnapshot', true) THEN age(a.backend_xmin) END DESC NULLS LAST, a.xact_start";

/// A commit that waits for a standby is left out, because its termination would make it visible.
const LONG_QUERIES: &str = "SELECT pid, usename, datname, application_name FROM pg_stat_activity
WHERE backend_type = 'client backend' AND state = 'active' AND wait_event IS DISTINCT FROM 'SyncRep'
  AND query_start < now() - interval '500 ms'";

/// An idle session cannot begin a commit if its client is gone, so its termination makes none visible.
const IDLE_BLOCKERS: &str = "SELECT pid, usename, datname, application_name FROM pg_stat_activity
WHERE backend_type = 'client backend' AND state LIKE 'idle%' AND query_start < now() - interval '2 s'
  AND pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM pg_stat_activity WHERE wait_event_type = 'Lock')";

const STARTUP_WAIT: &str = "SELECT wait_event FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup' AND wait_event_type <> 'IO'";

impl Session {
    /// The event for which the startup process waits; `None` while it computes or waits for a disk.
    pub async fn startup_wait(&self) -> Result<Option<String>, SessionError> {
        let row = self.rows(STARTUP_WAIT).await?.concat().pop();
        row.map(|row| Ok(row.text(0, "a wait event")?.to_owned())).transpose()
    }

    /// Whether the startup process has WAL left to replay. A single record can take minutes, as when `DROP DATABASE` waits
    /// for the checkpointer. The positions alone do not show this, because the received WAL can end inside a record.
    pub async fn is_busy_replaying(&self, probe: &Probe) -> Result<bool, SessionError> {
        const WAITS_FOR_WAL: [&str; 3] =
            ["RecoveryWalStream", "RecoveryRetrieveRetryInterval", "RestoreCommand"];
        if probe.receive_lsn.is_some() && probe.receive_lsn <= probe.replay_lsn {
            return Ok(false);
        }
        Ok(!self.startup_wait().await?.is_some_and(|event| WAITS_FOR_WAL.contains(&event.as_str())))
    }

    /// The sessions for which the replay of the local standby is waiting.
    pub async fn replay_blockers(&self) -> Result<Vec<ClientSession>, SessionError> {
        let mut rows = self.rows(&self.repeated(&[REPLAY_BLOCKERS]).await?).await?.concat();
        // Without a wait event, the startup process either works, or signals a session and sleeps, again and again.
        if let Some(row) = rows.first()
            && let Some(startup) = row.maybe(5, "a process id")?
            && !polls(startup).await
        {
            return Ok(Vec::new());
        }
        if rows.first().is_some_and(|row| !row.flag(4, "a conflict").unwrap_or(false)) {
            rows.truncate(1);
        }
        rows.iter().map(client_session).collect()
    }

    /// The sessions from this address for which others wait, although they have sent no statement for a while.
    pub async fn idle_blockers(&self, client: IpAddr) -> Result<Vec<ClientSession>, SessionError> {
        let sql = format!("{IDLE_BLOCKERS} AND client_addr = '{}'", client.to_canonical());
        self.rows(&sql).await?.iter().flatten().map(client_session).collect()
    }

    /// The sessions whose statement has been running for a while.
    pub async fn long_queries(&self) -> Result<Vec<ClientSession>, SessionError> {
        self.rows(LONG_QUERIES).await?.iter().flatten().map(client_session).collect()
    }
}
