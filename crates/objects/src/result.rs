//! Tells the operator what a restore of tables has brought back, and what it has not.

use std::collections::BTreeMap;

use howdah_migration::side::{Result, some_of};

use crate::contents::{Contents, PG_CLASS};
use crate::job::{Job, count, ids};
use crate::past::Past;
use crate::rows::{self, Table};
use crate::selection::{Catalog, Dependents, Selection};

/// The kinds of objects that the result counts, as PostgreSQL names them.
const COUNTED: [&str; 7] =
    ["index", "view", "materialized view", "function", "trigger", "policy", "sequence"];

impl Job {
    pub fn report_rows(&self, objects: &[String]) {
        let tables = self.outcome.lock().tables.clone();
        let shown = some_of(
            tables.iter().map(|table| format!("{} ({})", table.name, count(table.rows, "row"))),
        );
        let with = if objects.is_empty() {
            String::new()
        } else {
            format!(", with {}", objects.join(", "))
        };
        self.say(format!(
            "Restored and compared: {}{with}.",
            if shown.is_empty() { "no rows" } else { &shown }
        ));
        if tables.iter().all(|table| table.rows == 0) {
            self.say("There were no rows at this moment. For an earlier one, add --at.".to_owned());
        }
    }

    /// `keys` is the number of foreign keys.
    pub fn report_objects(
        &self,
        past: &Past<'_>,
        (contents, selection): (&Contents, &Selection),
        keys: usize,
    ) {
        let catalog = &past.catalogs.past;
        let entries = selection.entries.iter().filter_map(|number| contents.entries.get(number));
        let mut kinds = BTreeMap::from([("foreign key", keys as u64)]);
        for object in entries
            .filter_map(|entry| catalog.by_id.get(&entry.object))
            .filter(|object| object.kind != "table")
        {
            self.outcome.lock().objects.push(object.to_string());
            let kind = COUNTED.into_iter().find(|kind| *kind == object.kind);
            *kinds.entry(kind.unwrap_or("other object")).or_default() += 1;
        }
        kinds.retain(|_, number| *number > 0);
        let mut kinds = Vec::from_iter(kinds);
        kinds.sort_by_key(|(kind, _)| *kind == "other object");
        self.report_rows(&Vec::from_iter(
            kinds.into_iter().map(|(kind, number)| count(number, kind)),
        ));

        let displaced = past
            .displaced
            .iter()
            .filter(|id| selection.dependents.objects.contains(&(PG_CLASS, **id)));
        self.name(
            "These have other names, because theirs are taken",
            displaced.map(|id| past.catalogs.present_name(*id)),
        );
    }

    /// Says nothing without any names.
    pub fn name(&self, what: &str, names: impl IntoIterator<Item: std::fmt::Display>) {
        let names = some_of(names);
        if !names.is_empty() {
            self.say(format!("{what}: {names}."));
        }
    }

    /// Names the tables that the same commit has dropped or emptied, but that nothing connects with the restored ones.
    pub async fn report_others(&self, past: &Past<'_>, restored: &[Table]) -> Result<()> {
        let Some(files) = &past.deleted else { return Ok(()) };
        let condition = format!(
            "relfilenode = ANY ({}) AND oid <> ALL ({})",
            ids(files),
            ids(restored.iter().map(|table| &table.id))
        );
        let others = rows::tables(&past.side, &condition).await?;
        let names = others.iter().map(|table| past.catalogs.present_name(table.id));
        self.name("The same commit has dropped, truncated or rewritten these tables, which are not restored", names);
        Ok(())
    }

    /// Checks the result: names what depended on the tables, and is still missing.
    pub async fn report_missing(&self, past: &Past<'_>, dependents: &Dependents) -> Result<()> {
        if dependents.objects.is_empty() && dependents.columns.is_empty() {
            return Ok(());
        }
        let find = || async {
            let leader = self.leader().await?;
            let present = Catalog::read(&leader).await?;
            let objects =
                dependents.objects.iter().filter_map(|object| past.catalogs.past.by_id.get(object));
            let mut missing = Vec::from_iter(
                objects.filter(|object| !present.names.contains(object)).map(ToString::to_string),
            );
            for (table, number, description) in &dependents.columns {
                let sql = format!(
                    "SELECT attisdropped FROM pg_attribute WHERE attrelid = {table} AND attnum = {number}"
                );
                missing.extend(leader.holds(&sql).await?.then(|| description.clone()));
            }
            Ok(missing)
        };
        let missing = self.with_leader(find).await?;
        if !missing.is_empty() {
            self.say(format!(
                "These objects went with the tables, and are still missing: {}.",
                missing.join(", ")
            ));
        }
        Ok(())
    }
}
