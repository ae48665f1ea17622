//! The preconditions of a migration. They only read the source.

use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationStage};
use howdah_core::message::{duration, precise_duration, size};
use howdah_pgdata::session::literal;
use tokio::time::Instant;

use crate::catalog::{self, RELATIONS, shown, sql_array};
use crate::finish::Rest;
use crate::job::Job;
use crate::side::{Result, Side, some_of};
use crate::{database, fence, notes};

/// Before version 12, floating-point numbers were printed differently.
const OLDEST_MAJOR: u32 = 12;
/// One for the subscription, and one for a table that is being copied.
const NEEDED_SLOTS: i64 = 2;
/// They keep a table's rows or its description where a subscription does not reach.
const UNMOVABLE_EXTENSIONS: [&str; 2] = ["timescaledb", "citus"];

// What the pause takes, as measured with `make long RUN=migration`.
const PAUSE_BASE: Duration = Duration::from_millis(150);
const PAUSE_FOR_TABLE: Duration = Duration::from_micros(200);
const PAUSE_FOR_LARGE_OBJECT: Duration = Duration::from_micros(500);
const PAUSE_BYTES_PER_SECOND: f64 = 40e6;

pub struct Precondition {
    pub name: &'static str,
    pub is_met: bool,
    pub detail: String,
}

#[derive(Default)]
pub struct Assessment {
    pub checks: Vec<Precondition>,
    /// What is not moved, or not as it is at the source.
    pub notes: Vec<String>,
}

impl Assessment {
    /// `unmet` says what is wrong and how to correct it.
    pub fn check(&mut self, name: &'static str, found: impl Into<String>, unmet: Option<String>) {
        self.checks.push(Precondition {
            name,
            is_met: unmet.is_none(),
            detail: unmet.unwrap_or_else(|| found.into()),
        });
    }

    pub fn first_unmet(&self) -> Option<&Precondition> {
        self.checks.iter().find(|check| !check.is_met)
    }

    /// The same for a list of the objects that are in the way.
    pub(crate) fn require_none(
        &mut self,
        name: &'static str,
        objects: Vec<String>,
        unmet: impl FnOnce(String) -> String,
    ) {
        self.check(name, "", (!objects.is_empty()).then(|| unmet(some_of(objects))));
    }
}

async fn relations_where(side: &Side, condition: &str) -> Result<Vec<String>> {
    let names =
        side.texts(&format!("SELECT name FROM {RELATIONS} WHERE {condition} ORDER BY 1")).await?;
    Ok(names.iter().map(|name| shown(name)).collect())
}

impl Job {
    /// Opens a session for replication, because a provider grants this right in a way of its own.
    pub(crate) async fn why_no_replication(&self, source: &Side) -> Result<Option<String>> {
        let level: String = source.value("SHOW wal_level").await?;
        if level != "logical" {
            return Ok(Some(format!(
                "the source has wal_level = {level}; set it to logical, and restart the source"
            )));
        }
        let psql = self
            .program_at_source("psql", "replication=database")
            .args(["-X", "--command=IDENTIFY_SYSTEM"]);
        let ended = psql.run_unchecked(|_| ()).await?;
        if ended.status.success() {
            return Ok(None);
        }
        let (user, cause) = (
            self.conninfo.get("user"),
            ended.message.rsplit("FATAL:").next().unwrap_or_default().trim(),
        );
        if !ended.message.contains("walsender") && !ended.message.contains("WAL sender") {
            return Err(crate::side::error(format!(
                "the source refuses a connection for replication: {cause}"
            )));
        }
        Ok(Some(format!(
            "{user} may not replicate; run `ALTER ROLE {user} REPLICATION` at the source, or grant your provider's role for it"
        )))
    }

    /// `has_limit` says that the operator has chosen `max_pause`, and thereby accepts a copy in the pause.
    pub async fn assess_beginning(
        &self,
        (max_pause, has_limit): (Duration, bool),
        running: Option<&Migration>,
    ) -> Result<Assessment> {
        let is_repeated = running.is_some();
        let mut found = Assessment::default();
        let source = match self.source().await {
            Ok(source) => source,
            Err(why) => {
                found.check("the source accepts the login", "", Some(why.to_string()));
                return Ok(found);
            }
        };
        self.check_version(&source, &mut found).await?;
        if running.is_some_and(|migration| migration.stage != MigrationStage::Preparing) {
            let is_other = fence::owner(&source).await? != Some(self.id);
            let unmet = is_other.then(|| {
                format!(
                    "{} is being moved from another one; choose a name with --into",
                    self.database
                )
            });
            found.check("it is the source of the running migration", "", unmet);
        }
        if found.first_unmet().is_none() {
            self.check_rights(&source, &mut found).await?;
        }
        if found.first_unmet().is_some() {
            return Ok(found);
        }
        let why_not = self.why_no_replication(&source).await?;
        let replicates = why_not.is_none();
        let unmet = why_not.clone().filter(|_| !has_limit).map(|why| {
            format!("{why}; or accept a copy of all data in the pause with --max-pause")
        });
        found.check(
            "the source can replicate",
            why_not.map_or("wal_level = logical".to_owned(), |_| {
                "no; all data is copied in the pause".to_owned()
            }),
            unmet,
        );
        let admin = self.admin().await?;
        if replicates && !is_repeated {
            check_replication(&source, &admin, &mut found).await?;
        }
        self.check_contents(&source, &admin, &mut found).await?;
        self.check_place(&source, &admin, &mut found, is_repeated).await?;
        let rest = Rest::of(self, &source, |table| replicates && table.is_replicable()).await?;
        let began = Instant::now();
        match self.dump_source().await {
            Ok(_) => found
                .notes
                .push(self.predict_pause(&source, &rest, began.elapsed(), max_pause).await?.1),
            Err(why) => found.check("the schema can be read", "", Some(why.to_string())),
        }
        found.notes.extend(notes::of_rest(&rest));
        found.notes.extend(notes::of_source(self, &source, &admin).await?);
        Ok(found)
    }

    async fn check_version(&self, source: &Side, found: &mut Assessment) -> Result<()> {
        let (major, own) = (
            source.value::<u32>("SHOW server_version_num").await? / 10_000,
            self.postgres.install().major,
        );
        // A clone of this cluster has its system identifier, too, but not its start time.
        let started = "SELECT extract(epoch FROM pg_postmaster_start_time())::numeric(20, 6)";
        let is_same = source.texts(started).await? == self.admin().await?.texts(started).await?;
        let unmet = if !(OLDEST_MAJOR..=own).contains(&major) {
            Some(format!(
                "the source is PostgreSQL {major}; this cluster can take versions {OLDEST_MAJOR} to {own}"
            ))
        } else if source.holds("pg_is_in_recovery()").await? {
            Some("the source is a standby; name its primary".to_owned())
        } else if is_same {
            Some("the source is this cluster; use CREATE DATABASE ... TEMPLATE".to_owned())
        } else {
            None
        };
        found.check(
            "the source is a primary of a suitable version",
            format!("PostgreSQL {major}"),
            unmet,
        );
        Ok(())
    }

    async fn check_rights(&self, source: &Side, found: &mut Assessment) -> Result<()> {
        let (user, excluded) = (self.conninfo.get("user"), sql_array(&self.excluded_extensions));
        let owners = format!(
            "SELECT DISTINCT owner::regrole FROM (SELECT relowner FROM {RELATIONS} WHERE relkind IN ('r', 'p', 'S') AND extension IS NULL \
             UNION SELECT nspowner FROM pg_namespace n JOIN {RELATIONS} ON relnamespace = n.oid \
                 WHERE extension IS NULL AND NOT has_schema_privilege(n.oid, 'USAGE') \
             UNION SELECT lomowner FROM pg_largeobject_metadata \
             UNION SELECT datdba FROM pg_database WHERE datname = current_database()) o(owner) WHERE NOT pg_has_role(owner, 'USAGE')"
        );
        found.require_none("the role owns the database and its tables", source.texts(&owners).await?, |owners| {
            format!("{user} lacks the rights of their owners; run `GRANT {owners} TO {user}` at the source")
        });
        let configured = format!(
            "oid IN (SELECT unnest(extconfig) FROM pg_extension WHERE extname <> ALL ({excluded}))"
        );
        let unreadable = relations_where(
            source,
            &format!("{configured} AND NOT has_table_privilege(oid, 'SELECT')"),
        )
        .await?;
        found.require_none("the role can read the data of extensions", unreadable, |tables| {
            format!("{user} cannot read {tables}; grant SELECT, or omit the extension with --exclude-extension")
        });
        let is_moved = format!("(extension IS NULL OR {configured})");
        let hidden = relations_where(
            source,
            &format!("relkind = 'r' AND {is_moved} AND row_security_active(oid)"),
        )
        .await?;
        found.require_none("the role sees all rows", hidden, |tables| {
            format!("row-level security applies to {user} in {tables}; run `ALTER ROLE {user} BYPASSRLS` at the source")
        });
        let other = fence::owner(source).await.unwrap_or(Some(0)).filter(|id| *id != self.id);
        let unmet = other.map(|_| "it has the schema howdah_migration; cancel that migration, or see \"Clean up\" in docs/migrate.md".to_owned());
        found.check("no other migration uses the source", "", unmet);
        Ok(())
    }

    async fn check_contents(
        &self,
        source: &Side,
        admin: &Side,
        found: &mut Assessment,
    ) -> Result<()> {
        let mut extensions = source.texts("SELECT extname FROM pg_extension ORDER BY 1").await?;
        let unknown = self
            .excluded_extensions
            .iter()
            .filter(|name| !extensions.contains(name))
            .cloned()
            .collect();
        if !self.excluded_extensions.is_empty() {
            found.require_none("the excluded extensions exist", unknown, |names| {
                format!("the source does not have {names}; correct the name")
            });
        }
        extensions.retain(|name| !self.excluded_extensions.contains(name));
        let available = admin.texts("SELECT name FROM pg_available_extensions").await?;
        let missing = extensions.iter().filter(|name| !available.contains(name)).cloned().collect();
        found.require_none("the extensions are installed here", missing, |names| {
            format!("{} lacks {names}; install it on all members, or omit a provider's own with --exclude-extension", self.node.me)
        });
        let mut obstacles: Vec<String> = extensions
            .iter()
            .filter(|name| UNMOVABLE_EXTENSIONS.contains(&name.as_str()))
            .map(|name| format!("the extension {name}"))
            .collect();
        let others = "SELECT format('the trigger %s on %s, which fires for replicas', tgname, tgrelid::regclass) FROM pg_trigger WHERE tgenabled IN ('A', 'R') \
            UNION ALL SELECT format('the event trigger %s, which fires for replicas', evtname) FROM pg_event_trigger WHERE evtenabled IN ('A', 'R') \
            UNION ALL SELECT 'the subscription ' || subname FROM pg_subscription \
            WHERE subenabled AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
        obstacles.extend(source.texts(others).await?);
        found.require_none("logical replication can move the data", obstacles, |obstacles| {
            format!("not with {obstacles}; disable that at the source, or use pg_dump or a standby cluster instead")
        });
        let locale = database::locale(source).await?;
        let mut missing = Vec::new();
        for name in std::collections::BTreeSet::from(locale.names) {
            missing.extend(
                (!admin
                    .accepts(&format!("SELECT set_config('lc_monetary', {}, true)", literal(&name)))
                    .await?)
                    .then_some(name),
            );
        }
        found.require_none("the locale is installed here", missing, |names| {
            format!("{} lacks {names}; install it on all members", self.node.me)
        });
        Ok(())
    }

    async fn check_place(
        &self,
        source: &Side,
        admin: &Side,
        found: &mut Assessment,
        is_repeated: bool,
    ) -> Result<()> {
        if is_repeated {
            return Ok(());
        }
        let name = &self.database;
        let unmet = self.existing_object(admin).await?.map(|object| {
            format!(
                "{name} has the {object}; drop that database, or choose another name with --into"
            )
        });
        found.check("the database here is missing or empty", name, unmet);
        let bytes: u64 = source.value("SELECT pg_database_size(current_database())").await?;
        let lacks_room =
            |member: &&howdah_core::status::MemberReport| {
                member.facts.load.volume.is_some_and(|volume| {
                    volume.limit.saturating_sub(volume.used) < bytes + bytes / 10
                })
            };
        let short = Vec::from_iter(
            self.node
                .report()
                .members
                .iter()
                .filter(lacks_room)
                .map(|member| member.name.0.clone()),
        );
        let tables = catalog::tables(source).await?.len();
        let unmet = (!short.is_empty()).then(|| {
            format!(
                "the database has {}, for which {} has no room; enlarge the volume",
                size(bytes),
                some_of(short)
            )
        });
        found.check(
            "each member has room for it",
            format!("{tables} tables, {}", size(bytes)),
            unmet,
        );
        Ok(())
    }

    /// Returns whether the pause fits the limit, and a sentence about it. `dump_time` is what pg_dump has needed for the schema.
    pub(crate) async fn predict_pause(
        &self,
        source: &Side,
        rest: &Rest,
        dump_time: Duration,
        limit: Duration,
    ) -> Result<(bool, String)> {
        let count: u32 = source
            .value(&format!("SELECT count(*) FROM {RELATIONS} WHERE relkind IN ('r', 'p')"))
            .await?;
        let bytes =
            rest.tables.iter().map(|table| table.bytes).sum::<u64>() + rest.large_object_bytes;
        let pause = PAUSE_BASE
            + PAUSE_FOR_TABLE * count
            + PAUSE_FOR_LARGE_OBJECT
                .saturating_mul(rest.large_objects.try_into().unwrap_or(u32::MAX))
            + Duration::from_secs_f64(bytes as f64 / PAUSE_BYTES_PER_SECOND)
            + if rest.needs_dump() { dump_time } else { Duration::ZERO };
        let mut text = format!(
            "writes will pause for about {}",
            precise_duration(howdah_core::millis(pause).next_multiple_of(100))
        );
        if pause > limit {
            text += &format!(
                ", which exceeds {}; give large tables a primary key, or permit more with --max-pause",
                duration(limit)
            );
        }
        Ok((pause <= limit, text))
    }
}

async fn check_replication(source: &Side, admin: &Side, found: &mut Assessment) -> Result<()> {
    let free = "SELECT least(current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots), \
        current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication WHERE application_name !~ '^howdah migrate'))";
    let free: i64 = source.value(free).await?;
    let unmet = (free < NEEDED_SLOTS).then(|| {
        format!(
            "it has {free} of {NEEDED_SLOTS}; raise max_replication_slots and max_wal_senders there"
        )
    });
    found.check("the source has free slots and senders", free.to_string(), unmet);
    let idle = "SELECT current_setting('max_logical_replication_workers')::int - count(*) FROM pg_subscription WHERE subenabled";
    let remedy = "finish another migration first, or raise max_logical_replication_workers";
    let has_workers = admin.value::<i64>(idle).await? >= NEEDED_SLOTS;
    found.check("this cluster has two free workers", "", (!has_workers).then(|| remedy.to_owned()));
    // The subscription cannot override these.
    let limits = "SELECT format('`ALTER ROLE %I SET %s = 0`', session_user, name) FROM pg_settings WHERE reset_val <> '0' \
        AND name IN ('statement_timeout', 'transaction_timeout', 'lock_timeout')";
    found.require_none(
        "no time limit ends the copy of a table",
        source.texts(limits).await?,
        |statements| format!("run {statements} at the source"),
    );
    Ok(())
}
