//! The first copy of the replicated tables, and the indexes that are built after it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use howdah_core::message::{duration, size};
use howdah_pgdata::session::literal;
use tokio::time::{Instant, sleep};

use crate::catalog::{self, RELATIONS, Table, sql_array};
use crate::environment::Environment;
use crate::facts::Fact;
use crate::job::{Job, LANES};
use crate::side::{Result, Side};

const TICK: Duration = Duration::from_secs(1);
const ESTIMATE_AFTER: Duration = Duration::from_secs(5);
/// The subscription needs a process and a slot for each table, so pg_dump copies those up to this size.
const SMALL_BYTES: u64 = 2 << 20;
/// A change of leader begins that copy again, whereas the subscription keeps each complete table.
const ALL_SMALL_BYTES: u64 = 1 << 30;
pub(crate) const UNBUILT: &str = "SELECT indexrelid::regclass FROM pg_index JOIN pg_class i ON i.oid = indexrelid \
    WHERE NOT indisvalid AND relkind = 'i' ORDER BY pg_relation_size(indrelid) DESC";

/// `, about 5 min left`
pub(crate) fn estimate(done_bytes: u64, left_bytes: u64, spent: Duration) -> String {
    if done_bytes == 0 || spent < ESTIMATE_AFTER {
        return String::new();
    }
    let left =
        Duration::try_from_secs_f64(spent.as_secs_f64() * left_bytes as f64 / done_bytes as f64);
    left.map(|left| format!(", about {} left", duration(left))).unwrap_or_default()
}

/// Gives the indexes of these empty tables the state of a failed `CREATE INDEX CONCURRENTLY`: nothing reads or maintains them until
/// `REINDEX`. Unlike dropping them, this keeps their constraints, comments and places in partitioned indexes. The subscription needs
/// the index of the replica identity, and may choose any for `REPLICA IDENTITY FULL`.
pub(crate) async fn suspend_indexes(target: &Side, tables: &[String]) -> Result<()> {
    let sql = format!(
        "UPDATE pg_index SET indisvalid = false, indisready = false FROM pg_class t WHERE t.oid = indrelid \
         AND indrelid = ANY ({}::regclass[]) AND NOT indisprimary AND NOT indisreplident AND relreplident <> 'f'",
        sql_array(tables)
    );
    target.run(&sql).await
}

async fn small_tables(source: &Side) -> Result<Vec<String>> {
    let mut tables = catalog::tables(source).await?;
    tables.sort_by_key(|table| table.bytes);
    let (mut names, mut bytes) = (Vec::new(), 0);
    for table in tables.into_iter().filter(Table::is_replicable) {
        bytes += table.bytes;
        if table.bytes <= SMALL_BYTES && bytes <= ALL_SMALL_BYTES {
            names.push(table.name);
        }
    }
    Ok(names)
}

impl Job {
    pub(crate) async fn subscribe(&self, source: &Side, target: &Side, step: u32) -> Result<()> {
        Fact::Timeline.set(target, &self.timeline().await?).await?;
        let small = small_tables(source).await?;
        self.publish(source, small.iter().cloned().collect(), step).await?;
        self.show("waiting for the transactions that are open at the source".to_owned());
        let snapshot = self.create_slot().await?;
        self.show(format!("copying {} small tables", small.len()));
        let options = [format!("--snapshot={}", snapshot.id)];
        let parts = small.chunks(small.len().div_ceil(LANES).max(1));
        try_join_all(
            parts.map(|tables| self.copy_tables(source, tables, &options, std::convert::identity)),
        )
        .await?;
        drop(snapshot);
        self.show(String::new());
        // Since version 16, the worker would otherwise act as each table's owner, and be subject to row-level security.
        let as_owner =
            if self.postgres.install().major >= 16 { ", run_as_owner = true" } else { "" };
        // With `synchronous_commit = on`, a failover can skip commits, too, and the worker is ten times slower.
        let sql = format!(
            "CREATE SUBSCRIPTION {} CONNECTION {} PUBLICATION howdah_migration \
             WITH (create_slot = false, copy_data = false, synchronous_commit = off, streaming = off{as_owner})",
            self.name(),
            literal(&self.conninfo.text(true))
        );
        target.run(&sql).await?;
        self.publish_all(source, target, step).await.map(drop)
    }

    /// Returns when the first copy of each table is complete.
    pub(crate) async fn await_copies(&self, target: &Side, tables: &[Table]) -> Result<()> {
        let copying = format!(
            "SELECT name, bytes_processed FROM pg_stat_progress_copy JOIN {RELATIONS} ON c.oid = relid WHERE datname = current_database()"
        );
        let (began, mut first_bytes) = (Instant::now(), None);
        loop {
            let replicated = self.replicated(target).await?;
            if replicated.values().all(|is_copied| *is_copied) {
                return Ok(());
            }
            let copying = target.pairs(&copying).await?;
            let (mut count, mut done, mut total) = (0, 0, 0);
            for table in tables {
                let is_copied = replicated.get(&table.name) == Some(&true);
                let so_far = copying.get(&table.name).and_then(|bytes| bytes.parse().ok());
                count += usize::from(is_copied);
                done += if is_copied { table.bytes } else { table.bytes.min(so_far.unwrap_or(0)) };
                total += table.bytes;
            }
            let since_first = done.saturating_sub(*first_bytes.get_or_insert(done));
            let left = estimate(since_first, total - done, began.elapsed());
            self.show(format!(
                "copied {count} of {} tables, {} of {}{left}",
                tables.len(),
                size(done),
                size(total)
            ));
            sleep(TICK.min(began.elapsed() / 10 + TICK / 10)).await;
        }
    }

    /// It follows the comparison, because a table that differs can violate a unique index.
    pub(crate) async fn build_indexes(&self) -> Result<()> {
        let (indexes, next) = (self.target().await?.texts(UNBUILT).await?, AtomicUsize::new(0));
        let lanes = 0..LANES.min(indexes.len());
        try_join_all(lanes.map(|_| self.build_some(&indexes, &next))).await.map(drop)
    }

    async fn build_some(&self, indexes: &[String], next: &AtomicUsize) -> Result<()> {
        let target = self.target().await?;
        let settings =
            Environment::of(&self.source().await?).await?.enter_as_owner(&target).await?;
        loop {
            let position = next.fetch_add(1, Ordering::Relaxed);
            let Some(index) = indexes.get(position) else { return Ok(()) };
            self.show(format!("building index {} of {}", position + 1, indexes.len()));
            let sql =
                format!("{settings}; SET LOCAL deadlock_timeout = '100ms'; REINDEX INDEX {index}");
            target.run_when_unlocked(&sql).await?;
        }
    }
}
