//! The database on the private server, beside the leader's.

use std::collections::BTreeSet;

use howdah_migration::side::{Result, Side};

use crate::contents::PG_CLASS;
use crate::job::ids;
use crate::names::id_list;
use crate::rows::{self, Table};
use crate::selection::{Catalog, Catalogs, Identity};

/// The restored database, and how it differs from the leader's.
pub(crate) struct Past<'a> {
    pub side: Side,
    pub name: &'a str,
    pub catalogs: Catalogs,
    /// The files that the mistake has deleted, unless the operator has named the target.
    pub deleted: Option<BTreeSet<u32>>,
    /// What a later command needs for the same moment, such as ` with --to-lsn 0/3000060`.
    pub target: String,
    /// The indexes and sequences that get other names.
    pub displaced: BTreeSet<u32>,
}

impl Past<'_> {
    /// Renames the indexes and sequences whose names are taken on the leader, typically by a table that has replaced theirs.
    pub async fn avoid_taken_names(&mut self) -> Result<()> {
        for (id, Identity { name, .. }) in self.catalogs.displaced() {
            let sql = format!(
                "SELECT quote_ident(relname::text::varchar(50) || '_restored') FROM pg_class WHERE oid = {id}"
            );
            let free: String = self.side.value(&sql).await?;
            self.side.run(&format!("ALTER TABLE {name} RENAME TO {free}")).await?;
            self.displaced.insert(id);
        }
        if !self.displaced.is_empty() {
            self.catalogs.past = Catalog::read(&self.side).await?;
        }
        Ok(())
    }

    /// Whether the commit that was found has removed the rows of this table.
    pub fn is_lost(&self, table: &Table) -> bool {
        self.deleted.as_ref().is_none_or(|files| files.contains(&table.file))
    }

    pub async fn tables(&self, tables: &BTreeSet<u32>) -> Result<Vec<Table>> {
        rows::tables(&self.side, &format!("oid = ANY ({})", ids(tables))).await
    }

    /// The statements for the sequences that this query finds. Those in `created` get exactly their old value.
    pub async fn sequences(&self, query: &str, created: &BTreeSet<u32>) -> Result<Vec<String>> {
        let mut statements = Vec::new();
        for id in id_list(&self.side, query).await? {
            let is_new = created.contains(&id);
            if is_new || !self.catalogs.is_missing((PG_CLASS, id)) {
                statements.push(
                    rows::set_sequence(&self.side, id, (self.catalogs.present_name(id), is_new))
                        .await?,
                );
            } else {
                statements.extend(rows::set_successor(&self.side, id).await?);
            }
        }
        Ok(statements)
    }
}
