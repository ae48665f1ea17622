//! One fault at a time: what the cluster does, and what clients notice.
//!
//! The lease alone must prevent a second primary, so the tests of it use commits that wait for no standby.

// tier: basic

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use howdah_tests::checks::{
    check_nothing_lost, check_single_writer, check_uninterrupted_writes, commit_locally,
    start_writer, supported_leader, turns, wait_for_ack_after, wait_for_acks_by,
};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::process::alive;
use howdah_tests::{Ack, Cluster, Options, Volume, ask, wait_for};
use nix::sys::signal::Signal;

use crate::bootstrap::a_new_cluster_has_checksums_scram_and_roles_with_least_rights;

/// How long a leader can acknowledge writes after it has sent its last renewal, with a ttl of 5 s. Its deadline is
/// 4.2 s after the renewal, and killing the processes takes up to 0.5 s.
const HOLDER_LIMIT: Duration = Duration::from_millis(4_710);
/// The longest pause of a client that must not notice a fault.
const UNNOTICED: Duration = Duration::from_secs(1);

// versions: gate deploy
#[tokio::test]
async fn the_leader_is_switched_and_fails() -> Result<()> {
    let mut cluster = Cluster::healthy("leader", Options::default()).await?;
    ask!(
        cluster,
        a_new_cluster_has_checksums_scram_and_roles_with_least_rights,
        a_switchover_loses_nothing_and_the_old_leader_follows,
        the_death_of_the_leaders_node_changes_the_leader_and_the_old_one_rejoins,
        sigterm_switches_over_and_ends_all_processes
    );
    cluster.check_logs()
}

#[tokio::test]
async fn single_processes_end_or_hang() -> Result<()> {
    let mut cluster = Cluster::healthy("processes", Options::default()).await?;
    ask!(
        cluster,
        leader_with_suspended_agent_is_replaced_and_rejoins_as_standby,
        postgresql_ends_if_its_guard_is_killed,
        hanging_postmaster_is_replaced
    );
    cluster.check_logs()
}

/// The members must be back before the lease ends. It is long, so that the speed of the machine does not decide this.
#[tokio::test]
async fn clients_notice_nothing() -> Result<()> {
    let options = Options { ttl: 20, ..Options::default().and(", failover_after: 8") };
    let mut cluster = Cluster::healthy("unnoticed", options).await?;
    ask!(
        cluster,
        failure_of_the_raft_leader_does_not_interrupt_writes,
        killed_agent_is_restarted_without_interrupting_postgresql
    );
    cluster.howdah(&[
        "edit-config",
        "--yes",
        "-s",
        "synchronous_mode=off",
        "-s",
        "failover_after=null",
    ])?;
    cluster.wait_for_sync_standbys(&[]).await?;
    ask!(cluster, killed_agent_is_restarted_without_interrupting_postgresql);
    cluster.check_logs()
}

#[tokio::test]
async fn other_members_fail() -> Result<()> {
    let mut cluster = Cluster::healthy("others", Options::default()).await?;
    ask!(
        cluster,
        standby_with_a_restarted_agent_wins_the_first_election,
        cluster_recovers_after_all_members_restart_in_different_orders
    );
    cluster.check_logs()
}

// versions: deploy
#[tokio::test]
async fn with_asynchronous_replication() -> Result<()> {
    let mut cluster = Cluster::healthy("asynchronous", Options::asynchronous()).await?;
    ask!(
        cluster,
        a_crash_of_postgresql_is_repaired_by_a_restart_and_loses_nothing,
        a_switchover_loses_nothing_and_the_old_leader_follows,
        a_leader_whose_guard_hangs_stops_postgresql_before_another_member_leads,
        leader_without_a_quorum_stops_acknowledging_writes_in_time
    );
    cluster.check_logs()
}

/// Checks that a member has accepted no write that was sent later than [`HOLDER_LIMIT`] after its last chance to renew.
fn check_deadline(acks: &[Ack], member: usize, last_renewal: Instant) -> Result<()> {
    let last = acks.iter().filter(|ack| ack.member == member).map(|ack| ack.sent).max();
    let late = last.map_or(Duration::ZERO, |sent| sent.saturating_duration_since(last_renewal));
    ensure!(
        late < HOLDER_LIMIT,
        "the old leader accepted a write that was sent {late:?} after the fault"
    );
    Ok(())
}

async fn a_crash_of_postgresql_is_repaired_by_a_restart_and_loses_nothing(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let before = cluster.status().await?;
    let writer = start_writer(cluster, 50).await?;
    let began = Instant::now();
    let old = cluster.members[leader].postmaster()?;
    cluster.members[leader].signal(old, Signal::SIGKILL)?;
    // Sessions of the old server can still get acknowledgements for a moment.
    wait_for("a new postmaster", || async {
        ensure!(cluster.members[leader].postmaster()? != old, "the old one still exists");
        Ok(())
    })
    .await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let now = cluster.settle().await?;
    let acks = writer.finish().await;
    let after = cluster.status().await?;
    println!("write outage {:?}", longest_gap(&acks, began, Instant::now()));
    ensure!(now == leader && after.epoch == before.epoch, "the leader changed");
    ensure!(after.timeline == before.timeline, "the timeline changed");
    check_nothing_lost(cluster, &acks).await
}

async fn hanging_postmaster_is_replaced(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let old = cluster.members[leader].postmaster()?;
    cluster.members[leader].signal(old, Signal::SIGSTOP)?;
    wait_for("a new postmaster on the leader", || async {
        let leader = cluster.leader().await?;
        ensure!(cluster.members[leader].postmaster()? != old, "the hanging postmaster still runs");
        Ok(())
    })
    .await?;
    cluster.settle().await?;
    Ok(())
}

async fn the_death_of_the_leaders_node_changes_the_leader_and_the_old_one_rejoins(
    cluster: &mut Cluster,
) -> Result<()> {
    let leader = supported_leader(cluster).await?;
    let writer = start_writer(cluster, 50).await?;
    let began = Instant::now();
    cluster.members[leader].kill_processes();
    let new = cluster.other_leader(leader).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    cluster.start(leader)?;
    let now = cluster.settle().await?;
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
    check_nothing_lost(cluster, &acks).await
}

async fn a_switchover_loses_nothing_and_the_old_leader_follows(cluster: &Cluster) -> Result<()> {
    let writer = start_writer(cluster, 50).await?;
    for _ in 0..3 {
        let leader = cluster.leader().await?;
        let to = (leader + 1) % 3;
        let began = Instant::now();
        cluster.switchover(&cluster.members[to].name.clone()).await?;
        wait_for_ack_after(&writer, Instant::now()).await?;
        println!("write outage {:?}", longest_gap(&writer.acks(), began, Instant::now()));
        ensure!(cluster.settle().await? == to, "another member leads");
    }
    let acks = writer.finish().await;
    check_nothing_lost(cluster, &acks).await
}

async fn killed_agent_is_restarted_without_interrupting_postgresql(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let before = cluster.status().await?;
    let writer = start_writer(cluster, 50).await?;
    let postmaster = cluster.members[leader].postmaster()?;
    for index in 0..3 {
        cluster.members[index].signal(cluster.members[index].agent()?, Signal::SIGKILL)?;
        cluster.settle().await?;
    }
    check_uninterrupted_writes(&writer, UNNOTICED).await?;
    let acks = writer.finish().await;
    let after = cluster.status().await?;
    ensure!(after.epoch == before.epoch, "the leader changed");
    ensure!(cluster.members[leader].postmaster()? == postmaster, "PostgreSQL was restarted");
    check_nothing_lost(cluster, &acks).await
}

async fn leader_with_suspended_agent_is_replaced_and_rejoins_as_standby(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    commit_locally(cluster, true).await?;
    let writer = start_writer(cluster, 50).await?;
    let agent = cluster.members[leader].agent()?;
    cluster.members[leader].signal(agent, Signal::SIGSTOP)?;
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 50).await?;
    cluster.members[leader].signal(agent, Signal::SIGCONT)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    check_single_writer(&writer.finish().await)?;
    commit_locally(cluster, false).await
}

#[tokio::test]
async fn postgresql_without_its_agent_ends_by_the_deadline() -> Result<()> {
    let options = Options { flags: vec!["--no-agent-restart"], ..Options::default() };
    let cluster = Cluster::healthy("no-agent", options).await?;
    let leader = cluster.leader().await?;
    commit_locally(&cluster, true).await?;
    let writer = start_writer(&cluster, 50).await?;
    cluster.members[leader].signal(cluster.members[leader].agent()?, Signal::SIGKILL)?;
    let killed = Instant::now();
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 50).await?;
    let acks = writer.finish().await;
    check_deadline(&acks, leader, killed)?;
    check_single_writer(&acks)?;
    cluster.check_logs()
}

// tier: deploy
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
    cluster.make_leader(0).await?;
    commit_locally(&cluster, true).await?;
    let writer = start_writer(&cluster, 50).await?;
    let frozen = volume.freeze()?;
    cluster.members[0].signal(cluster.members[0].agent()?, Signal::SIGKILL)?;
    let new = cluster.other_leader(0).await?;
    wait_for_acks_by(&writer, new, 50).await?;
    check_single_writer(&writer.finish().await)?;
    drop(frozen);
    cluster.check_logs()
}

async fn a_leader_whose_guard_hangs_stops_postgresql_before_another_member_leads(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let writer = start_writer(cluster, 50).await?;
    let guard = cluster.members[leader].guard()?;
    // A page fault must not make the guard hang. Without root, it may lack the permission to prevent this.
    let is_locked = howdah_tests::process::status_line(guard, "VmLck")? != "0 kB";
    let has_tried = cluster.members[leader].whole_log().contains("cannot lock its memory");
    ensure!(is_locked || has_tried, "the guard has not locked its memory");
    cluster.members[leader].signal(guard, Signal::SIGSTOP)?;
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 50).await?;
    cluster.members[leader].signal(guard, Signal::SIGCONT)?;
    cluster.settle().await?;
    check_single_writer(&writer.finish().await)?;
    Ok(())
}

/// Shows that [`check_single_writer`] detects a second primary, which the guard prevents in the other tests.
// tier: gate
#[tokio::test]
async fn two_members_acknowledge_writes_if_the_guard_is_disabled() -> Result<()> {
    let mut options = Options { flags: vec!["--no-agent-restart"], ..Options::default() };
    options.env.insert("HOWDAH_TEST_GUARD_DISABLED".into(), "1".into());
    let cluster = Cluster::healthy("guard-disabled", options).await?;
    let leader = cluster.leader().await?;
    commit_locally(&cluster, true).await?;
    let writer = start_writer(&cluster, 50).await?;
    cluster.members[leader].signal(cluster.members[leader].agent()?, Signal::SIGKILL)?;
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 1).await?;
    wait_for("the checker detects two members that acknowledge writes", || async {
        ensure!(check_single_writer(&writer.acks()).is_err(), "the checker detects nothing");
        Ok(())
    })
    .await?;
    cluster.check_logs()
}

async fn postgresql_ends_if_its_guard_is_killed(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let processes = cluster.members[leader].processes();
    commit_locally(cluster, true).await?;
    let writer = start_writer(cluster, 50).await?;
    let guard = cluster.members[leader].guard()?;
    cluster.members[leader].signal(guard, Signal::SIGKILL)?;
    wait_for("all processes of the member have ended", || async {
        let left = processes.iter().filter(|p| p.pid != guard).find(|p| alive(p.pid));
        ensure!(left.is_none(), "{left:?} still runs");
        Ok(())
    })
    .await?;
    cluster.members[leader].kill_processes();
    cluster.start(leader)?;
    cluster.settle().await?;
    // The old leader may lead again in a later epoch. Two members that accept writes at the same time take many turns.
    let turns = turns(&writer.finish().await);
    ensure!(turns.len() <= 3, "these members have accepted writes in turn: {turns:?}");
    commit_locally(cluster, false).await
}

async fn failure_of_the_raft_leader_does_not_interrupt_writes(cluster: &mut Cluster) -> Result<()> {
    let leader = supported_leader(cluster).await?;
    let before = cluster.status().await?;
    let raft = cluster.index(&before.raft_leader)?;
    let postmaster = cluster.members[leader].postmaster()?;
    let writer = start_writer(cluster, 50).await?;
    cluster.members[raft].kill_processes();
    wait_for("another Raft leader", || async {
        let status = cluster.status_of(leader).await?;
        ensure!(
            status.quorum && status.raft_leader != before.raft_leader,
            "there is no new Raft leader yet"
        );
        ensure!(!status.raft_leader.is_empty(), "there is no new Raft leader yet");
        Ok(())
    })
    .await?;
    check_uninterrupted_writes(&writer, UNNOTICED).await?;
    cluster.start(raft)?;
    cluster.settle().await?;
    ensure!(cluster.status().await?.epoch == before.epoch, "the leader changed");
    ensure!(cluster.members[leader].postmaster()? == postmaster, "PostgreSQL was restarted");
    Ok(())
}

/// Raft may still name a leader or a candidate, so only the number of reachable voters can decide.
async fn commands_agree_that_the_quorum_is_lost(cluster: &Cluster, survivor: usize) -> Result<()> {
    wait_for("only one voter is reachable", || async {
        let status = cluster.status_of(survivor).await?;
        ensure!(status.quorum_reached == 1, "{} voters are reachable", status.quorum_reached);
        Ok(())
    })
    .await?;
    for (args, expected) in [
        (&["list"][..], "1 of 3 voters reachable (no majority)"),
        (&["doctor"], "which is not a majority"),
        (&["failover", "--dry-run"], "NOT MET"),
    ] {
        let output = cluster.howdah_command(args).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(text.contains(expected), "{args:?}: {text}");
    }
    Ok(())
}

async fn leader_without_a_quorum_stops_acknowledging_writes_in_time(
    cluster: &mut Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let writer = start_writer(cluster, 50).await?;
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    for index in &others {
        cluster.members[*index].kill_processes();
    }
    let quorum_lost = Instant::now();
    wait_for("PostgreSQL has ended", || async {
        ensure!(cluster.members[leader].postmaster().is_err(), "it still runs");
        Ok(())
    })
    .await?;
    commands_agree_that_the_quorum_is_lost(cluster, leader).await?;
    check_deadline(&writer.acks(), leader, quorum_lost)?;
    for index in others {
        cluster.start(index)?;
    }
    cluster.settle().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    check_nothing_lost(cluster, &acks).await
}

/// Each member starts only after the previous ones have got as far as they can without it.
async fn cluster_recovers_after_all_members_restart_in_different_orders(
    cluster: &mut Cluster,
) -> Result<()> {
    for turn_of_leader in 0..3 {
        let leader = cluster.settle().await?;
        let writer = start_writer(cluster, 20).await?;
        cluster.members.iter_mut().for_each(howdah_tests::Member::kill_processes);
        let acks = writer.finish().await;
        let mut order = vec![(leader + 1) % 3, (leader + 2) % 3];
        order.insert(turn_of_leader, leader);
        cluster.start(order[0])?;
        wait_for("the first member responds", || cluster.status_of(order[0])).await?;
        cluster.start(order[1])?;
        wait_for("two members have a quorum", || cluster.status()).await?;
        cluster.start(order[2])?;
        cluster.settle().await?;
        let checked = check_nothing_lost(cluster, &acks).await;
        checked.with_context(|| format!("after a start in the order {order:?}"))?;
    }
    Ok(())
}

async fn sigterm_switches_over_and_ends_all_processes(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let writer = start_writer(cluster, 50).await?;
    let processes = cluster.members[leader].processes();
    let began = Instant::now();
    cluster.members[leader].signal(cluster.members[leader].guard()?, Signal::SIGTERM)?;
    let code = cluster.members[leader].ended().await?;
    ensure!(code == Some(0), "the exit code is {code:?}, not 0");
    let left = processes.iter().find(|process| alive(process.pid));
    ensure!(left.is_none(), "{left:?} still runs");
    let new = cluster.other_leader(leader).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    println!("write outage {:?}", longest_gap(&writer.acks(), began, Instant::now()));
    let change = cluster.explain(new).await?.change.unwrap_or_default();
    ensure!(
        change.kind == "switchover",
        "the change of leader was a {}, not a switchover",
        change.kind
    );
    cluster.start(leader)?;
    cluster.settle().await?;
    let acks = writer.finish().await;
    check_nothing_lost(cluster, &acks).await
}

/// After a change of leader, the control file of a standby names the old timeline until the next restartpoint.
/// While the standby is not streaming, a new agent sees only this timeline. It must not conclude that the data has
/// diverged, even if the standby has received only a part of the last record.
async fn standby_with_a_restarted_agent_wins_the_first_election(
    cluster: &mut Cluster,
) -> Result<()> {
    // The last switchover begins the timeline that the control files do not name yet.
    for to in [0, 2] {
        cluster.make_leader(to).await?;
    }
    // This is n3, so `members[..last]` are the standbys.
    let last = cluster.leader().await?;
    let before = cluster.status().await?.epoch;
    wait_for("both standbys have the beginning of a record", || async {
        let leader = &cluster.members[last];
        let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' \
                   AND flush_lsn = pg_current_wal_lsn() AND flush_lsn < pg_current_wal_insert_lsn() \
                   AND (flush_lsn - '0/0') % 8192 = 0";
        if leader.psql(sql)? == "2" {
            return Ok(());
        }
        // Without a commit, the WAL writer flushes only the complete pages of this record.
        if leader.psql("SELECT (pg_current_wal_lsn() - '0/0') % 8192 <> 0")? == "t" {
            leader.psql(
                "BEGIN; SELECT pg_logical_emit_message(false, 'test', repeat('x', 20000)); ROLLBACK",
            )?;
        }
        bail!("a standby is not streaming, is behind, or has a complete record")
    })
    .await?;
    cluster.members[last].kill_processes();
    for member in &cluster.members[..last] {
        member.signal(member.agent()?, Signal::SIGKILL)?;
    }
    let new = cluster.other_leader(last).await?;
    cluster.start(last)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    ensure!(cluster.status().await?.epoch == before + 1, "there was more than one election");
    // On the other standby, the incomplete record does continue past the point at which the new timeline begins.
    let winner = &cluster.members[new];
    let diverged = winner.log().contains("past the fork point");
    ensure!(!diverged, "{} considered its data diverged", winner.name);
    Ok(())
}
