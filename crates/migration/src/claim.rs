//! Which migration owns the objects at the source, and which of its steps has acted last (rule M3).
//!
//! Both are in the comments of these objects. A table would reach the source's own subscribers, and its dumps.

use howdah_pgdata::session::literal;

use crate::job::Job;
use crate::side::{Result, Side};

/// The publication exists until the end, and the schema from the pause on.
const HOLDERS: &str = r"(SELECT 'SCHEMA', obj_description(oid, 'pg_namespace') FROM pg_namespace WHERE nspname = 'howdah_migration'
    UNION ALL SELECT 'PUBLICATION', obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = 'howdah_migration'
    ) holders(kind, comment), regexp_match(comment, '\(migration (\d+), step (\d+)\)$') numbers";
/// Keeps other such transactions waiting. It also lets this one pass the fence, because an event trigger may log its DDL.
pub(crate) const TAKE_TURN: &str = "PERFORM pg_advisory_xact_lock(1752135524, 1634233705), \
    set_config('howdah_migration.passes', 'on', true)";
pub(crate) const HAS_SCHEMA: &str =
    "EXISTS (SELECT FROM pg_namespace WHERE nspname = 'howdah_migration')";

/// The id of the migration that has objects at the source; 0 if they do not say so.
pub(crate) async fn owner(source: &Side) -> Result<Option<u32>> {
    let sql = format!("SELECT coalesce(max(numbers[1]), '0') FROM {HOLDERS} HAVING count(*) > 0");
    Ok(source.texts(&sql).await?.pop().map(|id| id.parse().unwrap_or(0)))
}

impl Job {
    fn comment(&self, step: u32) -> String {
        literal(&format!(
            "`howdah migrate` moves this database into the cluster {} (migration {}, step {step})",
            self.node.config.scope, self.id
        ))
    }

    /// The statements that create the publication, without tables.
    pub(crate) fn first_claim(&self, step: u32) -> String {
        format!("CREATE PUBLICATION howdah_migration; {}", self.name_publication(step))
    }

    pub(crate) fn name_publication(&self, step: u32) -> String {
        format!("COMMENT ON PUBLICATION howdah_migration IS {}", self.comment(step))
    }

    /// The first statement of each transaction that changes something at the source.
    pub(crate) fn claim(&self, step: u32) -> String {
        let (id, comment) = (self.id, self.comment(step));
        let body = format!(
            "DECLARE holder text; BEGIN {TAKE_TURN};
            IF (SELECT bool_and(numbers[1]::bigint = {id} AND numbers[2]::bigint <= {step}) FROM {HOLDERS}) IS NOT TRUE THEN
                RAISE 'a later step of the migration has taken over, or the publication howdah_migration was dropped';
            END IF;
            FOR holder IN SELECT kind FROM {HOLDERS} LOOP
                EXECUTE format('COMMENT ON %s howdah_migration IS %L', holder, {comment});
            END LOOP; END"
        );
        format!("DO {}", literal(&body))
    }
}
