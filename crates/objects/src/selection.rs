//! Chooses the objects that come back with some tables: all that `DROP ... CASCADE` removes, and all that these need. The private server
//! has the same ids as the leader, but an object that was created again has only the same name.

use std::collections::{BTreeMap, BTreeSet};

use howdah_migration::side::{Result, Side};

use crate::contents::{Contents, ObjectId, PG_CLASS};
use crate::job::ids;

const PG_CONSTRAINT: u32 = 2606;

/// The user's objects, without those whose names PostgreSQL chooses again. An index or a sequence is only the same if its table is.
const OBJECTS: &str = "SELECT classid, objid, o.type, o.identity, \
        (SELECT min(refobjid::regclass::text) FROM pg_depend p WHERE o.type = 'sequence' AND (p.classid, p.objid) = (d.classid, d.objid) \
            AND refclassid = 1259), (SELECT indrelid::regclass FROM pg_index WHERE classid = 1259 AND indexrelid = objid) \
    FROM (SELECT classid, objid FROM pg_depend UNION SELECT refclassid, refobjid FROM pg_depend \
          UNION SELECT tableoid, oid FROM pg_namespace UNION SELECT tableoid, oid FROM pg_publication \
          EXCEPT SELECT tableoid, oid FROM pg_trigger WHERE tgisinternal \
          EXCEPT SELECT tableoid, oid FROM pg_constraint WHERE conparentid <> 0 AND contype = 'f') d, \
        pg_identify_object(classid, objid, 0) o \
    WHERE objid >= 16384 AND o.identity IS NOT NULL AND coalesce(o.schema, '') !~ '^pg_(toast|temp)'";

/// Follows the dependencies as `DROP ... CASCADE` does, but not beyond a column. A default and a check are parts of their table in a dump,
/// so each has its table and its statement.
const DEPENDENTS: &str = "WITH RECURSIVE gone(class, id, part) AS (SELECT 1259::oid, unnest(ROOTS), 0 \
        UNION SELECT next.* FROM gone, LATERAL (SELECT classid, objid, objsubid FROM pg_depend WHERE (refclassid, refobjid) = (class, id) \
            UNION ALL SELECT refclassid, refobjid, refobjsubid FROM pg_depend WHERE (classid, objid) = (class, id) AND deptype = 'i') next \
        WHERE part = 0) \
    SELECT class, id, part, pg_describe_object(class, id, part), owner, statement FROM gone LEFT JOIN ( \
        SELECT d.tableoid, d.oid, adrelid, format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s', adrelid::regclass, attname, pg_get_expr(adbin, adrelid)) \
        FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = '' AND d.oid IN (SELECT id FROM gone) \
        UNION ALL SELECT tableoid, oid, conrelid, format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid)) \
        FROM pg_constraint WHERE contype = 'c' AND conislocal AND conrelid <> 0 AND oid IN (SELECT id FROM gone) \
    ) parts(class, id, owner, statement) USING (class, id)";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub kind: String,
    pub name: String,
    /// Of an index or a sequence.
    pub table: Option<String>,
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

/// The objects of a database.
pub(crate) struct Catalog {
    pub by_id: BTreeMap<ObjectId, Identity>,
    pub names: BTreeSet<Identity>,
}

impl Catalog {
    pub async fn read(side: &Side) -> Result<Self> {
        let mut by_id = BTreeMap::new();
        for row in side.rows(OBJECTS).await? {
            let identity = Identity {
                kind: row.value(2, "a kind")?,
                name: row.value(3, "a name")?,
                table: row.maybe(4, "a table")?.or(row.maybe(5, "a table")?),
            };
            by_id.insert((row.value(0, "a catalog")?, row.value(1, "an id")?), identity);
        }
        Ok(Self { names: by_id.values().cloned().collect(), by_id })
    }

    pub fn has_table(&self, id: u32) -> bool {
        self.by_id.contains_key(&(PG_CLASS, id))
    }
}

/// The objects at the target, and now.
pub(crate) struct Catalogs {
    pub past: Catalog,
    pub present: Catalog,
}

impl Catalogs {
    pub fn is_missing(&self, object: ObjectId) -> bool {
        let is_gone = |identity| {
            !self.present.by_id.contains_key(&object) && !self.present.names.contains(identity)
        };
        self.past.by_id.get(&object).is_some_and(is_gone)
    }

    /// The missing indexes and sequences whose names other relations have taken.
    pub fn displaced(&self) -> Vec<(u32, &Identity)> {
        let relations = self.present.by_id.range((PG_CLASS, 0)..=(PG_CLASS, u32::MAX));
        let taken = BTreeSet::from_iter(relations.map(|(_, identity)| &identity.name));
        let past = self.past.by_id.iter().filter(|(object, identity)| {
            identity.table.is_some() && taken.contains(&identity.name) && self.is_missing(**object)
        });
        past.map(|(object, identity)| (object.1, identity)).collect()
    }

    /// The name that a relation of the private server has on the leader, or will have.
    pub fn present_name(&self, id: u32) -> &str {
        let identity = [&self.present, &self.past]
            .into_iter()
            .find_map(|catalog| catalog.by_id.get(&(PG_CLASS, id)));
        identity.map_or("", |identity| &identity.name)
    }
}

/// What depends on some tables, and is missing.
#[derive(Default)]
pub(crate) struct Dependents {
    pub objects: BTreeSet<ObjectId>,
    /// The statements for the defaults and checks of tables that have remained.
    parts: BTreeMap<ObjectId, String>,
    /// The columns of such tables that had the type of a dropped one: the table, the number, and the description.
    pub columns: Vec<(u32, i32, String)>,
}

impl Dependents {
    pub async fn of(private: &Side, catalogs: &Catalogs, tables: &BTreeSet<u32>) -> Result<Self> {
        let mut found = Self::default();
        for row in private.rows(&DEPENDENTS.replace("ROOTS", &ids(tables))).await? {
            let object = (row.value(0, "a catalog")?, row.value(1, "an id")?);
            let part = row.value(2, "a column")?;
            if part != 0 && catalogs.present.has_table(object.1) {
                found.columns.push((object.1, part, row.value(3, "a description")?));
            } else if part == 0 && catalogs.is_missing(object) {
                found.objects.insert(object);
                if row.maybe(4, "a table")?.is_some_and(|table| catalogs.present.has_table(table)) {
                    found.parts.insert(object, row.value(5, "a statement")?);
                }
            }
        }
        Ok(found)
    }
}

pub(crate) struct Selection {
    pub dependents: Dependents,
    /// The entries of the dump, without foreign keys.
    pub entries: BTreeSet<u32>,
    /// The tables that are created.
    pub tables: BTreeSet<u32>,
    pub foreign_keys: BTreeSet<u32>,
    /// The tables that someone has created again.
    pub replaced: BTreeSet<u32>,
    /// What the objects refer to.
    pub used: BTreeSet<ObjectId>,
    /// The statements for what has no entry.
    pub parts: Vec<String>,
}

/// `dropped` are tables that the leader no longer has. A table that the objects need comes with all that depends on it, too.
pub(crate) async fn select(
    private: &Side,
    (catalogs, contents): (&Catalogs, &Contents),
    mut dropped: BTreeSet<u32>,
) -> Result<Selection> {
    loop {
        let dependents = Dependents::of(private, catalogs, &dropped).await?;
        let mut entries =
            contents.with_prerequisites(&dependents.objects, |object| catalogs.is_missing(object));
        let chosen = || entries.iter().filter_map(|number| contents.entries.get(number));
        let tables = BTreeSet::from_iter(
            chosen().filter(|entry| entry.is_table()).map(|entry| entry.object.1),
        );
        if !tables.is_subset(&dropped) {
            dropped.extend(tables);
            continue;
        }
        let mut parts = dependents.parts.clone();
        chosen().for_each(|entry| drop(parts.remove(&entry.object)));
        let constraints =
            chosen().filter(|entry| entry.object.0 == PG_CONSTRAINT).map(|entry| &entry.object.1);
        let sql = format!(
            "SELECT oid FROM pg_constraint WHERE contype = 'f' AND oid = ANY ({})",
            ids(constraints)
        );
        let foreign_keys = crate::names::id_list(private, &sql).await?;
        let needed = chosen()
            .flat_map(|entry| &entry.needs)
            .filter_map(|number| contents.entries.get(number));
        let used = needed.map(|entry| entry.object).collect();
        let is_key = |number: &u32| {
            contents.entries.get(number).is_some_and(|entry| {
                entry.object.0 == PG_CONSTRAINT && foreign_keys.contains(&entry.object.1)
            })
        };
        entries.retain(|number| !is_key(number));
        return Ok(Selection {
            dependents,
            entries,
            replaced: &dropped - &tables,
            used,
            tables,
            foreign_keys,
            parts: parts.into_values().collect(),
        });
    }
}
