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

// tier: basic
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
    ensure!(plan.contains("May be lost: only what the lost members have accepted since"), "{plan}");
    cluster.howdah(&["recover", "--yes", "--lost", &gone])?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    ensure!(cluster.howdah(&["show-config"])? == settings, "the settings have changed");

    cluster.start(old)?;
    cluster.start_witness()?;
    cluster.wait_for_voters().await?;
    ensure!(cluster.settle().await? == survivor, "the lost leader leads again");
    check_writes(&cluster, &writer.finish().await).await
}

/// The rows that the member has in the table `t`.
fn rows(cluster: &Cluster, index: usize) -> Result<String> {
    cluster.members[index].psql("SELECT string_agg(id::text, ',' ORDER BY id) FROM t")
}

/// Waits until `howdah doctor` on this member prints the text, and returns its output.
async fn wait_for_finding(cluster: &Cluster, index: usize, text: &str) -> Result<String> {
    wait_for(text, || async {
        let mut doctor = cluster.command();
        doctor.args(["--endpoint", &cluster.members[index].control(), "doctor"]);
        let printed = String::from_utf8(doctor.output()?.stdout)?;
        ensure!(printed.contains(text), "{printed}");
        Ok(printed)
    })
    .await
}

#[tokio::test]
async fn mistakes_of_an_operator_cost_no_commit() -> Result<()> {
    let mut cluster = Cluster::healthy("mistakes", Options::synchronous("quorum", false)).await?;
    cluster.wait_for_voters().await?;
    lose_raft_directory_and_tablespace(&mut cluster).await?;
    choose_one_of_two_sides(&mut cluster).await?;
    follow_the_hints_for_two_members(&mut cluster).await
}

/// The member's file names no partner, like that of a cluster's first member.
async fn lose_raft_directory_and_tablespace(cluster: &mut Cluster) -> Result<()> {
    let standby = (cluster.leader().await? + 1) % 3;
    let member = &mut cluster.members[standby];
    let link = member.data.join("pg_tblspc/99999");
    member.kill_processes();
    member.configure(&[], &cluster.options)?;
    std::fs::remove_dir_all(&member.raft)?;
    std::os::unix::fs::symlink("/nonexistent/disk", &link)?;
    cluster.start(standby)?;
    cluster.wait_for_problem(standby, "the tablespace in /nonexistent/disk").await?;
    ensure!(cluster.members[standby].postmaster().is_err(), "PostgreSQL runs");
    std::fs::remove_file(link)?;
    cluster.wait_for_voters().await?;
    cluster.settle().await.map(drop)
}

async fn choose_one_of_two_sides(cluster: &mut Cluster) -> Result<()> {
    (0..2).for_each(|index| cluster.members[index].kill_processes());
    wait_for("the recovery", || async { cluster.howdah(&["recover", "--yes", "--lost", "n1,n2"]) })
        .await?;
    cluster.members[2].psql("INSERT INTO t VALUES (3)")?;
    cluster.members[2].kill_processes();
    (0..2).try_for_each(|index| cluster.start(index))?;
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql("INSERT INTO t VALUES (1)")?;
    // The checkpoint after the promotion can record this commit as running, while it waits for n2. A standby that starts
    // from that checkpoint hides the row until it replays a later commit.
    leader.psql("CHECKPOINT")?;
    cluster.start(2)?;
    for index in 0..2 {
        wait_for_finding(cluster, index, &format!("`howdah recover --keep n{}`", index + 1))
            .await?;
    }
    wait_for("each side has its row, and only one is writable", || async {
        let found = [rows(cluster, 0)?, rows(cluster, 2)?];
        ensure!(found == ["1", "3"], "n1 and n3 have the rows {found:?}");
        for member in &cluster.members[..2] {
            ensure!(member.psql("SELECT pg_is_in_recovery()")? == "t");
        }
        Ok(())
    })
    .await?;
    is_refused(cluster, &["recover", "--dry-run"], "two sides")?;
    wait_for("the choice", || async { cluster.howdah(&["recover", "--yes", "--keep", "n1"]) })
        .await?;
    cluster.wait_for_voters().await?;
    cluster.settle().await?;
    wait_for("all members have the row of the chosen side", || async {
        for index in 0..3 {
            ensure!(rows(cluster, index)? == "1");
        }
        Ok(())
    })
    .await
}

async fn follow_the_hints_for_two_members(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let (standby, removed) = ((leader + 1) % 3, cluster.members[(leader + 2) % 3].name.clone());
    let printed = wait_for("the removal", || async {
        cluster.howdah(&["member", "remove", &removed, "--yes"])
    })
    .await?;
    ensure!(printed.contains("takes over only after `howdah recover`"), "{printed}");
    let printed = cluster.howdah(&["member", "add", "w", "--witness", "--dry-run"])?;
    ensure!(printed.contains("takes over; no acknowledged write is lost"), "{printed}");
    wait_for_finding(
        cluster,
        leader,
        &format!("{} is the only voter", cluster.members[leader].name),
    )
    .await?;
    [standby, leader].into_iter().for_each(|index| cluster.members[index].kill_processes());
    cluster.start(leader)?;
    wait_for_finding(cluster, leader, "howdah failover").await?;
    cluster.howdah(&["failover", "--yes"])?;
    ensure!(rows(cluster, leader)? == "1");
    Ok(())
}
