//! Converts a migration that version 0.6.0 has begun. It had two tables at the source, and fewer here.

use crate::job::Job;
use crate::script::Objects;
use crate::side::{Result, Side};
use crate::{facts, fence, schema};

const STATE: &str = "SELECT step, format('SELECT howdah_migration.record(%L, %L, %L, %L, %L)', \
    id, is_closed, nullif(was_read_only, false), closed_at, reopened_at) FROM howdah_migration.state WHERE id =";

impl Job {
    /// The hashes of 0.6.0 omit each line that looks like a comment. That of an object which has changed stays different.
    async fn convert_hashes(&self, source: &Side, target: &Side) -> Result<()> {
        let (script, mut earlier) = (self.dump_source(source).await?, Objects::new());
        let is_statement = |line: &&str| {
            !line.is_empty() && !line.starts_with("--") && !line.starts_with("\\unrestrict")
        };
        for (name, lines) in script.lines_of_objects() {
            for line in lines
                .iter()
                .flat_map(|line| line.split('\r'))
                .map(str::trim_end)
                .filter(is_statement)
            {
                let hash = earlier.entry(name.clone()).or_default();
                *hash = howdah_pki::token::hash(&format!("{hash}{line}"));
            }
        }
        let mut accepted = schema::accepted(target).await?;
        for (name, hash) in &mut accepted {
            if let Some(present) =
                script.objects.get(name).filter(|_| earlier.get(name) == Some(hash))
            {
                hash.clone_from(present);
            }
        }
        schema::accept(target, &accepted).await
    }

    pub(crate) async fn convert_earlier(&self) -> Result<()> {
        if let Some(target) = self.existing_target().await?
            && target.holds("to_regclass('howdah_migration.marks') IS NOT NULL").await?
        {
            target.run(facts::TABLES).await?;
        }
        let source = self.source().await?;
        let has_table = "SELECT true FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
            WHERE (nspname, relname) = ('howdah_migration', 'marks')";
        if !source.holds(has_table).await? {
            return Ok(());
        }
        let Some(state) = source.rows(&format!("{STATE} {}", self.id)).await?.pop() else {
            return Ok(());
        };
        let (step, record) = (state.value(0, "a step")?, state.text(1, "a statement")?);
        if let Some(target) = self.existing_target().await?
            && target.holds("to_regclass('howdah_migration.objects') IS NOT NULL").await?
        {
            self.convert_hashes(&source, &target).await?;
        }
        let is_published = "SELECT true FROM pg_publication WHERE pubname = 'howdah_migration'";
        let publication = match source.holds(is_published).await? {
            true => self.name_publication(step),
            false => self.first_claim(step),
        };
        let sql = format!(
            "SET LOCAL howdah_migration.passes = on; {publication}; {}; DROP TABLE howdah_migration.marks, howdah_migration.state; \
             DROP FUNCTION howdah_migration.claim; {}; {record}",
            self.claim(step),
            fence::functions()
        );
        source.run_when_unlocked(&sql).await
    }
}
