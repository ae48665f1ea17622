//! What surrounds an upgrade: backups, standbys that are behind, logical slots, triggers, and a witness.

// needs: pgbackrest

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, backed_up};
use howdah_tests::versions::{self, check_version, install, upgrade};
use howdah_tests::{Cluster, Options};

use super::{all_give, expect, leader, no_stage_remains, script};

#[tokio::test]
async fn both_archives_can_be_restored_and_a_paused_standby_is_copied() -> Result<()> {
    let mut cluster = versions::cluster(
        "major-backups",
        16,
        Options::default().and(", postgresql: { parameters: { wal_level: logical } }"),
    )?;
    backups::configure(&mut cluster, &[])?;
    cluster.start_all().await?;
    let old = backed_up(&cluster).await?["archive"].as_str().context("no archive")?.to_owned();
    install(&cluster, 17)?;
    // A new machine gets the cluster's version, although it has a newer one.
    let index = (cluster.leader().await? + 2) % 3;
    let replaced = &mut cluster.members[index];
    replaced.kill_processes();
    [&replaced.data, &replaced.raft].into_iter().try_for_each(std::fs::remove_dir_all)?;
    cluster.start(index)?;
    cluster.settle().await?;
    check_version(&cluster, 16)?;

    let paused = &cluster.members[(cluster.leader().await? + 1) % 3];
    paused.psql("SELECT pg_wal_replay_pause()")?;
    leader(&cluster).await?.psql("CREATE PUBLICATION way_back FOR ALL TABLES; ALTER ROLE tester SUPERUSER; INSERT INTO t VALUES (1)")?;
    let copies = cluster.copies();
    let text = format!("{} cannot use its own files", paused.name);
    expect(&cluster, &["--to", "17", "--keep-old", "none", "--max-pause", "5min"], 0, &text)?;
    cluster.settle().await?;
    check_version(&cluster, 17)?;
    ensure!(cluster.copies() == copies + 1, "{} members were copied", cluster.copies() - copies);
    leader(&cluster)
        .await?
        .psql("SELECT pg_create_logical_replication_slot('way_back', 'pgoutput')")?;
    leader(&cluster).await?.psql("INSERT INTO t VALUES (2)")?;
    all_give(&cluster, "SELECT sum(id) FROM t", "3").await?;

    let list = backed_up(&cluster).await?;
    ensure!(list["old_archive"] == *old && list["archive"] != *old, "{list}");
    cluster.howdah(&["backup", "drill"])?;
    expect(&cluster, &["--undo"], 1, &format!("--archive {old}"))?;
    no_stage_remains(&cluster).await?;

    let mut restored =
        versions::cluster("major-restored", 16, Options { members: 1, ..Options::default() })?;
    install(&restored, 17)?;
    let destination = format!("destination_path: {}", backups::directory(&cluster).display());
    backups::configure(
        &mut restored,
        &[&destination, &format!("bootstrap: {{ time: latest, archive: {old} }}")],
    )?;
    restored.start(0)?;
    restored.settle().await?;
    check_version(&restored, 16)?;
    all_give(&restored, "SELECT sum(id) FROM t", "1").await?;
    // The recipe in docs/major-upgrade.md, "Keep the new commits".
    let source = format!(
        "host={} port={} user=tester password={} dbname=postgres",
        cluster.members[0].host,
        cluster.members[0].write_port,
        howdah_tests::cluster::PASSWORD
    );
    restored.members[0].psql(&format!("CREATE SUBSCRIPTION way_back CONNECTION '{source}' PUBLICATION way_back WITH (create_slot = false, copy_data = false)"))?;
    all_give(&restored, "SELECT sum(id) FROM t", "3").await?;
    restored.check_logs()?;
    cluster.check_logs()
}

const LOGIN_TRIGGER: &str = "CREATE TABLE logins (id serial PRIMARY KEY);
    CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = public AS $$ BEGIN
        IF NOT pg_is_in_recovery() AND current_setting('application_name') <> 'psql' THEN INSERT INTO logins DEFAULT VALUES; END IF;
    END $$;
    CREATE EVENT TRIGGER note ON login EXECUTE FUNCTION note();";

fn consumer(
    cluster: &Cluster,
    leader: usize,
    file: &str,
) -> Result<howdah_tests::process::KillOnDrop> {
    let mut command = super::client(&cluster.members[leader], 18, "pg_recvlogical")?;
    command
        .args(["-d", "postgres", "--slot=cdc", "--start", "--no-loop", "--fsync-interval=1", "-f"])
        .arg(cluster.test_env.dir.join(file));
    Ok(howdah_tests::process::KillOnDrop(command.spawn()?))
}

#[tokio::test]
async fn a_logical_slot_and_a_login_trigger_continue_beside_a_witness() -> Result<()> {
    let slots = ", slots: { cdc: { type: logical, database: postgres, plugin: test_decoding } }, postgresql: { parameters: { wal_level: logical } }";
    let options =
        Options { members: 2, witness: true, ..Options::synchronous("quorum", false) }.and(slots);
    let mut cluster = versions::cluster("major-slot", 17, options)?;
    cluster.start_all().await?;
    install(&cluster, 18)?;
    let index = cluster.leader().await?;
    all_give(&cluster, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'", "1")
        .await?;
    script(&cluster.members[index], &format!("{LOGIN_TRIGGER} INSERT INTO t VALUES (1);"))?;
    expect(&cluster, &["--to", "18"], 1, "no standby to spare")?;
    expect(
        &cluster,
        &["--to", "18", "--keep-old", "none"],
        1,
        "the logical slot cdc has changes that nothing reads",
    )?;

    let _before = consumer(&cluster, index, "before")?;
    upgrade(&cluster, 18, &["--keep-old", "none", "--max-pause", "5min"]).await?;
    let _after = consumer(&cluster, index, "after")?;
    let member = &cluster.members[index];
    let rows = member.psql("SELECT id FROM t")?;
    howdah_tests::wait_for("the consumer has each row", || async {
        let read = |file| std::fs::read_to_string(cluster.test_env.dir.join(file));
        let changes = read("before")? + &read("after")?;
        let is_read =
            |id: &&str| changes.contains(&format!("table public.t: INSERT: id[bigint]:{id}\n"));
        let missing: Vec<&str> = rows.lines().filter(|id| !is_read(id)).collect();
        ensure!(missing.is_empty(), "it lacks {missing:?}");
        Ok(())
    })
    .await?;
    let logins = "SELECT count(*) > 0, md5(string_agg(id::text, ' ' ORDER BY id)) FROM logins";
    howdah_tests::wait_for("both members have the same logins", || async {
        let (first, second) = (cluster.members[0].psql(logins)?, cluster.members[1].psql(logins)?);
        ensure!(first == second && first.starts_with('t'), "{first}, {second}");
        Ok(())
    })
    .await?;
    all_give(&cluster, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'", "1")
        .await?;
    cluster.check_logs()
}
