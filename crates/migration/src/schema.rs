//! Copies the schema, and finds out whether it has changed since.

use howdah_pgdata::session::literal;
use howdah_pgdata::tool::Tool;
use tempfile::NamedTempFile;

use crate::catalog::{self, sql_array};
use crate::exclusions::{HIDDEN_RELATIONS, HIDDEN_SCHEMAS, ObjectName};
use crate::facts;
use crate::job::Job;
use crate::script::{Objects, Script};
use crate::side::{Result, Side, error, some_of};

const DUMP: [&str; 8] = [
    "--schema-only",
    "--exclude-schema=howdah_migration",
    "--no-publications",
    "--no-subscriptions",
    "--no-security-labels",
    "--no-tablespaces",
    "--lock-wait-timeout=3000",
    "--no-sync",
];
/// A database without an encoding can contain any bytes.
pub const ENCODING: &str = "SELECT '--encoding=' || CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END";
const FOREIGN_KEY_VIOLATION: &str = "23503";
const ROWS_IN_STATEMENT: usize = 500;

/// The statements that remove and create each constraint.
const CONSTRAINTS: &str = "SELECT format('%s DROP CONSTRAINT IF EXISTS %I', subject, conname), \
        format('%s ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %2$I ON %4$s IS %5$L', subject, conname, pg_get_constraintdef(oid), \
            coalesce(nullif(conrelid, 0)::regclass::text, 'DOMAIN ' || contypid::regtype), obj_description(oid, 'pg_constraint')) \
    FROM pg_constraint, coalesce('ALTER TABLE ' || nullif(conrelid, 0)::regclass, 'ALTER DOMAIN ' || contypid::regtype) subject";
/// The constraints that are missing until the pause. Old rows may violate one that is NOT VALID. A foreign key of a table that is not
/// replicated would keep the subscription from truncating the table that it refers to; the list of those tables follows.
const IS_POSTPONED: &str = "NOT convalidated AND contype IN ('c', 'n') AND coninhcount = 0 AND pg_get_constraintdef(oid) LIKE '%NOT VALID' \
    OR contype = 'f' AND conparentid = 0 AND ARRAY(SELECT relid FROM pg_partition_tree(conrelid)) || conrelid::regclass &&";

/// The objects that only one of the two has, or that differ.
pub(crate) fn changed<'a>(one: &'a Objects, other: &'a Objects) -> Vec<&'a String> {
    let differs =
        one.iter().filter(|(name, hash)| other.get(*name) != Some(hash)).map(|(name, _)| name);
    differs.chain(other.keys().filter(|name| !one.contains_key(*name))).collect()
}

/// The schema of the source when it was copied, or last accepted.
pub(crate) async fn accepted(target: &Side) -> Result<Objects> {
    target.pairs("TABLE howdah_migration.objects").await
}

pub(crate) async fn accept(target: &Side, objects: &Objects) -> Result<()> {
    target.run("BEGIN; DELETE FROM howdah_migration.objects").await?;
    let rows =
        Vec::from_iter(objects.iter().map(|(name, hash)| format!("({}, '{hash}')", literal(name))));
    for rows in rows.chunks(ROWS_IN_STATEMENT) {
        target
            .run(&format!("INSERT INTO howdah_migration.objects VALUES {}", rows.join(", ")))
            .await?;
    }
    target.run("COMMIT").await
}

/// `replicates` says whether the database gets a subscription. The operator cannot change a constraint that is postponed already, so
/// that follows the source.
pub(crate) async fn postpone_constraints(
    source: &Side,
    target: &Side,
    replicates: bool,
) -> Result<()> {
    let tables = catalog::tables(target).await?;
    let late =
        tables.iter().filter(|table| replicates && !table.is_partitioned && !table.is_replicable());
    let late = sql_array(late.map(|table| &table.name));
    let mut postponed =
        target.pairs(&format!("{CONSTRAINTS} WHERE {IS_POSTPONED} {late}::regclass[]")).await?;
    let earlier = target.texts("SELECT removal FROM howdah_migration.postponed").await?;
    let still = format!(
        "SELECT * FROM ({CONSTRAINTS}) c(removal) WHERE removal = ANY ({})",
        sql_array(&earlier)
    );
    postponed.extend(source.pairs(&still).await?);
    let sql = format!(
        "DELETE FROM howdah_migration.postponed; INSERT INTO howdah_migration.postponed SELECT * FROM unnest({}, {})",
        sql_array(postponed.keys()),
        sql_array(postponed.values())
    );
    target.run(&sql).await?;
    drop_postponed(target).await
}

pub(crate) async fn drop_postponed(target: &Side) -> Result<()> {
    target.run_each("SELECT removal FROM howdah_migration.postponed").await
}

pub(crate) async fn add_postponed(target: &Side) -> Result<()> {
    target.run_each("SELECT creation FROM howdah_migration.postponed").await
}

/// A rehearsal has copied the tables at another moment than the subscription, so a foreign key can be violated.
pub(crate) async fn try_postponed(target: &Side) -> Result<()> {
    for sql in target.texts("SELECT creation FROM howdah_migration.postponed").await? {
        let added = target.run(&format!("BEGIN; {sql}")).await;
        target.run("ROLLBACK").await?;
        match added {
            Err(why) if why.has_code(FOREIGN_KEY_VIOLATION) || why.is_lock_timeout() => {}
            result => result?,
        }
    }
    Ok(())
}

/// Builds the options that keep pg_dump from locking the excluded tables, which the role may be unable to read.
async fn exclusions(side: &Side) -> Result<Vec<String>> {
    let quoted = |name: &str| format!(r#"'"' || replace({name}, '"', '""') || '"'"#);
    let (schema, table) = (quoted("nspname"), quoted("relname"));
    let sql = format!(
        "SELECT '--exclude-schema=' || {schema} FROM pg_namespace WHERE oid = ANY ({HIDDEN_SCHEMAS}) \
         UNION ALL SELECT '--exclude-table=' || {schema} || '.' || {table} FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE c.oid = ANY ({HIDDEN_RELATIONS})"
    );
    side.texts(&sql).await
}

async fn dump(tool: Tool, side: &Side) -> Result<Script> {
    let file = NamedTempFile::new()?;
    let tool = tool.args(DUMP).args(side.texts(ENCODING).await?).args(exclusions(side).await?);
    // The pause waits for a dump, too.
    tool.urgent().path_arg("--file", file.path()).run(|_| ()).await?;
    let read = move || std::fs::read(&file).map(Script::parse);
    Ok(howdah_os::spawn_blocking(read).await.map_err(error)??)
}

/// For each table at the source that is identified by another index than its primary key, chooses that index here, too.
pub(crate) async fn copy_replica_identities(source: &Side, target: &Side) -> Result<()> {
    let sql = format!(
        "SELECT format('ALTER TABLE ONLY %s REPLICA IDENTITY USING INDEX %I', name, i.relname) FROM {} \
         JOIN pg_index ON indrelid = c.oid JOIN pg_class i ON i.oid = indexrelid WHERE indisreplident AND extension IS NULL",
        catalog::RELATIONS
    );
    let present = target.texts(&sql).await?;
    for sql in source.texts(&sql).await?.iter().filter(|sql| !present.contains(sql)) {
        target.run_when_unlocked(sql).await?;
    }
    Ok(())
}

impl Job {
    pub(crate) async fn dump_source(&self, source: &Side) -> Result<Script> {
        dump(self.dump_at_source(), source).await
    }

    pub(crate) async fn dump_target(&self, target: &Side) -> Result<Script> {
        dump(self.program_here("pg_dump"), target).await
    }

    /// The objects that have changed at the source since the schema was copied, or last accepted.
    pub(crate) async fn changed_objects(
        &self,
        script: &Script,
        target: &Side,
    ) -> Result<Vec<String>> {
        Ok(changed(&script.objects, &accepted(target).await?).into_iter().cloned().collect())
    }

    /// The objects of the source that someone has dropped here.
    pub(crate) async fn missing_objects(
        &self,
        script: &Script,
        (target, here): (&Side, &Objects),
    ) -> Result<Vec<String>> {
        let postponed = "SELECT ' ' || (parse_ident(split_part(removal, ' DROP CONSTRAINT IF EXISTS ', 2)))[1] FROM howdah_migration.postponed";
        let postponed = target.texts(postponed).await?;
        let is_expected = |object: &&ObjectName| {
            // The versions differ in whether they print these.
            let is_optional =
                object.is_attachment() || ["schema", "default"].contains(&&*object.kind);
            let is_postponed = object.kind.ends_with("constraint")
                && postponed.iter().any(|name| object.name.ends_with(name));
            !is_optional && !is_postponed && !self.excluded.contains(object)
        };
        let names = script.names().filter(is_expected).map(ToString::to_string);
        Ok(names
            .filter(|name| script.objects.contains_key(name) && !here.contains_key(name))
            .collect())
    }

    /// A failed attempt is discarded with its database.
    pub(crate) async fn restore_schema(&self, script: &Script) -> Result<()> {
        let mut refusals = script.run(self.program_here("psql"), &self.excluded).await?;
        refusals.retain(|refusal| !refusal.is_harmless());
        if !refusals.is_empty() {
            return Err(error(format!("the schema cannot be restored: {}", some_of(refusals))));
        }
        let target = self.target().await?;
        target.run(facts::TABLES).await?;
        accept(&target, &script.objects).await
    }
}
