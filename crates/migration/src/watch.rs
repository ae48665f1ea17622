//! Watches the workers of the subscription, and the WAL that its slot keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_pgdata::server::server_log::LogEnd;
use tokio::time::{Instant, sleep};

use crate::catalog::{RELATIONS, shown, unchanged_structure};
use crate::facts::Fact;
use crate::job::Job;
use crate::side::{Result, Side, error};

const TICK: Duration = Duration::from_secs(1);
/// PostgreSQL starts a worker again after `wal_retrieve_retry_interval`. If none lasts for this long, they fail.
pub(crate) const WORKER_PATIENCE: Duration = Duration::from_secs(15);
const MUCH_WAL_BYTES: u64 = 1 << 30;

/// Howdah has ended the worker, or another problem reports the cause.
fn is_passing(cause: &str) -> bool {
    cause.starts_with("terminating ") || cause.contains("No space left")
}

impl Job {
    /// Returns when the workers of the subscription fail. The result names the tables that a new copy would repair.
    pub(crate) async fn until_workers_fail(&self, step: u32) -> Result<Vec<String>> {
        let (source, target, data_dir) =
            (self.source().await?, self.target().await?, self.postgres.data_dir());
        let (mut last, mut worked_at, mut log_end) =
            (Workers::default(), Instant::now(), LogEnd::now(&data_dir));
        let (mut before_last, mut failed_once) = (LogEnd::now(&data_dir), BTreeSet::new());
        let mut ended_at = None;
        while worked_at.elapsed() < WORKER_PATIENCE {
            self.check_slot(&source).await?;
            let (before_now, now) = (LogEnd::now(&data_dir), self.workers(&target).await?);
            sleep(TICK).await;
            if let Some(table) = now.failed_since(&last)
                && let Some((cause, _)) =
                    before_last.later_messages(&data_dir).failure_of_subscription()
                && !is_passing(cause)
                && (!cause.starts_with("could not") || !failed_once.insert(table.clone()))
            {
                // Each further attempt would read the table at the source, and leave its dead rows here.
                let why = format!(
                    "the copy of {} has failed: {cause}; correct that, and repeat the first `howdah migrate`",
                    shown(table)
                );
                Fact::FailedCopy.set(&target, &why).await?;
                self.stop_replicating(&source, &target, std::slice::from_ref(table), step).await?;
                return Err(error(why));
            }
            // A worker that fails at the end of a large transaction lasts, too.
            let has_ended = last.applying.is_some() && !now.has_lasted_since(&last);
            if has_ended && ended_at.replace(now.applied.clone()).as_ref() == Some(&now.applied) {
                let messages = before_last.later_messages(&data_dir);
                let cause = messages.failure_of_subscription().map(|(cause, _)| cause);
                if cause.is_some_and(|cause| !cause.starts_with("could not") && !is_passing(cause))
                {
                    log_end = before_last;
                    break;
                }
            }
            if now.work_since(&last) {
                (worked_at, log_end) = (Instant::now(), LogEnd::now(&data_dir));
            }
            (last, before_last) = (now, before_now);
        }
        unchanged_structure(&source, &target).await?;
        let messages = log_end.later_messages(&data_dir);
        let Some((cause, details)) = messages.failure_of_subscription() else {
            return Err(error(
                "no worker of the subscription runs; see PostgreSQL's log, and max_logical_replication_workers",
            ));
        };
        if !cause.contains("duplicate key") && !cause.contains("conflict detected") {
            let why = error(format!("the subscription fails: {cause}"));
            return Err(why.lasting());
        }
        // A failover has skipped the deletion of a row. Before version 15, the error does not name the table.
        let all: Vec<String> = self.replicated(&target).await?.into_keys().collect();
        let is_named = |name: &&String| {
            details.iter().any(|detail| detail.contains(&name.replace("\".\"", ".")))
        };
        Ok(all.iter().find(is_named).map_or_else(|| all.clone(), |name| vec![name.clone()]))
    }

    async fn workers(&self, target: &Side) -> Result<Workers> {
        let own = format!("subname = '{}'", self.name());
        let applying =
            format!("SELECT pid FROM pg_stat_subscription WHERE {own} AND relid IS NULL");
        let copying = format!(
            "SELECT name, pid FROM pg_stat_subscription JOIN {RELATIONS} ON c.oid = relid WHERE {own} AND pid IS NOT NULL"
        );
        let states = format!(
            "SELECT name, srsubstate FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid \
             JOIN {RELATIONS} ON c.oid = srrelid WHERE {own} AND srsubstate <> 'r'"
        );
        let applied = format!(
            "SELECT remote_lsn FROM pg_replication_origin_status JOIN pg_subscription s ON external_id = 'pg_' || s.oid WHERE {own}"
        );
        Ok(Workers {
            applying: target.texts(&applying).await?.pop(),
            applied: target.texts(&applied).await?.pop(),
            copying: target.pairs(&copying).await?,
            states: target.pairs(&states).await?,
        })
    }

    /// Reports the WAL that the source keeps. That of a table's first copy has a slot of its own.
    async fn check_slot(&self, source: &Side) -> Result<()> {
        let sql = format!(
            "SELECT (SELECT max(pg_current_wal_lsn() - restart_lsn)::bigint FROM pg_replication_slots WHERE slot_name = s.slot_name \
                 OR slot_name ~ '^pg_.*_sync_' AND database = s.database), \
                 (SELECT setting::bigint << 19 FROM pg_settings WHERE name = 'max_slot_wal_keep_size' AND setting <> '-1') \
             FROM pg_replication_slots s WHERE slot_name = '{}' AND to_jsonb(s)->>'wal_status' IS DISTINCT FROM 'lost'",
            self.name()
        );
        let Some(row) = source.rows(&sql).await?.pop() else {
            return Err(error(
                "the source has lost the slot, so the migration must be cancelled and begun again",
            ));
        };
        let limit = row.maybe(1, "a limit")?.unwrap_or(u64::MAX).min(MUCH_WAL_BYTES);
        let retained = row.maybe::<u64>(0, "the retained WAL")?.filter(|bytes| *bytes > limit);
        self.node
            .observations
            .migrations
            .lock()
            .entry(self.database.clone())
            .or_default()
            .retained_bytes = retained;
        Ok(())
    }
}

#[derive(Default)]
struct Workers {
    /// The process id of the worker that applies changes, and the source's position of its last commit.
    applying: Option<String>,
    applied: Option<String>,
    /// The process id for each table that is being copied.
    copying: BTreeMap<String, String>,
    /// The state of each table that is not ready.
    states: BTreeMap<String, String>,
}

impl Workers {
    /// A table whose worker has ended before its rows have arrived.
    fn failed_since<'a>(&self, last: &'a Self) -> Option<&'a String> {
        let has_failed = |(table, pid): &(&String, &String)| {
            self.copying.get(*table) != Some(pid)
                && self.states.get(*table).is_some_and(|state| state == "d")
        };
        last.copying.iter().find(has_failed).map(|(table, _)| table)
    }

    fn has_lasted_since(&self, last: &Self) -> bool {
        self.applying.is_some() && self.applying == last.applying
    }

    fn work_since(&self, last: &Self) -> bool {
        let copies = self.states.is_empty()
            || self.states.len() != last.states.len()
            || self.copying.iter().any(|(table, pid)| last.copying.get(table) == Some(pid));
        copies && self.has_lasted_since(last)
    }
}
