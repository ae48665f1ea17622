//! Refusals, cancellations, the upgrade itself, and its undo.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use howdah_pgdata::versions::NEWEST;
use howdah_rpc::control::UpgradeRequest;
use howdah_rpc::control::upgrade_request::Action;
use howdah_tests::versions::{self, check_version, install, upgrade};
use howdah_tests::{Cluster, Options, Volume, ask, check_speed, wait_for};

use super::{
    DATA, DIGEST, WORK, all_give, expect, fail_over_to_linked_standby, leader, make_dir,
    no_stage_remains, prepare_tablespace, script,
};

const MAX_PAUSE: Duration = Duration::from_secs(8);

async fn fill(cluster: &Cluster) -> Result<()> {
    script(leader(cluster).await?, &format!("{DATA}{WORK}{};", versions::tables(100)))
}

#[tokio::test]
async fn sixteen_to_eighteen() -> Result<()> {
    let mut cluster = versions::cluster("major", 16, Options::default())?;
    cluster.start_all().await?;
    fill(&cluster).await?;
    ask!(
        cluster,
        obstacles_are_named,
        failures_leave_the_old_version,
        undo_needs_no_leader,
        no_member_is_copied,
        fail_over_to_linked_standby
    );
    cluster.check_logs()
}

async fn obstacles_are_named(cluster: &mut Cluster) -> Result<()> {
    expect(cluster, &["--to", "16"], 0, "the cluster already runs PostgreSQL 16")?;
    for wrong in ["15", "99", "18.2"] {
        expect(
            cluster,
            &["--to", wrong],
            64,
            &format!("name a major version from 17 to {NEWEST}"),
        )?;
    }
    expect(cluster, &["--undo"], 1, "no member keeps the data")?;
    expect(cluster, &["--to", "18"], 1, "n1, n2, n3: PostgreSQL 18 is not installed")?;
    install(cluster, 18)?;
    let leader = leader(cluster).await?;
    script(
        leader,
        "CREATE EXTENSION adminpack; SELECT pg_create_physical_replication_slot('theirs'); ALTER SYSTEM SET trace_recovery_messages = log; SELECT pg_reload_conf();",
    )?;
    let standby = &cluster.members[(cluster.leader().await? + 1) % 3];
    standby.psql("SELECT pg_create_physical_replication_slot('behind')")?;
    script(
        leader,
        "CREATE ROLE gone SUPERUSER; SET ROLE gone; CREATE EXTENSION pg_buffercache; RESET ROLE; REASSIGN OWNED BY gone TO CURRENT_USER; DROP OWNED BY gone; DROP ROLE gone;",
    )?;
    let output = cluster
        .howdah(&["upgrade", "--to", "18", "--dry-run"])
        .err()
        .map(|why| why.to_string())
        .unwrap_or_default();
    for text in [
        "the extension adminpack is not installed",
        "the physical slot theirs",
        "a standby loses its slot behind",
        "has privileges of a role that was dropped",
        "ALTER SYSTEM RESET trace_recovery_messages",
    ] {
        ensure!(output.contains(text), "{output}");
    }
    script(
        leader,
        "DROP EXTENSION adminpack, pg_buffercache; SELECT pg_drop_replication_slot('theirs'); ALTER SYSTEM RESET trace_recovery_messages;",
    )?;
    standby.psql("SELECT pg_drop_replication_slot('behind')")?;
    leader.psql("CREATE ROLE loads; ALTER ROLE loads SET session_preload_libraries = auto_explain, old_snapshot")?;
    expect(cluster, &["--to", "18"], 1, "the library old_snapshot is not installed")?;
    leader.psql(
        "DROP ROLE loads; CREATE VIEW outdated AS SELECT checkpoints_timed FROM pg_stat_bgwriter",
    )?;
    // An ordinary dump omits the objects of extensions.
    leader.psql("ALTER EXTENSION amcheck ADD VIEW outdated")?;
    expect(
        cluster,
        &["--to", "18", "--dry-run"],
        1,
        "cannot restore the schema in the new version: column",
    )?;
    leader.psql("ALTER EXTENSION amcheck DROP VIEW outdated")?;
    expect(cluster, &["--to", "18"], 1, "checkpoints_timed")
}

/// Without the rehearsal, these are found only while clients wait.
async fn failures_leave_the_old_version(cluster: &mut Cluster) -> Result<()> {
    let (before, leader) = (cluster.status().await?.epoch, leader(cluster).await?);
    for (max_pause_ms, cause) in [(1000, "would exceed 1 s"), (120_000, "checkpoints_timed")] {
        let request = UpgradeRequest {
            action: Some(Action::To(18)),
            max_pause_ms,
            skip_rehearsal: true,
            ..Default::default()
        };
        let (mut steps, mut last) =
            (cluster.client(0)?.upgrade(request).await?.into_inner(), Default::default());
        while let Some(step) = steps.message().await? {
            last = step;
        }
        ensure!(!last.done && last.text.contains(cause), "{last:?}");
        cluster.settle().await?;
        check_version(cluster, 16)?;
        no_stage_remains(cluster).await?;
    }
    ensure!(
        cluster.status().await?.epoch == before && cluster.copies() == 0,
        "the leader has changed, or a member was copied"
    );
    leader.psql("DROP VIEW outdated").map(drop)
}

async fn undo_needs_no_leader(cluster: &mut Cluster) -> Result<()> {
    let digest = leader(cluster).await?.psql(DIGEST)?;
    let output = upgrade(cluster, 18, &["--max-pause", "5min"]).await?.output;
    println!("{output}");
    ensure!(output.contains("ALTER EXTENSION \"amcheck\" UPDATE;"), "{output}");
    all_give(cluster, DIGEST, &digest).await?;
    ensure!(
        leader(cluster).await?.psql("SELECT count(*) FROM unlogged")? == "500",
        "unlogged rows are lost"
    );
    ensure!(cluster.howdah(&["history"])?.contains("upgrade"), "the history lacks the upgrade");
    ensure!(
        cluster.howdah(&["audit"])?.contains("upgrade to PostgreSQL 18"),
        "the audit log lacks the upgrade"
    );
    script(leader(cluster).await?, WORK)?;

    // Before version 18, this parameter is a Boolean.
    cluster.howdah(&["edit-config", "-p", "log_connections=authentication", "--dry-run"])?;
    damaged_old_data_is_refused(cluster)?;
    let old = cluster.leader().await?;
    // Without its standbys, the leader accepts no writes.
    for index in (0..3).filter(|index| *index != old).chain([old]) {
        cluster.fence_via(old, &cluster.members[index].name, true).await?;
    }
    expect(cluster, &["--undo"], 0, "accepts writes with PostgreSQL 16")?;
    let keeper = cluster.leader().await?;
    for index in (0..3).filter(|index| *index != keeper) {
        cluster.fence(&cluster.members[index].name, false).await?;
    }
    cluster.settle().await?;
    check_version(cluster, 16)?;
    ensure!(
        cluster.members[old].data.with_extension("diverged").exists(),
        "the data of version 18 is not kept"
    );
    all_give(cluster, DIGEST, &digest).await
}

fn damaged_old_data_is_refused(cluster: &Cluster) -> Result<()> {
    let mut kept = cluster.members.iter().map(|it| it.data.with_extension("howdah-old-version"));
    let dir = kept.find(|dir| dir.exists()).context("no member keeps the old data")?;
    for (part, cause) in [("pg_wal", "lacks the last checkpoint"), ("pg_xact/0000", "is missing")] {
        std::fs::rename(dir.join(part), dir.join("aside"))?;
        expect(cluster, &["--undo", "--dry-run"], 1, cause)?;
        std::fs::rename(dir.join("aside"), dir.join(part))?;
    }
    Ok(())
}

async fn no_member_is_copied(cluster: &mut Cluster) -> Result<()> {
    let (digest, to) = (
        leader(cluster).await?.psql(DIGEST)?,
        versions::version(cluster)?.saturating_add(3).min(18),
    );
    let upgraded = upgrade(cluster, to, &["--keep-old", "none", "--max-pause", "5min"]).await?;
    check_speed("the pause", upgraded.pause, MAX_PAUSE)?;
    check_speed("the start of the standbys", upgraded.until_streaming, Duration::from_secs(3))?;
    all_give(cluster, DIGEST, &digest).await?;
    wait_for("the statistics exist", || async {
        ensure!(
            cluster
                .howdah(&["events"])?
                .rsplit("was upgraded")
                .next()
                .is_some_and(|it| it.contains("collected the statistics"))
        );
        Ok(())
    })
    .await?;
    no_stage_remains(cluster).await
}

#[tokio::test]
async fn fourteen_to_seventeen_on_several_volumes() -> Result<()> {
    let extra = "  initdb: [{ encoding: UTF8 }, { wal-segsize: 4 }]\n".to_owned();
    let mut cluster =
        versions::cluster("major-volumes", 14, Options { extra, ..Options::default() })?;
    let user = cluster.test_env.user;
    let Some(_volume) = Volume::new(&cluster.members[0].data, 900, user)? else {
        return cluster.check_logs();
    };
    let tablespace = prepare_tablespace(&mut cluster)?;
    for member in &cluster.members[1..] {
        [&member.data, &member.dir.join("wal")]
            .into_iter()
            .try_for_each(|dir| make_dir(dir, user))?;
        std::os::unix::fs::symlink(member.dir.join("wal"), member.data.join("pg_wal"))?;
    }
    cluster.start_all().await?;
    fill(&cluster).await?;
    script(leader(&cluster).await?, &tablespace)?;
    install(&cluster, 17)?;
    ask!(
        cluster,
        each_member_can_keep_the_old_data,
        no_member_is_copied,
        fail_over_to_linked_standby
    );
    for member in &cluster.members {
        let versions: Vec<_> =
            std::fs::read_dir(member.dir.join("tablespace"))?.collect::<Result<_, _>>()?;
        ensure!(
            !versions.iter().any(|it| it.file_name().to_string_lossy().starts_with("PG_14")),
            "{versions:?}"
        );
    }
    ensure!(
        cluster.members[2].data.join("pg_wal").read_link()? == cluster.members[2].dir.join("wal"),
        "the WAL has moved"
    );
    cluster.check_logs()
}

async fn each_member_can_keep_the_old_data(cluster: &mut Cluster) -> Result<()> {
    let digest = leader(cluster).await?.psql(DIGEST)?;
    for (leader, keeper) in [(2, "n1"), (0, "n2")] {
        cluster.make_leader(leader).await?;
        cluster.settle().await?;
        upgrade(cluster, 17, &["--keep-old", keeper, "--max-pause", "5min"]).await?;
        script(&cluster.members[leader], WORK)?;
        expect(cluster, &["--undo"], 0, "accepts writes with PostgreSQL 14")?;
        cluster.settle().await?;
        all_give(cluster, DIGEST, &digest).await?;
    }
    Ok(())
}
