//! The pause: closes the source, copies what is not replicated, and opens the database here.

use howdah_core::cluster::migration::Migration;
use howdah_pgdata::failpoint;
use howdah_pgdata::session::{identifier, literal};

use crate::catalog::{self, RELATIONS, Table, sql_array};
use crate::compare::unchanged_structure;
use crate::fence::{self, TABLES_IN_TRANSACTION};
use crate::job::Job;
use crate::schema;
use crate::side::{Result, Side, error};
use crate::subscription::{catch_up, empty};

/// What only the pause can copy.
pub(crate) struct Rest {
    pub tables: Vec<Table>,
    /// The tables of extensions, each with the condition for the user's rows.
    pub of_extensions: Vec<(String, String)>,
    pub sequences: Vec<String>,
    pub large_objects: u64,
    pub large_object_bytes: u64,
}

/// What the pause needs, with the sessions open.
pub(crate) struct Prepared {
    pub source: Side,
    target: Side,
    rest: Rest,
    /// They read a table that is still empty.
    late_views: Vec<String>,
}

impl Rest {
    pub async fn of(
        job: &Job,
        source: &Side,
        is_replicated: impl Fn(&Table) -> bool,
    ) -> Result<Self> {
        let mut tables = catalog::tables(source).await?;
        tables.retain(|table| !table.is_partitioned && !is_replicated(table));
        let large_objects = source.value("SELECT count(*) FROM pg_largeobject_metadata").await?;
        Ok(Self {
            tables,
            of_extensions: catalog::of_extensions(source, 'r', &job.excluded_extensions).await?,
            sequences: catalog::sequences(source, &job.excluded_extensions).await?,
            large_objects,
            large_object_bytes: source
                .value(&format!(
                    "SELECT pg_table_size('pg_largeobject') * least({large_objects}, 1)"
                ))
                .await?,
        })
    }

    pub fn needs_dump(&self) -> bool {
        !self.tables.is_empty() || !self.of_extensions.is_empty() || self.large_objects > 0
    }

    fn table_names(&self) -> Vec<String> {
        let own = self.tables.iter().map(|table| table.name.clone());
        own.chain(self.of_extensions.iter().map(|(name, _)| name.clone())).collect()
    }
}

/// The materialized views that depend on these tables. One that calls a function of the user may do so, too.
async fn views_of(target: &Side, tables: &[String]) -> Result<Vec<String>> {
    let sql = format!(
        "WITH RECURSIVE uses AS (SELECT ev_class AS user_id, refclassid, refobjid FROM pg_rewrite r \
                 JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid) \
             UNION SELECT inhparent, 'pg_class'::regclass, inhrelid FROM pg_inherits), \
         late(id) AS (SELECT unnest({0}::regclass[])::oid \
             UNION SELECT user_id FROM uses WHERE refclassid = 'pg_proc'::regclass AND refobjid >= 16384 AND cardinality({0}) > 0 \
             UNION SELECT user_id FROM uses JOIN late ON (refclassid, refobjid) = ('pg_class'::regclass, id)) \
         SELECT name FROM {RELATIONS} WHERE relkind = 'm' AND oid IN (TABLE late)",
        sql_array(tables)
    );
    target.texts(&sql).await
}

async fn refresh_views(target: &Side, views: &[String]) -> Result<()> {
    for view in views {
        target
            .run_when_unlocked(&format!(
                "SET LOCAL search_path = public; REFRESH MATERIALIZED VIEW {view}"
            ))
            .await?;
    }
    Ok(())
}

async fn copy_sequences(source: &Side, target: &Side, names: &[String]) -> Result<()> {
    for names in names.chunks(TABLES_IN_TRANSACTION) {
        let read = |name: &String| {
            format!(
                "SELECT format('SELECT setval(%L, %s, %L)', {}, last_value, is_called) FROM {name}",
                literal(name)
            )
        };
        let statements =
            source.texts(&Vec::from_iter(names.iter().map(read)).join(" UNION ALL ")).await?;
        target.run(&statements.join("; ")).await?;
    }
    Ok(())
}

impl Job {
    pub(crate) async fn rest(&self, source: &Side, target: &Side) -> Result<Rest> {
        let replicated = self.replicated(target).await?;
        Rest::of(self, source, |table| replicated.contains_key(&table.name)).await
    }

    /// Does all that need not be a part of the pause, and removes what an earlier attempt has copied.
    pub(crate) async fn prepare_pause(&self, migration: &Migration) -> Result<Prepared> {
        let (source, target) = (self.source().await?, self.target().await?);
        let rest = self.rest(&source, &target).await?;
        self.drop_way_back(&target).await?;
        empty(&target, &Vec::from_iter(rest.tables.iter().map(|table| table.name.clone()))).await?;
        for (table, condition) in &rest.of_extensions {
            target.run(&format!("DELETE FROM ONLY {table} {condition}")).await?;
        }
        while target.holds("SELECT count(lo_unlink(oid)) > 0 FROM (SELECT oid FROM pg_largeobject_metadata LIMIT 1000) m").await? {}
        // Without a list of tables, ANALYZE would copy the source's password from pg_subscription to pg_statistic.
        let analyze = format!(
            "SELECT 'SET LOCAL lock_timeout = 60000; ANALYZE ' || name FROM {RELATIONS} WHERE relkind IN ('r', 'p') AND NOT relispartition"
        );
        target.run_each(&analyze).await?;
        let populated = source
            .texts(&format!("SELECT name FROM {RELATIONS} WHERE relkind = 'm' AND relispopulated"))
            .await?;
        // pg_restore has created each view after those that it reads.
        let mut views = target
            .texts(&format!("SELECT name FROM {RELATIONS} WHERE relkind = 'm' ORDER BY oid"))
            .await?;
        views.retain(|view| populated.contains(view));
        let late = views_of(&target, &rest.table_names()).await?;
        let (late_views, views): (Vec<_>, Vec<_>) =
            views.into_iter().partition(|view| late.contains(view));
        refresh_views(&target, &views).await?;
        self.copy_settings(&source, &target).await?;
        if migration.has_way_back {
            self.publish_way_back(&target).await?;
        }
        // The pause would otherwise include this work.
        self.await_standbys(&target).await?;
        self.catch_up_if_subscribed(&source, &target).await?;
        Ok(Prepared { source, target, rest, late_views })
    }

    async fn catch_up_if_subscribed(&self, source: &Side, target: &Side) -> Result<()> {
        if self.subscription_oid(target).await?.is_none() {
            return Ok(());
        }
        catch_up(source, target).await
    }

    /// When it returns, the source accepts no writes, and the standbys have all its data.
    pub(crate) async fn pause(&self, prepared: &Prepared, migration: &Migration) -> Result<()> {
        let Prepared { source, target, rest, late_views } = prepared;
        self.show("waiting for the transactions that write at the source".to_owned());
        self.close_source(source, migration.step).await?;
        failpoint::point("Migration", "closed");
        self.show("waiting for the last commits".to_owned());
        unchanged_structure(source, target).await?;
        self.catch_up_if_subscribed(source, target).await?;
        self.compare_rewritten(source, target).await?;
        self.show("copying the tables that are not replicated".to_owned());
        if rest.needs_dump()
            || source.holds("SELECT true FROM pg_largeobject_metadata LIMIT 1").await?
        {
            // Without any table, pg_dump would copy all.
            let none =
                ["--table=howdah_migration.state", "--exclude-table-data=howdah_migration.state"];
            let dump = self.program_at_source("pg_dump", "").args([
                "--data-only",
                "--blobs",
                "--format=custom",
                "--compress=0",
            ]);
            let dump = dump
                .args(none)
                .args(rest.table_names().iter().map(|name| format!("--table={name}")));
            let restore = self.program_here("pg_restore").arg("--single-transaction");
            dump.args(["--lock-wait-timeout=3000", "--no-security-labels"])
                .pipe_to(restore)
                .await?;
        }
        copy_sequences(source, target, &rest.sequences).await?;
        schema::add_postponed(target).await?;
        refresh_views(target, late_views).await?;
        if migration.has_way_back {
            self.begin_way_back(target).await?;
        }
        // This commit also flushes those of the subscription.
        target
            .run(&format!("INSERT INTO howdah_migration.complete VALUES ({})", migration.paused.0))
            .await?;
        self.show("waiting for the standbys".to_owned());
        self.await_standbys(target).await?;
        if fence::is_closed(source).await? {
            Ok(())
        } else {
            Err(error("someone has reopened the source"))
        }
    }

    /// Returns why the database must not be opened after all (rule M4).
    pub(crate) async fn open(&self, migration: &Migration) -> Result<Option<&'static str>> {
        failpoint::point("Migration", "opening");
        let target = self.target().await?;
        let is_closed = "SELECT true FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) entry \
            WHERE datname = current_database() AND entry ~ '^howdah.migration='";
        if !target.holds(is_closed).await? {
            return Ok(None);
        }
        if !target
            .holds(&format!(
                "SELECT true FROM howdah_migration.complete WHERE step = {}",
                migration.paused.0
            ))
            .await?
        {
            return Ok(Some("a failover has lost what was copied in the pause"));
        }
        // A source that cannot be reached has not been reopened by the migration, and nothing else may keep the database closed.
        if let Ok(source) = self.source().await
            && !fence::is_closed(&source).await.unwrap_or(true)
        {
            return Ok(Some("someone has reopened the source"));
        }
        fence::end_sessions(&target, "true").await?;
        self.drop_subscription(&target).await?;
        fence::drop_triggers(&target, "", TABLES_IN_TRANSACTION).await?;
        let alter = format!("ALTER DATABASE {} RESET", identifier(&self.database));
        target
            .run(&format!("{alter} default_transaction_read_only; {alter} howdah.migration"))
            .await?;
        let now: String = target.value("SELECT clock_timestamp()").await?;
        fence::end_sessions(&target, &format!("backend_start < {}", literal(&now)))
            .await
            .map(|()| None)
    }

    /// After a cancellation, the copy stays read-only by default, so that no client chooses it.
    pub(crate) async fn clean_target(&self) -> Result<()> {
        let admin = self.admin().await?;
        if admin
            .holds(&format!(
                "SELECT true FROM pg_database WHERE datname = {}",
                literal(&self.database)
            ))
            .await?
        {
            let target = self.target().await?;
            self.drop_subscription(&target).await?;
            fence::drop_triggers(&target, "", TABLES_IN_TRANSACTION).await?;
            let forget =
                format!("ALTER DATABASE {} RESET howdah.migration", identifier(&self.database));
            target
                .run_when_unlocked(&format!(
                    "DROP SCHEMA IF EXISTS howdah_migration CASCADE; {forget}"
                ))
                .await?;
        }
        Ok(())
    }

    /// The tables that the pause has copied have no statistics yet.
    pub(crate) async fn analyze_rest(&self) -> Result<()> {
        let never = format!(
            "SELECT 'ANALYZE (SKIP_LOCKED) ' || name FROM {RELATIONS} WHERE relkind IN ('r', 'm') AND reltuples <= 0 AND pg_relation_size(oid) > 0"
        );
        self.target().await?.run_each(&never).await
    }
}
