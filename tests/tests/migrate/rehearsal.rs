//! The dry run finds what cannot move, and `--finish` delivers what the source's users see.

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;

use super::source::Source;
use super::{check_refusal, cluster, finish, here};

/// Neither index can be created without a `search_path`.
const UNMOVABLE: &str = "CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'; \
    CREATE FUNCTION next(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + one()'; \
    CREATE INDEX first ON orders (next(n)); CREATE INDEX second ON orders (next(-n)); COMMENT ON INDEX first IS 'x'";
const OF_PROVIDER: &str = "CREATE SCHEMA provider AUTHORIZATION rdsadmin; CREATE TABLE provider.secret (); \
    GRANT SELECT ON pg_buffercache TO tester; ALTER DATABASE shop SET timezone = 'America/Los_Angeles'; \
    ALTER DATABASE shop SET client_encoding = 'WIN1252'; ALTER ROLE tester SET work_mem = '9MB'; \
    CREATE ROLE hr; CREATE ROLE azure_intern LOGIN IN ROLE hr";
/// The first view reads the second one through a function.
const VIEWS: &str = r#"CREATE TABLE U&"eintr\00E4ge" AS SELECT timestamptz '2026-03-31 20:00' AS at;
    CREATE TABLE unique_rows (id int NOT NULL UNIQUE);
    CREATE TABLE slow (n int CHECK (pg_sleep(n)::text = '')); INSERT INTO slow VALUES (1);
    ALTER TABLE unique_rows ADD CONSTRAINT dropped CHECK (id > 0) NOT VALID;
    CREATE FUNCTION day(timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1::date; END';
    CREATE TABLE events (id int PRIMARY KEY, at timestamptz, day date GENERATED ALWAYS AS (day(at)) STORED);
    CREATE INDEX ON events (day(at));
    INSERT INTO events SELECT g, '2026-03-31 20:00' FROM generate_series(1, 100000) g;
    CREATE FUNCTION last_day() RETURNS date LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT day FROM public.days); END';
    CREATE MATERIALIZED VIEW latest AS SELECT last_day() WITH NO DATA;
    CREATE MATERIALIZED VIEW days AS SELECT at::date AS day FROM U&"eintr\00E4ge"; REFRESH MATERIALIZED VIEW latest"#;

// tier: deploy
#[tokio::test(flavor = "multi_thread")]
async fn all_errors_are_listed_and_the_rest_arrives_as_its_users_see_it() -> Result<()> {
    let cluster = cluster("migrate-rehearsal", 1).await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    source.create("shop", UNMOVABLE)?;
    source.as_superuser("shop", OF_PROVIDER)?;
    source.sql("shop", VIEWS)?;
    let migrate = |excluded: &[&str]| {
        let mut command = source.migrate(&cluster, "shop");
        command.args(excluded.iter().flat_map(|name| ["--exclude", name]));
        command
    };
    check_refusal(&mut migrate(&[]), "--exclude")?;
    for error in ["--exclude 'index first'", "--exclude 'index second'"] {
        check_refusal(&mut migrate(&["provider"]), error)?;
    }
    check_refusal(&mut migrate(&["provider", "first", "second", "third"]), "does not have third")?;
    let traces = "SELECT rolname FROM pg_roles WHERE rolname = 'hr' UNION SELECT datname FROM pg_database WHERE datname = 'shop'";
    ensure!(here(&cluster, "postgres", traces).await?.is_empty());
    let output = printed(&mut migrate(&["provider", "index first", "public.second"]))?;
    ensure!(
        output.contains(
            "ALTER TABLE public.unique_rows REPLICA IDENTITY USING INDEX unique_rows_id_key;"
        ),
        "{output}"
    );

    source.as_superuser(
        "shop",
        "REVOKE hr FROM azure_intern; ALTER ROLE azure_intern NOLOGIN; CREATE ROLE later",
    )?;
    source.sql("shop", "ALTER TABLE unique_rows DROP CONSTRAINT dropped")?;
    printed(&mut migrate(&[]))?;
    check_refusal(finish(&cluster, "shop").args(["--max-pause", "1s"]), "which exceeds")?;
    printed(&mut finish(&cluster, "shop"))?;
    for (query, expected) in [
        (r#"SELECT count(*) FROM U&"eintr\00E4ge""#, "1"),
        ("SELECT count(*) FROM pg_constraint WHERE conname = 'dropped'", "0"),
        (
            "SET enable_seqscan = off; SELECT count(*), max(day) FROM events WHERE day(at) = '2026-03-31'",
            "100000|2026-03-31",
        ),
        ("SELECT * FROM days, latest", "2026-03-31|2026-03-31"),
        (
            "SELECT rolcanlogin, pg_has_role(oid, 'hr', 'MEMBER') FROM pg_roles WHERE rolname = 'azure_intern'",
            "f|f",
        ),
        (
            "SELECT to_regrole('later'), to_regnamespace('provider'), to_regclass('first')",
            "later||",
        ),
        (
            "SELECT setdatabase <> 0, setconfig FROM pg_db_role_setting WHERE setrole <> 0 AND setconfig::text ~ 'work_mem|howdah'",
            "t|{work_mem=9MB}",
        ),
    ] {
        let found = here(&cluster, "shop", query).await?;
        ensure!(found.lines().last() == Some(expected), "{query}: {found}");
    }
    cluster.passed();
    Ok(())
}
