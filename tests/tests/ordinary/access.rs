//! The keys `access` and `schemas` of `howdah apply`.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Member, Options};

use super::apply::apply;
use super::superuser_gets;

const ROLES: &str =
    "roles: {shop: &p {password: p}, billing: *p, c: *p, r: *p, 'w\"; --': *p, stranger: *p}\n";
const WRITER: &str = "w\"; --";
/// Each statement, and the lowest level that may run it: 1 for `read`, 2 for `write`, and 3 for none.
const STATEMENTS: [(&str, usize); 12] = [
    ("SELECT 1", 0),
    ("TABLE @", 1),
    ("SELECT last_value FROM @_id_seq", 1),
    ("INSERT INTO @ DEFAULT VALUES", 2),
    ("UPDATE @ SET id = id", 2),
    ("DELETE FROM @", 2),
    ("SELECT nextval('@_id_seq')", 2),
    ("SELECT setval('@_id_seq', 1)", 3),
    ("TRUNCATE @", 3),
    ("ALTER TABLE @ ADD x int", 3),
    ("CREATE TABLE @_new ()", 3),
    ("TABLE pg_authid", 3),
];

fn options(members: u16) -> Options {
    let extra = "    - host shop all 127.0.0.0/8 scram-sha-256\n".to_owned();
    Options { members, extra, ..Options::default() }
}

fn file(access: &str) -> String {
    format!(
        "{ROLES}databases: {{shop: {{owner: shop, access: {{{access}}}, schemas: {{billing: {{owner: billing}}}}}}}}"
    )
}

fn program(cluster: &Cluster, leader: &Member, name: &str, role: &str) -> Command {
    let mut command = Command::new(cluster.test_env.bin_dir.join(name));
    command.args(["-h", &leader.host, "-p", &leader.pg_port.to_string(), "-U", role, "-d", "shop"]);
    command.env("PGPASSWORD", "p");
    command
}

// tier: deploy
// versions: deploy
#[tokio::test]
async fn each_level_permits_its_statements_and_no_others() -> Result<()> {
    let cluster = Cluster::healthy("access", options(2)).await?;
    let leader = &cluster.members[cluster.leader().await?];
    let sql = |role: &str, sql: &str| {
        printed(program(&cluster, leader, "psql", role).args(["-XAtc", sql]))
    };
    apply(&cluster, &format!("{ROLES}databases: {{shop: {{owner: shop}}}}"))?;
    sql("shop", "CREATE TABLE old (id serial)")?;
    let all = file(r#"c: connect, r: read, 'w"; --': write"#);
    let plan = apply(&cluster, &all)?;
    ensure!(plan.contains("can no longer connect to database shop: stranger"), "{plan}");
    sql("shop", "CREATE TABLE later (id serial); CREATE SCHEMA s; CREATE TABLE s.t (id serial) PARTITION BY RANGE (id);
        CREATE TABLE s.part PARTITION OF s.t DEFAULT; CREATE SEQUENCE s.part_id_seq")?;
    sql("billing", "CREATE TABLE billing.t (id serial)")?;
    for (level, role) in ["c", "r", WRITER].into_iter().enumerate() {
        for table in ["old", "later", "s.t", "s.part", "billing.t"] {
            let mut psql = program(&cluster, leader, "psql", role);
            for (index, (statement, _)) in STATEMENTS.iter().enumerate() {
                psql.args([
                    "-c",
                    &format!("{}; SELECT 'ran {index}.'", statement.replace('@', table)),
                ]);
            }
            let output = String::from_utf8(psql.output()?.stdout)?;
            for (index, (statement, needed)) in STATEMENTS.iter().enumerate() {
                let has_run = output.contains(&format!("ran {index}."));
                ensure!(has_run == (level >= *needed), "{role}, {table}: {statement}");
            }
        }
    }
    ensure!(sql("stranger", "SELECT 1").is_err());
    printed(&mut program(&cluster, leader, "pg_dump", "r"))?;
    let next_xid = || leader.psql("SELECT pg_snapshot_xmax(pg_current_snapshot())");
    let before = next_xid()?;
    for text in [all, cluster.howdah(&["apply", "--export"])?] {
        ensure!(
            text.contains("write") && apply(&cluster, &text)?.contains("nothing was changed"),
            "{text}"
        );
    }
    println!("transaction ids of two repetitions: {before} to {}", next_xid()?);

    sql("shop", r#"GRANT DELETE ON later TO "w""; --""#)?;
    ensure!(
        apply(&cluster, &file(r#"r: read, 'w"; --': read"#))?.contains("loses the level write")
    );
    ensure!(sql(WRITER, "DELETE FROM old").is_err() && sql("c", "SELECT 1").is_err());
    sql(WRITER, "TABLE old; DELETE FROM later")?;
    a_table_is_being_altered(&cluster, leader).await?;
    no_role_has_more_or_less_than_its_level(&cluster, leader)?;
    cluster.check_logs()
}

fn no_role_has_more_or_less_than_its_level(cluster: &Cluster, leader: &Member) -> Result<()> {
    let sql = |role: &str, sql: &str| {
        printed(program(cluster, leader, "psql", role).args(["-XAtc", sql]))
    };
    let file = |schemas: &str| {
        format!(
            "roles: {{migrator: {{password: p, in_roles: [shop], createrole: true}}}}\n\
             databases: {{shop: {{owner: shop, access: {{r: read}}, schemas: {{{schemas}}}}}}}"
        )
    };
    let with_staging = file("staging: {access: {c: write}}");
    apply(cluster, &with_staging)?;
    sql("migrator", "CREATE TABLE staging.prices (); CREATE ROLE tenant")?;
    sql("r", "TABLE staging.prices")?;
    ensure!(apply(cluster, &with_staging)?.contains("nothing was changed"));
    sql("migrator", "DROP ROLE tenant; ALTER TABLE staging.prices SET SCHEMA public")?;
    let may_delete = "SELECT has_table_privilege('c', 'public.prices', 'DELETE')";
    ensure!(sql("shop", may_delete)? == "t");
    sql(
        "shop",
        r#"GRANT UPDATE (id) ON old TO "shop:read"; GRANT SELECT ON old TO "shop:read" WITH GRANT OPTION"#,
    )?;
    sql("r", "GRANT SELECT ON old TO stranger")?;
    apply(cluster, &with_staging)?;
    ensure!(sql("shop", may_delete)? == "f");
    ensure!(sql("r", "UPDATE old SET id = 1").is_err());
    ensure!(
        sql("r", "SELECT has_table_privilege('stranger', 'old', 'SELECT') FROM old LIMIT 1")?
            != "t"
    );
    sql("c", "SELECT")?;
    apply(cluster, &file(""))?;
    ensure!(sql("c", "SELECT").is_err(), "the level in the schema has remained");
    sql("r", "TABLE prices").map(drop)
}

async fn a_table_is_being_altered(cluster: &Cluster, leader: &Member) -> Result<()> {
    let psql = |role| program(cluster, leader, "psql", role);
    printed(psql("shop").args(["-c", r#"REVOKE SELECT ON old, later FROM "shop:read""#]))?;
    let mut migration =
        KillOnDrop(psql("shop").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
    writeln!(
        migration.0.stdin.as_ref().context("no input")?,
        "BEGIN; ALTER TABLE later ADD x int;"
    )?;
    let open = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction' AND query LIKE 'ALTER%'";
    superuser_gets(leader, open, "1").await?;
    let refusal =
        apply(cluster, &file("r: read")).err().context("the locked table was not named")?;
    ensure!(refusal.to_string().contains("cannot grant on public.later"), "{refusal}");
    printed(psql("r").args(["-c", "TABLE old"]))?;
    drop(migration.0.stdin.take());
    migration.0.wait()?;
    apply(cluster, &file("r: read"))?;
    printed(psql("r").args(["-c", "TABLE later"])).map(drop)
}

#[tokio::test]
async fn many_tables_are_granted_across_a_failover_and_a_listed_role_always_connects() -> Result<()>
{
    let mut cluster = Cluster::healthy("access-many", options(3)).await?;
    let index = cluster.leader().await?;
    apply(&cluster, &format!("{ROLES}databases: {{shop: {{owner: shop}}}}"))?;
    let create =
        "DO $$ BEGIN FOR i IN 1..10000 LOOP EXECUTE format('CREATE TABLE t%s (id int)', i);
        IF i % 200 = 0 THEN COMMIT; END IF; END LOOP; END $$";
    printed(program(&cluster, &cluster.members[index], "psql", "shop").args(["-c", create]))?;
    let path = cluster.test_env.dir.join("many.yml");
    std::fs::write(&path, file("r: read"))?;
    let mut command = cluster.howdah_command(&["apply", "--yes", &path.display().to_string()]);
    let mut first = KillOnDrop(command.spawn()?);
    let granting = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'GRANT % ON TABLE%'";
    superuser_gets(&cluster.members[index], granting, "1").await?;
    cluster.members[index].kill_processes();
    let leader = &cluster.members[cluster.other_leader(index).await?];
    let login = || printed(program(&cluster, leader, "psql", "r").args(["-c", "SELECT 1"]));
    howdah_tests::wait_for("a login", || async { login() }).await?;
    let began = Instant::now();
    while first.0.try_wait()?.is_none() {
        login()?;
    }
    ensure!(first.0.wait()?.success());
    let (granted, compared) = (began.elapsed(), Instant::now());
    ensure!(apply(&cluster, &file("r: read"))?.contains("nothing was changed"));
    println!("10,000 tables: granted in {granted:?}, compared in {:?}", compared.elapsed());
    printed(program(&cluster, leader, "psql", "r").args(["-c", "TABLE t1; TABLE t9999"]))?;
    cluster.passed();
    Ok(())
}
