//! The publication, the subscription and their slots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_pgdata::session::literal;
use tokio::time::{Instant, sleep};

use crate::catalog::{self, RELATIONS, sql_array};
use crate::claim;
use crate::fence::{REOPEN, TABLES_IN_TRANSACTION};
use crate::first_copy::suspend_indexes;
use crate::job::{Job, name_of};
use crate::side::{Result, Side, error};

const POLL: Duration = Duration::from_millis(5);
/// How long a worker or a sender may take to end.
const END_LIMIT: Duration = Duration::from_secs(30);
const FEATURE_NOT_SUPPORTED: &str = "0A000";

/// What an operator runs at the source if the leader could not reach it.
pub fn removal_by_hand(id: u32, is_cancelled: bool) -> String {
    let last = if is_cancelled {
        format!(" {REOPEN}; DROP SCHEMA IF EXISTS howdah_migration CASCADE;")
    } else {
        String::new()
    };
    format!(
        "BEGIN READ WRITE; SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{}' OR slot_name ~ '^pg_.*_sync_' \
         AND NOT active AND database = current_database(); DROP PUBLICATION IF EXISTS howdah_migration;{last} COMMIT;",
        name_of(id)
    )
}

/// Returns when the condition holds.
pub(crate) async fn until(side: &Side, condition: &str) -> Result<()> {
    let began = Instant::now();
    while !side.holds(condition).await? {
        sleep(POLL.max(began.elapsed() / 20).min(Duration::from_secs(1))).await;
    }
    Ok(())
}

/// Empties the tables. One that a foreign key refers to cannot be truncated alone.
pub(crate) async fn empty(target: &Side, tables: &[String]) -> Result<()> {
    let sql = format!(
        "SELECT name FROM unnest({}) name WHERE pg_relation_size(name::regclass) > 0",
        sql_array(tables)
    );
    for table in target.texts(&sql).await? {
        match target.run_when_unlocked(&format!("TRUNCATE ONLY {table}")).await {
            Err(why) if why.has_code(FEATURE_NOT_SUPPORTED) => {
                target.run(&format!("DELETE FROM ONLY {table}")).await?
            }
            result => result?,
        }
    }
    Ok(())
}

impl Job {
    /// `None` if the database has no subscription, as when the source cannot replicate.
    pub(crate) async fn subscription_oid(&self, side: &Side) -> Result<Option<u32>> {
        let oids = side
            .texts(&format!("SELECT oid FROM pg_subscription WHERE subname = '{}'", self.name()))
            .await?;
        Ok(oids.first().and_then(|oid| oid.parse().ok()))
    }

    /// For each replicated table, whether its first copy is complete.
    pub(crate) async fn replicated(&self, target: &Side) -> Result<BTreeMap<String, bool>> {
        let sql = format!(
            "SELECT name, srsubstate = 'r' FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid \
             JOIN {RELATIONS} ON c.oid = srrelid WHERE subname = '{}'",
            self.name()
        );
        target
            .rows(&sql)
            .await?
            .iter()
            .map(|row| Ok((row.value(0, "a table")?, row.flag(1, "its state")?)))
            .collect()
    }

    /// Returns when all that the source has committed so far is here. The worker receives in the order of the commits, and the
    /// transaction of this function commits later than those. The statement `first` can make it write, so that it is sent at once.
    pub(crate) async fn catch_up(&self, source: &Side, target: &Side, first: &str) -> Result<()> {
        let position: String = source
            .value(&format!("{first}; SELECT pg_current_wal_insert_lsn(), txid_current()"))
            .await?;
        let has_passed = format!(
            "SELECT received_lsn > {} FROM pg_stat_subscription WHERE subname = '{}' AND relid IS NULL",
            literal(&position),
            self.name()
        );
        until(target, &has_passed).await
    }

    /// Publishes these tables, and no others. Returns whether this has changed something.
    pub(crate) async fn publish(
        &self,
        source: &Side,
        wanted: BTreeSet<String>,
        step: u32,
    ) -> Result<bool> {
        let published = format!(
            "SELECT name FROM {RELATIONS} JOIN pg_publication_rel ON prrelid = c.oid JOIN pg_publication p ON p.oid = prpubid \
             WHERE pubname = 'howdah_migration'"
        );
        let published = BTreeSet::from_iter(source.texts(&published).await?);
        for (verb, tables) in
            [("DROP", published.difference(&wanted)), ("ADD", wanted.difference(&published))]
        {
            for tables in Vec::from_iter(tables.map(String::as_str)).chunks(TABLES_IN_TRANSACTION) {
                let change = format!(
                    "ALTER PUBLICATION howdah_migration {verb} TABLE ONLY {}",
                    tables.join(", ONLY ")
                );
                source.run_when_unlocked(&format!("{}; {change}", self.claim(step))).await?;
            }
        }
        Ok(wanted != published)
    }

    /// Makes the subscription use the present password, and all tables that can be replicated. Returns whether those have changed.
    pub(crate) async fn publish_all(
        &self,
        source: &Side,
        target: &Side,
        step: u32,
    ) -> Result<bool> {
        let late = target.texts("TABLE howdah_migration.late_tables").await?;
        let tables =
            catalog::tables(source).await?.into_iter().filter(|table| table.is_replicable());
        let wanted: BTreeSet<String> =
            tables.map(|table| table.name).filter(|name| !late.contains(name)).collect();
        let replicated = self.replicated(target).await?;
        let new =
            Vec::from_iter(wanted.iter().filter(|name| !replicated.contains_key(*name)).cloned());
        // A rehearsal may have filled them.
        empty(target, &new).await?;
        suspend_indexes(target, &new).await?;
        let has_changed = self.publish(source, wanted, step).await?;
        let alter = format!("ALTER SUBSCRIPTION {}", self.name());
        let conninfo = literal(&self.conninfo.text(true));
        target.run(&format!("{alter} CONNECTION {conninfo}; {alter} ENABLE")).await?;
        target.run(&format!("{alter} REFRESH PUBLICATION")).await?;
        Ok(has_changed || !new.is_empty())
    }

    /// Leaves these tables to the pause, until the first command is repeated.
    pub(crate) async fn stop_replicating(
        &self,
        source: &Side,
        target: &Side,
        tables: &[String],
        step: u32,
    ) -> Result<()> {
        let names = sql_array(tables);
        target
            .run(&format!("INSERT INTO howdah_migration.late_tables SELECT unnest({names})"))
            .await?;
        self.publish_all(source, target, step).await?;
        empty(target, tables).await
    }

    pub(crate) async fn stop_workers(&self, target: &Side) -> Result<()> {
        let name = self.name();
        target.run_when_unlocked(&format!("ALTER SUBSCRIPTION {name} DISABLE")).await?;
        // A worker that copies a table does not look at its subscription.
        let ended = format!(
            "SELECT count(pg_terminate_backend(pid)) = 0 FROM pg_stat_subscription WHERE subname = '{name}'"
        );
        let slow = |_| error("the workers of the subscription do not end");
        tokio::time::timeout(END_LIMIT, until(target, &ended)).await.map_err(slow)?
    }

    /// Ends the senders, which do not notice a lost leader for a minute or more, and drops the slots of the first copies.
    pub(crate) async fn release_slots(&self, source: &Side, oid: Option<u32>) -> Result<()> {
        let (name, system) = (self.name(), self.node.state().system_identifier().unwrap_or(0));
        let of_copies = format!("'^pg_{}_sync_[0-9]+_{system}$'", oid.unwrap_or(0));
        let ended = format!(
            "SELECT count(pg_terminate_backend(pid)) = 0 FROM pg_stat_activity WHERE application_name = '{name}' OR application_name ~ {of_copies}"
        );
        let slow = |_| error("the senders at the source do not end");
        tokio::time::timeout(END_LIMIT, until(source, &ended)).await.map_err(slow)??;
        source.run(&format!("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ~ {of_copies}")).await
    }

    /// Copies these tables again, and those whose first copy is not complete. PostgreSQL would continue such a copy with its slot,
    /// which a former leader may have advanced or dropped already.
    pub(crate) async fn copy_again(
        &self,
        source: &Side,
        target: &Side,
        tables: &[String],
    ) -> Result<()> {
        let Some(oid) = self.subscription_oid(target).await? else { return Ok(()) };
        self.stop_workers(target).await?;
        self.release_slots(source, Some(oid)).await?;
        let of_tables =
            format!("srsubid = {oid} AND srrelid = ANY ({}::regclass[])", sql_array(tables));
        // A table in this state is emptied by each repetition, too.
        target
            .run(&format!(
                "UPDATE pg_subscription_rel SET srsubstate = 'd', srsublsn = NULL WHERE {of_tables}"
            ))
            .await?;
        let begun = format!(
            "FROM pg_subscription_rel WHERE srsubid = {oid} AND srsubstate NOT IN ('r', 'i')"
        );
        let begun = target.texts(&format!("SELECT srrelid::regclass {begun}")).await?;
        empty(target, &begun).await?;
        suspend_indexes(target, &begun).await?;
        target
            .run(&format!(
                "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname ~ '^pg_{oid}_[0-9]+$'; \
                 UPDATE pg_subscription_rel SET srsubstate = 'i', srsublsn = NULL WHERE srsubid = {oid} AND srsubstate <> 'r'; \
                 ALTER SUBSCRIPTION {} ENABLE",
                self.name()
            ))
            .await
    }

    /// It needs no source.
    pub(crate) async fn drop_subscription(&self, target: &Side) -> Result<()> {
        if self.subscription_oid(target).await?.is_none() {
            return Ok(());
        }
        let name = self.name();
        self.stop_workers(target).await?;
        // With a table that is not ready, PostgreSQL would connect to the source.
        let forget = format!(
            "UPDATE pg_subscription_rel SET srsubstate = 'r' WHERE srsubid = (SELECT oid FROM pg_subscription WHERE subname = '{name}')"
        );
        let origins = format!(
            "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin, pg_subscription s WHERE subname = '{name}' \
             AND roname ~ format('^pg_%s_[0-9]+$', s.oid)"
        );
        target.run(&format!("{origins}; {forget}; ALTER SUBSCRIPTION {name} SET (slot_name = NONE); DROP SUBSCRIPTION {name}")).await
    }

    pub(crate) async fn drop_slot(&self, source: &Side) -> Result<()> {
        let slot = format!("pg_replication_slots WHERE slot_name = '{}'", self.name());
        source.run(&format!("SELECT pg_drop_replication_slot(slot_name) FROM {slot}")).await
    }

    /// Removes the slots and the publication. The local workers must not run.
    pub(crate) async fn unpublish(&self, source: &Side, step: u32) -> Result<()> {
        let oid = self.subscription_oid(&self.admin().await?).await?;
        self.release_slots(source, oid).await?;
        self.drop_slot(source).await?;
        if claim::owner(source).await? == Some(self.id) {
            source
                .run_when_unlocked(&format!(
                    "{}; DROP PUBLICATION IF EXISTS howdah_migration",
                    self.claim(step)
                ))
                .await?;
        }
        Ok(())
    }

    /// Leaves the source as it was before the migration.
    pub(crate) async fn restore_source(&self, step: u32) -> Result<()> {
        if self.subscription_oid(&self.admin().await?).await?.is_some() {
            self.stop_workers(&self.target().await?).await?;
        }
        let source = self.source().await?;
        self.end_earlier_sessions(&source).await?;
        let is_own = claim::owner(&source).await? == Some(self.id);
        if is_own {
            self.reopen_source(&source, step).await?;
        }
        self.unpublish(&source, step).await?;
        if is_own {
            self.remove_fence(&source, step).await?;
        }
        Ok(())
    }

    /// A session of a lost leader, or of a step that was interrupted, can hold a lock or a snapshot.
    pub(crate) async fn end_earlier_sessions(&self, source: &Side) -> Result<()> {
        let application = self.application();
        let others = format!(
            "application_name = '{application}' AND pid <> pg_backend_pid() AND usename = session_user"
        );
        source
            .run(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}"))
            .await
    }
}
