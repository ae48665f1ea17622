//! Compares the private server with the leader, and prepares the load of the tables that the operator has named.

use std::collections::BTreeSet;

use howdah_core::text::shell_option;
use howdah_migration::side::{Result, error};

use crate::contents::{Contents, PG_CLASS};
use crate::job::{Job, Server, ids};
use crate::names::{TableName, id_list, tree};
use crate::past::Past;
use crate::rows::{self, RowCopy, Table};
use crate::selection::{self, Catalog, Catalogs, Dependents, Selection};
use crate::table_search::Commit;
use crate::{beside, changed_since};

impl Job {
    /// `database` is the name that it had at the target.
    pub async fn load_tables(
        &self,
        (database, names): (&str, &[TableName]),
        commit: Option<&Commit>,
    ) -> Result<()> {
        let side = self.session(Server::Private, database).await?;
        self.with_leader(|| async {
            changed_since::follow_columns(&side, &self.leader().await?).await
        })
        .await?;
        let catalogs =
            Catalogs { past: Catalog::read(&side).await?, present: self.present_catalog().await? };
        let deleted = commit
            .map(|commit| commit.effects.deleted_files.iter().map(|file| file.number).collect());
        let target =
            commit.map(|commit| format!(" with --to-lsn {}", commit.before())).unwrap_or_default();
        let mut past =
            Past { side, name: database, catalogs, deleted, target, displaced: BTreeSet::new() };
        past.avoid_taken_names().await?;
        let mut roots = BTreeSet::new();
        for name in names {
            roots.insert(self.id_at_target(&past, name).await?);
        }
        let named = id_list(&past.side, &tree(&roots)).await?;
        match (&self.order.into, names, roots.first()) {
            (Some(into), [name], Some(root)) => {
                self.load_beside(&past, (name, into), (*root, &named)).await
            }
            _ => self.load_in_place(&past, &named).await,
        }
    }

    async fn present_catalog(&self) -> Result<Catalog> {
        self.with_leader(|| async { Catalog::read(&self.leader().await?).await }).await
    }

    /// Also confirms the result of the search.
    async fn id_at_target(&self, past: &Past<'_>, name: &TableName) -> Result<u32> {
        let written = &name.written;
        let mut id = name.id(&past.side).await?;
        if id.is_none() {
            // It may have had another name.
            let present =
                self.with_leader(|| async { name.id(&self.leader().await?).await }).await?;
            id = present.filter(|id| past.catalogs.past.has_table(*id));
        }
        let id = id.ok_or_else(|| error(format!("there was no table {written} at this moment; check its name and schema, or name another moment with --at")))?;
        let leaves = rows::tables(&past.side, &format!("oid IN ({})", tree([&id]))).await?;
        if !leaves.is_empty() && !leaves.iter().any(|table| past.is_lost(table)) {
            return Err(error(format!(
                "that commit has only renamed or changed {written}; use the last name of the table, or name the moment with --at"
            )));
        }
        Ok(id)
    }

    async fn load_beside(
        &self,
        past: &Past<'_>,
        (name, into): (&TableName, &str),
        (root, named): (u32, &BTreeSet<u32>),
    ) -> Result<()> {
        let into = self
            .with_leader(|| async { self.name_beside(&self.leader().await?, into, name).await })
            .await?;
        let tables = past.tables(named).await?;
        self.check_room(tables.iter().map(|table| table.bytes).sum()).await?;
        let mut beside =
            beside::prepare(&past.side, (root, past.catalogs.present_name(root)), &into).await?;
        // New rows must not get the keys of those that will be merged.
        beside.load.last = past.sequences(&rows::sequences_of(named), &BTreeSet::new()).await?;
        self.load(&past.side, &beside.load).await?;
        self.report_rows(&[]);
        // Only a table that is not partitioned has rows of its own.
        if tables.iter().any(|table| table.id == root) {
            let children = tables.iter().filter(|table| table.id != root).map(|table| &table.name);
            self.name("The copy lacks the rows of these children, so restore each with a command of its own", children);
        }
        self.name_unlogged(&tables);
        if !past.catalogs.is_missing((PG_CLASS, root)) {
            beside.remedies.into_iter().for_each(|remedy| self.say(remedy));
        }
        let dropped =
            named.iter().copied().filter(|id| !past.catalogs.present.has_table(*id)).collect();
        self.report_missing(past, &Dependents::of(&past.side, &past.catalogs, &dropped).await?)
            .await
    }

    async fn load_in_place(&self, past: &Past<'_>, named: &BTreeSet<u32>) -> Result<()> {
        let catalogs = &past.catalogs;
        let dropped = BTreeSet::from_iter(
            named.iter().copied().filter(|id| !catalogs.present.has_table(*id)),
        );
        let contents =
            if dropped.is_empty() { Contents::default() } else { self.dump_schema(past).await? };
        let selection = selection::select(&past.side, (catalogs, &contents), dropped).await?;
        let created = past.tables(&selection.tables).await?;
        if let Some(other) = created.iter().find(|table| !past.is_lost(table)) {
            return Err(error(format!(
                "the objects need the table {}, which a later commit has dropped; restore it first, with {}",
                other.name,
                shell_option("--table", &other.name)
            )));
        }
        self.with_leader(|| self.check_changes(past, &selection)).await?;
        let present = past.tables(&(named - &selection.tables)).await?;
        // A partition that the commit has not emptied would get old rows.
        let (mut filled, unchanged): (Vec<_>, Vec<_>) =
            present.into_iter().partition(|table| past.is_lost(table));
        filled.extend(self.with_leader(|| self.truncated_with(past, named)).await?);
        let tables = [&created[..], &filled].concat();
        self.check_room(tables.iter().map(|table| table.bytes).sum()).await?;

        let mut load = self.scripts(past, (&contents, &selection), &tables).await?;
        load.filled =
            filled.iter().map(|table| catalogs.present_name(table.id).to_owned()).collect();
        load.copies = tables
            .iter()
            .map(|table| RowCopy::of(table, catalogs.present_name(table.id)))
            .collect();
        self.load(&past.side, &load).await.map_err(|why| match why.is_refusal() {
            true => error(format!(
                "{why}; nothing was changed; correct that, or restore only the rows with --into"
            )),
            false => why,
        })?;

        self.report_objects(past, (&contents, &selection), load.keys.len());
        let unchanged = unchanged.iter().map(|table| catalogs.present_name(table.id));
        self.name(
            "That commit has not emptied these parts, so restore each with a command of its own",
            unchanged,
        );
        self.name_unlogged(&tables);
        self.report_others(past, &tables).await?;
        self.report_missing(past, &selection.dependents).await
    }

    /// Fails if the load would give the old rows and objects another meaning, or other readers.
    async fn check_changes(&self, past: &Past<'_>, selection: &Selection) -> Result<()> {
        changed_since::check_names(&past.catalogs, selection)?;
        let leader = self.leader().await?;
        for id in &selection.replaced {
            changed_since::check_successor(
                (&past.side, &leader),
                past.catalogs.present_name(*id),
                &past.target,
            )
            .await?;
        }
        Ok(())
    }

    /// The tables that `TRUNCATE ... CASCADE` has emptied with the named ones, and that are still empty.
    async fn truncated_with(&self, past: &Past<'_>, named: &BTreeSet<u32>) -> Result<Vec<Table>> {
        let referring = format!(
            "oid IN (WITH RECURSIVE referring(id) AS (SELECT unnest({0}) UNION SELECT conrelid FROM pg_constraint, referring \
             WHERE contype = 'f' AND confrelid = id) TABLE referring) AND oid <> ALL ({0})",
            ids(named)
        );
        let (leader, mut empty) = (self.leader().await?, Vec::new());
        for table in rows::tables(&past.side, &referring).await? {
            let name = past.catalogs.present_name(table.id);
            if past.deleted.is_none()
                || !past.is_lost(&table)
                || !past.catalogs.present.has_table(table.id)
            {
                continue;
            }
            if !leader.holds(&format!("SELECT true FROM ONLY {name} LIMIT 1")).await? {
                empty.push(table);
            }
        }
        Ok(empty)
    }
}
