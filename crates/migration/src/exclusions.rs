//! The objects that the operator leaves out.

use std::collections::BTreeSet;

use howdah_core::cluster::migration::Migration;

use crate::catalog::sql_array;
use crate::side::{Result, Side};

const CANDIDATES: &str = "SELECT oid, 'schema', '', nspname FROM pg_namespace \
    UNION ALL SELECT c.oid, CASE relkind WHEN 'S' THEN 'sequence' WHEN 'm' THEN 'materialized view' WHEN 'v' THEN 'view' \
        WHEN 'f' THEN 'foreign table' ELSE 'table' END, nspname, relname \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'S', 'm', 'v', 'f') AND c.oid >= 16384";
/// A table takes its partitions and the sequences of its columns along.
const WITH_PARTS: &str = "tables AS (TABLE named UNION SELECT relid::oid FROM named, pg_partition_tree(id)) \
    SELECT ARRAY(TABLE tables UNION SELECT objid FROM pg_depend JOIN pg_class c ON c.oid = objid AND relkind = 'S' \
        WHERE classid = c.tableoid AND refclassid = c.tableoid AND deptype IN ('a', 'i') AND refobjid IN (TABLE tables))::text";
/// The arrays of object ids that [`Exclusions::hide_in`] has left in a session.
pub(crate) const HIDDEN_SCHEMAS: &str = "current_setting('howdah_migration.schemas')::oid[]";
pub(crate) const HIDDEN_RELATIONS: &str = "current_setting('howdah_migration.relations')::oid[]";

/// The name of an object, as pg_dump divides it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectName {
    /// In lower case.
    pub kind: String,
    /// Empty for an object outside of schemas.
    pub schema: String,
    pub name: String,
}

/// It is stored, so it must never change.
impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, schema, name } = self;
        match schema.as_str() {
            "" | "public" => write!(f, "{kind} {name}"),
            _ => write!(f, "{kind} {name} in {schema}"),
        }
    }
}

impl ObjectName {
    pub fn is_named_by(&self, text: &str) -> bool {
        let Self { schema, name, .. } = self;
        text == self.to_string()
            || text == format!("{schema}.{name}")
            || text == name && ["", "public"].contains(&schema.as_str())
    }

    /// Privileges and comments are entries of their own.
    pub fn is_attachment(&self) -> bool {
        ["acl", "default acl", "comment"].contains(&self.kind.as_str())
    }
}

#[derive(Clone, Debug, Default)]
pub struct Exclusions {
    pub extensions: BTreeSet<String>,
    pub objects: BTreeSet<String>,
}

impl Exclusions {
    pub fn of(migration: &Migration) -> Self {
        Self {
            extensions: migration.excluded_extensions.clone(),
            objects: migration.excluded_objects.clone(),
        }
    }

    pub(crate) fn contains(&self, object: &ObjectName) -> bool {
        object.kind == "extension" && self.extensions.contains(&object.name)
            || self.objects.iter().any(|text| object.is_named_by(text))
    }

    /// The schemas and relations that are named, with their object ids.
    pub(crate) async fn named_in(&self, side: &Side) -> Result<Vec<(ObjectName, String)>> {
        let mut named = Vec::new();
        if self.objects.is_empty() {
            return Ok(named);
        }
        for row in side.rows(CANDIDATES).await? {
            let text = |column| row.value::<String>(column, "an object");
            let object = ObjectName { kind: text(1)?, schema: text(2)?, name: text(3)? };
            if self.contains(&object) {
                named.push((object, text(0)?));
            }
        }
        Ok(named)
    }

    /// Keeps them out of [`crate::catalog::RELATIONS`] in this session.
    pub(crate) async fn hide_in(&self, side: Side) -> Result<Side> {
        let named = self.named_in(&side).await?;
        let (schemas, relations): (Vec<_>, Vec<_>) =
            named.iter().partition(|(object, _)| object.kind == "schema");
        let ids = |objects: Vec<&(ObjectName, String)>| sql_array(objects.iter().map(|(_, id)| id));
        side.run(&format!(
            "SELECT set_config('howdah_migration.schemas', {}::text, false), set_config('howdah_migration.relations', \
             (WITH named(id) AS (SELECT unnest({}::oid[])), {WITH_PARTS}), false)",
            ids(schemas),
            ids(relations)
        ))
        .await?;
        Ok(side)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_schema_means_public() {
        let table = |schema: &str| ObjectName {
            kind: "table".into(),
            schema: schema.into(),
            name: "logs".into(),
        };
        for text in ["logs", "public.logs", "table logs"] {
            assert!(table("public").is_named_by(text) && !table("old").is_named_by(text), "{text}");
        }
        for text in ["old.logs", "table logs in old"] {
            assert!(table("old").is_named_by(text) && !table("public").is_named_by(text), "{text}");
        }
    }
}
