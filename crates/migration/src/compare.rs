//! Compares all replicated tables, and copies those again that differ.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use howdah_core::message::{precise_duration, size};
use tokio::time::{Instant, sleep};

use crate::catalog::{self, Table, shown, unchanged_structure};
use crate::digest;
use crate::facts::Fact;
use crate::first_copy::estimate;
use crate::job::Job;
use crate::proof::{Verdict, groups, set_recording, versions};
use crate::side::{Result, Side, error, some_of};

const IDLE_TICK: Duration = Duration::from_secs(5);
/// From this size on, a table is not first read in the hope that no client writes to it.
const LARGE_BYTES: u64 = 32 << 20;
/// A snapshot keeps the source from removing dead rows, so it serves only this many tables and bytes.
const IN_SNAPSHOT: (usize, u64) = (5000, 8 << 30);

/// What the leader remembers about the comparison.
#[derive(Default)]
pub(crate) struct Comparison {
    equal: BTreeSet<String>,
    copied_again: BTreeSet<String>,
}

impl Comparison {
    pub fn forget(&mut self, tables: &[String]) {
        self.equal.retain(|name| !tables.contains(name));
    }
}

fn bytes_of(tables: &[Table]) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}

impl Job {
    /// The replicated tables that are not at the version that was found equal.
    async fn rewritten(&self, source: &Side, target: &Side) -> Result<Vec<Table>> {
        let (now, compared) =
            (versions(source).await?, target.pairs("TABLE howdah_migration.compared").await?);
        let mut names = self.replicated(target).await?;
        names.retain(|name, _| {
            now.get(name).is_none_or(|version| compared.get(name) != Some(version))
        });
        if names.is_empty() {
            return Ok(Vec::new());
        }
        unchanged_structure(source, target).await?;
        let mut tables = catalog::tables(source).await?;
        tables.retain(|table| names.contains_key(&table.name));
        Ok(tables)
    }

    /// For the pause, in which neither side changes.
    pub(crate) async fn compare_rewritten(&self, source: &Side, target: &Side) -> Result<()> {
        for table in self.rewritten(source, target).await? {
            let (name, query) = (shown(&table.name), [digest::of_table(&table)]);
            self.show(format!("comparing {name} again"));
            let (there, here) =
                tokio::try_join!(digest::sums(source, &query), digest::sums(target, &query))?;
            if there != here {
                return Err(error(format!(
                    "{name} was rewritten or replaced at the source, and is copied again; repeat the command when `howdah list` says so"
                )));
            }
        }
        Ok(())
    }

    /// Returns the tables that differ. Those that are neither among them nor known to be equal were rewritten meanwhile.
    async fn compare(
        &self,
        sides: (&Side, &Side),
        tables: &[Table],
        known: &mut Comparison,
        on_read: &(dyn Fn(&[Table]) + Sync),
    ) -> Result<Vec<String>> {
        let mut different = Vec::new();
        // A table that differs is read again, because a transaction may not have been recorded.
        for records in [false, true, true] {
            different.clear();
            let is_due = |table: &&Table| {
                !known.equal.contains(&table.name) && (records || table.bytes < LARGE_BYTES)
            };
            let due = Vec::from_iter(tables.iter().filter(is_due).cloned());
            for tables in groups(&due, IN_SNAPSHOT) {
                let verdicts = self.prove(sides, tables, records, on_read).await?;
                for (table, verdict) in tables.iter().zip(verdicts) {
                    match verdict {
                        Verdict::Equal => {
                            known.copied_again.remove(&table.name);
                            known.equal.insert(table.name.clone());
                        }
                        Verdict::Differs => different.push(table.name.clone()),
                        Verdict::Unknown => {}
                    }
                }
            }
        }
        Ok(different)
    }

    /// The same, with its progress.
    async fn compare_all(
        &self,
        sides: (&Side, &Side),
        mut tables: Vec<Table>,
        known: &mut Comparison,
    ) -> Result<Vec<String>> {
        tables.retain(|table| !known.equal.contains(&table.name));
        let (total, read, began) = (bytes_of(&tables), AtomicU64::new(0), Instant::now());
        let on_read = |tables: &[Table]| {
            let bytes = bytes_of(tables);
            let done = total.min(read.fetch_add(bytes, Ordering::Relaxed) + bytes);
            let left = estimate(done, total - done, began.elapsed());
            self.show(format!("compared {} of {}{left}", size(done), size(total)));
        };
        self.show(
            "comparing; this begins when the transactions that are open at the source have ended"
                .to_owned(),
        );
        self.compare(sides, &tables, known, &on_read).await
    }

    /// Returns when all replicated tables were found equal.
    pub(crate) async fn copy_and_compare(&self, known: &mut Comparison, step: u32) -> Result<()> {
        let (source, target) = (&self.source().await?, &self.target().await?);
        set_recording(target, false).await?;
        if let Some(why) = Fact::FailedCopy.get(target).await? {
            return Err(error(why).lasting());
        }
        loop {
            // A table that was dropped and created again has left the publication.
            let published = versions(source).await?;
            if self.replicated(target).await?.keys().any(|name| !published.contains_key(name)) {
                unchanged_structure(source, target).await?;
                self.publish_all(source, target, step).await?;
            }
            let replicated = self.replicated(target).await?;
            let mut tables = catalog::tables(source).await?;
            tables.retain(|table| replicated.contains_key(&table.name));
            self.await_copies(target, &tables).await?;
            let different = self.compare_all((source, target), tables.clone(), known).await?;
            if tables.iter().all(|table| known.equal.contains(&table.name)) {
                return Ok(());
            }
            if different.is_empty() {
                continue;
            }
            unchanged_structure(source, target).await?;
            tracing::warn!(
                "copying these tables of {} again, because they differ: {}",
                self.database,
                some_of(different.iter().map(|name| shown(name)))
            );
            // If a new copy does not help, the versions may print a value differently. pg_dump then copies the table in the pause.
            let (late, again): (Vec<_>, Vec<_>) =
                different.into_iter().partition(|name| !known.copied_again.insert(name.clone()));
            if !late.is_empty() {
                self.stop_replicating(source, target, &late, step).await?;
            }
            self.copy_again(source, target, &again).await?;
        }
    }

    /// Shows the lag, and returns the tables that are no longer equal.
    pub(crate) async fn follow_source(&self) -> Result<Vec<String>> {
        let (source, target) = (&self.source().await?, &self.target().await?);
        set_recording(target, false).await?;
        let count = self.replicated(target).await?.len();
        loop {
            let (tables, known) =
                (self.rewritten(source, target).await?, &mut Comparison::default());
            let different = self.compare((source, target), &tables, known, &|_| ()).await?;
            if !different.is_empty() {
                return Ok(different);
            }
            let began = Instant::now();
            self.catch_up(source, target, "").await?;
            let lag =
                precise_duration(howdah_core::millis(began.elapsed()).max(1).next_multiple_of(100));
            self.show(format!("all {count} replicated tables are equal; {lag} behind the source"));
            sleep(IDLE_TICK).await;
        }
    }
}
