//! During a change of leader, an agent is killed between a decision and its effect, or between the effect and its
//! report. After each change, the cluster must recover, no acknowledged write may be lost, and every server must be on a
//! timeline that the replicated log has recorded.
//!
//! The points are those of `howdah_pgdata::failpoint`, which needs the feature `fault-injection`. A point consists of
//! a name and a stage. The name is that of a `HostRequest` or, if the request proposes a `Command`, that of the command.

// tier: deploy

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{
    check_nothing_lost, start_writer, wait_for_ack_after, wait_until_unsupported,
};
use howdah_tests::faults::failpoint::Failpoint;
use howdah_tests::{Cluster, Options, Writer};

/// The change of leader during which the members reach a point.
#[derive(Clone, Copy, Debug)]
enum Change {
    Switchover,
    /// All processes of the leader are killed.
    Failover,
}

/// Changes the leader, while an agent is killed at the given point, and checks the result. Returns how many seconds
/// passed until the cluster had recovered.
async fn change_leader(
    cluster: &mut Cluster,
    failpoint: &Failpoint,
    writer: &Writer,
    at: (&str, Change),
) -> Result<f64> {
    let (point, change) = at;
    let leader = cluster.settle().await?;

    failpoint.set(point)?;
    let began = Instant::now();
    match change {
        Change::Switchover => {
            // The switchover may be rejected or fail because an agent is killed.
            let to = cluster.members[usize::from(leader == 0)].name.clone();
            let _ = cluster.switchover(&to).await;
        }
        Change::Failover => cluster.members[leader].kill_processes(),
    }
    failpoint.wait_until_reached().await?;
    if let Change::Failover = change {
        cluster.other_leader(leader).await?;
        cluster.start(leader)?;
    }
    cluster.settle().await?;
    wait_for_ack_after(writer, Instant::now()).await?;
    let seconds = began.elapsed().as_secs_f64();
    check_nothing_lost(cluster, &writer.acks()).await?;
    check_timelines(cluster).await?;
    Ok(seconds)
}

/// Checks that the replicated log has recorded the timeline of each server.
async fn check_timelines(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let log = cluster.client(leader)?.log(howdah_rpc::control::LogRequest {}).await?.into_inner();
    let recorded: Vec<u32> = log.timelines.iter().map(|one| one.timeline).collect();
    for member in &cluster.members {
        let timeline = member.psql("SELECT timeline_id FROM pg_control_checkpoint()")?;
        let timeline: u32 =
            timeline.parse().with_context(|| format!("{}: {timeline}", member.name))?;
        ensure!(
            recorded.contains(&timeline),
            "{} is on timeline {timeline}; the log has recorded {recorded:?}",
            member.name
        );
    }
    Ok(())
}

/// Kills an agent at each of these points, in one cluster. Each point has a change of leader that reaches it.
async fn kill_at(points: &[(&str, Change)]) -> Result<()> {
    let mut cluster = Cluster::new("deaths", Options::synchronous("quorum", true).patient())?;
    let failpoint = Failpoint::new(&mut cluster)?;
    cluster.start_all().await?;
    let writer = start_writer(&cluster, 50).await?;
    let mut waits_for_lease = false;
    for &(point, change) in points {
        // An early election opens without this command.
        if point.starts_with("OpenElection") != waits_for_lease {
            waits_for_lease = !waits_for_lease;
            cluster.set(if waits_for_lease {
                "failover_after=off"
            } else {
                "failover_after=2.5"
            })?;
        }
        if waits_for_lease {
            wait_until_unsupported(&cluster).await?;
        }
        let seconds = change_leader(&mut cluster, &failpoint, &writer, (point, change)).await;
        let seconds = seconds.with_context(|| format!("{point}, {change:?}"))?;
        println!("{point:20} {change:?}: recovered after {seconds:.1} s");
    }
    cluster.check_logs()
}

#[tokio::test]
async fn agent_is_killed_while_it_hands_over_or_ends_replication() -> Result<()> {
    kill_at(&[
        ("HandOver begun", Change::Switchover),
        ("HandOver stopped", Change::Switchover),
        ("TransferLease begun", Change::Switchover),
        ("TransferLease done", Change::Switchover),
        ("EndWalReceiver begun", Change::Switchover),
        ("EndWalReceiver begun", Change::Failover),
        ("EndWalReceiver done", Change::Switchover),
        ("BlockClients begun", Change::Failover),
        ("BlockClients done", Change::Switchover),
    ])
    .await
}

#[tokio::test]
async fn agent_is_killed_while_it_elects() -> Result<()> {
    kill_at(&[
        ("OpenElection begun", Change::Failover),
        ("OpenElection done", Change::Failover),
        ("FindEnd begun", Change::Failover),
        ("CastBallot begun", Change::Failover),
        ("CastBallot done", Change::Failover),
        ("CloseElection begun", Change::Failover),
        ("CloseElection done", Change::Failover),
    ])
    .await
}

// tier: basic
#[tokio::test]
async fn agent_is_killed_while_it_promotes() -> Result<()> {
    kill_at(&[
        ("Promote reserved", Change::Failover),
        ("Promote reserved", Change::Switchover),
        ("Promote requested", Change::Failover),
        ("Promote promoted", Change::Switchover),
        ("Promote promoted", Change::Failover),
        ("Promote done", Change::Failover),
        ("RecordTimeline begun", Change::Switchover),
        ("RecordTimeline done", Change::Failover),
    ])
    .await
}

#[tokio::test]
async fn agent_is_killed_while_it_admits_clients() -> Result<()> {
    kill_at(&[
        ("SetCommitQuorum begun", Change::Failover),
        ("SetCommitQuorum done", Change::Switchover),
        ("Barrier begun", Change::Failover),
        ("Barrier done", Change::Switchover),
        ("AdmitClients begun", Change::Failover),
        ("AdmitClients done", Change::Switchover),
        ("PreparePrimary begun", Change::Failover),
    ])
    .await
}
