//! Synchronous replication: no acknowledged write is lost by any single failure.

// tier: basic

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_rpc::control::RestartRequest;
use howdah_tests::checks::{
    check_nothing_lost, start_writer, wait_for_ack_after, wait_for_acks_by,
};
use howdah_tests::clients::queries::{PREPARE, start_report, start_stuck_query};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::cluster::PASSWORD;
use howdah_tests::{Ack, Cluster, Member, Options, ask, wait_for};
use nix::sys::signal::Signal;

#[tokio::test]
async fn in_strict_mode() -> Result<()> {
    let mut cluster = Cluster::healthy("sync-strict", Options::synchronous("quorum", true)).await?;
    ask!(
        cluster,
        change_of_the_quorum_disconnects_no_standby,
        report_does_not_delay_a_failover,
        stuck_query_does_not_stop_writes,
        failures_and_changes_of_the_leader_lose_no_acknowledged_write,
        primary_suspended_beyond_its_lease_loses_no_acknowledged_write,
        without_standbys_writes_wait_only_in_strict_mode,
        unacknowledged_commit_is_hidden_until_a_standby_has_it
    );
    cluster.check_logs()
}

#[tokio::test]
async fn without_strict_mode() -> Result<()> {
    let mut cluster = Cluster::healthy("sync", Options::synchronous("quorum", false)).await?;
    ask!(cluster, without_standbys_writes_wait_only_in_strict_mode);
    cluster.check_logs()
}

async fn check_writes(cluster: &Cluster, acks: &[Ack]) -> Result<()> {
    ensure!(acks.len() > 50, "only {} writes were acknowledged", acks.len());
    check_nothing_lost(cluster, acks).await
}

async fn change_of_the_quorum_disconnects_no_standby(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let (staying, leaving) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut both = [staying, leaving];
    both.sort_unstable();
    cluster.wait_for_sync_standbys(&both).await?;
    let receiver = cluster.members[staying].walreceiver()?;
    for (is_fenced, standbys) in [(true, &[staying][..]), (false, &both)] {
        cluster.fence_via(leader, &cluster.members[leaving].name, is_fenced).await?;
        cluster.wait_for_sync_standbys(standbys).await?;
    }
    cluster.settle().await?;
    ensure!(cluster.members[staying].walreceiver()? == receiver, "the standby was disconnected");
    Ok(())
}

/// Whichever standby wins, writes wait for the replay of both, so the report must be ended.
async fn report_does_not_delay_a_failover(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let held = (leader + 1) % 3;
    cluster.members[leader].psql(PREPARE)?;
    let mut report = start_report(&cluster.members[leader], &cluster.members[held]).await?;
    let problem = cluster.wait_for_problem(held, "a query holds back the replay").await?;
    ensure!(problem.contains("obstacle"), "the session is not named: {problem}");

    cluster.members[leader].kill_processes();
    cluster.other_leader(leader).await?;
    let writer = start_writer(cluster, 60).await?;
    ensure!(!report.0.wait()?.success(), "the report has ended normally");
    let log = cluster.members[held].log();
    ensure!(log.contains("terminating a session"), "Howdah has not ended the report: {log}");
    cluster.start(leader)?;
    cluster.settle().await?;
    check_writes(cluster, &writer.finish().await).await
}

async fn stuck_query_does_not_stop_writes(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let writer = start_writer(cluster, 60).await?;
    let _query = start_stuck_query(&cluster.members[leader], Duration::from_secs(300)).await?;
    let request =
        RestartRequest { member: cluster.members[leader].name.clone(), ..Default::default() };
    cluster.restart(request).await?;
    cluster.settle().await?;
    let log = cluster.members[leader].log();
    ensure!(log.contains("did not end for its shutdown"), "the kill is not explained: {log}");
    wait_for_ack_after(&writer, Instant::now()).await?;
    check_writes(cluster, &writer.finish().await).await
}

async fn failures_and_changes_of_the_leader_lose_no_acknowledged_write(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut leader = cluster.leader().await?;
    let writer = start_writer(cluster, 100).await?;

    // A role that overrides synchronous_commit is reported as a problem.
    cluster.members[leader]
        .psql("CREATE ROLE hasty; ALTER ROLE hasty SET synchronous_commit = local")?;
    println!("{}", cluster.wait_for_problem(leader, "commits of role hasty (local)").await?);
    // A subscription is also reported, if it has such a value. Its publisher does not exist.
    cluster.members[leader].psql(
        "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port=1' PUBLICATION p \
         WITH (connect = false, synchronous_commit = local); ALTER SUBSCRIPTION s ENABLE",
    )?;
    let wanted = "role hasty (local), subscription s in database postgres (local)";
    println!("{}", cluster.wait_for_problem(leader, wanted).await?);
    cluster.members[leader].psql(
        "ALTER SUBSCRIPTION s DISABLE; ALTER SUBSCRIPTION s SET (slot_name = NONE); DROP SUBSCRIPTION s; \
         ALTER ROLE hasty RESET synchronous_commit",
    )?;
    cluster.wait_for_no_problem(leader).await?;

    // Kill all processes of the leader.
    cluster.members[leader].kill_processes();
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 50).await?;
    cluster.start(leader)?;
    cluster.settle().await?;
    cluster
        .wait_for_sync_standbys(&(0..3).filter(|index| *index != new).collect::<Vec<_>>())
        .await?;

    // Switch over to a synchronous standby.
    let to = cluster.members[(new + 1) % 3].name.clone();
    cluster.switchover(&to).await?;
    leader = cluster.settle().await?;
    ensure!(cluster.members[leader].name == to, "{to} does not lead");
    cluster
        .wait_for_sync_standbys(&(0..3).filter(|index| *index != leader).collect::<Vec<_>>())
        .await?;

    // Kill the leader's postmaster.
    let began = Instant::now();
    cluster.members[leader].signal(cluster.members[leader].postmaster()?, Signal::SIGKILL)?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let gap = longest_gap(&writer.acks(), began - Duration::from_millis(50), Instant::now());
    println!("postmaster killed: {} ms without a write", gap.as_millis());
    cluster.settle().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    check_writes(cluster, &writer.finish().await).await?;
    Ok(())
}

async fn primary_suspended_beyond_its_lease_loses_no_acknowledged_write(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let writer = start_writer(cluster, 100).await?;
    // Suspend agent, guard and PostgreSQL together, so that no deadline is enforced.
    let victims: Vec<i32> =
        cluster.members[leader].processes().into_iter().map(|process| process.pid).collect();
    for pid in &victims {
        // A process may have ended since.
        let _ = cluster.members[leader].signal(*pid, Signal::SIGSTOP);
    }
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    // The suspension lasts for more than two leases.
    tokio::time::sleep(Duration::from_secs(10)).await;
    for pid in victims.iter().rev() {
        let _ = cluster.members[leader].signal(*pid, Signal::SIGCONT);
    }
    cluster.settle().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    check_writes(cluster, &writer.finish().await).await?;
    Ok(())
}

async fn without_standbys_writes_wait_only_in_strict_mode(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let writer = start_writer(cluster, 50).await?;
    // One standby is sufficient.
    let standbys: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    let standby = &cluster.members[standbys[0]];
    let postmaster = standby.postmaster()?;
    standby.signal(postmaster, Signal::SIGSTOP)?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    // Its agent may have replaced the hanging server by now.
    let _ = standby.signal(postmaster, Signal::SIGCONT);
    cluster.settle().await?;
    // Stop both servers. Their agents still run, so that Raft has a majority.
    for index in &standbys {
        let name = cluster.members[*index].name.clone();
        cluster.fence_via(leader, &name, true).await?;
    }
    if cluster.options.is_strict {
        let why = wait_for("writes to wait for standbys", || async {
            let status = cluster.status_of(leader).await?;
            ensure!(!status.not_writable_because.is_empty(), "the leader accepts writes");
            Ok(status.not_writable_because)
        })
        .await?;
        ensure!(why.contains("commits are waiting"), "{why}");
    } else {
        let text = cluster.wait_for_problem(leader, "commits do not wait for a standby").await?;
        println!("{text}");
        wait_for_ack_after(&writer, Instant::now()).await?;
    }
    for index in &standbys {
        let name = cluster.members[*index].name.clone();
        cluster.fence_via(leader, &name, false).await?;
    }
    cluster.settle().await?;
    cluster.wait_for_sync_standbys(&standbys).await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    check_writes(cluster, &writer.finish().await).await?;
    Ok(())
}

/// The number of rows with id -1 that a new client sees.
async fn rows_seen_by_client(member: &Member) -> Result<i64> {
    let mut config = tokio_postgres::Config::new();
    config.host(&member.host).port(member.pg_port).user("tester").password(PASSWORD);
    config.dbname("postgres").connect_timeout(Duration::from_secs(10));
    let (client, connection) = config.connect(tokio_postgres::NoTls).await?;
    let driver = tokio::spawn(connection);
    let row = client.query_one("SELECT count(*) FROM t WHERE id = -1", &[]).await;
    driver.abort();
    Ok(row?.get(0))
}

async fn unacknowledged_commit_is_hidden_until_a_standby_has_it(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let standbys: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    // If the primary crashes while both standbys are reachable, one of them becomes the leader immediately. This test
    // needs a restart of the old primary, so only one standby may be reachable.
    let unreachable = &cluster.members[standbys[0]];
    unreachable.signal(unreachable.agent()?, Signal::SIGSTOP)?;
    cluster.wait_until_unreachable(standbys[0], leader).await?;
    // Suspended WAL receivers receive no WAL, but keep their connections.
    let mut stopped = Vec::new();
    for index in &standbys {
        let member = &cluster.members[*index];
        let receiver = member.processes().into_iter().find(|p| p.title.contains("walreceiver"));
        let pid = receiver.context("no walreceiver")?.pid;
        member.signal(pid, Signal::SIGSTOP)?;
        stopped.push((*index, pid));
    }
    let member = &cluster.members[leader];
    let mut insert = member.psql_command("INSERT INTO t VALUES (-1)").spawn()?;
    let backend = wait_for("a commit that waits for standbys", || async {
        let sql = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        member.psql(sql)?.parse::<i32>().context("no commit waits")
    })
    .await?;
    // After a backend is killed, PostgreSQL ends all its processes.
    member.signal(backend, Signal::SIGKILL)?;
    ensure!(!insert.wait()?.success(), "the insert was acknowledged");
    // The server is running again, with the row in its WAL. Clients must not see the row yet.
    let seen = std::cell::Cell::new(0);
    let reason = wait_for("clients are blocked", || async {
        seen.set(seen.get() + rows_seen_by_client(member).await.unwrap_or(0));
        let recovered = member.psql("SELECT pg_is_in_recovery()")? == "f";
        let rows = member.psql("SELECT count(*) FROM t WHERE id = -1")?;
        let status = cluster.status_of(leader).await?;
        ensure!(recovered && rows == "1", "the server is not running again yet");
        ensure!(!status.not_writable_because.is_empty(), "the leader accepts clients");
        Ok(status.not_writable_because)
    })
    .await?;
    println!("{reason}");
    ensure!(seen.get() == 0, "a client saw a commit that no standby has");
    ensure!(rows_seen_by_client(member).await.is_err(), "a client could connect");
    unreachable.signal(unreachable.agent()?, Signal::SIGCONT)?;
    for (index, pid) in stopped {
        // The process may have ended since.
        let _ = cluster.members[index].signal(pid, Signal::SIGCONT);
    }
    let leader = cluster.settle().await?;
    let rows = rows_seen_by_client(&cluster.members[leader]).await?;
    ensure!(rows == 1, "a client sees {rows} rows instead of 1, although a standby has the commit");
    Ok(())
}
