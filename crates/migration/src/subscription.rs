//! The publication, the subscription and their slots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_pgdata::session::literal;
use tokio::time::{Instant, sleep};

use crate::catalog::{self, RELATIONS, sql_array};
use crate::fence::{self, TABLES_IN_TRANSACTION};
use crate::job::{Job, name_of};
use crate::side::{Result, Side, error};

const POLL: Duration = Duration::from_millis(5);
/// How long a worker or a sender may take to end.
const END_LIMIT: Duration = Duration::from_secs(30);
const FEATURE_NOT_SUPPORTED: &str = "0A000";
pub(crate) const MARKS: &str = "howdah_migration.marks";
pub(crate) const SET_MARK: &str =
    "UPDATE howdah_migration.marks SET mark = mark + 1 RETURNING mark";

/// What an operator runs at the source if the leader could not reach it.
pub fn removal_by_hand(id: u32, is_cancelled: bool) -> String {
    let last = if is_cancelled {
        " SELECT howdah_migration.reopen(); DROP SCHEMA howdah_migration CASCADE;"
    } else {
        ""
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

/// Returns when all that the source has committed so far is here.
pub(crate) async fn catch_up(source: &Side, target: &Side) -> Result<()> {
    let mark: u64 = source.value(SET_MARK).await?;
    until(target, &format!("SELECT mark >= {mark} FROM {MARKS}")).await
}

/// Empties the tables. One that a foreign key refers to cannot be truncated alone.
pub(crate) async fn empty(target: &Side, tables: &[String]) -> Result<()> {
    for table in tables {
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
            "SELECT coalesce(name, '{MARKS}'), srsubstate = 'r' FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid \
             LEFT JOIN {RELATIONS} ON c.oid = srrelid WHERE subname = '{}'",
            self.name()
        );
        target
            .rows(&sql)
            .await?
            .iter()
            .map(|row| Ok((row.value(0, "a table")?, row.flag(1, "its state")?)))
            .collect()
    }

    /// Publishes the tables that can be replicated, and no others. Returns whether this has changed something.
    pub(crate) async fn publish(&self, source: &Side, target: &Side, step: u32) -> Result<bool> {
        let late = target.texts("TABLE howdah_migration.late_tables").await?;
        let tables =
            catalog::tables(source).await?.into_iter().filter(|table| table.is_replicable());
        let wanted: BTreeSet<String> =
            tables.map(|table| table.name).filter(|name| !late.contains(name)).collect();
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

    pub(crate) async fn subscribe(&self, source: &Side, target: &Side, step: u32) -> Result<()> {
        let name = self.name();
        source
            .run(&format!(
                "{}; CREATE PUBLICATION howdah_migration FOR TABLE {MARKS}",
                self.claim(step)
            ))
            .await?;
        self.publish(source, target, step).await?;
        self.show("waiting for the transactions that are open at the source".to_owned());
        // The wait for these transactions holds up no client.
        source.run(&format!("SET LOCAL lock_timeout = 0; SELECT FROM pg_create_logical_replication_slot('{name}', 'pgoutput')")).await?;
        self.show(String::new());
        // Since version 16, the worker would otherwise act as each table's owner, and be subject to row-level security.
        let as_owner =
            if self.postgres.install().major >= 16 { ", run_as_owner = true" } else { "" };
        // With `synchronous_commit = on`, a failover can skip commits, too, and the worker is ten times slower.
        let options =
            format!("create_slot = false, synchronous_commit = off, streaming = off{as_owner}");
        let conninfo = literal(&self.conninfo.text(true));
        target.run(&format!("CREATE SUBSCRIPTION {name} CONNECTION {conninfo} PUBLICATION howdah_migration WITH ({options})")).await
    }

    /// Makes the subscription use the present password and the present tables of the publication.
    pub(crate) async fn refresh(&self, target: &Side) -> Result<()> {
        let alter = format!("ALTER SUBSCRIPTION {}", self.name());
        target
            .run(&format!(
                "{alter} CONNECTION {}; {alter} ENABLE",
                literal(&self.conninfo.text(true))
            ))
            .await?;
        target.run(&format!("{alter} REFRESH PUBLICATION")).await
    }

    async fn stop_workers(&self, target: &Side) -> Result<()> {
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
    async fn release_slots(&self, source: &Side, oid: Option<u32>) -> Result<()> {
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
        empty(target, &target.texts(&format!("SELECT srrelid::regclass {begun}")).await?).await?;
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

    /// Removes the slots and the publication. The local workers must not run.
    pub(crate) async fn unpublish(&self, source: &Side, step: u32) -> Result<()> {
        let oid = self.subscription_oid(&self.admin().await?).await?;
        self.release_slots(source, oid).await?;
        let name = self.name();
        source.run(&format!("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{name}'")).await?;
        if fence::owner(source).await? == Some(self.id) {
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
        let is_own = fence::owner(&source).await? == Some(self.id);
        if is_own {
            self.reopen_source(&source, step).await?;
        }
        self.unpublish(&source, step).await?;
        if is_own {
            self.drop_source_triggers(&source, step).await?;
            source
                .run_when_unlocked(&format!(
                    "{}; DROP SCHEMA howdah_migration CASCADE",
                    self.claim(step)
                ))
                .await?;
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
