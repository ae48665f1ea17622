//! What only the pause can copy: tables without a key, sequences, large objects and the data of extensions.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use howdah_pgdata::session::literal;
use howdah_pgdata::tool::Tool;

use crate::catalog::{self, Table, shown, sql_array};
use crate::digest;
use crate::fence::TABLES_IN_TRANSACTION;
use crate::job::Job;
use crate::side::{Result, Side, error};
use crate::subscription::empty;

pub(crate) struct Rest {
    pub tables: Vec<Table>,
    /// The tables of extensions, each with the condition for the user's rows.
    pub of_extensions: Vec<(String, String)>,
    pub sequences: Vec<String>,
    pub large_objects: u64,
}

impl Rest {
    pub async fn of(
        job: &Job,
        source: &Side,
        is_replicated: impl Fn(&Table) -> bool,
    ) -> Result<Self> {
        let mut tables = catalog::tables(source).await?;
        tables.retain(|table| !table.is_partitioned && !is_replicated(table));
        Ok(Self {
            tables,
            of_extensions: catalog::of_extensions(source, 'r', &job.excluded.extensions).await?,
            sequences: catalog::sequences(source, &job.excluded.extensions).await?,
            large_objects: source.value("SELECT count(*) FROM pg_largeobject_metadata").await?,
        })
    }

    pub fn table_names(&self) -> Vec<String> {
        let own = self.tables.iter().map(|table| table.name.clone());
        own.chain(self.of_extensions.iter().map(|(name, _)| name.clone())).collect()
    }

    /// Removes what a rehearsal or an earlier pause has copied.
    pub async fn remove(&self, target: &Side) -> Result<()> {
        empty(target, &Vec::from_iter(self.tables.iter().map(|table| table.name.clone()))).await?;
        for (table, condition) in &self.of_extensions {
            target.run(&format!("DELETE FROM ONLY {table} {condition}")).await?;
        }
        let unlink = "SELECT count(lo_unlink(oid)) > 0 FROM (SELECT oid FROM pg_largeobject_metadata LIMIT 1000) m";
        while target.holds(unlink).await? {}
        Ok(())
    }

    /// The name of each part, and the query for its sum. The versions can print the rows of an extension or of a `late` table
    /// differently, so those are counted.
    fn sums(&self, late: &[String]) -> (Vec<String>, Vec<String>) {
        let count =
            |name: &str, condition: &str| format!("SELECT count(*) FROM ONLY {name} {condition}");
        let mut parts = vec![("the large objects".to_owned(), digest::OF_LARGE_OBJECTS.to_owned())];
        for table in &self.tables {
            let is_late = late.contains(&table.name);
            let query = if is_late { count(&table.name, "") } else { digest::of_table(table) };
            parts.push((shown(&table.name), query));
        }
        for (name, condition) in &self.of_extensions {
            parts.push((shown(name), count(name, condition)));
        }
        for name in &self.sequences {
            parts.push((
                shown(name),
                format!("SELECT last_value * 2::numeric + is_called::int FROM {name}"),
            ));
        }
        parts.into_iter().unzip()
    }
}

async fn copy_sequences(source: &Side, target: &Side, names: &[String]) -> Result<()> {
    for names in names.chunks(TABLES_IN_TRANSACTION) {
        let read = |name: &String| {
            format!(
                "SELECT format('SELECT setval(%L, %s, %L)', {}, last_value, is_called) FROM {name}",
                literal(name)
            )
        };
        let statements =
            source.texts(&Vec::from_iter(names.iter().map(read)).join(" UNION ALL ")).await?;
        target.run(&statements.join("; ")).await?;
    }
    Ok(())
}

impl Job {
    pub(crate) async fn rest(&self, source: &Side, target: &Side) -> Result<Rest> {
        let replicated = self.replicated(target).await?;
        Rest::of(self, source, |table| replicated.contains_key(&table.name)).await
    }

    /// The rows keep the encoding of the database, and pg_dump reads the names in it, too. One transaction would need a lock for
    /// each table and each large object.
    pub(crate) async fn copy_tables(
        &self,
        source: &Side,
        tables: &[String],
        options: &[String],
        prioritize: fn(Tool) -> Tool,
    ) -> Result<()> {
        let encoding: String = source.value("SELECT getdatabaseencoding()").await?;
        let patterns = format!(
            "SELECT translate(encode(convert_to('--table=' || name, getdatabaseencoding()), 'base64'), E'\\n', '') \
             FROM unnest({}) name",
            sql_array(tables)
        );
        let mut dump = self.dump_at_source().arg(format!("--encoding={encoding}")).args(options);
        for pattern in source.texts(&patterns).await? {
            dump = dump.arg(OsString::from_vec(BASE64_STANDARD.decode(pattern).map_err(error)?));
        }
        // Without any table, pg_dump would copy all.
        let selection = if tables.is_empty() { "--exclude-schema=*" } else { "--strict-names" };
        let dump = dump.args([selection, "--data-only", "--format=custom", "--compress=0"]);
        let dump = dump.args(["--lock-wait-timeout=3000", "--no-security-labels"]);
        let restore = self.program_here("pg_restore").arg("--exit-on-error");
        Ok(prioritize(dump).pipe_to(prioritize(restore)).await?)
    }

    /// Copies all of it, and returns the parts that differ afterwards. While the source is open, some may.
    pub(crate) async fn copy_rest(
        &self,
        source: &Side,
        target: &Side,
        rest: &Rest,
    ) -> Result<Vec<String>> {
        let tables = rest.table_names();
        if !tables.is_empty()
            || source.holds("SELECT true FROM pg_largeobject_metadata LIMIT 1").await?
        {
            // With a low priority, the pause would last for minutes on a busy machine.
            self.copy_tables(source, &tables, &["--blobs".to_owned()], Tool::urgent).await?;
        }
        copy_sequences(source, target, &rest.sequences).await?;
        let (names, queries) =
            rest.sums(&target.texts("TABLE howdah_migration.late_tables").await?);
        let (there, here) =
            tokio::try_join!(digest::sums(source, &queries), digest::sums(target, &queries))?;
        let parts = names.into_iter().zip(there.into_iter().zip(here));
        Ok(parts.filter(|(_, (there, here))| there != here).map(|(name, _)| name).collect())
    }
}
