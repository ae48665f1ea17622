//! Changes at the source that logical replication omits, or cannot apply.

// tier: deploy

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;

use super::failures::complete;
use super::source::Source;
use super::{check_refusal, cluster, finish, here};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int)";
/// Each follows the comparison, and leaves the dump of the schema as it was.
const CHANGES: [(&str, &str); 5] = [
    (
        "swapped",
        "ALTER TABLE t RENAME n TO m; ALTER TABLE t RENAME id TO n; ALTER TABLE t RENAME m TO id; INSERT INTO t VALUES (8, 9); \
         COMMIT; ALTER TABLE t RENAME n TO m; ALTER TABLE t RENAME id TO n; ALTER TABLE t RENAME m TO id",
    ),
    ("rewritten", "ALTER TABLE t ALTER n TYPE int USING n * 100"),
    (
        "truncated",
        "TRUNCATE t CASCADE; INSERT INTO t VALUES (2, 2); INSERT INTO keyless VALUES (2)",
    ),
    (
        "replaced",
        "DROP TABLE t CASCADE; @; INSERT INTO t VALUES (1, 7), (3, 3); ALTER TABLE keyless ADD FOREIGN KEY (id) REFERENCES t",
    ),
    (
        "new_column",
        "ALTER TABLE t DROP n; ALTER TABLE t ADD n int DEFAULT 5; ALTER TABLE t ALTER n DROP DEFAULT",
    ),
];
const LOGGED_DDL: &str = "CREATE TABLE ddl (tag text); CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER AS \
    'BEGIN INSERT INTO public.ddl VALUES (tg_tag); END'; ALTER TABLE ddl OWNER TO admin; \
    CREATE EVENT TRIGGER log_ddl ON ddl_command_end EXECUTE FUNCTION log_ddl(); ALTER EVENT TRIGGER log_ddl ENABLE ALWAYS";
const UNQUALIFIED: &str = "CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'; \
    CREATE FUNCTION is_valid(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN $1 >= one(); END'; \
    ALTER TABLE orders ADD CHECK (is_valid(n)); INSERT INTO orders (n) VALUES (1)";
/// The last row violates the constraint, after the worker has lasted for a while.
const FAILS_LATE: &str = "CREATE FUNCTION is_valid(text) RETURNS bool LANGUAGE sql AS 'SELECT true'; \
    CREATE TABLE mails (id int PRIMARY KEY, address text CHECK (is_valid(address)), body text); \
    INSERT INTO mails SELECT g, g || '@', repeat('x', 200) FROM generate_series(1, 20000) g; INSERT INTO mails VALUES (0, 'none'); \
    CREATE OR REPLACE FUNCTION is_valid(text) RETURNS bool LANGUAGE plpgsql AS \
    $$BEGIN IF $1 = 'none' THEN PERFORM pg_sleep(5); END IF; RETURN $1 LIKE '%@'; END$$";

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_changes_without_replication_is_copied_again() -> Result<()> {
    let cluster = cluster("migrate-changes", 1).await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    for (database, change) in CHANGES {
        println!("a table is {database}");
        let rows = "CREATE TABLE keyless (id int REFERENCES t); INSERT INTO t VALUES (1, 1); INSERT INTO keyless VALUES (1)";
        source.create(database, &format!("{TABLE}; {rows}"))?;
        printed(&mut source.migrate(&cluster, database))?;
        source.sql(database, &change.replace('@', TABLE))?;
        complete(&cluster, database).await?;
        source.check_moved(&cluster, database).await?;
    }

    source.create("logged", "SELECT")?;
    source.as_superuser("logged", LOGGED_DDL)?;
    check_refusal(&mut source.migrate(&cluster, "logged"), "the event trigger log_ddl")?;
    source.as_superuser("logged", "ALTER EVENT TRIGGER log_ddl ENABLE")?;
    printed(&mut source.migrate(&cluster, "logged"))?;
    printed(&mut finish(&cluster, "logged"))?;
    source.check_no_slot()?;

    source.create("unqualified", UNQUALIFIED)?;
    printed(&mut source.migrate(&cluster, "unqualified"))?;
    printed(&mut finish(&cluster, "unqualified"))?;
    ensure!(here(&cluster, "unqualified", "SELECT count(*) FROM orders").await? == "1");
    source.check_moved(&cluster, "unqualified").await?;

    source.create("failing", FAILS_LATE)?;
    check_refusal(&mut source.migrate(&cluster, "failing"), "mails_address_check")?;
    ensure!(here(&cluster, "failing", "SELECT pg_relation_size('mails')").await? == "0");
    source.sql("failing", "DELETE FROM mails WHERE id = 0")?;
    printed(&mut source.migrate(&cluster, "failing"))?;
    printed(&mut finish(&cluster, "failing"))?;
    source.check_moved(&cluster, "failing").await?;
    cluster.passed();
    Ok(())
}
