//! What the operator's names of tables mean on the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use howdah_migration::side::{Result, Side, error};
use howdah_pgdata::session::{identifier, literal};

use crate::job::ids;
use crate::table_search::{Leaf, TableSearch, id_hash, name_key};

/// A change of more rows is large in any table.
const MANY_ROWS: u64 = 1000;

#[derive(Clone, Debug)]
pub(crate) struct TableName {
    /// As the operator has written it.
    pub written: String,
    pub schema: Option<String>,
    pub name: String,
}

/// The ids of these tables, with those of their partitions and children.
pub(crate) fn tree<'a>(roots: impl IntoIterator<Item = &'a u32>) -> String {
    format!(
        "WITH RECURSIVE tree(id) AS (SELECT unnest({}) UNION SELECT inhrelid FROM pg_inherits, tree WHERE inhparent = id) TABLE tree",
        ids(roots)
    )
}

/// The first column, as ids.
pub(crate) async fn id_list(side: &Side, sql: &str) -> Result<BTreeSet<u32>> {
    side.rows(sql).await?.iter().map(|row| Ok(row.value(0, "an id")?)).collect()
}

/// The result of `hashname` for an expression, without a sign.
fn hash_of(name: &str) -> String {
    format!("hashname(({name})::name)::bigint & 4294967295")
}

impl TableName {
    pub async fn parse(leader: &Side, written: &str) -> Result<Self> {
        let sql = format!("SELECT unnest(parse_ident({}))::name", literal(written));
        let (schema, name) = match leader.texts(&sql).await.as_deref() {
            Ok([name]) => (None, name.clone()),
            Ok([schema, name]) => (Some(schema.clone()), name.clone()),
            Err(why) if !why.is_refusal() => return Err(why.clone()),
            _ => {
                return Err(error(format!(
                    "{written} is not the name of a table; write it as in SQL, for example orders, sales.orders or '\"Order Items\"'"
                )));
            }
        };
        Ok(Self { written: written.to_owned(), schema, name })
    }

    pub fn schema(&self) -> &str {
        self.schema.as_deref().unwrap_or("public")
    }

    pub fn qualified(&self) -> String {
        format!("{}.{}", identifier(self.schema()), identifier(&self.name))
    }

    pub async fn id(&self, side: &Side) -> Result<Option<u32>> {
        let sql = format!(
            "SELECT oid FROM pg_class WHERE oid = to_regclass({}) AND relkind IN ('r', 'p')",
            literal(&self.qualified())
        );
        Ok(id_list(side, &sql).await?.pop_first())
    }

    /// Prepares the search, and says how many rows a large change has.
    pub async fn search(
        &self,
        leader: &Side,
        (database, present): (u32, &Arc<BTreeSet<u32>>),
    ) -> Result<(TableSearch, u64)> {
        let (name, schema) = (literal(&self.name), literal(self.schema()));
        let id = self.id(leader).await?;
        // A name without a schema also means a table that is missing from another schema than `public`.
        let is_anywhere = self.schema.is_none() && id.is_none();
        let schemas = format!(
            "SELECT oid, nspname FROM pg_namespace n WHERE nspname = {schema} OR {is_anywhere} AND nspname !~ '^pg_' \
             AND NOT EXISTS (SELECT FROM pg_class WHERE relname = {name} AND relnamespace = n.oid)"
        );
        let mut search = TableSearch {
            database,
            name_hash: leader.value(&format!("SELECT {}", hash_of(&name))).await?,
            schema: (
                self.schema().to_owned(),
                leader.value(&format!("SELECT {}", hash_of(&schema))).await?,
            ),
            present: present.clone(),
            ..TableSearch::default()
        };
        for row in leader.rows(&schemas).await? {
            search.schemas.insert(id_hash(row.value(0, "an id")?), row.value(1, "a name")?);
        }
        let leaves = format!(
            "SELECT oid, relfilenode, relnamespace, {}, greatest(reltuples, 0)::bigint FROM pg_class WHERE relkind = 'r' AND oid IN ({})",
            hash_of("'pg_temp_' || oid"),
            tree(&id)
        );
        let mut rows = 0;
        for row in leader.rows(&leaves).await? {
            let rewrite_key = name_key(row.value(3, "a hash")?, id_hash(row.value(2, "an id")?));
            search.add_leaf(
                row.value(1, "a file")?,
                Leaf { id: row.value(0, "an id")?, rewrite_key },
            );
            rows += row.value::<u64>(4, "a number of rows")?;
        }
        Ok((search, (rows / 10).clamp(2, MANY_ROWS)))
    }
}
