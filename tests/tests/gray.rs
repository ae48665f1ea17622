//! PostgreSQL runs, but clients cannot write. `make long RUN=gray` has many more such faults.

use anyhow::{Result, ensure};
use howdah_tests::gray::{Clients, Gray, Server, TABLE};
use howdah_tests::{Cluster, Options, ask, wait_for};
use nix::sys::signal::Signal;

#[tokio::test]
async fn writes_resume_although_postgresql_runs() -> Result<()> {
    let mut cluster = Cluster::healthy("gray", Options::default()).await?;
    cluster.members[cluster.leader().await?].psql(TABLE)?;
    ask!(
        cluster,
        a_standby_without_shared_memory_is_restarted,
        a_lock_that_blocks_the_check_causes_no_failover,
        a_leader_in_a_smart_shutdown_hands_over,
        its_successor_restarts_a_server_whose_log_hangs
    );
    cluster.check_logs()
}

/// The agent's logins and the standby's restart also show that checks alone begin no transaction.
async fn a_standby_without_shared_memory_is_restarted(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let (primary, standby) = (&cluster.members[leader], &cluster.members[(leader + 1) % 3]);
    let large_objects =
        "SELECT n_tup_ins FROM pg_stat_sys_tables WHERE relname = 'pg_largeobject_metadata'";
    let (postmaster, own_commits) = (standby.postmaster()?, primary.psql(large_objects)?);
    let server = Server { postmaster, socket: Default::default(), test_env: &standby.test_env };
    Gray::SharedMemoryDeleted.disturb(&server)?;
    cluster.wait_for_problem((leader + 1) % 3, "opens no new session").await?;
    wait_for("a new server", || async {
        ensure!(standby.postmaster()? != postmaster, "it is the old one");
        standby.psql("SELECT")
    })
    .await?;
    ensure!(cluster.leader().await? == leader, "the leader has changed");
    ensure!(primary.psql(large_objects)? == own_commits, "the agent has written to an idle server");
    Ok(())
}

/// The statement runs for longer than a leader may fail its checks, and makes the agent try a commit of its own.
async fn a_lock_that_blocks_the_check_causes_no_failover(cluster: &mut Cluster) -> Result<()> {
    let primary = &cluster.members[cluster.leader().await?];
    primary.psql("BEGIN; LOCK pg_largeobject_metadata; SELECT pg_sleep(14); COMMIT").map(drop)
}

async fn a_leader_in_a_smart_shutdown_hands_over(cluster: &mut Cluster) -> Result<()> {
    let (old, new) = writes_resume(cluster, Gray::Signal(Signal::SIGTERM, "")).await?;
    ensure!(new != old, "the leader is the same");
    let log = cluster.members[old].log();
    ensure!(log.contains("clients could not write"), "the leader has resigned for another reason");
    let old = &cluster.members[old].name;
    let history = cluster.howdah(&["history", "-e"])?;
    let is_split = history.contains(&format!("PostgreSQL on {old} was running, but clients"));
    ensure!(!is_split, "the failover has an outage of its own before it:\n{history}");
    Ok(())
}

/// The previous failover has spent the budget.
async fn its_successor_restarts_a_server_whose_log_hangs(cluster: &mut Cluster) -> Result<()> {
    let (old, new) = writes_resume(cluster, Gray::Signal(Signal::SIGSTOP, "logger")).await?;
    ensure!(new == old, "there was a second failover");
    let log = cluster.members[old].log();
    ensure!(
        log.contains("it does not serve its clients"),
        "the leader has not restarted its server"
    );
    Ok(())
}

/// Returns the leaders before and after the fault.
async fn writes_resume(cluster: &mut Cluster, fault: Gray) -> Result<(usize, usize)> {
    let old = cluster.leader().await?;
    cluster.members[old].psql("TRUNCATE gray")?;
    let proxies = cluster.members.iter().map(|member| (member.host.clone(), member.write_port));
    let clients = Clients::start(proxies.collect())?;
    fault.check(cluster, &[], old, &clients).await?;
    let new = cluster.settle().await?;
    clients.check_rows(|sql| cluster.members[new].psql(sql))?;
    Ok((old, new))
}
