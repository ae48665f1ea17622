//! Copies and compares the rows of tables, and moves their sequences forward.

use howdah_migration::digest;
use howdah_migration::side::{Result, Side, error, some_of};
use howdah_pgdata::session::literal;

use crate::job::{Job, ids};
use crate::order::RestoredTable;

/// A generated column is computed again. `changed_since` marks the columns that the leader no longer has.
const TABLES: &str = "SELECT oid, oid::regclass, pg_relation_filenode(oid), pg_total_relation_size(oid), relpersistence = 'u', \
        coalesce((SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute \
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attname !~ ' [(]dropped[)]$'), '') \
    FROM pg_class c WHERE relkind = 'r' AND ";
/// The sequences that these tables own, or use in a default.
const SEQUENCES: &str = "SELECT oid FROM pg_class WHERE relkind = 'S' AND oid IN ( \
        SELECT objid FROM pg_depend WHERE (classid, refclassid) = (1259, 1259) AND refobjid = ANY (TABLES) \
        UNION SELECT refobjid FROM pg_depend JOIN pg_attrdef d ON (classid, objid) = (d.tableoid, d.oid) \
        WHERE refclassid = 1259 AND adrelid = ANY (TABLES))";
/// Each table in a transaction needs locks.
const TABLES_IN_STATEMENT: usize = 50;

/// A table of the private server that has rows of its own.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub id: u32,
    pub name: String,
    pub file: u32,
    pub bytes: u64,
    pub is_unlogged: bool,
    pub columns: String,
}

pub(crate) async fn tables(private: &Side, condition: &str) -> Result<Vec<Table>> {
    let mut tables = Vec::new();
    for row in private.rows(&format!("{TABLES}{condition} ORDER BY 1")).await? {
        tables.push(Table {
            id: row.value(0, "an id")?,
            name: row.value(1, "a name")?,
            file: row.value(2, "a file")?,
            bytes: row.value(3, "a size")?,
            is_unlogged: row.flag(4, "a persistence")?,
            columns: row.value(5, "columns")?,
        });
    }
    Ok(tables)
}

#[derive(Clone, Debug)]
pub(crate) struct RowCopy {
    /// What follows `FROM` on the private server.
    pub from: String,
    /// The table on the leader.
    pub to: String,
    pub columns: String,
}

impl RowCopy {
    pub fn of(table: &Table, to: &str) -> Self {
        Self {
            from: format!("ONLY {}", table.name),
            to: to.to_owned(),
            columns: table.columns.clone(),
        }
    }
}

fn digest_query(from: &str, columns: &str) -> String {
    format!("SELECT count(*), coalesce(sum({}), 0) FROM {from}", digest::of_row(columns))
}

/// The number of rows and their sum, for each query.
async fn digests(side: &Side, queries: &[String]) -> Result<Vec<(u64, i128)>> {
    let mut all = Vec::new();
    for queries in queries.chunks(TABLES_IN_STATEMENT) {
        for row in side.results(&queries.join("; ")).await?.iter().flatten() {
            all.push((row.value(0, "a count")?, row.value(1, "a sum")?));
        }
    }
    Ok(all)
}

impl Job {
    pub async fn copy_rows(
        &self,
        (private, leader): (&Side, &Side),
        copies: &[RowCopy],
    ) -> Result<()> {
        // The bytes are not converted.
        let encoding = literal(&private.value::<String>("SELECT getdatabaseencoding()").await?);
        for RowCopy { from, to, columns } in copies {
            let output =
                format!("COPY (SELECT {columns} FROM {from}) TO STDOUT (ENCODING {encoding})");
            let list = if columns.is_empty() { String::new() } else { format!("({columns})") };
            let input = format!("COPY {to} {list} FROM STDIN (ENCODING {encoding})");
            let mut rows = 0_u64;
            let on_row = || {
                rows += 1;
                if rows.is_multiple_of(1000) {
                    self.show(|| format!("copying {to}: {rows} rows"));
                }
            };
            let copied = private.session.copy_to((&output, &input), &leader.session, on_row).await;
            copied.map_err(|why| leader.failure(why))?;
        }
        Ok(())
    }

    /// Fails unless both servers have the same rows.
    pub async fn compare(
        &self,
        (private, leader): (&Side, &Side),
        copies: &[RowCopy],
    ) -> Result<Vec<RestoredTable>> {
        let of_private =
            Vec::from_iter(copies.iter().map(|copy| digest_query(&copy.from, &copy.columns)));
        let of_leader = Vec::from_iter(
            copies.iter().map(|copy| digest_query(&format!("ONLY {}", copy.to), &copy.columns)),
        );
        let both =
            async { tokio::try_join!(digests(private, &of_private), digests(leader, &of_leader)) };
        let (wanted, found) = self.during("comparing the rows", both).await?;
        if wanted != found {
            let differing = copies
                .iter()
                .zip(wanted.iter().zip(&found))
                .filter(|(_, (wanted, found))| wanted != found);
            return Err(error(format!(
                "the rows of {} differ from those of the backup after the copy, for example because of a trigger or another type \
                 of a column; restore a table under another name with --into",
                some_of(differing.map(|(copy, _)| &copy.to))
            )));
        }
        Ok(copies
            .iter()
            .zip(wanted)
            .map(|(copy, (rows, _))| RestoredTable { name: copy.to.clone(), rows })
            .collect())
    }

    pub fn name_unlogged(&self, tables: &[Table]) {
        let unlogged = tables.iter().filter(|table| table.is_unlogged).map(|table| &table.name);
        self.name("No backup has the rows of unlogged tables, so these are empty", unlogged);
    }
}

/// A query for the sequences of these tables.
pub(crate) fn sequences_of<'a>(tables: impl IntoIterator<Item = &'a u32>) -> String {
    SEQUENCES.replace("TABLES", &ids(tables))
}

/// The statement that gives the sequence `name` on the leader the value of `id` on the private server. Unless it `is_new`, it only moves forward.
pub(crate) async fn set_sequence(
    private: &Side,
    id: u32,
    (name, is_new): (&str, bool),
) -> Result<String> {
    let old: String = private.value(&format!("SELECT {id}::regclass")).await?;
    let state = private
        .rows(&format!("SELECT last_value, is_called FROM {old}"))
        .await?
        .pop()
        .unwrap_or_default();
    let (value, is_called) = (state.value::<i64>(0, "a value")?, state.flag(1, "its use")?);
    Ok(format!(
        "SELECT setval(seqrelid, {value}, {is_called}) FROM {name} s, pg_sequence WHERE seqrelid = s.tableoid \
         AND ({is_new} OR (sign(seqincrement::numeric) * {value}, {is_called}) > (sign(seqincrement::numeric) * last_value, is_called))"
    ))
}

/// The statements that move the sequence of the same column forward, if the leader has the table of the sequence `id` with another one.
pub(crate) async fn set_successor(private: &Side, id: u32) -> Result<Vec<String>> {
    let owners = "pg_depend JOIN pg_attribute ON (refclassid, refobjid, refobjsubid) = (1259, attrelid, attnum) \
        JOIN pg_sequence ON (classid, objid) = (1259, seqrelid)";
    let statement = literal(&format!(
        "SELECT setval(seqrelid, %1$s) FROM {owners} WHERE (attrelid, attname) = (to_regclass(%2$L), %3$L) AND seqincrement > 0 \
         AND coalesce(pg_sequence_last_value(seqrelid), seqmin::numeric - 1) < %1$s"
    ));
    let sql = format!(
        "SELECT format({statement}, value, attrelid::regclass, attname) FROM {owners}, pg_sequence_last_value({id}) value \
         WHERE seqrelid = {id} AND value IS NOT NULL"
    );
    private.texts(&sql).await
}
