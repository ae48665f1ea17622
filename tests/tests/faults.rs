//! One fault at a time: what the cluster does, and what clients notice.
//!
//! The tests check times only against limits that any working machine meets.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_tests::checks::{
    check_single_writer, lost, start_writer, wait_for_ack_after, wait_for_acks_by,
};
use howdah_tests::process::alive;
use howdah_tests::writer::longest_gap;
use howdah_tests::{Ack, Cluster, Options, Volume, wait_for};
use nix::sys::signal::Signal;

const SETTLE: Duration = Duration::from_secs(40);
/// How long a leader can acknowledge writes after it has sent its last renewal, with a ttl of 5 s. Its deadline is
/// 4.2 s after the renewal, and killing the processes takes up to 0.5 s.
const HOLDER_LIMIT: Duration = Duration::from_millis(4_710);

#[tokio::test]
async fn a_crash_of_postgresql_is_repaired_by_a_restart_and_loses_nothing() -> Result<()> {
    let cluster = Cluster::healthy("crash", Options::default()).await?;
    let leader = cluster.leader().await?;
    let before = cluster.status().await?;
    let writer = start_writer(&cluster, 50).await?;
    let began = Instant::now();
    cluster.members[leader].signal(cluster.members[leader].postmaster()?, Signal::SIGKILL)?;
    // Sessions of the old server can still get acknowledgements for a moment.
    wait_for_ack_after(&writer, began + Duration::from_millis(300)).await?;
    let now = cluster.settle(SETTLE).await?;
    let acks = writer.finish().await;
    let after = cluster.status().await?;
    println!("write outage {:?}", longest_gap(&acks, began, Instant::now()));
    ensure!(now == leader && after.epoch == before.epoch, "the leader changed");
    ensure!(after.timeline == before.timeline, "the timeline changed");
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_logs()
}

#[tokio::test]
async fn hanging_postmaster_is_replaced() -> Result<()> {
    let cluster = Cluster::healthy("hung", Options::default()).await?;
    let leader = cluster.leader().await?;
    let old = cluster.members[leader].postmaster()?;
    cluster.members[leader].signal(old, Signal::SIGSTOP)?;
    wait_for("a new postmaster on the leader", SETTLE, || async {
        let leader = cluster.leader().await?;
        ensure!(cluster.members[leader].postmaster()? != old, "the hanging postmaster still runs");
        Ok(())
    })
    .await?;
    cluster.settle(SETTLE).await?;
    cluster.check_logs()
}

#[tokio::test]
async fn the_death_of_the_leaders_node_changes_the_leader_and_the_old_one_rejoins() -> Result<()> {
    let mut cluster = Cluster::healthy("node-death", Options::default()).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    let began = Instant::now();
    cluster.members[leader].kill_processes();
    let new = cluster.other_leader(leader, Duration::from_secs(30)).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    cluster.start(leader)?;
    let now = cluster.settle(SETTLE).await?;
    ensure!(now == new, "the leader changed again");
    let acks = writer.finish().await;
    println!("write outage {:?}", longest_gap(&acks, began, Instant::now()));
    for index in 0..3 {
        let explained = cluster.explain(index).await?;
        let explanation = explained.lines.join("\n");
        let change = explained.change.unwrap_or_default();
        ensure!(change.to == cluster.members[new].name, "{explanation}");
        ensure!(
            change.ballots.len() >= 2 && change.ballots.iter().any(|b| b.chosen),
            "{explanation}"
        );
    }
    cluster.check_logs()
}

#[tokio::test]
async fn a_switchover_loses_nothing_and_the_old_leader_follows() -> Result<()> {
    let cluster = Cluster::healthy("switchover", Options::default()).await?;
    let writer = start_writer(&cluster, 50).await?;
    for _ in 0..3 {
        let leader = cluster.leader().await?;
        let to = (leader + 1) % 3;
        let began = Instant::now();
        cluster.switchover(&cluster.members[to].name.clone()).await?;
        wait_for_ack_after(&writer, Instant::now()).await?;
        println!("write outage {:?}", longest_gap(&writer.acks(), began, Instant::now()));
        ensure!(cluster.settle(SETTLE).await? == to, "another member leads");
    }
    let acks = writer.finish().await;
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_logs()
}

#[tokio::test]
async fn killed_agent_is_restarted_without_interrupting_postgresql() -> Result<()> {
    let cluster = Cluster::healthy("agent-killed", Options::default()).await?;
    let leader = cluster.leader().await?;
    let before = cluster.status().await?;
    let writer = start_writer(&cluster, 50).await?;
    let (postmaster, began) = (cluster.members[leader].postmaster()?, Instant::now());
    for index in 0..3 {
        cluster.members[index].signal(cluster.members[index].agent()?, Signal::SIGKILL)?;
        cluster.settle(SETTLE).await?;
    }
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    let after = cluster.status().await?;
    ensure!(after.epoch == before.epoch, "the leader changed");
    ensure!(cluster.members[leader].postmaster()? == postmaster, "PostgreSQL was restarted");
    let gap = longest_gap(&acks, began, Instant::now());
    ensure!(gap < Duration::from_secs(1), "no write was acknowledged for {gap:?}");
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_logs()
}

#[tokio::test]
async fn leader_with_suspended_agent_is_replaced_and_rejoins_as_standby() -> Result<()> {
    let cluster = Cluster::healthy("agent-stopped", Options::default()).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    let agent = cluster.members[leader].agent()?;
    cluster.members[leader].signal(agent, Signal::SIGSTOP)?;
    let new = cluster.other_leader(leader, Duration::from_secs(30)).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    cluster.members[leader].signal(agent, Signal::SIGCONT)?;
    ensure!(cluster.settle(SETTLE).await? == new, "the leader changed again");
    check_single_writer(&writer.finish().await)?;
    cluster.check_logs()
}

#[tokio::test]
async fn postgresql_without_its_agent_ends_by_the_deadline() -> Result<()> {
    let options = Options { flags: vec!["--no-agent-restart"], ..Options::default() };
    let cluster = Cluster::healthy("no-agent", options).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    cluster.members[leader].signal(cluster.members[leader].agent()?, Signal::SIGKILL)?;
    let killed = Instant::now();
    let new = cluster.other_leader(leader, Duration::from_secs(30)).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    let acks = writer.finish().await;
    let last = acks.iter().filter(|ack| ack.member == leader).map(|ack| ack.acked).max();
    let last = last.map_or(Duration::ZERO, |at| at.saturating_duration_since(killed));
    ensure!(
        last < HOLDER_LIMIT,
        "the old leader acknowledged a write {last:?} after its agent was killed"
    );
    check_single_writer(&acks)?;
    cluster.check_logs()
}

#[tokio::test]
async fn log_file_on_a_hanging_disk_does_not_delay_the_deadline() -> Result<()> {
    let options = Options { flags: vec!["--no-agent-restart"], ..Options::default() };
    let mut cluster = Cluster::new("frozen-log", options)?;
    let at = cluster.members[0].dir.join("logs");
    let Some(volume) = Volume::new(&at, 64, cluster.test_env.user)? else {
        return cluster.check_logs();
    };
    cluster.members[0].logs = at;
    cluster.start_all().await?;
    if cluster.settle(SETTLE).await? != 0 {
        cluster.switchover("n1").await?;
        cluster.settle(SETTLE).await?;
    }
    let writer = start_writer(&cluster, 50).await?;
    let frozen = volume.freeze()?;
    cluster.members[0].signal(cluster.members[0].agent()?, Signal::SIGKILL)?;
    let new = cluster.other_leader(0, Duration::from_secs(30)).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    check_single_writer(&writer.finish().await)?;
    drop(frozen);
    cluster.check_logs()
}

#[tokio::test]
async fn a_leader_whose_guard_hangs_stops_postgresql_before_another_member_leads() -> Result<()> {
    let cluster = Cluster::healthy("guard-stopped", Options::default()).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    let guard = cluster.members[leader].guard()?;
    // A page fault must not make the guard hang. Without root, it may lack the permission to prevent this.
    let is_locked = howdah_tests::process::status_line(guard, "VmLck")? != "0 kB";
    let has_tried = cluster.members[leader].log().contains("cannot lock its memory");
    ensure!(is_locked || has_tried, "the guard has not locked its memory");
    cluster.members[leader].signal(guard, Signal::SIGSTOP)?;
    let new = cluster.other_leader(leader, Duration::from_secs(30)).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    cluster.members[leader].signal(guard, Signal::SIGCONT)?;
    cluster.settle(SETTLE).await?;
    check_single_writer(&writer.finish().await)?;
    cluster.check_logs()
}

/// Shows that [`check_single_writer`] detects a second primary, which the guard prevents in the other tests.
#[tokio::test]
async fn two_members_acknowledge_writes_if_the_guard_is_disabled() -> Result<()> {
    let mut options = Options { flags: vec!["--no-agent-restart"], ..Options::default() };
    options.env.insert("HOWDAH_TEST_GUARD_DISABLED".into(), "1".into());
    let cluster = Cluster::healthy("guard-disabled", options).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    cluster.members[leader].signal(cluster.members[leader].agent()?, Signal::SIGKILL)?;
    let new = cluster.other_leader(leader, Duration::from_secs(30)).await?;
    wait_for_acks_by(&writer, new, 1).await?;
    wait_for(
        "the checker detects two members that acknowledge writes",
        Duration::from_secs(10),
        || async {
            ensure!(check_single_writer(&writer.acks()).is_err(), "the checker detects nothing");
            Ok(())
        },
    )
    .await?;
    cluster.check_logs()
}

#[tokio::test]
async fn postgresql_ends_if_its_guard_is_killed() -> Result<()> {
    let mut cluster = Cluster::healthy("guard-killed", Options::default()).await?;
    let leader = cluster.leader().await?;
    let processes = cluster.members[leader].processes();
    let writer = start_writer(&cluster, 50).await?;
    let guard = cluster.members[leader].guard()?;
    cluster.members[leader].signal(guard, Signal::SIGKILL)?;
    wait_for("all processes of the member have ended", Duration::from_secs(10), || async {
        let left = processes.iter().filter(|p| p.pid != guard).find(|p| alive(p.pid));
        ensure!(left.is_none(), "{left:?} still runs");
        Ok(())
    })
    .await?;
    cluster.members[leader].kill_processes();
    cluster.start(leader)?;
    cluster.settle(SETTLE).await?;
    check_leader_changes(&writer.finish().await)?;
    cluster.check_logs()
}

/// Like [`check_single_writer`], but the old leader may lead again in a later epoch.
fn check_leader_changes(acks: &[Ack]) -> Result<()> {
    let mut sorted = acks.to_vec();
    sorted.sort_by_key(|ack| ack.acked);
    // If two members acknowledge writes at the same time, their acknowledgements alternate.
    let mut turns: Vec<usize> = sorted.iter().map(|ack| ack.member).collect();
    turns.dedup();
    ensure!(
        turns.len() <= 3,
        "the acknowledging member changed {} times: {turns:?}",
        turns.len() - 1
    );
    Ok(())
}

#[tokio::test]
async fn failure_of_the_raft_leader_does_not_interrupt_writes() -> Result<()> {
    let mut cluster = Cluster::healthy("raft-leader", Options::default()).await?;
    let leader = cluster.leader().await?;
    let mut before = cluster.status().await?;
    if before.raft_leader == before.leader {
        // Move the primary to another member, so that the Raft leader can be killed alone.
        let to = cluster.members[(leader + 1) % 3].name.clone();
        cluster.switchover(&to).await?;
        cluster.settle(SETTLE).await?;
        before = cluster.status().await?;
    }
    let (leader, raft) = (cluster.index(&before.leader)?, cluster.index(&before.raft_leader)?);
    ensure!(leader != raft, "the primary and the Raft leader are both on {}", before.leader);
    let postmaster = cluster.members[leader].postmaster()?;
    let writer = start_writer(&cluster, 50).await?;
    let began = Instant::now();
    cluster.members[raft].kill_processes();
    wait_for("another Raft leader", Duration::from_secs(20), || async {
        let status = cluster.status_of(leader).await?;
        ensure!(
            status.quorum && status.raft_leader != before.raft_leader,
            "there is no new Raft leader yet"
        );
        ensure!(!status.raft_leader.is_empty(), "there is no new Raft leader yet");
        Ok(())
    })
    .await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let gap = longest_gap(&writer.acks(), began, Instant::now());
    ensure!(gap < Duration::from_secs(1), "no write was acknowledged for {gap:?}");
    cluster.start(raft)?;
    cluster.settle(SETTLE).await?;
    ensure!(cluster.status().await?.epoch == before.epoch, "the leader changed");
    ensure!(cluster.members[leader].postmaster()? == postmaster, "PostgreSQL was restarted");
    cluster.check_logs()
}

/// Raft may still name a leader or a candidate, so only the number of reachable voters can decide.
async fn commands_agree_that_the_quorum_is_lost(cluster: &Cluster, survivor: usize) -> Result<()> {
    wait_for("only one voter is reachable", Duration::from_secs(10), || async {
        let status = cluster.status_of(survivor).await?;
        ensure!(status.quorum_reached == 1, "{} voters are reachable", status.quorum_reached);
        Ok(())
    })
    .await?;
    for (args, expected) in [
        (&["list"][..], "quorum 1/3 (lost)"),
        (&["doctor"], "which is not a majority"),
        (&["failover", "--dry-run"], "NOT MET"),
    ] {
        let output = cluster.howdah_command(args).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(text.contains(expected), "{args:?}: {text}");
    }
    Ok(())
}

#[tokio::test]
async fn leader_without_a_quorum_stops_acknowledging_writes_in_time() -> Result<()> {
    let mut cluster = Cluster::healthy("quorum", Options::default()).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    for index in &others {
        cluster.members[*index].kill_processes();
    }
    let quorum_lost = Instant::now();
    wait_for("the leader acknowledges nothing for 0.5 s", Duration::from_secs(10), || async {
        let stopped = writer.acks().last().is_some_and(|a| a.acked.elapsed().as_millis() > 500);
        ensure!(stopped, "the leader still acknowledges writes");
        Ok(())
    })
    .await?;
    let last = writer.acks().last().map(|ack| ack.acked.saturating_duration_since(quorum_lost));
    ensure!(
        last.is_some_and(|last| last < HOLDER_LIMIT),
        "the leader acknowledged its last write {last:?} after the loss of the quorum"
    );
    commands_agree_that_the_quorum_is_lost(&cluster, leader).await?;
    for index in others {
        cluster.start(index)?;
    }
    cluster.settle(SETTLE).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_logs()
}

#[tokio::test]
async fn cluster_recovers_after_all_members_restart_in_different_orders() -> Result<()> {
    let mut cluster = Cluster::healthy("all-down", Options::default()).await?;
    for order in [[0, 1, 2], [2, 0, 1], [1, 2, 0]] {
        let writer = start_writer(&cluster, 20).await?;
        let acks = writer.finish().await;
        cluster.settle(SETTLE).await?;
        for member in &mut cluster.members {
            member.kill_processes();
        }
        for index in order {
            cluster.start(index)?;
        }
        cluster.settle(SETTLE).await?;
        let lost = lost(&cluster, &acks).await?;
        ensure!(
            lost.is_empty(),
            "after a start in the order {order:?}, acknowledged writes are missing: {lost:?}"
        );
    }
    cluster.check_logs()
}

#[tokio::test]
async fn sigterm_switches_over_and_ends_all_processes() -> Result<()> {
    let mut cluster = Cluster::healthy("sigterm", Options::default()).await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    let processes = cluster.members[leader].processes();
    let began = Instant::now();
    cluster.members[leader].signal(cluster.members[leader].guard()?, Signal::SIGTERM)?;
    let code = cluster.members[leader].ended(Duration::from_secs(30)).await?;
    ensure!(code == Some(0), "the exit code is {code:?}, not 0");
    let left = processes.iter().find(|process| alive(process.pid));
    ensure!(left.is_none(), "{left:?} still runs");
    let new = cluster.other_leader(leader, Duration::from_secs(10)).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    println!("write outage {:?}", longest_gap(&writer.acks(), began, Instant::now()));
    let change = cluster.explain(new).await?.change.unwrap_or_default();
    ensure!(
        change.kind == "switchover",
        "the change of leader was a {}, not a switchover",
        change.kind
    );
    cluster.start(leader)?;
    cluster.settle(SETTLE).await?;
    let acks = writer.finish().await;
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_logs()
}

/// After a change of leader, the control file of a standby names the old timeline until the next restartpoint.
/// While the standby is not streaming, a new agent sees only this timeline. It must not conclude that the data has
/// diverged.
#[tokio::test]
async fn standby_with_a_restarted_agent_wins_the_first_election() -> Result<()> {
    let mut cluster = Cluster::healthy("young-timeline", Options::default()).await?;
    // The last switchover begins the timeline that the control files do not name yet.
    for to in ["n1", "n3"] {
        if cluster.members[cluster.leader().await?].name != to {
            cluster.switchover(to).await?;
            cluster.settle(SETTLE).await?;
        }
    }
    // This is n3, so `members[..last]` are the standbys.
    let last = cluster.leader().await?;
    wait_for("both standbys have all WAL of the leader", SETTLE, || async {
        let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' \
                   AND replay_lsn = pg_current_wal_lsn()";
        ensure!(cluster.members[last].psql(sql)? == "2", "a standby is not streaming or is behind");
        Ok(())
    })
    .await?;
    let before = cluster.status().await?.epoch;
    cluster.members[last].kill_processes();
    for member in &cluster.members[..last] {
        member.signal(member.agent()?, Signal::SIGKILL)?;
    }
    let new = cluster.other_leader(last, SETTLE).await?;
    cluster.start(last)?;
    ensure!(cluster.settle(SETTLE).await? == new, "the leader changed again");
    ensure!(cluster.status().await?.epoch == before + 1, "there was more than one election");
    for member in &cluster.members[..last] {
        let diverged = member.log().contains("to rewind it");
        ensure!(!diverged, "{} considers its data diverged", member.name);
    }
    cluster.check_logs()
}
