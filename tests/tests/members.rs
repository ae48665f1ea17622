//! Members come and go, a witness votes, and a cluster is recovered after the loss of its majority.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{lost, start_writer, wait_for_ack_after};
use howdah_tests::{Ack, Cluster, Options, wait_for};

async fn check_writes(cluster: &Cluster, acks: &[Ack]) -> Result<()> {
    let lost = lost(cluster, acks).await?;
    ensure!(lost.is_empty(), "{} acknowledged writes are missing: {lost:?}", lost.len());
    cluster.check_logs()
}

/// Checks that a command is refused with this text.
fn is_refused(cluster: &Cluster, args: &[&str], text: &str) -> Result<()> {
    let refusal = cluster.howdah(args).err().context("the command has succeeded")?.to_string();
    ensure!(refusal.contains(text), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn a_leader_is_removed_under_load_and_a_file_adds_it_again() -> Result<()> {
    let mut cluster = Cluster::healthy("members", Options::synchronous("quorum", true)).await?;
    let writer = start_writer(&cluster, 50).await?;
    let old = cluster.leader().await?;
    let name = cluster.members[old].name.clone();
    wait_for("the leader can be removed", || async {
        cluster.howdah(&["member", "remove", &name, "--dry-run"])
    })
    .await?;
    cluster.howdah(&["member", "remove", &name, "--yes"])?;
    cluster.members[old].ended().await?;
    let leader = cluster.leader().await?;
    wait_for("the slot of the removed member is dropped", || async {
        let slots = cluster.members[leader].psql("SELECT slot_name FROM pg_replication_slots")?;
        ensure!(slots.lines().count() == 1, "the slots are {slots}");
        Ok(())
    })
    .await?;
    let standby = &cluster.members[3 - old - leader].name;
    is_refused(&cluster, &["member", "remove", standby, "--yes"], "synchronous_mode_strict")?;

    cluster.start(old)?;
    ensure!(cluster.members[old].ended().await? != Some(0), "a removed member has run");
    cluster.howdah(&["member", "add", &name])?;
    cluster.start(old)?;
    let file = cluster.test_env.dir.join("cluster.yml");
    std::fs::write(
        &file,
        "members: [n1, n2, n3]\nroles: {app: {password: \"it's\"}}\ndatabases: {'a \"b\"': {owner: app}}\n",
    )?;
    let apply = ["apply", "--yes", file.to_str().context("a path in UTF-8")?];
    cluster.howdah(&apply)?;
    ensure!(cluster.howdah(&apply)?.contains("nothing was changed"));
    cluster.wait_for_voters().await?;
    let leader = cluster.settle().await?;

    let (agent, postmaster) =
        (cluster.members[leader].agent()?, cluster.members[leader].postmaster()?);
    cluster.howdah(&["restart", "--agents", "--yes"])?;
    ensure!(cluster.members[leader].agent()? != agent, "the agent was not restarted");
    ensure!(cluster.members[leader].postmaster()? == postmaster, "PostgreSQL was restarted");
    check_writes(&cluster, &writer.finish().await).await
}

#[tokio::test]
async fn two_servers_and_a_witness_fail_over_and_are_recovered() -> Result<()> {
    let options = Options { members: 2, witness: true, ..Options::synchronous("quorum", false) };
    let mut cluster = Cluster::healthy("witness", options).await?;
    cluster.wait_for_voters().await?;
    cluster.wait_for_sync_standbys(&[1 - cluster.leader().await?]).await?;
    let writer = start_writer(&cluster, 50).await?;
    let old = cluster.fail_leader().await?;
    cluster.settle().await?;
    let survivor = 1 - old;
    cluster.wait_for_sync_standbys(&[survivor]).await?;
    is_refused(&cluster, &["recover", "--dry-run"], "majority")?;

    let settings = cluster.howdah(&["show-config"])?;
    cluster.members[old].kill_processes();
    cluster.witness.as_mut().context("a witness")?.kill_processes();
    let gone = format!("{},w", cluster.members[old].name);
    let plan = wait_for("the plan", || async { cluster.howdah(&["recover", "--dry-run"]) });
    let plan = plan.await?;
    ensure!(plan.contains("May be lost: no commit"), "{plan}");
    cluster.howdah(&["recover", "--yes", "--lost", &gone])?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    ensure!(cluster.howdah(&["show-config"])? == settings, "the settings have changed");

    cluster.start(old)?;
    cluster.start_witness()?;
    cluster.wait_for_voters().await?;
    ensure!(cluster.settle().await? == survivor, "the lost leader leads again");
    check_writes(&cluster, &writer.finish().await).await
}
