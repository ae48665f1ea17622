//! The statements of docs/protocol.md on early elections.

// tier: basic

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{
    check_single_writer, commit_locally, lost, start_writer, supported_leader, wait_for_ack_after,
    wait_for_acks_by,
};
use howdah_tests::net::{Blackhole, Net};
use howdah_tests::{Cluster, Member, Options, wait_for};
use nix::sys::signal::Signal;

/// For faults that must cause no failover. With long times, the speed of the machine does not decide this.
fn lenient() -> Options {
    Options { ttl: 15, ..Options::synchronous("quorum", true).and(", failover_after: 3") }
}

/// What users get with the default `ttl`. The lease remains long, so that only an early election explains a failover.
async fn use_default_time(cluster: &Cluster) -> Result<()> {
    cluster.set("failover_after=0.7")?;
    supported_leader(cluster).await.map(drop)
}

async fn is_suspended(member: &Member, expected: bool) -> Result<()> {
    wait_for(&format!("PostgreSQL is suspended: {expected}"), || async {
        let postmaster = member.postmaster()?;
        for process in
            member.processes().iter().filter(|it| it.pid == postmaster || it.parent == postmaster)
        {
            let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid))?;
            ensure!(status.contains("T (stopped)") == expected, "{}", process.title);
        }
        Ok(())
    })
    .await
}

fn was_elected_early(cluster: &Cluster) -> Result<()> {
    let explanation = cluster.howdah(&["explain"])?;
    for expected in ["stopped responding", "withdrew their support"] {
        ensure!(explanation.contains(expected), "{explanation}");
    }
    Ok(())
}

// tier: gate
#[tokio::test]
async fn only_a_leader_that_is_cut_off_is_replaced_early() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("early", lenient(), &net)?;
    cluster.start_all().await?;
    let leader = supported_leader(&cluster).await?;
    let (member, node, epoch) =
        (&cluster.members[leader], u16::try_from(leader + 1)?, cluster.status().await?.epoch);

    commit_locally(&cluster, true).await?;
    let writer = start_writer(&cluster, 50).await?;

    net.cut(&Blackhole::of_beats(&net, node))?;
    cluster.wait_for_problem(leader, "beats get no answer").await?;
    net.restore(&Blackhole::of_beats(&net, node))?;
    supported_leader(&cluster).await?;
    member.signal(member.agent()?, Signal::SIGKILL)?;
    cluster.settle().await?;
    supported_leader(&cluster).await?;
    ensure!(!member.log().contains("PostgreSQL is suspended"));

    let others: Vec<_> = cluster.members.iter().filter(|it| it.name != member.name).collect();
    let pids = others
        .iter()
        .flat_map(|it| [it.guard(), it.agent()].map(|pid| Ok((*it, pid?))))
        .collect::<Result<Vec<_>>>()?;
    for (signal, expected) in [(Signal::SIGSTOP, true), (Signal::SIGCONT, false)] {
        pids.iter().try_for_each(|(other, pid)| other.signal(*pid, signal))?;
        is_suspended(member, expected).await?;
    }
    wait_for_ack_after(&writer, Instant::now()).await?;
    supported_leader(&cluster).await?;
    ensure!(cluster.status().await?.epoch == epoch, "the leader has changed");

    // The leader renews its lease through the other standby, if it cannot reach the leader of the Raft group.
    let raft_leader = cluster.index(&cluster.status().await?.raft_leader)?;
    let link = Blackhole::between(&net, node, u16::try_from(raft_leader + 1)?);
    net.cut(&link)?;
    wait_for("another member leads the Raft group", || async {
        let now = cluster.status_of(leader).await?.raft_leader;
        ensure!(cluster.index(&now)? != raft_leader, "{now} still leads it");
        Ok(())
    })
    .await?;
    net.restore(&link)?;
    cluster.settle().await?;
    ensure!(cluster.status().await?.epoch == epoch, "the leader has changed");

    use_default_time(&cluster).await?;
    net.isolate(node)?;
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 20).await?;
    net.heal(node)?;
    ensure!(cluster.settle().await? == new, "the leader has changed again");
    was_elected_early(&cluster)?;
    check_single_writer(&writer.finish().await)?;

    // This leader can still send beats and renewals, but receives nothing.
    let writer = start_writer(&cluster, 50).await?;
    let (deaf, inbound) =
        (supported_leader(&cluster).await?, Blackhole::towards(&net, u16::try_from(new + 1)?));
    net.cut(&inbound)?;
    wait_for_acks_by(&writer, cluster.other_leader(deaf).await?, 20).await?;
    net.restore(&inbound)?;
    cluster.settle().await?;
    was_elected_early(&cluster)?;
    check_single_writer(&writer.finish().await)?;
    cluster.check_logs()
}

#[tokio::test]
async fn the_agent_suspends_postgres_if_the_guard_hangs() -> Result<()> {
    let cluster = Cluster::healthy("early-guard", lenient()).await?;
    let leader = supported_leader(&cluster).await?;
    let (member, epoch) = (&cluster.members[leader], cluster.status().await?.epoch);
    commit_locally(&cluster, true).await?;
    let writer = start_writer(&cluster, 50).await?;

    // No guard can withdraw, so PostgreSQL must continue afterwards.
    let guards = cluster.members.iter().map(Member::guard).collect::<Result<Vec<_>>>()?;
    for (signal, expected) in [(Signal::SIGSTOP, true), (Signal::SIGCONT, false)] {
        cluster.members.iter().zip(&guards).try_for_each(|(it, pid)| it.signal(*pid, signal))?;
        is_suspended(member, expected).await?;
    }
    wait_for_ack_after(&writer, Instant::now()).await?;
    supported_leader(&cluster).await?;
    ensure!(cluster.status().await?.epoch == epoch, "the leader has changed");

    use_default_time(&cluster).await?;
    member.signal(guards[leader], Signal::SIGSTOP)?;
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 20).await?;
    member.signal(guards[leader], Signal::SIGCONT)?;
    cluster.settle().await?;
    check_single_writer(&writer.finish().await)?;
    cluster.check_logs()
}

#[tokio::test]
async fn a_witness_and_a_standby_replace_a_leader_early() -> Result<()> {
    // The lease is so long that the early election comes first, also on a slow machine.
    let options =
        Options { members: 2, witness: true, ttl: 30, ..Options::synchronous("quorum", false) };
    let mut cluster = Cluster::healthy("early-witness", options).await?;
    let leader = supported_leader(&cluster).await?;
    let writer = start_writer(&cluster, 50).await?;
    cluster.members[leader].kill_processes();
    let new = cluster.other_leader(leader).await.context("no failover")?;
    wait_for_acks_by(&writer, new, 20).await?;
    was_elected_early(&cluster)?;
    ensure!(
        lost(&cluster, &writer.finish().await).await?.is_empty(),
        "acknowledged writes are missing"
    );
    cluster.check_logs()
}
