//! Changes at the source that logical replication omits, or cannot apply.

// tier: deploy

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::wait_for;

use super::failures::complete;
use super::source::Source;
use super::{check_refusal, cluster, finish, here};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int)";
/// Each follows the comparison, and leaves the dump of the schema as it was.
const CHANGES: [(&str, &str); 4] = [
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
    check_refusal(&mut source.migrate(&cluster, "unqualified"), "function one() does not exist")?;
    let remedy = "BEGIN READ WRITE; ALTER FUNCTION is_valid SET search_path = public; COMMIT";
    source.sql("unqualified", remedy)?;
    here(&cluster, "unqualified", remedy).await?;
    wait_for("the copy", || async { printed(&mut source.migrate(&cluster, "unqualified")) })
        .await?;
    printed(&mut finish(&cluster, "unqualified"))?;
    ensure!(here(&cluster, "unqualified", "SELECT count(*) FROM orders").await? == "1");
    cluster.passed();
    Ok(())
}
