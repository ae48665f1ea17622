//! Watches the workers of the subscription, and the WAL that its slot keeps.

use std::time::Duration;

use howdah_pgdata::server::server_log::LogEnd;
use tokio::time::{Instant, sleep};

use crate::compare::unchanged_structure;
use crate::job::Job;
use crate::side::{Result, Side, error};

const TICK: Duration = Duration::from_secs(1);
/// PostgreSQL starts a worker again after `wal_retrieve_retry_interval`. If none lasts for this long, they fail.
pub(crate) const WORKER_PATIENCE: Duration = Duration::from_secs(15);
const MUCH_WAL_BYTES: u64 = 1 << 30;

impl Job {
    /// Returns when the workers of the subscription fail. The result names the tables that a new copy would repair.
    pub(crate) async fn until_workers_fail(&self) -> Result<Vec<String>> {
        let (source, target, data_dir) =
            (self.source().await?, self.target().await?, self.postgres.data_dir());
        let (mut last, mut worked_at, mut log_end) =
            (Workers::default(), Instant::now(), LogEnd::now(&data_dir));
        while worked_at.elapsed() < WORKER_PATIENCE {
            self.check_slot(&source).await?;
            let now = self.workers(&target).await?;
            let has_lasted =
                |before: &[String], now: &[String]| now.iter().any(|pid| before.contains(pid));
            let copies = now.uncopied == 0
                || now.uncopied != last.uncopied
                || has_lasted(&last.copying, &now.copying);
            if copies && has_lasted(&last.applying, &now.applying) {
                (worked_at, log_end) = (Instant::now(), LogEnd::now(&data_dir));
            }
            last = now;
            sleep(TICK).await;
        }
        unchanged_structure(&source, &target).await?;
        let messages = log_end.later_messages(&data_dir);
        let Some((cause, details)) = messages.failure_of_subscription() else {
            return Err(error(
                "no worker of the subscription runs; see PostgreSQL's log, and max_logical_replication_workers",
            ));
        };
        if !cause.contains("duplicate key") && !cause.contains("conflict detected") {
            return Err(error(format!("the subscription fails: {cause}")));
        }
        // A failover has skipped the deletion of a row. Before version 15, the error does not name the table.
        let all: Vec<String> = self.replicated(&target).await?.into_keys().collect();
        let is_named = |name: &&String| {
            details.iter().any(|detail| detail.contains(&name.replace("\".\"", ".")))
        };
        Ok(all.iter().find(is_named).map_or_else(|| all.clone(), |name| vec![name.clone()]))
    }

    async fn workers(&self, target: &Side) -> Result<Workers> {
        let pids = format!(
            "SELECT pid FROM pg_stat_subscription WHERE subname = '{}' AND relid IS",
            self.name()
        );
        let uncopied = format!(
            "SELECT count(*) FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid WHERE subname = '{}' AND srsubstate <> 'r'",
            self.name()
        );
        Ok(Workers {
            applying: target.texts(&format!("{pids} NULL")).await?,
            copying: target.texts(&format!("{pids} NOT NULL")).await?,
            uncopied: target.value(&uncopied).await?,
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

/// The process ids of the workers.
#[derive(Default)]
struct Workers {
    applying: Vec<String>,
    copying: Vec<String>,
    uncopied: u64,
}
