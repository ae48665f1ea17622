//! What has changed on the leader since the target. A dump refers to objects by their names, which may now mean others.

use std::collections::BTreeSet;

use howdah_migration::side::{Result, Side, error, some_of};
use howdah_pgdata::session::{identifier, literal};

use crate::selection::{Catalogs, Selection};

/// Ends the name of a column on the private server that the leader's table no longer has.
const DROPPED: &str = " (dropped)";
const SHAPES: &str = "SELECT attrelid, md5(string_agg(attnum || ' ' || attname, '/' ORDER BY attnum)) \
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid \
    WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped AND relkind IN ('r', 'p', 'v', 'm', 'f') GROUP BY 1";
/// What decides who can read the rows of the table `TABLE_NAME` and whether they last, and what a table can have only once.
const TRAITS: &str = "WITH t AS (SELECT * FROM pg_class WHERE oid = TABLE_NAME::regclass) \
    SELECT 'the owner ' || relowner::regrole FROM t \
    UNION SELECT 'UNLOGGED' FROM t WHERE relpersistence = 'u' \
    UNION SELECT format('%s%s for %s%s', privilege_type, ' (' || attname || ')', coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'), \
            CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) \
        FROM t, LATERAL (SELECT NULL::name, relacl UNION ALL SELECT attname, attacl FROM pg_attribute WHERE attrelid = t.oid) a(attname, acl), \
            aclexplode(acl) WHERE grantee <> relowner \
    UNION SELECT format('the policy %I (%s)', polname, concat_ws(' ', polcmd, polroles::regrole[], pg_get_expr(polqual, polrelid))) \
        FROM t JOIN pg_policy ON polrelid = t.oid WHERE polpermissive \
    UNION SELECT format('the primary key %I', conname) FROM t JOIN pg_constraint ON conrelid = t.oid WHERE contype = 'p' \
    UNION SELECT 'the sequence ' || objid::regclass FROM t JOIN pg_depend ON (refclassid, refobjid) = (1259, t.oid) \
        JOIN pg_sequence ON (classid, objid) = (1259, seqrelid) \
    UNION SELECT 'the parent ' || inhparent::regclass FROM t JOIN pg_inherits ON inhrelid = t.oid \
    UNION SELECT 'the child ' || inhrelid::regclass FROM t JOIN pg_inherits ON inhparent = t.oid";

/// Gives the columns of the relations that both servers have the names that they have on the leader.
pub(crate) async fn follow_columns(private: &Side, leader: &Side) -> Result<()> {
    let (past, present) = (private.pairs(SHAPES).await?, leader.pairs(SHAPES).await?);
    for (id, _) in
        past.iter().filter(|(id, shape)| present.get(*id).is_some_and(|now| now != *shape))
    {
        let columns = format!(
            "SELECT attnum, attname FROM pg_attribute WHERE attrelid = {id} AND attnum > 0 AND NOT attisdropped"
        );
        let names = leader.pairs(&columns).await?;
        let table: String = private.value(&format!("SELECT {id}::regclass")).await?;
        let (mut aside, mut back) = (String::new(), String::new());
        // An inherited column follows its parent, and two columns can have exchanged their names.
        for (number, old) in private.pairs(&format!("{columns} AND attinhcount = 0")).await? {
            let stem = old.trim_end_matches(DROPPED);
            let new = names
                .get(&number)
                .cloned()
                .unwrap_or(format!("{}{DROPPED}", &stem[..stem.floor_char_boundary(50)]));
            if new != old {
                aside += &format!(
                    "ALTER TABLE {table} RENAME {} TO howdah_column_{number};",
                    identifier(&old)
                );
                back += &format!(
                    "ALTER TABLE {table} RENAME howdah_column_{number} TO {};",
                    identifier(&new)
                );
            }
        }
        private.run(&(aside + &back)).await?;
    }
    Ok(())
}

/// Fails if the objects would refer to something else than they did.
pub(crate) fn check_names(catalogs: &Catalogs, selection: &Selection) -> Result<()> {
    for object in &selection.used {
        if let Some((old, new)) =
            catalogs.past.by_id.get(object).zip(catalogs.present.by_id.get(object))
            && old.name != new.name
        {
            return Err(error(format!(
                "the objects need the {old}, which is called {} now; give it its old name for the restore, or restore only the rows with --into",
                new.name
            )));
        }
    }
    Ok(())
}

/// Fails if a table that was created again has something that the dropped one had not. `target` are the options for the same moment.
pub(crate) async fn check_successor(
    (private, leader): (&Side, &Side),
    table: &str,
    target: &str,
) -> Result<()> {
    let sql = TRAITS.replace("TABLE_NAME", &literal(table));
    let old = BTreeSet::from_iter(private.texts(&sql).await?);
    let added = some_of(leader.texts(&sql).await?.into_iter().filter(|new| !old.contains(new)));
    if added.is_empty() {
        return Ok(());
    }
    Err(error(format!(
        "{table} was created again, and unlike the dropped table, it has {added}; drop it and repeat the command{target}, or restore \
         only the rows with --into"
    )))
}
