//! Finds the sessions that block others.
//!
//! `pg_blocking_pids` locks all of PostgreSQL's lock table, and its result for one session grows with the queue. It is
//! therefore called only for the first session of each queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use howdah_core::WallTime;
use howdah_core::status::{Blocker, BlockerState, ClientSession, Clients};
use howdah_pgdata::session::{Session, SessionError, TextRow, client_session};

use crate::check_results::ClientActivity;

const WHAT: &str = "the locks";
const MAX_BLOCKERS: usize = 5;
const MAX_NAMED_WAITERS: usize = 3;
/// Younger transactions are the ordinary contention of a busy server.
const MIN_AGE_S: u64 = 2;
pub(super) const BEGAN_MS: &str = "(extract(epoch FROM xact_start) * 1000)::int8";

/// See `Blocker::can_be_canceled`.
pub(super) const CAN_BE_CANCELED: &str = "state = 'active' AND (backend_xid IS NULL OR current_setting('synchronous_standby_names') = '')";

/// `CREATE INDEX CONCURRENTLY` waits for the `virtualxid` of other transactions by design.
const QUEUES: &str = "SELECT array_to_string(pids, ' '), array_to_string(pg_blocking_pids(pids[1]), ' '),
  coalesce(extract(epoch FROM now() - since), 0)::int8, is_advisory
FROM (SELECT array_agg(pid ORDER BY waitstart), min(waitstart), locktype = 'advisory' FROM pg_locks
      WHERE NOT granted AND pid IS NOT NULL AND locktype <> 'virtualxid'
      GROUP BY locktype, database, relation, page, tuple, transactionid::text, classid, objid, objsubid
      ORDER BY count(*) DESC, 2 LIMIT 100) queues (pids, since, is_advisory)
ORDER BY since";

/// The sessions that wait for one lock.
#[derive(Debug)]
struct Queue {
    waiters: Vec<i32>,
    /// The sessions for which the first one waits.
    blockers: Vec<i32>,
    waited_s: u64,
    is_advisory: bool,
}

impl Queue {
    fn of(row: &TextRow) -> Result<Self, SessionError> {
        let pids = |column| {
            Ok(row.text(column, WHAT)?.split(' ').filter_map(|pid| pid.parse().ok()).collect())
        };
        let waited_s = row.value::<i64>(2, WHAT)?.try_into().unwrap_or(0);
        Ok(Self {
            waiters: pids(0)?,
            blockers: pids(1)?,
            waited_s,
            is_advisory: row.flag(3, WHAT)?,
        })
    }
}

/// For each session that blocks others without waiting itself, the queues that depend on it.
fn roots(queues: &[Queue]) -> BTreeMap<i32, Vec<&Queue>> {
    let queue_of: BTreeMap<i32, &Queue> = queues
        .iter()
        .flat_map(|queue| queue.waiters.iter().map(move |pid| (*pid, queue)))
        .collect();
    let mut roots: BTreeMap<i32, Vec<&Queue>> = BTreeMap::new();
    for queue in queues {
        let mut open = queue.blockers.clone();
        let mut seen = BTreeSet::new();
        while let Some(pid) = open.pop() {
            match (seen.insert(pid), queue_of.get(&pid)) {
                (false, _) => {}
                (true, Some(next)) => open.extend(&next.blockers),
                (true, None) => roots.entry(pid).or_default().push(queue),
            }
        }
    }
    roots
}

/// The rows of `pg_stat_activity`, by their processes. The view would build those of all sessions.
async fn activity(
    session: &Session,
    pids: BTreeSet<i32>,
) -> Result<BTreeMap<i32, TextRow>, SessionError> {
    let pids = pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let sql = format!(
        "SELECT pid, (SELECT rolname FROM pg_roles WHERE oid = usesysid), (SELECT datname FROM pg_database WHERE oid = datid), application_name,
            {BEGAN_MS}, greatest(extract(epoch FROM now() - xact_start), 0)::int8,
           backend_type = 'client backend', wait_event IS NOT DISTINCT FROM 'SyncRep', state, left(query, 400),
           {CAN_BE_CANCELED}
         FROM unnest('{{{pids}}}'::int4[]) wanted CROSS JOIN pg_stat_get_activity(wanted)"
    );
    session
        .rows(&sql)
        .await?
        .concat()
        .into_iter()
        .map(|row| Ok((row.value(0, WHAT)?, row)))
        .collect()
}

fn named(pid: i32, row: Option<&TextRow>) -> ClientSession {
    row.and_then(|row| client_session(row).ok())
        .unwrap_or(ClientSession { pid, ..ClientSession::default() })
}

/// `None` for a young transaction, and for a session outside a transaction.
fn blocker(pid: i32, row: Option<&TextRow>) -> Option<Blocker> {
    let blocker = Blocker { session: named(pid, row), ..Blocker::default() };
    if pid == 0 {
        return Some(Blocker { state: BlockerState::Prepared, ..blocker });
    }
    let row = row?;
    let state = match (row.flag(6, WHAT).ok()?, row.flag(7, WHAT).ok()?, row.text(8, WHAT).ok()) {
        (false, ..) => BlockerState::Background,
        (_, true, _) => BlockerState::Committing,
        (.., Some("active")) => BlockerState::Active,
        _ => BlockerState::IdleInTransaction,
    };
    let began = WallTime(row.value(4, WHAT).ok()?);
    let age_s = row.value(5, WHAT).ok()?;
    let can_be_canceled = state == BlockerState::Active && row.flag(10, WHAT).ok()?;
    (age_s >= MIN_AGE_S).then_some(Blocker { began, age_s, state, can_be_canceled, ..blocker })
}

/// Sets only the blockers, their statements, and the number of waiting sessions.
pub(super) async fn find(session: &Session) -> Result<ClientActivity, SessionError> {
    let rows = session.rows(&session.repeated(&[QUEUES]).await?).await?.concat();
    let queues = rows.iter().map(Queue::of).collect::<Result<Vec<_>, _>>()?;
    let roots = roots(&queues);
    let waiters = |queues: &[&Queue]| {
        queues.iter().flat_map(|queue| &queue.waiters).copied().collect::<Vec<_>>()
    };
    let first = |queues: &Vec<&Queue>| waiters(queues).into_iter().take(MAX_NAMED_WAITERS);
    let rows =
        activity(session, roots.keys().copied().chain(roots.values().flat_map(first)).collect())
            .await?;
    let mut blockers = Vec::new();
    let mut waiting = BTreeSet::new();
    for (pid, queues) in &roots {
        let Some(found) = blocker(*pid, rows.get(pid)) else { continue };
        // Programs wait for an advisory lock on purpose, for as long as its holder is working.
        if found.state == BlockerState::Active && queues.iter().all(|queue| queue.is_advisory) {
            continue;
        }
        let longest = queues.iter().map(|queue| queue.waited_s).max().unwrap_or(0);
        waiting.extend(waiters(queues));
        blockers.push(Blocker {
            waiters: waiters(queues).len() as u64,
            first_waiters: first(queues).map(|pid| named(pid, rows.get(&pid))).collect(),
            waited_s: if found.state == BlockerState::Prepared {
                longest
            } else {
                longest.min(found.age_s)
            },
            ..found
        });
    }
    blockers.sort_by_key(|blocker| Reverse((blocker.waiters, blocker.age_s)));
    blockers.truncate(MAX_BLOCKERS);
    let query = |pid| Some((pid, rows.get(&pid)?.text(9, WHAT).ok()?.to_owned()));
    Ok(ClientActivity {
        queries: blockers.iter().filter_map(|blocker| query(blocker.session.pid)).collect(),
        clients: Clients { waiting: waiting.len() as u64, blockers, ..Clients::default() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_lead_to_the_session_that_does_not_wait_and_deadlocks_to_none() {
        let queue = |waiters: &[i32], blockers: &[i32]| Queue {
            waiters: waiters.into(),
            blockers: blockers.into(),
            waited_s: 0,
            is_advisory: false,
        };
        let queues = [
            queue(&[2], &[1]),
            queue(&[3, 4], &[2]),
            queue(&[5], &[1, 6]),
            queue(&[7], &[8]),
            queue(&[8], &[7]),
        ];
        let counts: Vec<(i32, usize)> = roots(&queues)
            .iter()
            .map(|(pid, all)| (*pid, all.iter().map(|queue| queue.waiters.len()).sum()))
            .collect();
        assert_eq!(counts, [(1, 4), (6, 1)]);
    }
}
