//! The pause and its rehearsal: closes the source, copies what is not replicated, compares both sides, and opens the database here.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationStage};
use howdah_core::message::duration;
use howdah_pgdata::failpoint;
use howdah_pgdata::session::{identifier, literal};
use howdah_postgres::provision::MIGRATION_MARK;
use tokio::time::{Instant, timeout};

use crate::catalog::{RELATIONS, schema_has_changed, unchanged_structure};
use crate::environment::{Environment, take_back};
use crate::facts::Fact;
use crate::fence::{self, TABLES_IN_TRANSACTION};
use crate::first_copy::UNBUILT;
use crate::job::Job;
use crate::rest::Rest;
use crate::roles::Roles;
use crate::side::{Result, Side, error, some_of};
use crate::{database, schema};

// A rehearsal cannot close the source or open the database. These take this long, as measured with `make long RUN=migration`.
const FENCES: Duration = Duration::from_millis(150);
const FENCES_OF_TABLE: Duration = Duration::from_micros(400);
pub(crate) const REMEDY_FOR_PAUSE: &str = "give large tables a key, and repeat the first `howdah migrate`, or permit more with --max-pause";

/// What the pause needs, with the sessions open.
pub(crate) struct Prepared {
    source: Side,
    target: Side,
    rest: Rest,
    /// What the source had when the roles and settings were last copied.
    roles: Roles,
    properties: BTreeSet<(String, String)>,
}

/// The time for closing the source and opening the database.
pub(crate) async fn time_for_fences(source: &Side) -> Result<Duration> {
    let count = format!("SELECT count(*) FROM {RELATIONS} WHERE relkind IN ('r', 'p')");
    Ok(FENCES + FENCES_OF_TABLE * source.value::<u32>(&count).await?)
}

impl Job {
    async fn catch_up_if_subscribed(&self, source: &Side, target: &Side, step: u32) -> Result<()> {
        if self.subscription_oid(target).await?.is_none() {
            return Ok(());
        }
        self.catch_up(source, target, &self.claim(step)).await
    }

    async fn unchanged_schema(&self, source: &Side, target: &Side) -> Result<()> {
        let changed = self.changed_objects(&self.dump_source(source).await?, target).await?;
        if changed.is_empty() { Ok(()) } else { Err(error(schema_has_changed(changed))) }
    }

    /// What the roles, the settings and the database have only on one side, and the migration does not change.
    async fn lasting_differences(&self, source: &Side, target: &Side) -> Result<BTreeSet<String>> {
        let plan = self.plan_roles(&Roles::read(source, None).await?, target).await?;
        Ok(plan
            .differences
            .into_iter()
            .chain(self.other_properties(source, target).await?)
            .collect())
    }

    /// Does the work of the pause while the source is open, and stores how long it takes. What it has copied stays.
    pub(crate) async fn rehearse(&self, migration: &Migration, limit: Duration) -> Result<()> {
        let (source, target) = (&self.source().await?, &self.target().await?);
        self.show("copying what is not replicated, as a rehearsal".to_owned());
        unchanged_structure(source, target).await?;
        let rest = self.rest(source, target).await?;
        rest.remove(target).await?;
        // The pause begins without a lag, too.
        self.await_standbys(target).await?;
        self.catch_up_if_subscribed(source, target, migration.step).await?;
        let (fences, began) = (time_for_fences(source).await?, Instant::now());
        let work = async {
            self.catch_up_if_subscribed(source, target, migration.step).await?;
            unchanged_structure(source, target).await?;
            tokio::try_join!(self.dump_source(source), self.copy_rest(source, target, &rest))?;
            schema::try_postponed(target).await?;
            if migration.has_way_back && migration.stage == MigrationStage::Finishing {
                self.try_way_back().await?;
            }
            self.await_standbys(target).await
        };
        timeout(limit.saturating_sub(fences), Box::pin(work)).await.map_err(|_| {
            error(format!(
                "the source was not closed, because the rehearsal has reached the limit of {} while {}; {REMEDY_FOR_PAUSE}",
                duration(limit),
                self.shown()
            ))
        })??;
        Fact::PauseMs.set(target, &howdah_core::millis(began.elapsed() + fences).to_string()).await
    }

    /// Does all that need not be a part of the pause.
    pub(crate) async fn prepare_pause(&self, migration: &Migration) -> Result<Prepared> {
        let (source, target) = (self.source().await?, self.target().await?);
        if self.subscription_oid(&target).await?.is_some()
            && self.has_left_timeline(&source, &target).await?
        {
            return Err(error(
                "the source has failed over, so all tables are compared again; repeat the command when `howdah list` says so",
            ));
        }
        self.drop_way_back(&target).await?;
        self.copy_roles(&source, &target).await?;
        // The command has just named these.
        let named = self.lasting_differences(&source, &target).await?;
        Box::pin(self.rehearse(migration, Duration::from_millis(migration.max_pause_ms))).await?;
        self.show("refreshing statistics and materialized views".to_owned());
        // Without a list of tables, ANALYZE would copy the source's password from pg_subscription to pg_statistic.
        let analyze = format!(
            "SELECT 'SET LOCAL lock_timeout = 60000; ANALYZE ' || name FROM {RELATIONS} WHERE relkind IN ('r', 'p') AND NOT relispartition"
        );
        target.run_each(&analyze).await?;
        // The views read what the rehearsal has copied, so none of them needs the pause.
        Environment::of(&source).await?.refresh_all(&source, &target).await?;
        let rest = self.rest(&source, &target).await?;
        rest.remove(&target).await?;
        self.keep_levels(&target).await?;
        if migration.has_way_back {
            self.publish_way_back(&target).await?;
        }
        // The pause would otherwise include this work, or close the source in vain.
        self.unchanged_schema(&source, &target).await?;
        self.await_standbys(&target).await?;
        self.catch_up_if_subscribed(&source, &target, migration.step).await?;
        let roles = self.copy_roles_and_settings(&source, &target).await?;
        let properties = database::properties(&source).await?;
        let new = &self.lasting_differences(&source, &target).await? - &named;
        if !new.is_empty() {
            return Err(error(format!(
                "this has changed meanwhile: {}; repeat the command",
                some_of(new)
            )));
        }
        Ok(Prepared { source, target, rest, roles, properties })
    }

    /// Copies the rest, and fails unless the database here is then what the closed source has (rule M8).
    async fn copy_and_decide(&self, prepared: &Prepared) -> Result<()> {
        let Prepared { source, target, rest, roles, properties } = prepared;
        unchanged_structure(source, target).await?;
        self.compare_rewritten(source, target).await?;
        self.show("copying and comparing what is not replicated".to_owned());
        let ((), different) = tokio::try_join!(
            self.unchanged_schema(source, target),
            self.copy_rest(source, target, rest)
        )?;
        if !different.is_empty() {
            return Err(error(format!(
                "these differ after their copy: {}; stop the clients that override default_transaction_read_only, and repeat the command",
                some_of(different)
            )));
        }
        if Roles::read(source, None).await? != *roles
            || database::properties(source).await? != *properties
        {
            return Err(error(
                "a role or a setting has just changed at the source; repeat the command",
            ));
        }
        match target.texts(UNBUILT).await?.pop() {
            Some(index) => Err(error(format!(
                "the index {index} is invalid here; run REINDEX, and repeat the command"
            ))),
            None => schema::add_postponed(target).await,
        }
    }

    /// When it returns, the source accepts no writes, and the standbys have all its data.
    pub(crate) async fn pause(&self, prepared: &Prepared, migration: &Migration) -> Result<()> {
        let Prepared { source, target, .. } = prepared;
        self.show("waiting for the transactions that write at the source".to_owned());
        self.close_source(source, migration.step).await?;
        failpoint::point("Migration", "closed");
        self.show("waiting for the last commits".to_owned());
        self.catch_up_if_subscribed(source, target, migration.step).await?;
        Box::pin(self.copy_and_decide(prepared)).await?;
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
        take_back(&target, &self.database).await?;
        fence::drop_triggers(&target, "", TABLES_IN_TRANSACTION).await?;
        let alter = format!("ALTER DATABASE {} RESET", identifier(&self.database));
        target
            .run(&format!("{alter} default_transaction_read_only; {alter} {MIGRATION_MARK}"))
            .await?;
        let now: String = target.value("SELECT clock_timestamp()").await?;
        fence::end_sessions(&target, &format!("backend_start < {}", literal(&now)))
            .await
            .map(|()| None)
    }

    /// After a cancellation, the copy is incomplete, and keeps its fence.
    pub(crate) async fn clean_target(&self, is_complete: bool) -> Result<()> {
        if let Some(target) = self.existing_target().await? {
            self.drop_subscription(&target).await?;
            take_back(&target, &self.database).await?;
            let forget =
                format!("ALTER DATABASE {} RESET {MIGRATION_MARK}", identifier(&self.database));
            let drop =
                if is_complete { "DROP SCHEMA IF EXISTS howdah_migration CASCADE" } else { "" };
            target.run_when_unlocked(&format!("{drop}; {forget}")).await?;
        }
        self.release_roles(&self.admin().await?).await
    }

    /// The tables that the pause has copied have no statistics yet.
    pub(crate) async fn analyze_rest(&self) -> Result<()> {
        let never = format!(
            "SELECT 'ANALYZE (SKIP_LOCKED) ' || name FROM {RELATIONS} WHERE relkind IN ('r', 'm') AND reltuples <= 0 AND pg_relation_size(oid) > 0"
        );
        self.target().await?.run_each(&never).await
    }
}
