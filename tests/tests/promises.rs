//! The schedule that shows why promises are necessary.
//!
//! Agent and guard of the primary are suspended, so that no process enforces the deadline: PostgreSQL still serves its
//! clients and sends WAL to its standbys, while the other members elect a new leader. Without promises, a standby that
//! has cast its ballot but still receives WAL acknowledges commits that the ballot did not include.

// tier: basic

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, ensure};
use howdah_tests::checks::{lost, wait_for_ack_after, wait_for_acks};
use howdah_tests::{Cluster, Member, Options, Writer, wait_for};
use nix::sys::signal::Signal;

struct Outcome {
    /// The number of acknowledged writes.
    acknowledged: usize,
    /// The acknowledged writes that are missing afterwards.
    lost: BTreeSet<i64>,
    /// The logs of all members.
    logs: String,
}

/// Runs the schedule once, with `synchronous_mode: quorum`, strict, and with these environment variables for
/// the members.
async fn suspend_leader_during_election(test: &str, env: &[(&str, &str)]) -> Result<Outcome> {
    let mut options = Options::synchronous("quorum", true);
    options.env = env.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let cluster = Cluster::healthy(test, options).await?;
    let leader = cluster.leader().await?;

    let writer = Writer::rapid(&cluster);
    wait_for_acks(&writer, 100).await?;
    let member = &cluster.members[leader];
    let suspended = [member.agent()?, member.guard()?];
    for pid in suspended {
        member.signal(pid, Signal::SIGSTOP)?;
    }
    // The new primary need not accept writes yet. A standby that continued to receive WAL is past the fork
    // point and cannot follow the new primary, so there may be no synchronous standby until the suspended member
    // is back.
    let old = cluster.members[leader].name.clone();
    wait_for("another member is the primary", || async {
        let status = cluster.status().await?;
        ensure!(status.leader != old, "{old} is still the leader");
        let new = &status.members[cluster.index(&status.leader)?];
        ensure!(new.state == "running" && new.timeline > 1, "{} is {}", new.name, new.state);
        Ok(())
    })
    .await?;
    for pid in suspended.into_iter().rev() {
        member.signal(pid, Signal::SIGCONT)?;
    }
    // Without promises, a standby can be past the fork point, and may not follow the new primary for a long time.
    if env.is_empty() {
        cluster.settle().await?;
    }
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    ensure!(acks.iter().any(|ack| ack.member == leader), "the old primary acknowledged no write");
    let lost = wait_for("the rows", || lost(&cluster, &acks)).await?;
    let logs = cluster.members.iter().map(Member::log).collect();
    cluster.check_logs()?;
    Ok(Outcome { acknowledged: acks.len(), lost, logs })
}

#[tokio::test]
async fn primary_running_during_an_election_loses_no_acknowledged_write() -> Result<()> {
    let Outcome { acknowledged, lost, .. } =
        suspend_leader_during_election("promises", &[]).await?;
    ensure!(lost.is_empty(), "lost {lost:?} of {acknowledged} acknowledged writes");
    Ok(())
}

// tier: gate
#[tokio::test]
async fn without_promises_the_same_schedule_loses_acknowledged_writes() -> Result<()> {
    let env = [("HOWDAH_TEST_RULE_OFF", "promise")];
    let outcome = suspend_leader_during_election("no-promises", &env).await?;
    let switched_off = outcome.logs.contains("the safety rule promise is switched off");
    ensure!(switched_off, "the program lacks the feature `fault-injection`; `make test` builds it");
    println!("{} of {} acknowledged writes lost", outcome.lost.len(), outcome.acknowledged);
    ensure!(!outcome.lost.is_empty(), "no write was lost");
    Ok(())
}
