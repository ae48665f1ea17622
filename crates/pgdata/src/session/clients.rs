//! What the clients of a primary have achieved, and a commit of the agent's own if they have achieved nothing.

use std::time::Duration;

use super::{Session, SessionError};

/// No query here uses a view or a table, because a lock on a catalog could block it. A backend gets its database and its
/// state at the end of its login. A commit that waits for a standby is no fault of this server.
const CLIENTS: &str = "SELECT
  (extract(epoch FROM now() - max(backend_start)) * 1000)::int8,
  (extract(epoch FROM now() - max(began) FILTER (WHERE works AND began < now() - interval '1 s')) * 1000)::int8,
  coalesce(bool_or(works), false),
  (SELECT max(id) FROM (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int8) AS snapshot (next),
     generate_series(greatest(next - 50, 3), next - 1) AS id WHERE pg_xact_status(id::text::xid8) = 'committed')
FROM (SELECT backend_start, coalesce(query_start, backend_start) AS began,
        state NOT LIKE 'idle%' AND coalesce(wait_event, '') NOT IN ('ClientRead', 'ClientWrite', 'SyncRep') AS works
      FROM pg_stat_get_activity(NULL)
      WHERE backend_type = 'client backend' AND application_name <> 'howdah' AND datid IS NOT NULL
        AND state <> 'starting') AS clients";

/// Catalogs have the numbers below 16384. A login also takes a lock on its database, which is an `object`.
const CATALOG_IS_LOCKED: &str = "SELECT EXISTS (SELECT FROM pg_lock_status()
WHERE NOT granted AND (relation < 16384 OR locktype = 'object'))";

/// Writes a row and its WAL, needs no privilege, and leaves nothing that users or logical decoding can see. A transaction
/// that only takes an ID would commit without a flush. A wait for a lock must end before any other time limit, because only
/// its error shows the cause.
const WRITE: &str =
    "SELECT set_config('lock_timeout', '500', true); SELECT lo_unlink(lo_create(0))";
/// The agent's statements are not logged, but those of clients may be. A short line could still fit into a full pipe.
const LOG: &str = "DO $$ BEGIN RAISE LOG 'howdah checks whether this log can still be written%', repeat(' ', 4096); END $$";

#[derive(Clone, Copy, Debug, Default)]
pub struct ClientProgress {
    /// The age of the newest session.
    pub logged_in: Option<Duration>,
    /// The age of the newest statement that has been running for a while.
    pub waited: Option<Duration>,
    /// A statement is running, or waits for something other than its client or a standby.
    pub is_active: bool,
    /// The highest ID of a committed transaction, if it is among the newest that have ended.
    pub last_commit: Option<u64>,
}

impl Session {
    pub async fn client_progress(&self) -> Result<ClientProgress, SessionError> {
        const WHAT: &str = "the progress of clients";
        let row = self.row(&self.repeated(&[CLIENTS]).await?).await?;
        // A session can begin after the transaction of this query.
        let age = |column| -> Result<Option<Duration>, SessionError> {
            let millis = row.maybe::<i64>(column, WHAT)?;
            Ok(millis.map(|millis| Duration::from_millis(millis.try_into().unwrap_or(0))))
        };
        Ok(ClientProgress {
            logged_in: age(0)?,
            waited: age(1)?,
            is_active: row.flag(2, WHAT)?,
            last_commit: row.maybe(3, WHAT)?,
        })
    }

    /// Whether a session waits for a lock that logins need.
    pub async fn catalog_is_locked(&self) -> Result<bool, SessionError> {
        self.row(CATALOG_IS_LOCKED).await?.flag(0, "a lock")
    }

    /// Completes a commit that writes WAL, and waits for no standby. If `logs`, it also writes to PostgreSQL's log.
    pub async fn commit_for_check(&self, logs: bool) -> Result<(), SessionError> {
        self.execute(&if logs { format!("{LOG}; {WRITE}") } else { WRITE.to_owned() }).await
    }
}
