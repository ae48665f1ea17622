//! The tables and sequences of a database. Each name is qualified and quoted, and the same on both servers.

use std::collections::BTreeSet;
use std::fmt::Display;

use howdah_pgdata::session::literal;

use crate::side::{Result, Side, error, some_of};

/// The user's relations, as `c`, without the excluded ones. Unlike `quote_ident`, the name does not depend on the keywords of a version.
pub(crate) const RELATIONS: &str = r#"(SELECT c.*, format('"%s"."%s"', replace(nspname, '"', '""'), replace(relname, '"', '""')) AS name,
        (SELECT extname FROM pg_depend JOIN pg_extension e ON e.oid = refobjid WHERE deptype = 'e' AND refclassid = e.tableoid
            AND (classid, objid) = ('pg_class'::regclass, c.oid)) AS extension
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'howdah_migration') AND relpersistence <> 't'
        AND n.oid <> ALL ((SELECT current_setting('howdah_migration.schemas'))::oid[])
        AND c.oid NOT IN (SELECT unnest(current_setting('howdah_migration.relations')::oid[]))) c"#;

/// A generated column is not replicated, so it cannot identify a row.
const TABLES: &str = "SELECT name, relkind = 'p', pg_table_size(oid), \
    (SELECT string_agg(format('\"%s\"', replace(attname, '\"', '\"\"')), ', ' ORDER BY attname) FROM pg_attribute \
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''), \
    CASE WHEN relpersistence = 'u' THEN 'unlogged' \
        WHEN relreplident = 'f' AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '') THEN 'none' \
        WHEN EXISTS (SELECT FROM pg_index i WHERE indrelid = c.oid AND indisvalid AND indimmediate \
            AND (indisreplident AND relreplident = 'i' OR indisprimary AND relreplident IN ('d', 'f')) \
            AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (indkey) AND attgenerated <> '')) THEN 'key' \
        WHEN relreplident = 'f' THEN 'row' ELSE 'none' END, \
    EXISTS (SELECT FROM pg_index JOIN pg_depend ON (classid, objid) = ('pg_class'::regclass, indexrelid) \
        JOIN pg_proc p ON (refclassid, refobjid) = (p.tableoid, p.oid) JOIN pg_language l ON l.oid = prolang \
        WHERE indrelid = c.oid AND lanname = 'sql')";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// A key, or `REPLICA IDENTITY FULL` with columns that can be compared.
    Usable,
    /// A publication would make the source refuse each `UPDATE`, or the subscription would stop at it.
    Missing,
    Unlogged,
}

#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub name: String,
    pub is_partitioned: bool,
    pub bytes: u64,
    /// Those that are not generated, separated by commas.
    pub columns: String,
    pub identity: Identity,
    /// An index calls a function that the planner reads for each query.
    pub inlines: bool,
}

impl Table {
    pub fn is_replicable(&self) -> bool {
        !self.is_partitioned && self.identity == Identity::Usable
    }
}

/// A name for people.
pub(crate) fn shown(name: &str) -> String {
    name.strip_prefix("\"public\".").unwrap_or(name).replace('"', "")
}

pub(crate) fn sql_array<'a>(texts: impl IntoIterator<Item = &'a String>) -> String {
    format!(
        "ARRAY[{}]::text[]",
        Vec::from_iter(texts.into_iter().map(|text| literal(text))).join(", ")
    )
}

/// Whether two rows of the table can be compared, which is not so with a column of `json`, for example.
pub(crate) async fn has_equality(side: &Side, table: &str) -> Result<bool> {
    match side.run(&format!("EXPLAIN SELECT DISTINCT * FROM ONLY {table}")).await {
        Err(why) if why.is_refusal() && !why.is_lock_timeout() => Ok(false),
        result => result.map(|()| true),
    }
}

/// Without those of extensions.
pub(crate) async fn tables(side: &Side) -> Result<Vec<Table>> {
    let sql = format!(
        "{TABLES} FROM {RELATIONS} WHERE relkind IN ('r', 'p') AND extension IS NULL ORDER BY 1"
    );
    let mut tables = Vec::new();
    for row in side.rows(&sql).await? {
        let name: String = row.value(0, "a table")?;
        let identity = match row.text(4, "its identity")? {
            "key" => Identity::Usable,
            "row" if has_equality(side, &name).await? => Identity::Usable,
            "unlogged" => Identity::Unlogged,
            _ => Identity::Missing,
        };
        let bytes = row.maybe(2, "its size")?.unwrap_or(0);
        let columns = row.maybe(3, "its columns")?.unwrap_or_default();
        tables.push(Table {
            name,
            is_partitioned: row.flag(1, "its kind")?,
            bytes,
            columns,
            identity,
            inlines: row.flag(5, "its indexes")?,
        });
    }
    Ok(tables)
}

/// The relations of this kind that pg_dump would copy for the extensions, each with its condition.
pub(crate) async fn of_extensions(
    side: &Side,
    kind: char,
    excluded: &BTreeSet<String>,
) -> Result<Vec<(String, String)>> {
    let sql = format!(
        "SELECT name, condition FROM pg_extension, unnest(extconfig, extcondition) u(id, condition) JOIN {RELATIONS} ON c.oid = id \
         WHERE relkind = '{kind}' AND extname <> ALL ({})",
        sql_array(excluded)
    );
    side.rows(&sql)
        .await?
        .iter()
        .map(|row| Ok((row.value(0, "a table")?, row.value(1, "its condition")?)))
        .collect()
}

pub(crate) async fn sequences(side: &Side, excluded: &BTreeSet<String>) -> Result<Vec<String>> {
    let mut names = side
        .texts(&format!("SELECT name FROM {RELATIONS} WHERE relkind = 'S' AND extension IS NULL"))
        .await?;
    names.extend(of_extensions(side, 'S', excluded).await?.into_iter().map(|(name, _)| name));
    Ok(names)
}

/// Fails if a table or a sequence differs.
pub(crate) async fn unchanged_structure(source: &Side, target: &Side) -> Result<()> {
    let differences = differences(source, target).await?;
    if differences.is_empty() { Ok(()) } else { Err(error(schema_has_changed(differences))) }
}

pub(crate) fn schema_has_changed(differences: impl IntoIterator<Item: Display>) -> String {
    format!(
        "the schema has changed: {}; make the same change here, and repeat the first `howdah migrate`",
        some_of(differences)
    )
}

/// The tables and sequences that only one side has, or that have other columns there.
pub(crate) async fn differences(source: &Side, target: &Side) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT name, (SELECT coalesce(string_agg(format('%s %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attname), '') \
             FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) \
         FROM {RELATIONS} WHERE relkind IN ('r', 'p', 'S') AND extension IS NULL"
    );
    let (there, here) = tokio::try_join!(source.pairs(&sql), target.pairs(&sql))?;
    let describe = |name: &String| match (there.get(name), here.get(name)) {
        (Some(_), None) => Some(format!("{} exists only at the source", shown(name))),
        (None, _) => Some(format!("{} exists only here", shown(name))),
        (one, other) => {
            (one != other).then(|| format!("{} has other columns at the source", shown(name)))
        }
    };
    Ok(BTreeSet::from_iter(there.keys().chain(here.keys()))
        .into_iter()
        .filter_map(describe)
        .collect())
}
