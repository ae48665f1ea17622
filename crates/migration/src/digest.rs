//! Sums over the contents of tables, which are equal on both sides if the rows are.

use crate::catalog::Table;
use crate::fence::TABLES_IN_TRANSACTION;
use crate::side::{Result, Side};

/// The owner and the contents of each large object. One call cannot return more than 1 GB.
pub const OF_LARGE_OBJECTS: &str = "WITH RECURSIVE parts(id, owner, position, length, hash) AS ( \
        SELECT oid, lomowner, -1::bigint, 16777216, '' FROM pg_largeobject_metadata \
        UNION ALL SELECT id, owner, position + 1, length(part), md5(part) \
        FROM parts, LATERAL (SELECT lo_get(id, (position + 1) * 16777216, 16777216) WHERE length = 16777216 OFFSET 0) next(part)) \
    SELECT coalesce(sum(hashtextextended(concat_ws(' ', id, pg_get_userbyid(owner), position, hash) COLLATE \"C\", 0)), 0) FROM parts";

/// The expression for one row.
pub fn of_row(columns: &str) -> String {
    format!(r#"hashtextextended(ROW({columns})::text COLLATE "C", 0::bigint)"#)
}

/// The query for a table. At the source, the function of an excluded index can need the users' `search_path`.
pub(crate) fn of_table(table: &Table) -> String {
    let query =
        format!("SELECT coalesce(sum({}), 0) FROM ONLY {}", of_row(&table.columns), table.name);
    let enter = "SELECT WHERE set_config('search_path', concat_ws(', ', 'pg_catalog', current_setting('howdah_migration.path', true)), true) IS NULL";
    if table.inlines {
        format!("{enter}; {query}; SET LOCAL search_path = pg_catalog")
    } else {
        query
    }
}

/// The result of each query, in their order.
pub(crate) async fn sums(side: &Side, queries: &[String]) -> Result<Vec<i128>> {
    let mut sums = Vec::new();
    for queries in queries.chunks(TABLES_IN_TRANSACTION) {
        // As parts of one statement, the queries would use no parallel workers.
        for row in side.results(&queries.join("; ")).await?.iter().flatten() {
            sums.push(row.value(0, "a sum")?);
        }
    }
    Ok(sums)
}
