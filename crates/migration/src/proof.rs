//! Proves that replicated tables are the same on both sides, without a lock against writers (rule M6).
//!
//! The source's snapshot is taken first, and the one here when the subscription has passed it. If a table has not changed in between,
//! the sums are equal. For the other tables, a trigger here records how each transaction changes the sum. The table is equal if the
//! source's sum is the one that it had here before some number of these transactions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::try_join_all;
use howdah_pgdata::session::literal;

use crate::catalog::{RELATIONS, Table};
use crate::digest;
use crate::job::{Job, LANES};
use crate::side::{Result, Side};
use crate::snapshot::Snapshot;

/// Small tables are read in one transaction, up to this number and size.
const IN_TRANSACTION: (usize, u64) = (50, 4 << 20);

/// The subscription's worker has other settings than this session. It also has the database's default for transactions, which can be
/// changed only for the next one, so its first transaction is not recorded.
const RECORD: &str = "CREATE OR REPLACE FUNCTION howdah_migration.record_change() RETURNS trigger LANGUAGE plpgsql \
    SET search_path FROM CURRENT SET TimeZone FROM CURRENT SET DateStyle FROM CURRENT SET IntervalStyle FROM CURRENT \
    SET extra_float_digits FROM CURRENT SET bytea_output FROM CURRENT SET lc_monetary FROM CURRENT \
    SET quote_all_identifiers FROM CURRENT AS $$ DECLARE added numeric := 0; removed numeric := 0; BEGIN \
        IF current_setting('transaction_read_only')::bool THEN \
            PERFORM set_config('default_transaction_read_only', 'off', false); RETURN NULL; \
        END IF; \
        IF TG_OP <> 'DELETE' THEN EXECUTE TG_ARGV[0] INTO added USING NEW; END IF; \
        IF TG_OP <> 'INSERT' THEN EXECUTE TG_ARGV[0] INTO removed USING OLD; END IF; \
        INSERT INTO howdah_migration.changes VALUES (TG_RELID, txid_current(), added - removed); \
        RETURN NULL; END $$";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    Differs,
    /// It was rewritten meanwhile, or nothing has recorded its changes.
    Unknown,
}

/// For each published table, a text that changes if its rows can have changed without replication: when the table is rewritten, or
/// another one or another column takes its name, even for a while (rule M5). Renaming a table changes the row of its type.
pub(crate) async fn versions(source: &Side) -> Result<BTreeMap<String, String>> {
    let sql = format!(
        "SELECT name, concat_ws(' ', c.oid, relfilenode, r.oid, (SELECT xmin FROM pg_type WHERE oid = reltype), \
             (SELECT sum(xmin::text::bigint) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0)) \
         FROM {RELATIONS} JOIN pg_publication_rel r ON prrelid = c.oid \
         JOIN pg_publication p ON p.oid = prpubid WHERE pubname = 'howdah_migration'"
    );
    source.pairs(&sql).await
}

/// Divides the tables into groups of a limited number and size. A larger table has a group of its own.
pub(crate) fn groups(tables: &[Table], (most, most_bytes): (usize, u64)) -> Vec<&[Table]> {
    let (mut groups, mut first, mut bytes) = (Vec::new(), 0, 0);
    for (index, table) in tables.iter().enumerate() {
        if index > first && (index - first == most || bytes + table.bytes > most_bytes) {
            groups.push(&tables[first..index]);
            (first, bytes) = (index, 0);
        }
        bytes += table.bytes;
    }
    groups.extend((first < tables.len()).then(|| &tables[first..]));
    groups
}

/// The triggers stay, because dropping them would wait for each reader.
pub(crate) async fn set_recording(target: &Side, is_on: bool) -> Result<()> {
    let sql = format!(
        "CREATE OR REPLACE FUNCTION howdah_migration.is_recording() RETURNS bool LANGUAGE sql AS 'SELECT {is_on}'"
    );
    target.run(&sql).await
}

async fn add_triggers(target: &Side, tables: &[Table]) -> Result<()> {
    target.run(&format!("DELETE FROM howdah_migration.changes; {RECORD}")).await?;
    for table in tables {
        let query =
            literal(&format!("SELECT {} FROM (SELECT ($1).*) t", digest::of_row(&table.columns)));
        let name = &table.name;
        // The shorter time makes autovacuum give way sooner.
        let sql = format!(
            "SET LOCAL deadlock_timeout = '100ms'; CREATE OR REPLACE TRIGGER howdah_migration_change AFTER INSERT OR UPDATE OR DELETE \
             ON {name} FOR EACH ROW WHEN (howdah_migration.is_recording()) EXECUTE FUNCTION howdah_migration.record_change({query}); \
             ALTER TABLE ONLY {name} ENABLE REPLICA TRIGGER howdah_migration_change"
        );
        target.run_when_unlocked(&sql).await?;
    }
    Ok(())
}

/// Whether the last transactions have added this to the sum. One worker applies them, so their ids are in the source's order.
async fn is_recent(target: &Side, table: &Table, difference: i128) -> Result<bool> {
    let sql = format!(
        "SELECT bool_or(since = {difference}) FROM (SELECT sum(sum(difference)) OVER (ORDER BY xid DESC) \
         FROM howdah_migration.changes WHERE relation = {}::regclass GROUP BY xid) sums(since)",
        literal(&table.name)
    );
    target.holds(&sql).await
}

/// The work that the lanes share.
struct Round<'a> {
    job: &'a Job,
    snapshots: (Snapshot, Snapshot),
    groups: Vec<&'a [Table]>,
    next: AtomicUsize,
    on_read: &'a (dyn Fn(&[Table]) + Sync),
}

impl<'a> Round<'a> {
    /// Returns the tables that it has found equal.
    async fn lane(&self) -> Result<Vec<&'a String>> {
        let (source, target) = tokio::try_join!(self.job.source(), self.job.target())?;
        let mut equal = Vec::new();
        while let Some(&tables) = self.groups.get(self.next.fetch_add(1, Ordering::Relaxed)) {
            let queries = Vec::from_iter(tables.iter().map(digest::of_table));
            // The source's transaction is short, because TRUNCATE and DDL would wait for it.
            let there = async {
                source.run(&self.snapshots.0.begin()).await?;
                let sums = digest::sums(&source, &queries).await?;
                source.run("COMMIT").await.map(|()| sums)
            };
            target.run(&self.snapshots.1.begin()).await?;
            let (there, here) = tokio::try_join!(there, digest::sums(&target, &queries))?;
            for (table, (there, here)) in tables.iter().zip(there.into_iter().zip(here)) {
                if there == here || is_recent(&target, table, here - there).await? {
                    equal.push(&table.name);
                }
            }
            target.run("COMMIT").await?;
            (self.on_read)(tables);
        }
        Ok(equal)
    }
}

impl Job {
    /// Returns the verdict for each table, in their order. Without `records`, it is cheaper, but none is [`Verdict::Differs`].
    pub(crate) async fn prove(
        &self,
        (source, target): (&Side, &Side),
        tables: &[Table],
        records: bool,
        on_read: &(dyn Fn(&[Table]) + Sync),
    ) -> Result<Vec<Verdict>> {
        set_recording(target, false).await?;
        self.catch_up(source, target, "").await?;
        let before = versions(source).await?;
        let there = if records {
            add_triggers(target, tables).await?;
            set_recording(target, true).await?;
            self.exact_snapshot(source).await?
        } else {
            Snapshot::take(self.source().await?).await?
        };
        self.catch_up(source, target, "").await?;
        let snapshots = (there, Snapshot::take(self.target().await?).await?);
        set_recording(target, false).await?;
        let groups = groups(tables, IN_TRANSACTION);
        let lanes = LANES.min(groups.len());
        let round = Round { job: self, snapshots, groups, next: AtomicUsize::new(0), on_read };
        let equal = try_join_all((0..lanes).map(|_| round.lane())).await?;
        let equal = std::collections::BTreeSet::from_iter(equal.into_iter().flatten());
        let (after, mut verdicts, mut proofs) = (versions(source).await?, Vec::new(), Vec::new());
        for Table { name, .. } in tables {
            verdicts.push(match before.get(name) {
                version if version != after.get(name) => Verdict::Unknown,
                Some(version) if equal.contains(name) => {
                    proofs.push(format!("({}, '{version}')", literal(name)));
                    Verdict::Equal
                }
                _ if records => Verdict::Differs,
                _ => Verdict::Unknown,
            });
        }
        if !proofs.is_empty() {
            let sql = format!(
                "INSERT INTO howdah_migration.compared VALUES {} ON CONFLICT (name) DO UPDATE SET version = excluded.version",
                proofs.join(", ")
            );
            target.run(&sql).await?;
        }
        Ok(verdicts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Identity;

    #[test]
    fn each_table_is_in_one_group() {
        let tables = [50, 1, 1, 1, 9, 2].map(|bytes| Table {
            name: String::new(),
            is_partitioned: false,
            bytes,
            columns: String::new(),
            identity: Identity::Usable,
            inlines: false,
        });
        let lengths = Vec::from_iter(groups(&tables, (2, 10)).iter().map(|group| group.len()));
        assert_eq!(lengths, [1, 2, 2, 1]);
        assert!(groups(&[], (2, 10)).is_empty());
    }
}
