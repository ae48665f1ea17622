//! The preconditions of a migration. They only read the source.

use std::time::Duration;

use howdah_core::cluster::migration::{Migration, MigrationStage};
use howdah_core::message::{duration, precise_duration, size};
use howdah_pgdata::session::literal;
use tokio::time::Instant;

use crate::assessment::{Assessment, Precondition};
use crate::catalog::{self, RELATIONS, sql_array};
use crate::finish::{REMEDY_FOR_PAUSE, time_for_fences};
use crate::job::Job;
use crate::replication_checks::check_replication;
use crate::rest::Rest;
use crate::script::Script;
use crate::side::{Result, Side, error, some_of};
use crate::{claim, database, notes};

const LOCALE_CHECK: &str = "the locale is installed here";
/// Before version 12, floating-point numbers were printed differently.
const OLDEST_MAJOR: u32 = 12;
/// They keep a table's rows or its description where a subscription does not reach.
const UNMOVABLE_EXTENSIONS: [&str; 2] = ["timescaledb", "citus"];

// Only a migration that has the tables can rehearse the pause. The dry run estimates it with these figures.
const PAUSE_FOR_LARGE_OBJECT: Duration = Duration::from_micros(500);
const PAUSE_BYTES_PER_SECOND: f64 = 25e6;

/// What the first command asks for.
pub struct Beginning<'a> {
    pub max_pause: Duration,
    /// The operator has chosen `max_pause`, and thereby accepts a copy of all data in the pause.
    pub has_limit: bool,
    /// Restore the schema on a private server.
    pub tries_schema: bool,
    pub running: Option<&'a Migration>,
}

impl Job {
    pub async fn assess_beginning(&self, beginning: &Beginning<'_>) -> Result<Assessment> {
        let &Beginning { max_pause, has_limit, tries_schema, running } = beginning;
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
            let is_other = claim::owner(&source).await? != Some(self.id);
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
        self.check_place(&source, &mut found, is_repeated).await?;
        let rest = Rest::of(self, &source, |table| replicates && table.is_replicable()).await?;
        let began = Instant::now();
        let script = match self.dump_if_possible(&source).await {
            Ok(script) => script,
            Err(why) => {
                found.check("the schema can be read", "", Some(why.to_string()));
                return Ok(found);
            }
        };
        let pause = began.elapsed() + estimate_pause(&source, &rest).await?;
        found.notes.push(format!("by the size of the data, {}", describe_pause(pause, max_pause)));
        self.check_exclusions(&source, &script, &mut found).await?;
        let is_creatable = |check: &Precondition| check.is_met || check.name != LOCALE_CHECK;
        if tries_schema && found.checks.iter().all(is_creatable) {
            self.try_schema(&source, &script, &mut found).await?;
        }
        found.notes.extend(notes::of_rest(&rest));
        found.notes.extend(notes::of_keys(&source, &rest).await?);
        found.notes.extend(notes::of_fence(&source, &rest).await?);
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

    async fn check_contents(
        &self,
        source: &Side,
        admin: &Side,
        found: &mut Assessment,
    ) -> Result<()> {
        let mut extensions = source.texts("SELECT extname FROM pg_extension ORDER BY 1").await?;
        let unknown = self
            .excluded
            .extensions
            .iter()
            .filter(|name| !extensions.contains(name))
            .cloned()
            .collect();
        if !self.excluded.extensions.is_empty() {
            found.require_none("the excluded extensions exist", unknown, |names| {
                format!("the source does not have {names}; correct the name")
            });
        }
        extensions.retain(|name| !self.excluded.extensions.contains(name));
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
        // The hash is that of the value's object id.
        let by_enum = format!(
            "SELECT DISTINCT format('%s, whose partitions depend on the hash of an enum', c.oid::regclass) FROM {RELATIONS} \
             JOIN pg_partitioned_table ON partrelid = c.oid JOIN pg_opclass o ON o.oid = ANY (partclass) \
             WHERE partstrat = 'h' AND opcname = 'enum_ops'"
        );
        obstacles.extend(source.texts(&by_enum).await?);
        found.require_none("logical replication can move the data", obstacles, |obstacles| {
            format!("not with {obstacles}; disable that at the source, leave a table out with --exclude, or use pg_dump or a standby cluster instead")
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
        found.require_none(LOCALE_CHECK, missing, |names| {
            format!("{} lacks {names}; install it on all members", self.node.me)
        });
        Ok(())
    }

    async fn check_place(
        &self,
        source: &Side,
        found: &mut Assessment,
        is_repeated: bool,
    ) -> Result<()> {
        if is_repeated {
            return Ok(());
        }
        let name = &self.database;
        let unmet = self.existing_object().await?.map(|object| {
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

    /// pg_dump locks all tables at once. If that fills the lock table, the statements of clients fail.
    async fn dump_if_possible(&self, source: &Side) -> Result<Script> {
        let too_many = "SELECT count(*) FROM pg_class WHERE relkind IN ('r', 'p') AND oid >= 16384 HAVING count(*) > \
            current_setting('max_locks_per_transaction')::int * (current_setting('max_connections')::int + current_setting('max_prepared_transactions')::int)";
        match source.texts(too_many).await?.pop() {
            Some(count) => Err(error(format!(
                "a dump of the {count} tables would leave no locks for clients; raise max_locks_per_transaction at the source"
            ))),
            None => self.dump_source(source).await,
        }
    }

    async fn check_exclusions(
        &self,
        source: &Side,
        script: &Script,
        found: &mut Assessment,
    ) -> Result<()> {
        if self.excluded.objects.is_empty() {
            return Ok(());
        }
        let hidden = self.excluded.named_in(source).await?;
        let objects = hidden.iter().map(|(object, _)| object).chain(script.names());
        let objects = Vec::from_iter(objects.filter(|object| self.excluded.contains(object)));
        let unknown = self
            .excluded
            .objects
            .iter()
            .filter(|text| !objects.iter().any(|object| object.is_named_by(text)));
        found.require_none("the excluded objects exist", unknown.cloned().collect(), |names| {
            format!("the source does not have {names}; write the name as the dry run shows it, or as SCHEMA.NAME without quotes")
        });
        let names = Vec::from_iter(objects.iter().map(ToString::to_string));
        found.notes.extend(
            (!names.is_empty()).then(|| format!("these are left out: {}", names.join(", "))),
        );
        Ok(())
    }
}

/// Without the dump of the schema.
async fn estimate_pause(source: &Side, rest: &Rest) -> Result<Duration> {
    let bytes = format!(
        "SELECT coalesce(sum(pg_total_relation_size(name::regclass)), 0) + pg_table_size('pg_largeobject') * least({}, 1) FROM unnest({}) name",
        rest.large_objects,
        sql_array(&rest.table_names())
    );
    let bytes: u64 = source.value(&bytes).await?;
    Ok(time_for_fences(source).await?
        + PAUSE_FOR_LARGE_OBJECT.saturating_mul(rest.large_objects.try_into().unwrap_or(u32::MAX))
        + Duration::from_secs_f64(bytes as f64 / PAUSE_BYTES_PER_SECOND))
}

pub(crate) fn describe_pause(pause: Duration, limit: Duration) -> String {
    let about = precise_duration(howdah_core::millis(pause).next_multiple_of(100));
    match pause > limit {
        true => format!(
            "writes will pause for about {about}, which exceeds {}; {REMEDY_FOR_PAUSE}",
            duration(limit)
        ),
        false => format!("writes will pause for about {about}"),
    }
}
