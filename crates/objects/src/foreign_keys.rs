//! Adds foreign keys without keeping writers waiting: as `NOT VALID` in the transaction of the restore, and checked afterwards.

use std::collections::BTreeSet;

use howdah_migration::side::{Result, Side};
use howdah_pgdata::session::literal;

use crate::job::{Job, ids};

const VIOLATION: &str = "23503";
const KEYS: &str = "SELECT conrelid::regclass, quote_ident(conname), pg_get_constraintdef(c.oid), convalidated, relkind = 'p', \
        quote_nullable(obj_description(c.oid, 'pg_constraint')) \
    FROM pg_constraint c JOIN pg_class t ON t.oid = conrelid WHERE c.oid = ANY ";
/// For each valid foreign key of the table `LEAF`, a query that finds a row which violates it, and whether it has a period.
const CHECKS: &str = "SELECT c.oid, format('SELECT true FROM ONLY %s c WHERE %s AND NOT EXISTS (SELECT FROM %s %s p WHERE %s) LIMIT 1', leaf, \
        string_agg(format('num_nulls(c.%I) = 0', own.attname), ' AND '), CASE WHEN t.relkind <> 'p' THEN 'ONLY' END, confrelid::regclass, \
        string_agg(format('p.%I OPERATOR(%s.%s) c.%I', other.attname, oprnamespace::regnamespace, oprname, own.attname), ' AND ')), \
        bool_or(to_jsonb(c)->>'conperiod' IS NOT DISTINCT FROM 'true') \
    FROM CAST(LEAF AS regclass) leaf, pg_constraint c JOIN pg_class t ON t.oid = confrelid, unnest(conkey, confkey, conpfeqop) k(own, other, operator), \
        pg_attribute own, pg_attribute other, pg_operator o \
    WHERE contype = 'f' AND convalidated AND conparentid = 0 AND (conrelid = leaf OR conrelid IN (SELECT pg_partition_ancestors(leaf))) \
        AND (own.attrelid, own.attnum, other.attrelid, other.attnum, o.oid) = (conrelid, k.own, confrelid, k.other, k.operator) \
    GROUP BY c.oid, leaf, t.relkind";

#[derive(Clone, Debug)]
pub(crate) struct ForeignKey {
    pub table: String,
    name: String,
    definition: String,
    is_valid: bool,
    /// Before version 18, only its partitions can have a key that is not valid.
    is_partitioned: bool,
    comment: String,
}

pub(crate) async fn read(side: &Side, keys: &BTreeSet<u32>) -> Result<Vec<ForeignKey>> {
    let mut all = Vec::new();
    for row in side.rows(&format!("{KEYS}({}) ORDER BY c.oid", ids(keys))).await? {
        all.push(ForeignKey {
            table: row.value(0, "a table")?,
            name: row.value(1, "a name")?,
            definition: row.value(2, "a definition")?,
            is_valid: row.flag(3, "a validity")?,
            is_partitioned: row.flag(4, "a kind")?,
            comment: row.value(5, "a comment")?,
        });
    }
    Ok(all)
}

/// The keys that the rows of these tables may violate. Howdah's sessions do not check keys while they copy.
pub(crate) async fn violated(leader: &Side, tables: &[String]) -> Result<Vec<ForeignKey>> {
    let mut keys = BTreeSet::new();
    for table in tables {
        for row in leader.rows(&CHECKS.replace("LEAF", &literal(table))).await? {
            // Several rows can cover a period together, so PostgreSQL itself must check such a key.
            if row.flag(2, "a period")? || leader.holds(row.text(1, "a query")?).await? {
                keys.insert(row.value(0, "an id")?);
            }
        }
    }
    read(leader, &keys).await
}

impl ForeignKey {
    pub fn removal(&self) -> String {
        format!("ALTER TABLE {} DROP CONSTRAINT {}", self.table, self.name)
    }

    /// The statement for the transaction of the restore.
    pub fn addition(&self) -> String {
        if !self.is_valid {
            return self.whole("");
        }
        if !self.is_partitioned {
            return self.whole("NOT VALID");
        }
        let action =
            literal(&format!(" ADD CONSTRAINT {} {} NOT VALID", self.name, self.definition));
        let block = format!(
            "DECLARE leaf text; BEGIN FOR leaf IN {} LOOP EXECUTE 'ALTER TABLE ' || leaf || {action}; END LOOP; END",
            self.leaves()
        );
        format!("DO {}", literal(&block))
    }

    fn whole(&self, option: &str) -> String {
        let Self { table, name, definition, comment, .. } = self;
        format!(
            "ALTER TABLE {table} ADD CONSTRAINT {name} {definition} {option}; COMMENT ON CONSTRAINT {name} ON {table} IS {comment}"
        )
    }

    fn leaves(&self) -> String {
        format!("SELECT relid::text FROM pg_partition_tree({}) WHERE isleaf", literal(&self.table))
    }
}

impl Job {
    /// Checks the rows after the commit. It can be repeated.
    pub async fn validate(&self, leader: &Side, key: &ForeignKey) -> Result<()> {
        let ForeignKey { table, name, .. } = key;
        if !key.is_valid {
            return Ok(());
        }
        let tables = if key.is_partitioned {
            leader.texts(&key.leaves()).await?
        } else {
            vec![table.clone()]
        };
        let mut is_valid = true;
        for table in tables {
            let statement = format!("ALTER TABLE {table} VALIDATE CONSTRAINT {name}");
            match self
                .during(&format!("checking the foreign key {name}"), leader.run(&statement))
                .await
            {
                Err(why) if why.has_code(VIOLATION) => {
                    is_valid = false;
                    self.outcome.lock().not_valid.push(format!("{name} on {table}"));
                    self.say(format!(
                        "Rows of {table} violate the foreign key {name}, so it is NOT VALID, and checks only new rows. \
                         Correct them, and run: {statement};"
                    ));
                }
                result => result?,
            }
        }
        let exists = format!(
            "SELECT true FROM pg_constraint WHERE conrelid = {}::regclass AND quote_ident(conname) = {}",
            literal(table),
            literal(name)
        );
        if key.is_partitioned && !is_valid {
            self.say(format!(
                "Only the partitions of {table} have this key. For new partitions, then run: {};",
                key.whole("")
            ));
        } else if key.is_partitioned && !leader.holds(&exists).await? {
            // This adopts the keys of the partitions, without reading rows.
            leader.run("BEGIN").await?;
            self.run_when_unlocked(leader, &key.whole("")).await?;
            leader.run("COMMIT").await?;
        }
        Ok(())
    }
}
