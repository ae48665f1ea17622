//! `howdah migrate`. `make long RUN=migration` runs these tests with other versions, and measures.

mod application;
mod changes;
mod failures;
mod large;
mod production;
mod rehearsal;
mod source;

use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::{Cluster, Options, Volume, wait_for};

use self::application::Application;
use self::source::{SECRET, Source};

async fn cluster(test: &str, members: u16) -> Result<Cluster> {
    Cluster::healthy(test, Options { members, ..Options::default() }).await
}

/// Runs statements on the leader.
async fn here(cluster: &Cluster, database: &str, sql: &str) -> Result<String> {
    let leader = &cluster.members[cluster.leader().await?];
    printed(leader.psql_command(sql).args(["-d", database]))
}

fn finish(cluster: &Cluster, database: &str) -> Command {
    cluster.howdah_command(&["migrate", "--yes", "--finish", database])
}

fn check_refusal(command: &mut Command, wanted: &str) -> Result<()> {
    let text =
        printed(command).map_or_else(|why| why.to_string(), |text| format!("no refusal: {text}"));
    ensure!(
        text.contains(wanted) && !text.starts_with("no refusal"),
        "`{wanted}` is not in {text}"
    );
    Ok(())
}

/// Follows docs/migrate.md, with a switchover in between. `ending` is what `--finish` has printed.
async fn go_back(cluster: &Cluster, source: &Source<'_>, ending: &str) -> Result<()> {
    here(cluster, "shop", "ALTER ROLE tester REPLICATION").await?;
    let ports = format!("{},{}", cluster.members[0].pg_port, cluster.members[1].pg_port);
    let conninfo = format!(
        "host=127.0.0.1,127.0.0.1 port={ports} dbname=shop user=tester password={PASSWORD} target_session_attrs=primary"
    );
    let statement =
        ending.lines().find_map(|line| line.strip_prefix("For the way back, run at the source:"));
    let statement = statement.context("no statement")?.replace("...", &conninfo);
    wait_for("the subscription", || async { source.as_superuser("shop", &statement) }).await?;
    wait_for("a usable copy of the slot", || async {
        cluster.howdah(&["drill", "switchover", "--yes"])
    })
    .await?;
    here(cluster, "shop", "UPDATE keyless SET n = n + 1").await?;
    let sums = "SELECT (SELECT (count(*), sum(id)) FROM orders), sum(n) FROM keyless";
    wait_for("the new rows at the source", || async {
        ensure!(source.sql("shop", sums)? == here(cluster, "shop", sums).await?);
        Ok(())
    })
    .await?;
    source.as_superuser("shop", "DROP SUBSCRIPTION howdah_way_back")?;
    source.sql("shop", "BEGIN READ WRITE; SELECT howdah_migration.reopen(); DROP SCHEMA howdah_migration CASCADE; COMMIT")?;
    source.sql("shop", "DELETE FROM keyless").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_object_moves_in_and_new_rows_go_back() -> Result<()> {
    let options = Options { members: 2, ..Options::synchronous("quorum", false) };
    let cluster = Cluster::healthy(
        "migrate",
        options.and(", postgresql: { parameters: { wal_level: logical } }"),
    )
    .await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    source.create("shop", include_str!("objects.sql"))?;
    let before = source.dump(&cluster, "shop", &[])?;
    let plan = printed(source.migrate(&cluster, "shop").arg("--dry-run"))?;
    ensure!(source.dump(&cluster, "shop", &[])? == before, "the dry run has changed the source");
    for name in ["keyless", "documents", "unlogged", "part_count", "large object", "pg_buffercache"]
    {
        ensure!(plan.contains(name), "{name} is not named in {plan}");
    }
    let application = Application::start(&cluster, &source, "shop").await?;
    println!("{}", printed(&mut source.migrate(&cluster, "shop"))?);
    source.sql("shop", "UPDATE keyless SET n = -n; UPDATE documents SET n = 2; UPDATE whole_rows SET n = 2; CREATE INDEX late ON orders (n)")?;
    check_refusal(&mut finish(&cluster, "shop"), "index late")?;
    check_refusal(&mut source.migrate(&cluster, "shop"), "index late exists only at the source")?;
    here(&cluster, "shop", "CREATE INDEX late ON orders (n)").await?;
    printed(&mut source.migrate(&cluster, "shop"))?;
    cluster.howdah(&["switchover", "--yes"])?;
    wait_for("the new leader", || async { printed(finish(&cluster, "shop").arg("--dry-run")) })
        .await?;
    let ending = printed(finish(&cluster, "shop").arg("--way-back"))?;
    println!(
        "{ending}\nthe application has paused for {:?}",
        application.check_moved(&cluster).await?
    );
    source.check_moved(&cluster, "shop").await?;
    ensure!(here(&cluster, "shop", "SELECT * FROM part_count, keyless_count").await? == "1000|100");

    go_back(&cluster, &source, &ending).await?;
    for member in &cluster.members {
        let mut grep = Command::new("grep");
        grep.args(["-rlF", "--exclude-dir=pg_wal", "--exclude-dir=global", &SECRET[9..]]).args([
            &member.dir,
            &member.logs,
            &member.raft,
        ]);
        let files = String::from_utf8(grep.output()?.stdout)?;
        ensure!(files.is_empty(), "the password is in {files}");
    }
    cluster.passed();
    Ok(())
}

// tier: deploy
#[tokio::test(flavor = "multi_thread")]
async fn refusals_and_a_cancellation_leave_the_source_as_it_was() -> Result<()> {
    let cluster = cluster("migrate-refused", 1).await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    source.create("shop", include_str!("objects.sql"))?;
    let migrate = || source.migrate(&cluster, "shop");
    check_refusal(migrate().env("PGPASSWORD", "wrong"), "the source has rejected the login")?;
    let faults = [
        ("ALTER ROLE admin NOREPLICATION", r#"ALTER ROLE "admin" REPLICATION"#),
        ("ALTER ROLE admin NOBYPASSRLS", r#"ALTER ROLE "admin" BYPASSRLS"#),
        ("ALTER TABLE keyless OWNER TO tester", r#"GRANT tester TO "admin""#),
        (
            "REVOKE pg_signal_backend FROM rds_superuser; CREATE ROLE web LOGIN",
            r#"GRANT pg_signal_backend TO "admin""#,
        ),
        (
            "ALTER ROLE admin SET statement_timeout = '1min'",
            "ALTER ROLE admin SET statement_timeout = 0",
        ),
    ];
    for (fault, remedy) in faults {
        source.as_superuser("shop", fault)?;
        check_refusal(&mut migrate(), remedy)?;
        source.as_superuser("shop", remedy)?;
    }
    let before = source.dump(&cluster, "shop", &["--schema-only", "--create"])?;
    let application = Application::start(&cluster, &source, "shop").await?;
    printed(&mut migrate())?;
    source.server.pg_ctl(&["stop"])?;
    cluster.wait_for_problem(0, "cannot connect to the source").await?;
    source.server.pg_ctl(&["start"])?;
    wait_for("the source", || async { printed(finish(&cluster, "shop").arg("--dry-run")) }).await?;

    // Howdah may not end a superuser's session, so the pause reaches its limit.
    let mut blocker = cluster.test_env.psql_command(
        &source.server.dir,
        source.server.port,
        "BEGIN; DELETE FROM keyless; SELECT pg_sleep(600)",
    );
    let _blocker = howdah_tests::process::KillOnDrop(blocker.args(["-d", "shop"]).spawn()?);
    let sleeping = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    wait_for("the open transaction", || async {
        ensure!(source.server.psql(&format!("SELECT count(*) {sleeping}"))? == "1");
        Ok(())
    })
    .await?;
    check_refusal(
        finish(&cluster, "shop").args(["--max-pause", "8s"]),
        "the source accepts writes, and",
    )?;
    application.wait_for_writes(true).await?;
    source.server.psql(&format!("SELECT pg_terminate_backend(pid) {sleeping}"))?;
    cluster.howdah(&["migrate", "--yes", "--cancel", "shop"])?;
    source.check_no_slot()?;
    drop(application);
    let mut write = cluster.members[0].psql_command("BEGIN READ WRITE; DELETE FROM orders; COMMIT");
    check_refusal(write.args(["-d", "shop"]), "this copy is incomplete")?;
    ensure!(
        source.dump(&cluster, "shop", &["--schema-only", "--create"])? == before,
        "the schema has changed"
    );

    source.server.psql("ALTER SYSTEM SET wal_level = replica")?;
    source.server.pg_ctl(&["restart"])?;
    check_refusal(&mut migrate(), "set it to logical")?;
    check_refusal(migrate().args(["--max-pause", "1min"]), "drop that database")?;
    here(&cluster, "postgres", "DROP DATABASE shop WITH (FORCE)").await?;
    let output = printed(migrate().args(["--max-pause", "1min"]))?;
    ensure!(output.contains("admin is in tester only at the source"), "{output}");
    here(&cluster, "postgres", "GRANT tester TO admin").await?;
    printed(&mut finish(&cluster, "shop"))?;
    source.check_moved(&cluster, "shop").await?;
    cluster.passed();
    Ok(())
}

// tier: deploy
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_stops_only_the_migration() -> Result<()> {
    let mut cluster = Cluster::new("migrate-full", Options { members: 1, ..Options::default() })?;
    let at = cluster.members[0].dir.join("volume");
    let Some(volume) = Volume::new(&at, 800, cluster.test_env.user)? else {
        return cluster.check_logs();
    };
    cluster.members[0].data = at.join("data");
    cluster.configure()?;
    cluster.start_all().await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    source.create("shop", "CREATE TABLE much (id int PRIMARY KEY, body text)")?;
    let application = Application::start(&cluster, &source, "shop").await?;
    printed(&mut source.migrate(&cluster, "shop"))?;
    volume.fill()?;
    source.sql(
        "shop",
        "INSERT INTO much SELECT g, repeat('x', 1000) FROM generate_series(1, 60000) g",
    )?;
    cluster.wait_for_problem(0, "free some space").await?;
    ensure!(printed(&mut finish(&cluster, "shop")).is_err(), "it has finished without the rows");
    application.wait_for_writes(true).await?;
    volume.free()?;
    wait_for("the migration continues", || async {
        printed(finish(&cluster, "shop").arg("--dry-run"))
    })
    .await?;
    printed(&mut finish(&cluster, "shop"))?;
    application.check_moved(&cluster).await?;
    source.check_moved(&cluster, "shop").await?;
    cluster.check_own_logs()
}
