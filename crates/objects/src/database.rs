//! The steps of a restore of a whole database. One transaction would need too many locks, so the database is built under another name.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_core::message::size;
use howdah_migration::digest::OF_LARGE_OBJECTS;
use howdah_migration::side::{Result, Side, error};
use howdah_pgdata::session::{identifier, literal};
use howdah_pgdata::wal::walscan::{Detail, Meaning, Record};

use crate::database_search::{DatabaseDrop, DropSearch};
use crate::job::{Job, Server, count, time};
use crate::load::USERS_PATH;
use crate::rows::{self, RowCopy, Table};

const OBJECT_IN_USE: &str = "55006";
/// Howdah's checks connect to each database for a moment.
const RENAME_ATTEMPTS: u32 = 5;
const SIZE_POLL: Duration = Duration::from_secs(2);
const OF_USER: &str = "oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))";
/// The functions that depend on the caller's `search_path`, which is empty in pg_restore.
const UNPINNED: &str = "SELECT oid::regprocedure FROM pg_proc c WHERE prokind = 'f' \
    AND prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal')) \
    AND NOT EXISTS (SELECT FROM unnest(proconfig) entry WHERE starts_with(entry, 'search_path=')) AND ";
/// The drafts of members that have failed during a restore. One that is in use has a session of Howdah.
const LEFT_BEHIND: &str = "SELECT format('DROP DATABASE %I', datname) FROM pg_database WHERE datname ~ '^howdah_restore_[0-9a-f]{8}$' \
    AND datname NOT IN (SELECT application_name FROM pg_stat_activity WHERE application_name IS NOT NULL)";

impl Job {
    /// `draft` is the name of the database until it is complete.
    pub async fn restore_database(&self, draft: &str) -> Result<()> {
        let name = &self.order.database;
        if !self.order.dry_run {
            self.with_leader(|| async {
                self.check_name(&self.admin(Server::Leader).await?).await
            })
            .await?;
        }
        let archived = self.flush().await?;
        let (target, dropped) = match &self.order.target {
            Some(target) => (target.clone(), None),
            None => self
                .find_drop(archived)
                .await
                .map(|drop| (Target::Lsn(Lsn(drop.start.0 - 1)), Some(drop.id)))?,
        };
        let offer = self.plan(target, archived).await?;
        if self.order.dry_run {
            return Ok(());
        }
        let work = async {
            let admin = self.admin(Server::Private).await?;
            let sql = format!("SELECT oid FROM pg_database WHERE datname = {}", literal(name));
            let id = crate::names::id_list(&admin, &sql).await?.pop_first();
            if id.is_none() || dropped.is_some() && id != dropped {
                return Err(error(format!(
                    "there was no database {name} at this moment, or it was another one; name the moment with --at"
                )));
            }
            admin.run(&format!("ALTER DATABASE {} RENAME TO {draft}", identifier(name))).await?;
            Box::pin(self.load_database(draft)).await
        };
        Box::pin(self.with_private_server(
            offer,
            |id, other| dropped.map_or(other == name, |dropped| id == dropped),
            work,
        ))
        .await
    }

    fn new_name(&self) -> &str {
        self.order.into.as_ref().unwrap_or(&self.order.database)
    }

    async fn exists(&self, admin: &Side, name: &str) -> Result<bool> {
        admin
            .holds(&format!("SELECT true FROM pg_database WHERE datname = {}", literal(name)))
            .await
    }

    async fn check_name(&self, admin: &Side) -> Result<()> {
        match self.exists(admin, self.new_name()).await? {
            true => Err(error(format!(
                "the database {} exists, and a restore overwrites nothing; choose another name with --into, or name tables with --table",
                self.new_name()
            ))),
            false => Ok(()),
        }
    }

    async fn find_drop(&self, archived: Lsn) -> Result<DatabaseDrop> {
        let (archive, name) = (self.archive(archived).await?, &self.order.database);
        let mut search = DropSearch { name: name.clone(), ..DropSearch::default() };
        for backup in archive.backups.iter().rev() {
            search.known.extend(archive.engine.databases(&backup.label).await.map_err(error)?);
        }
        let is_wanted = |record: &Record| match (&record.meaning, &record.detail) {
            (_, Some(Detail::Commit(effects))) => {
                effects.invalidations.iter().any(|entry| entry.database == 0)
            }
            (meaning, _) => matches!(
                meaning,
                Meaning::DropFiles | Meaning::DeleteShared | Meaning::OverwriteShared
            ),
        };
        self.search(&archive, is_wanted, |record| search.add(&record)).await?;
        if let Some(drop) = search.best() {
            self.say(format!("{name} was dropped at {}.", time(drop.at_micros)));
            self.outcome.lock().lost_at = Some(time(drop.at_micros));
            return Ok(drop.clone());
        }
        Err(error(format!(
            "no database {name} was dropped since {}, where the backups begin; check the name, or name a moment with --at",
            archive.since()
        )))
    }

    async fn load_database(&self, draft: &str) -> Result<()> {
        let private = &self.session(Server::Private, draft).await?;
        let bytes = private.value("SELECT pg_database_size(current_database())").await?;
        self.check_room(bytes).await?;
        let pinned = private.texts(&format!("{UNPINNED}{OF_USER}")).await?;
        let path = literal(&private.value::<String>(USERS_PATH).await?);
        let pin =
            String::from_iter(pinned.iter().map(|function| {
                format!("ALTER FUNCTION {function} SET search_path FROM CURRENT;")
            }));
        private.run(&format!("SELECT set_config('search_path', {path}, true); {pin}")).await?;
        // pg_restore would fail if a single view cannot be refreshed.
        let views = private.texts("SELECT oid::regclass FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid").await?;
        for view in &views {
            private.run(&format!("REFRESH MATERIALIZED VIEW {view} WITH NO DATA")).await?;
        }
        let tables = rows::tables(private, &format!("relpersistence <> 't' AND {OF_USER}")).await?;
        let copies = Vec::from_iter(tables.iter().map(|table| RowCopy::of(table, &table.name)));

        let is_renaming = AtomicBool::new(false);
        let attempt = || async {
            let admin = self.admin(Server::Leader).await?;
            let has_ended =
                !self.exists(&admin, draft).await? && self.exists(&admin, self.new_name()).await?;
            if has_ended && is_renaming.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.copy_database(&admin, (draft, bytes)).await?;
            let leader = self.session(Server::Leader, draft).await?;
            let unpin = String::from_iter(
                pinned
                    .iter()
                    .map(|function| format!("ALTER FUNCTION {function} RESET search_path;")),
            );
            self.during("analyzing the tables", leader.run("ANALYZE")).await?;
            leader.run(&format!("{unpin} BEGIN")).await?;
            self.refresh_views(
                &leader,
                &views,
                &format!("SELECT set_config('search_path', {path}, true)"),
            )
            .await?;
            leader.run("COMMIT").await?;
            let tables = self.compare((private, &leader), &copies).await?;
            if private.value::<i128>(OF_LARGE_OBJECTS).await?
                != leader.value(OF_LARGE_OBJECTS).await?
            {
                return Err(error(
                    "the large objects differ from those of the backup after the copy",
                ));
            }
            self.outcome.lock().tables = tables;
            drop(leader);
            is_renaming.store(true, Ordering::Relaxed);
            self.during("waiting for the standbys", self.rename(&admin, draft)).await
        };
        self.with_leader(attempt).await?;

        self.report_database(private, &tables).await
    }

    async fn report_database(&self, private: &Side, tables: &[Table]) -> Result<()> {
        let rows = self.outcome.lock().tables.iter().map(|table| table.rows).sum();
        let name = self.new_name();
        self.say(format!(
            "Restored and compared: the database {name}, with {} in {}.",
            count(rows, "row"),
            count(tables.len() as u64, "table")
        ));
        self.name_unlogged(tables);
        if private.holds("SELECT true FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database() LIMIT 1").await? {
            self.say("Its subscriptions are disabled; see \"Subscriptions and jobs\" in docs/restore.md.".to_owned());
        }
        let old = &self.order.database;
        if name != old && self.exists(&self.admin(Server::Leader).await?, old).await? {
            let [old, new, aside] = [old, name, &format!("{name}_replaced")].map(identifier);
            self.say(format!("To exchange the two, stop the application, and run: ALTER DATABASE {old} RENAME TO {aside}; ALTER DATABASE {new} RENAME TO {old};"));
        }
        Ok(())
    }

    async fn copy_database(&self, admin: &Side, (draft, bytes): (&str, u64)) -> Result<()> {
        admin.run(&format!("SET application_name = {draft}; SET lock_timeout = 0")).await?;
        admin.run(&format!("DROP DATABASE IF EXISTS {draft} WITH (FORCE)")).await?;
        for statement in admin.texts(LEFT_BEHIND).await? {
            admin.accepts(&statement).await?;
        }
        let first: String = admin.value("SELECT current_database()").await?;
        let dump = self.program("pg_dump", Server::Private, draft).args([
            "--create",
            "--format=custom",
            "--compress=0",
        ]);
        let restore = self
            .program("pg_restore", Server::Leader, &first)
            .args(["--create", "--exit-on-error"]);
        let show = async {
            loop {
                tokio::time::sleep(SIZE_POLL).await;
                let sql = format!(
                    "SELECT coalesce(sum(pg_database_size(oid)), 0) FROM pg_database WHERE datname = '{draft}'"
                );
                match admin.value(&sql).await {
                    Ok(copied) => self.show(|| {
                        format!("copying the database: {} of about {}", size(copied), size(bytes))
                    }),
                    Err(why) => return why,
                }
            }
        };
        tokio::select! {
            copied = dump.pipe_to(restore) => Ok(copied?),
            why = show => Err(why),
        }
    }

    async fn rename(&self, admin: &Side, draft: &str) -> Result<()> {
        self.check_name(admin).await?;
        let sql = format!(
            "SET LOCAL synchronous_commit = on; ALTER DATABASE {draft} RENAME TO {}",
            identifier(self.new_name())
        );
        for _ in 1..RENAME_ATTEMPTS {
            match admin.run(&sql).await {
                Err(why) if why.has_code(OBJECT_IN_USE) => {}
                result => return result,
            }
        }
        admin.run(&sql).await
    }

    pub async fn drop_draft(&self, draft: &str) {
        let drop = || async {
            self.admin(Server::Leader)
                .await?
                .run(&format!("DROP DATABASE IF EXISTS {draft} WITH (FORCE)"))
                .await
        };
        let has_begun = self.outcome.lock().backup.is_some();
        if has_begun && let Err(why) = self.with_leader(drop).await {
            tracing::warn!(%why, "cannot drop the incomplete database {draft}; the next restore of a database drops it");
        }
    }
}
