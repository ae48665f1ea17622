//! Turns the chosen objects into the statements of the load. pg_dump and pg_restore write most of them.

use howdah_migration::ENCODING;
use howdah_migration::side::{Result, error};
use howdah_pgdata::files;

use crate::contents::{Contents, PG_CLASS};
use crate::foreign_keys;
use crate::job::{Job, Server, ids};
use crate::load::Load;
use crate::names::id_list;
use crate::past::Past;
use crate::rows::{self, Table};
use crate::selection::Selection;

const DUMP: &str = "schema.dump";
/// These lines of a script would replace the settings of the load.
const OVERRIDDEN: [&str; 2] =
    ["\nSET lock_timeout = 0;\n", "\nSELECT pg_catalog.set_config('search_path', '', false);\n"];

impl Job {
    pub async fn dump_schema(&self, past: &Past<'_>) -> Result<Contents> {
        let options =
            ["--schema-only", "--format=custom", "--no-sync", "--no-subscriptions", "--file", DUMP];
        let dump = self
            .program("pg_dump", Server::Private, past.name)
            .args(options)
            .args(past.side.texts(ENCODING).await?);
        self.during("reading the schema", dump.run(|_| ())).await?;
        Ok(Contents::parse(&String::from_utf8_lossy(
            &self.read_dump(&["--list", "--verbose"]).await?,
        )))
    }

    async fn read_dump(&self, options: &[&str]) -> Result<Vec<u8>> {
        let tool = self
            .install
            .tool("pg_restore")
            .in_dir(&self.dir)
            .args(options)
            .args(["--file=output", DUMP]);
        tool.run(|_| ()).await?;
        Ok(std::fs::read(self.dir.join("output"))?)
    }

    /// The statements for these entries, in a form that the server accepts without psql.
    async fn script(&self, entries: &[u32], section: Option<&str>) -> Result<String> {
        if entries.is_empty() {
            return Ok(String::new());
        }
        let list = String::from_iter(entries.iter().map(|number| format!("{number};\n")));
        files::overwrite(&self.dir.join("list"), list.as_bytes(), 0o600).map_err(error)?;
        let options = Vec::from_iter(["--use-list=list"].into_iter().chain(section));
        let mut text = String::from_utf8(self.read_dump(&options).await?)
            .map_err(|_| error("the definitions of the objects are not valid UTF-8; restore with --to-dir, and use pg_dump"))?;
        let key = text
            .lines()
            .take(10)
            .find_map(|line| line.strip_prefix("\\restrict "))
            .map(str::to_owned);
        let commands = key
            .iter()
            .flat_map(|key| [format!("\n\\restrict {key}\n"), format!("\n\\unrestrict {key}\n")]);
        for line in commands.chain(OVERRIDDEN.map(str::to_owned)) {
            text = text.replacen(&line, "\n", 1);
        }
        Ok(text)
    }

    /// All of the load except its rows.
    pub async fn scripts(
        &self,
        past: &Past<'_>,
        (contents, selection): (&Contents, &Selection),
        tables: &[Table],
    ) -> Result<Load> {
        let (early, late) = contents.in_order(&selection.entries, &selection.replaced);
        let objects = early
            .iter()
            .filter_map(|number| contents.entries.get(number))
            .map(|entry| entry.object);
        let relations =
            Vec::from_iter(objects.filter(|object| object.0 == PG_CLASS).map(|object| object.1));
        let of_kind = |condition| {
            format!(
                "SELECT oid FROM unnest({}) WITH ORDINALITY r(oid, place) JOIN pg_class USING (oid) WHERE {condition}",
                ids(&relations)
            )
        };
        let views = format!(
            "SELECT oid::regclass FROM ({} ORDER BY place) v",
            of_kind("relkind = 'm' AND relispopulated")
        );
        // A partition uses the sequences of its ancestors.
        let users = format!(
            "SELECT pg_partition_ancestors(id)::oid FROM unnest({0}) id UNION SELECT unnest({0})",
            ids(tables.iter().map(|table| &table.id))
        );
        let sequences = format!(
            "{} UNION {}",
            rows::sequences_of(&id_list(&past.side, &users).await?),
            of_kind("relkind = 'S'")
        );
        let mut last = vec![self.script(&late, None).await?];
        // A dump has this in the statement that creates a table.
        let forced = format!(
            "SELECT format('ALTER TABLE %s FORCE ROW LEVEL SECURITY', oid::regclass) FROM pg_class WHERE relforcerowsecurity AND oid = ANY ({})",
            ids(&selection.replaced)
        );
        last.extend(past.side.texts(&forced).await?);
        last.extend(selection.parts.iter().cloned());
        last.extend(past.sequences(&sequences, &relations.iter().copied().collect()).await?);
        let keys = foreign_keys::read(&past.side, &selection.foreign_keys).await?;
        Ok(Load {
            before_rows: self.script(&early, Some("--section=pre-data")).await?,
            after_rows: self.script(&early, Some("--section=post-data")).await?,
            views: past.side.texts(&views).await?,
            last,
            keys,
            ..Load::default()
        })
    }
}
