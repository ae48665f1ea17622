//! The rights that the role needs at the source. Those for the end are checked at the beginning, too.

use howdah_core::text::sql_name;

use crate::assessment::Assessment;
use crate::catalog::{RELATIONS, shown, sql_array};
use crate::claim;
use crate::job::Job;
use crate::side::{Result, Side};

/// The roles with which providers manage their servers. No application uses them.
pub(crate) const OF_PROVIDERS: &str = "('rdsadmin', 'rdsrepladmin', 'rdstopmgr', 'rdsproxyadmin', 'cloudsqladmin', 'cloudsqlagent', \
    'cloudsqlreplica', 'cloudsqlimportexport', 'cloudsqlobservability', 'alloydbadmin', 'alloydbagent', 'azuresu', 'azure_superuser')";

async fn relations_where(side: &Side, condition: &str) -> Result<Vec<String>> {
    let names =
        side.texts(&format!("SELECT name FROM {RELATIONS} WHERE {condition} ORDER BY 1")).await?;
    Ok(names.iter().map(|name| shown(name)).collect())
}

impl Job {
    pub(crate) async fn check_rights(&self, source: &Side, found: &mut Assessment) -> Result<()> {
        let (user, excluded) = (self.conninfo.get("user"), sql_array(&self.excluded.extensions));
        let owners = format!(
            "SELECT DISTINCT owner::regrole FROM (SELECT relowner FROM {RELATIONS} WHERE relkind IN ('r', 'p', 'S') AND extension IS NULL \
             UNION SELECT nspowner FROM pg_namespace n JOIN {RELATIONS} ON relnamespace = n.oid \
                 WHERE extension IS NULL AND NOT has_schema_privilege(n.oid, 'USAGE') \
             UNION SELECT lomowner FROM pg_largeobject_metadata \
             UNION SELECT datdba FROM pg_database WHERE datname = current_database()) o(owner) WHERE NOT pg_has_role(owner, 'USAGE')"
        );
        found.require_none("the role owns the database and its tables", source.texts(&owners).await?, |owners| {
            format!("{user} lacks the rights of their owners; run `GRANT {owners} TO {}` at the source, or leave them out with --exclude", sql_name(user))
        });
        let configured = format!(
            "oid IN (SELECT unnest(extconfig) FROM pg_extension WHERE extname <> ALL ({excluded}))"
        );
        let unreadable = relations_where(
            source,
            &format!("{configured} AND NOT has_table_privilege(oid, 'SELECT')"),
        )
        .await?;
        found.require_none("the role can read the data of extensions", unreadable, |tables| {
            format!("{user} cannot read {tables}; grant SELECT, or omit the extension with --exclude-extension")
        });
        let is_moved = format!("(extension IS NULL OR {configured})");
        let hidden = relations_where(
            source,
            &format!("relkind = 'r' AND {is_moved} AND row_security_active(oid)"),
        )
        .await?;
        found.require_none("the role sees all rows", hidden, |tables| {
            format!("row-level security applies to {user} in {tables}; run `ALTER ROLE {} BYPASSRLS` at the source", sql_name(user))
        });
        let revoked = "extension IS NULL AND pg_has_role(relowner, 'USAGE') AND (relkind IN ('r', 'p', 'S') \
            AND NOT has_table_privilege(oid, 'SELECT') OR relkind IN ('r', 'p') AND NOT (has_table_privilege(oid, 'TRIGGER') \
            AND has_table_privilege(oid, 'UPDATE, DELETE, TRUNCATE')))";
        found.require_none("the role can read and lock each table", relations_where(source, revoked).await?, |tables| {
            format!("privileges on {tables} were revoked from the owner; grant SELECT, UPDATE and TRIGGER to {user} at the source")
        });
        // A session that begins in a pause stays read-only if the source is opened again.
        let others = format!(
            "SELECT rolname FROM pg_roles WHERE rolcanlogin AND NOT rolsuper AND has_database_privilege(oid, current_database(), 'CONNECT') \
             AND rolname NOT IN {OF_PROVIDERS} AND NOT pg_has_role(oid, 'USAGE') AND NOT pg_has_role('pg_signal_backend', 'USAGE') ORDER BY 1"
        );
        found.require_none("the role can end the sessions of clients", source.texts(&others).await?, |roles| {
            format!("{user} cannot end those of {roles}; run `GRANT pg_signal_backend TO {}` at the source", sql_name(user))
        });
        let other = claim::owner(source).await?.filter(|id| *id != self.id);
        let unmet = other.map(|_| "it has the publication or the schema howdah_migration; cancel that migration, or see \"Clean up\" in docs/migrate.md".to_owned());
        found.check("no other migration uses the source", "", unmet);
        Ok(())
    }
}
