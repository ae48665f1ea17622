//! Restores the rows of a table under another name, and says how to merge them.

use howdah_migration::side::{Result, Side, error};
use howdah_pgdata::session::literal;

use crate::job::Job;
use crate::load::Load;
use crate::names::TableName;
use crate::rows::RowCopy;

/// The columns with their types; all columns; those that can be inserted; those that can be updated; the primary key; the owner; `ONLY` unless
/// the table is partitioned, because the children of another one can have further columns.
const SHAPE: &str = "SELECT coalesce(string_agg(concat_ws(' COLLATE ', name || ' ' || format_type(atttypid, atttypmod), nullif(attcollation, 0)::regcollation), ', ' ORDER BY attnum), ''), \
        coalesce(string_agg(name, ', ' ORDER BY attnum), ''), \
        coalesce(string_agg(name, ', ' ORDER BY attnum) FILTER (WHERE is_written), ''), \
        string_agg(format('%1$s = old.%1$s', name), ', ' ORDER BY attnum) FILTER (WHERE is_written AND attidentity <> 'a' AND NOT is_key), \
        string_agg(format('new.%1$s = old.%1$s', name), ' AND ' ORDER BY attnum) FILTER (WHERE is_key), \
        (SELECT relowner::regrole FROM pg_class WHERE oid = TABLE_ID), \
        (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END FROM pg_class WHERE oid = TABLE_ID) \
    FROM pg_attribute, quote_ident(attname) name, \
        LATERAL (SELECT EXISTS (SELECT FROM pg_constraint WHERE conrelid = attrelid AND contype = 'p' AND attnum = ANY (conkey)), \
            attgenerated = '' AND attname !~ ' [(]dropped[)]$') k(is_key, is_written) \
    WHERE attrelid = TABLE_ID AND attnum > 0 AND NOT attisdropped";

/// The copy has neither constraints nor privileges, so it changes nothing for the application, and only the owner can read it.
pub(crate) struct Beside {
    pub load: Load,
    /// Each says what a statement does, and has this statement.
    pub remedies: Vec<String>,
}

impl Job {
    /// The name of the copy, in the schema of the table unless it has one.
    pub async fn name_beside(
        &self,
        leader: &Side,
        into: &str,
        table: &TableName,
    ) -> Result<String> {
        let mut into = TableName::parse(leader, into).await?;
        into.schema.get_or_insert_with(|| table.schema().to_owned());
        let (schema, name) = (literal(into.schema()), literal(&into.name));
        let shown: String =
            leader.value(&format!("SELECT format('%I.%I', {schema}, {name})")).await?;
        if leader.holds(&format!("to_regclass({}) IS NOT NULL", literal(&shown))).await? {
            return Err(error(format!("{shown} exists; choose another name with --into")));
        }
        if !leader.holds(&format!("SELECT true FROM pg_namespace WHERE nspname = {schema}")).await?
        {
            return Err(error(format!(
                "the schema {} does not exist; name another one in --into",
                into.schema()
            )));
        }
        Ok(shown)
    }
}

/// `present` is the name of the table on the leader.
pub(crate) async fn prepare(
    private: &Side,
    (id, present): (u32, &str),
    into: &str,
) -> Result<Beside> {
    let row =
        private.rows(&SHAPE.replace("TABLE_ID", &id.to_string())).await?.pop().unwrap_or_default();
    let text = |column| row.text(column, "the columns");
    let (types, columns, inserted, owner) = (text(0)?, text(1)?, text(2)?, text(5)?);
    let only = text(6)?;
    let from =
        format!("{only}{}", private.value::<String>(&format!("SELECT {id}::regclass")).await?);
    let load = Load {
        before_rows: format!("CREATE TABLE {into} ({types}); ALTER TABLE {into} OWNER TO {owner}"),
        copies: vec![RowCopy { from, to: into.to_owned(), columns: columns.to_owned() }],
        ..Load::default()
    };
    let key = row.maybe::<String>(4, "a key")?;
    let missing = match &key {
        Some(same) => {
            format!("{into} old WHERE NOT EXISTS (SELECT FROM {only}{present} new WHERE {same})")
        }
        // Not each type can be compared, and rows can be equal.
        None => format!(
            "(SELECT (line::{into}).* FROM (SELECT ROW({columns})::text FROM {into} \
             EXCEPT ALL SELECT ROW({columns})::text FROM {only}{present}) lines(line)) old"
        ),
    };
    let mut remedies = vec![format!(
        "To add the rows that are missing: INSERT INTO {present} ({inserted}) OVERRIDING SYSTEM VALUE SELECT {inserted} FROM {missing};"
    )];
    if let Some((key, changes)) = key.zip(row.maybe::<String>(3, "the columns")?) {
        remedies.push(format!(
            "To give the other rows their earlier values, which also undoes all later updates: UPDATE {only}{present} new SET {changes} FROM {into} old WHERE {key};"
        ));
    }
    Ok(Beside { load, remedies })
}
