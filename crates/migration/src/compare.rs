//! Follows the first copy, and proves that each replicated table is the same on both sides.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use howdah_core::message::{duration, precise_duration, size};
use howdah_pgdata::session::literal;
use tokio::time::{Instant, sleep};

use crate::catalog::{self, RELATIONS, Table, shown};
use crate::job::Job;
use crate::side::{Result, Side, error, some_of};
use crate::subscription::{MARKS, SET_MARK, catch_up, until};

const TICK: Duration = Duration::from_secs(1);
const IDLE_TICK: Duration = Duration::from_secs(5);
/// The table's writers wait behind the lock. The longer limit is for a table that the shorter one has not got.
const LOCK_LIMITS: [&str; 2] = ["100ms", "1s"];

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

/// `, about 5 min left`
fn estimate(done_bytes: u64, left_bytes: u64, spent: Duration) -> String {
    if done_bytes == 0 || spent < IDLE_TICK {
        return String::new();
    }
    let left =
        Duration::try_from_secs_f64(spent.as_secs_f64() * left_bytes as f64 / done_bytes as f64);
    left.map(|left| format!(", about {} left", duration(left))).unwrap_or_default()
}

/// For each published table, a text that changes if its rows can have changed without replication: when the table is rewritten, or
/// another one or another column takes its name (rule M5).
async fn versions(source: &Side, condition: &str) -> Result<BTreeMap<String, String>> {
    let sql = format!(
        "SELECT name, concat_ws(' ', c.oid, relfilenode, relnatts, r.oid) FROM {RELATIONS} JOIN pg_publication_rel r ON prrelid = c.oid \
         JOIN pg_publication p ON p.oid = prpubid WHERE pubname = 'howdah_migration' AND {condition}"
    );
    source.pairs(&sql).await
}

/// Each side must have a transaction, which this ends.
async fn have_same_rows(source: &Side, target: &Side, table: &Table) -> Result<bool> {
    let Table { name, columns, .. } = table;
    let sql = format!(
        r#"SELECT concat(count(*), ' ', sum(hashtextextended(ROW({columns})::text COLLATE "C", 0))) FROM ONLY {name}"#
    );
    let sum = async |side: &Side| {
        let sum: String = side.value(&sql).await?;
        side.run("COMMIT").await.map(|()| sum)
    };
    let (there, here) = tokio::try_join!(sum(source), sum(target))?;
    Ok(there == here)
}

/// Two sessions with each server.
struct Sessions {
    source: Side,
    source_snapshot: Side,
    target: Side,
    target_snapshot: Side,
}

impl Sessions {
    /// Gives both sides a snapshot with the same commits of this table. Returns false if the table is busy.
    ///
    /// The source's snapshot is taken while no transaction writes to the table, and a mark is committed with the end of that lock. The
    /// worker here is held up at this mark until the other snapshot is taken. Writers thus wait for two round trips, whatever the lag.
    async fn align(&self, table: &str, lock_limit: &str) -> Result<bool> {
        catch_up(&self.source, &self.target).await?;
        self.target.run(&format!("BEGIN; LOCK {MARKS} IN SHARE MODE")).await?;
        // A leader that is lost must not keep the lock.
        let limits = format!(
            "SET LOCAL lock_timeout = '{lock_limit}'; SET LOCAL idle_in_transaction_session_timeout = '2s'"
        );
        // The first lock keeps the table from being truncated, which a snapshot would not hide.
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK ONLY {table} IN ACCESS SHARE MODE"
        );
        let locked = async {
            self.source_snapshot.run(&begin).await?;
            self.source.run(&format!("BEGIN; {limits}; LOCK ONLY {table} IN SHARE MODE")).await
        };
        match locked.await {
            Err(why) if why.is_lock_timeout() => {
                for side in [&self.source, &self.source_snapshot, &self.target] {
                    side.run("ROLLBACK").await?;
                }
                return Ok(false);
            }
            result => result?,
        }
        self.source_snapshot.run("SELECT").await?;
        self.source.run(&format!("{SET_MARK}; COMMIT")).await?;
        let is_held_up = format!(
            "SELECT true FROM pg_locks WHERE relation = '{MARKS}'::regclass AND NOT granted AND mode = 'RowExclusiveLock' \
             AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) LIMIT 1"
        );
        until(&self.target, &is_held_up).await?;
        self.target_snapshot.run(&format!("{begin}; SELECT")).await?;
        self.target.run("COMMIT").await.map(|()| true)
    }

    /// `None` if the table is busy.
    async fn are_equal(&self, table: &Table, lock_limit: &str) -> Result<Option<bool>> {
        if !self.align(&table.name, lock_limit).await? {
            return Ok(None);
        }
        let name = literal(&table.name);
        // The snapshot's lock keeps the table at this version.
        let version = versions(&self.source_snapshot, &format!("c.oid = {name}::regclass"))
            .await?
            .pop_first();
        let is_equal = have_same_rows(&self.source_snapshot, &self.target_snapshot, table).await?;
        let Some((_, version)) = version.filter(|_| is_equal) else { return Ok(Some(false)) };
        let remember = format!(
            "INSERT INTO howdah_migration.compared VALUES ({name}, '{version}') ON CONFLICT (name) DO UPDATE SET version = excluded.version"
        );
        self.target.run(&remember).await.map(|()| Some(true))
    }
}

impl Job {
    async fn sessions(&self) -> Result<Sessions> {
        Ok(Sessions {
            source: self.source().await?,
            source_snapshot: self.source().await?,
            target: self.target().await?,
            target_snapshot: self.target().await?,
        })
    }

    /// The replicated tables that are not at the version that was found equal.
    async fn rewritten(&self, source: &Side, target: &Side) -> Result<Vec<Table>> {
        let (now, compared) = (
            versions(source, "true").await?,
            target.pairs("TABLE howdah_migration.compared").await?,
        );
        let mut names = self.replicated(target).await?;
        names.retain(|name, _| {
            name != MARKS && now.get(name).is_none_or(|version| compared.get(name) != Some(version))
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
            let name = shown(&table.name);
            self.show(format!("comparing {name} again"));
            tokio::try_join!(source.run("BEGIN"), target.run("BEGIN"))?;
            if !have_same_rows(source, target, &table).await? {
                return Err(error(format!(
                    "{name} was rewritten or replaced at the source, and is copied again; repeat the command when `howdah list` says so"
                )));
            }
        }
        Ok(())
    }

    /// Returns when the first copy of each table is complete.
    async fn await_copies(&self, target: &Side, tables: &[Table]) -> Result<()> {
        let copying = format!(
            "SELECT name, bytes_processed FROM pg_stat_progress_copy JOIN {RELATIONS} ON c.oid = relid WHERE datname = current_database()"
        );
        let (began, mut first_bytes) = (Instant::now(), None);
        loop {
            let replicated = self.replicated(target).await?;
            if replicated.values().all(|is_copied| *is_copied) {
                return Ok(());
            }
            let rows = target.rows(&copying).await?;
            let copied_bytes = |table: &Table| match replicated.get(&table.name) {
                Some(true) => table.bytes,
                _ => {
                    let row = rows
                        .iter()
                        .find(|row| row.text(0, "a table").is_ok_and(|name| name == table.name));
                    row.and_then(|row| row.value(1, "bytes").ok()).unwrap_or(0).min(table.bytes)
                }
            };
            let (done, total) = (
                tables.iter().map(copied_bytes).sum::<u64>(),
                tables.iter().map(|table| table.bytes).sum::<u64>(),
            );
            let count =
                tables.iter().filter(|table| replicated.get(&table.name) == Some(&true)).count();
            let left = estimate(
                done.saturating_sub(*first_bytes.get_or_insert(done)),
                total - done,
                began.elapsed(),
            );
            self.show(format!(
                "copied {count} of {} tables, {} of {}{left}",
                tables.len(),
                size(done),
                size(total)
            ));
            sleep(TICK.min(began.elapsed() / 4 + TICK / 10)).await;
        }
    }

    /// Returns the tables that differ.
    async fn compare_once(
        &self,
        sessions: &Sessions,
        tables: &[Table],
        known: &mut Comparison,
    ) -> Result<Vec<String>> {
        let open = tables.iter().filter(|table| !known.equal.contains(&table.name));
        let mut open: VecDeque<(&Table, bool)> = open.map(|table| (table, false)).collect();
        let total: u64 = tables.iter().map(|table| table.bytes).sum();
        let mut left: u64 = open.iter().map(|(table, _)| table.bytes).sum();
        let (began, first_left, mut different) = (Instant::now(), left, Vec::new());
        while let Some((table, was_busy)) = open.pop_front() {
            let outlook = match was_busy {
                true => format!("; waiting until no transaction writes to {}", shown(&table.name)),
                false => estimate(first_left - left, left, began.elapsed()),
            };
            let count = tables.len() - open.len() - 1;
            self.show(format!(
                "compared {count} of {} tables, {} of {}{outlook}",
                tables.len(),
                size(total - left),
                size(total)
            ));
            match sessions.are_equal(table, LOCK_LIMITS[usize::from(was_busy)]).await? {
                Some(true) => {
                    known.copied_again.remove(&table.name);
                    known.equal.insert(table.name.clone());
                }
                Some(false) => different.push(table.name.clone()),
                None => {
                    open.push_back((table, true));
                    sleep(if was_busy { IDLE_TICK } else { Duration::ZERO }).await;
                    continue;
                }
            }
            left -= table.bytes;
        }
        Ok(different)
    }

    /// Returns when all replicated tables were found equal.
    pub(crate) async fn copy_and_compare(&self, known: &mut Comparison, step: u32) -> Result<()> {
        let sessions = self.sessions().await?;
        let Sessions { source, target, .. } = &sessions;
        loop {
            // A table that was dropped and created again has left the publication.
            let published = versions(source, "true").await?;
            if self
                .replicated(target)
                .await?
                .keys()
                .any(|name| name != MARKS && !published.contains_key(name))
            {
                unchanged_structure(source, target).await?;
                self.publish(source, target, step).await?;
                self.refresh(target).await?;
            }
            let replicated = self.replicated(target).await?;
            let mut tables = catalog::tables(source).await?;
            tables.retain(|table| replicated.contains_key(&table.name));
            self.await_copies(target, &tables).await?;
            let different = self.compare_once(&sessions, &tables, known).await?;
            if different.is_empty() {
                return Ok(());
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
            for name in &late {
                target
                    .run(&format!(
                        "INSERT INTO howdah_migration.late_tables VALUES ({})",
                        literal(name)
                    ))
                    .await?;
            }
            if !late.is_empty() {
                self.publish(source, target, step).await?;
                self.refresh(target).await?;
            }
            self.copy_again(source, target, &again).await?;
        }
    }

    /// Shows the lag, and returns a table that is no longer equal. The marks also let the slot advance while the source is idle.
    pub(crate) async fn follow_source(&self) -> Result<String> {
        let sessions = self.sessions().await?;
        let Sessions { source, target, .. } = &sessions;
        let count = self.replicated(target).await?.len().saturating_sub(1);
        loop {
            for table in self.rewritten(source, target).await? {
                if sessions.are_equal(&table, LOCK_LIMITS[0]).await? == Some(false) {
                    return Ok(table.name);
                }
            }
            let began = Instant::now();
            catch_up(source, target).await?;
            let lag =
                precise_duration(howdah_core::millis(began.elapsed()).max(1).next_multiple_of(100));
            self.show(format!("all {count} replicated tables are equal; {lag} behind the source"));
            sleep(IDLE_TICK).await;
        }
    }
}

pub(crate) async fn unchanged_structure(source: &Side, target: &Side) -> Result<()> {
    let differences = catalog::differences(source, target).await?;
    if differences.is_empty() {
        return Ok(());
    }
    Err(error(format!(
        "the schema has changed: {}; make the same change here, and repeat the first `howdah migrate`",
        some_of(differences)
    )))
}
