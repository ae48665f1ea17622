//! Copies the schema, and finds out whether it has changed since.

use std::collections::BTreeMap;

use howdah_pgdata::session::literal;
use howdah_pgdata::tool::Tool;
use tempfile::NamedTempFile;

use crate::catalog::{self, sql_array};
use crate::job::Job;
use crate::side::{Result, Side, error};

const DUMP: [&str; 7] = [
    "--schema-only",
    "--format=custom",
    "--exclude-schema=howdah_migration",
    "--no-publications",
    "--no-subscriptions",
    "--no-security-labels",
    "--lock-wait-timeout=3000",
];
/// Only a superuser may own these, which a provider permits to its administrators.
const OWNED_BY_SUPERUSER: [&str; 2] = ["EVENT TRIGGER ", "FOREIGN DATA WRAPPER "];
const ROWS_IN_STATEMENT: usize = 500;

/// Howdah's objects in the new database, besides those of the fence.
const OWN_OBJECTS: &str = "CREATE SCHEMA howdah_migration; \
    CREATE TABLE howdah_migration.marks (id int PRIMARY KEY, mark bigint); \
    CREATE TABLE howdah_migration.objects (name text, hash text); \
    CREATE TABLE howdah_migration.late_tables (name text); \
    CREATE TABLE howdah_migration.complete (step bigint); \
    CREATE TABLE howdah_migration.compared (name text PRIMARY KEY, version text); \
    CREATE TABLE howdah_migration.postponed (removal text, creation text)";
/// The constraints that are missing until the pause. Old rows may violate one that is NOT VALID. A foreign key of a table that is not
/// replicated would keep the subscription from truncating the table that it refers to; the list of those tables follows.
const POSTPONE: &str = "INSERT INTO howdah_migration.postponed SELECT format('%s DROP CONSTRAINT IF EXISTS %I', subject, conname), \
        format('%s ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %2$I ON %4$s IS %5$L', subject, conname, pg_get_constraintdef(oid), \
            coalesce(nullif(conrelid, 0)::regclass::text, 'DOMAIN ' || contypid::regtype), obj_description(oid, 'pg_constraint')) \
    FROM pg_constraint, coalesce('ALTER TABLE ' || nullif(conrelid, 0)::regclass, 'ALTER DOMAIN ' || contypid::regtype) subject \
    WHERE NOT convalidated AND contype IN ('c', 'n') AND coninhcount = 0 AND pg_get_constraintdef(oid) LIKE '%NOT VALID' \
        OR contype = 'f' AND conparentid = 0 AND ARRAY(SELECT relid FROM pg_partition_tree(conrelid)) || conrelid::regclass &&";

/// A hash of the statements of each object, by its kind and its name.
pub(crate) type Objects = BTreeMap<String, String>;

pub(crate) struct Dump(NamedTempFile);

/// Reads the script that pg_restore prints.
#[derive(Default)]
struct Reader {
    objects: Objects,
    /// The object that the lines belong to. Howdah's own triggers have none.
    current: Option<String>,
}

impl Reader {
    fn read(&mut self, line: &str) {
        if let Some(header) = line.strip_prefix("-- Name: ") {
            self.current = object_name(header).filter(|_| !header.contains("howdah_migration"));
        }
        // The key of `\unrestrict` is random.
        let is_statement = !line.starts_with("--") && !line.starts_with("\\unrestrict");
        if let Some(name) = self.current.as_ref().filter(|_| is_statement) {
            let hash = self.objects.entry(name.clone()).or_default();
            *hash = howdah_pki::token::hash(&format!("{hash}{line}"));
        }
    }
}

/// `header` is `NAME; Type: KIND; Schema: SCHEMA; Owner: OWNER`.
fn object_name(header: &str) -> Option<String> {
    let (name, rest) = header.rsplit_once("; Type: ")?;
    let (kind, rest) = rest.split_once("; Schema: ")?;
    let kind = kind.to_lowercase();
    Some(match rest.split_once("; Owner: ")?.0 {
        "-" | "public" => format!("{kind} {name}"),
        schema => format!("{kind} {name} in {schema}"),
    })
}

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

/// `replicates` says whether the database gets a subscription.
pub(crate) async fn postpone_constraints(target: &Side, replicates: bool) -> Result<()> {
    let tables = catalog::tables(target).await?;
    let late =
        tables.iter().filter(|table| replicates && !table.is_partitioned && !table.is_replicable());
    target
        .run(&format!("{POSTPONE} {}::regclass[]", sql_array(late.map(|table| &table.name))))
        .await?;
    drop_postponed(target).await
}

pub(crate) async fn drop_postponed(target: &Side) -> Result<()> {
    target.run_each("SELECT removal FROM howdah_migration.postponed").await
}

pub(crate) async fn add_postponed(target: &Side) -> Result<()> {
    target.run_each("SELECT creation FROM howdah_migration.postponed").await
}

async fn dump(tool: Tool) -> Result<Dump> {
    let file = temporary_file()?;
    tool.args(DUMP).path_arg("--file", file.path()).arg("--no-sync").run(|_| ()).await?;
    Ok(Dump(file))
}

fn temporary_file() -> Result<NamedTempFile> {
    NamedTempFile::new().map_err(|why| error(format!("cannot create a temporary file: {why}")))
}

impl Job {
    pub(crate) async fn dump_source(&self) -> Result<Dump> {
        dump(self.program_at_source("pg_dump", "")).await
    }

    pub(crate) async fn dump_target(&self) -> Result<Dump> {
        dump(self.program_here("pg_dump")).await
    }

    pub(crate) async fn objects_in(&self, dump: &Dump) -> Result<Objects> {
        let mut reader = Reader::default();
        let tool = self
            .postgres
            .install()
            .tool("pg_restore")
            .args(["--file=-", "--no-tablespaces"])
            .arg(dump.0.path());
        let ended = tool.run_streaming(|line| reader.read(line), |_| ()).await?;
        if ended.status.success() { Ok(reader.objects) } else { Err(error(ended.message)) }
    }

    /// One transaction would need more locks than a server has. A failed attempt is discarded with its database instead.
    pub(crate) async fn restore_schema(&self, dump: &Dump) -> Result<()> {
        let listed = self
            .postgres
            .install()
            .tool("pg_restore")
            .arg("--list")
            .arg(dump.0.path())
            .run(|_| ())
            .await?;
        // A line is `ID; CATALOG OID KIND SCHEMA NAME OWNER`.
        let entries = listed.stdout.lines().filter(|line| !line.starts_with(';'));
        let entries =
            entries.filter_map(|line| Some((line, line.splitn(4, ' ').nth(3)?.trim_end())));
        let is_excluded = |entry: &str| {
            let name =
                entry.strip_prefix("EXTENSION - ").or(entry.strip_prefix("COMMENT - EXTENSION "));
            name.is_some_and(|name| self.excluded_extensions.contains(name.trim_matches('"')))
        };
        let entries = Vec::from_iter(entries.filter(|(_, entry)| !is_excluded(entry)));
        let needs_superuser =
            |entry: &str| OWNED_BY_SUPERUSER.iter().any(|kind| entry.starts_with(kind));
        for run in entries.chunk_by(|one, next| needs_superuser(one.1) == needs_superuser(next.1)) {
            let list = temporary_file()?;
            let lines = Vec::from_iter(run.iter().map(|(line, _)| *line)).join("\n");
            std::fs::write(&list, lines)
                .map_err(|why| error(format!("cannot write a temporary file: {why}")))?;
            let tool =
                self.program_here("pg_restore").args(["--exit-on-error", "--no-tablespaces"]);
            let tool = tool.args(needs_superuser(run[0].1).then_some("--no-owner"));
            tool.path_arg("--use-list", list.path()).arg(dump.0.path()).run(|_| ()).await?;
        }
        let target = self.target().await?;
        target.run(OWN_OBJECTS).await?;
        accept(&target, &self.objects_in(dump).await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(script: &str) -> Objects {
        let mut reader = Reader::default();
        script.lines().for_each(|line| reader.read(line));
        reader.objects
    }

    #[test]
    fn only_the_users_statements_count() {
        let table = "\\restrict a\n-- Name: t; Type: TABLE; Schema: s; Owner: app\n--\nCREATE TABLE s.t ();\n";
        let fence = "-- Name: t howdah_migration; Type: TRIGGER; Schema: s; Owner: app\nCREATE TRIGGER\n\\unrestrict b";
        assert!(changed(&objects(table), &objects(&format!("{table}{fence}"))).is_empty());
        assert_eq!(
            changed(&objects(table), &objects(&table.replace("()", "(a int)"))),
            ["table t in s"]
        );
    }
}
