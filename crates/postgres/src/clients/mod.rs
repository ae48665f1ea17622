//! Counts the sessions and commits of the clients, and finds the sessions that block others. The regular checks do this, so
//! a web page or `howdah top` causes no query.

mod blockers;
mod long_work;

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::status::{Clients, Detector};
use howdah_core::{Problem, WallTime};
use howdah_pgdata::session::{self, Session};
use tokio::time::Instant;

use crate::check_results::ClientActivity;
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Maximum use of the connections that are available to clients, in percent.
const MAX_CONNECTIONS_PERCENT: i64 = 95;
/// PostgreSQL's counters can be a second old, so a shorter time would give a wrong rate.
const MIN_RATE_INTERVAL: Duration = Duration::from_secs(3);
const END_LIMIT: Duration = Duration::from_secs(2);

/// It reads the function behind `pg_stat_activity`, because it needs no names of roles and databases.
const COUNTS: &str = "SELECT count(*) FILTER (WHERE is_client), count(*) FILTER (WHERE NOT is_client),
  current_setting('max_connections')::int8 - current_setting('superuser_reserved_connections')::int8
    - coalesce(current_setting('reserved_connections', true), '0')::int8,
  count(*) FILTER (WHERE is_client AND state = 'active'), count(*) FILTER (WHERE is_client AND state LIKE 'idle in%'),
  count(*) FILTER (WHERE wait_event_type = 'Lock' AND query_start < now() - interval '1 s'),
  CASE WHEN NOT pg_is_in_recovery() THEN (SELECT sum(pg_stat_get_db_xact_commit(oid)) FROM pg_database) END,
  count(*) FILTER (WHERE is_client AND (state = 'active' OR state_change > now() - interval '5 s')),
  coalesce(extract(epoch FROM now() - min(least(xact_start, query_start)) FILTER (WHERE is_client AND xact_start IS NOT NULL)), 0)::int8
FROM (SELECT *, application_name <> 'howdah' AS is_client FROM pg_stat_get_activity(NULL)) a
WHERE backend_type = 'client backend'";

/// What one check leaves for the next.
#[derive(Default)]
pub(crate) struct ClientWatch {
    /// When the commits were counted; their number, and that of the agent's transactions.
    counted: Option<(Instant, u64, u64)>,
    commits_per_s: u64,
    /// Since when each transaction has had waiters. Clients with a `lock_timeout` come and go.
    blocking_since: BTreeMap<(i32, WallTime), Instant>,
}

impl ClientWatch {
    pub async fn check(
        &mut self,
        postgres: &LocalPostgres,
        session: &Session,
    ) -> Result<(), RequestError> {
        const WHAT: &str = "pg_stat_activity";
        let row = session.row(&session.repeated(&[COUNTS]).await?).await?;
        let problems = &postgres.context.problems;
        let (clients, howdah, allowed): (i64, i64, i64) =
            (row.value(0, WHAT)?, row.value(1, WHAT)?, row.value(2, WHAT)?);
        // Howdah's own sessions use the same connections as clients.
        let are_few_left = (clients + howdah) * 100 >= allowed * MAX_CONNECTIONS_PERCENT;
        problems.set(
            Detector::Connections,
            are_few_left.then_some(Problem::FewConnectionsLeft { clients, howdah, allowed }),
        );
        let long_work = long_work::find(session, row.value(8, WHAT)?).await?;
        let Some(commits) = row.maybe(6, WHAT)? else {
            *self = Self::default();
            forget_primary(postgres);
            postgres.checks.long_work.send_replace(long_work);
            return Ok(());
        };
        self.count_commits(Instant::now(), commits, session::transactions());
        let mut activity = match row.value::<u64>(5, WHAT)? {
            0 => ClientActivity::default(),
            _ => blockers::find(session).await?,
        };
        self.extend_waits(&mut activity.clients);
        activity.clients = Clients {
            commits_per_s: self.commits_per_s,
            sessions: row.value(0, WHAT)?,
            active: row.value(3, WHAT)?,
            idle_in_transaction: row.value(4, WHAT)?,
            busy: row.value(7, WHAT)?,
            ..activity.clients
        };
        problems.set(Detector::LockWaits, activity.clients.problem());
        postgres.checks.clients.send_replace(Some(activity));
        postgres.checks.long_work.send_replace(long_work);
        Ok(())
    }

    /// On a quiet server, most commits are those of the agent.
    fn count_commits(&mut self, now: Instant, all: u64, own: u64) {
        match self.counted {
            Some((at, ..)) if now - at < MIN_RATE_INTERVAL => return,
            Some((at, all_before, own_before)) => {
                let of_clients = all.saturating_sub(all_before).saturating_sub(own - own_before);
                self.commits_per_s = of_clients * 1000 / howdah_core::millis(now - at);
            }
            None => {}
        }
        self.counted = Some((now, all, own));
    }

    fn extend_waits(&mut self, clients: &mut Clients) {
        let known = std::mem::take(&mut self.blocking_since);
        for blocker in &mut clients.blockers {
            let key = (blocker.session.pid, blocker.began);
            let since = known.get(&key).copied().unwrap_or_else(Instant::now);
            blocker.waited_s = blocker.waited_s.max(since.elapsed().as_secs());
            self.blocking_since.insert(key, since);
        }
    }
}

/// Called when the server cannot be asked.
pub(crate) fn forget(postgres: &LocalPostgres) {
    forget_primary(postgres);
    postgres.checks.long_work.send_replace(Vec::new());
}

fn forget_primary(postgres: &LocalPostgres) {
    postgres.context.problems.set(Detector::LockWaits, None);
    postgres.checks.clients.send_replace(None);
}

/// Ends a session, or cancels its statement, if it is still in the transaction that began at this time. A commit that waits
/// for a standby is left alone, because either would make it visible.
pub async fn end_session(
    postgres: &LocalPostgres,
    (pid, began): (i32, WallTime),
    only_statement: bool,
) -> Result<(), RequestError> {
    let call = match only_statement {
        true => format!(
            "CASE WHEN {} THEN pg_cancel_backend(pid) ELSE false END",
            blockers::CAN_BE_CANCELED
        ),
        false => "pg_terminate_backend(pid, 1000)".to_owned(),
    };
    let sql = format!(
        "SELECT {call} FROM pg_stat_activity WHERE pid = {pid} AND {} = {} AND backend_type = 'client backend' \
         AND wait_event IS DISTINCT FROM 'SyncRep'",
        blockers::BEGAN_MS,
        began.0
    );
    let rows = postgres.sessions.for_checks(END_LIMIT).await?.rows(&sql).await?.concat();
    postgres.context.check_now.send_replace(());
    let refusal = match rows.first().map(|row| row.flag(0, "a signal")).transpose()? {
        Some(true) => return Ok(()),
        None => "that transaction has ended, or is committing",
        Some(false) if only_statement => "the session is idle, or has written; end it instead",
        Some(false) => "the session has received the signal, but has not ended yet",
    };
    Err(RequestError::Refused(refusal.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_omits_the_agent_and_survives_a_reset_of_the_counters() {
        let (mut watch, began) = (ClientWatch::default(), Instant::now());
        for (second, all, own, expected) in [
            (0, 900, 10, 0),
            (5, 1430, 40, 100),
            (6, 1430, 45, 100),
            (10, 1462, 70, 0),
            (15, 3, 99, 0),
        ] {
            watch.count_commits(began + Duration::from_secs(second), all, own);
            assert_eq!(watch.commits_per_s, expected, "at {second} s");
        }
    }
}
