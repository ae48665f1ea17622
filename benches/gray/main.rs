//! Measures for how long each gray fault of the leader stops the writes: `make long RUN=gray`.
//!
//! With `AFTER_FAILOVER=1`, each fault meets the leader that the previous one has left, so that rule B1 applies.
//! `FAULTS` selects the faults whose names contain its text. With `AGAINST=patroni`, Patroni gets some of the faults instead,
//! each in a new cluster. The exit code is 1 if a row is lost, or if Howdah's writes pause for longer than 30 s.

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_benches::is_started_by_cargo_bench;
use howdah_tests::checks::supported_leader;
use howdah_tests::cluster::PASSWORD;
use howdah_tests::gray::{Clients, Gray, Server, TABLE, Volumes};
use howdah_tests::patroni::Patroni;
use howdah_tests::{Cluster, Options};
use nix::sys::signal::Signal;

const LIMIT: Duration = Duration::from_secs(30);
/// Three times Patroni's `ttl`.
const PATRONI_LIMIT: Duration = Duration::from_secs(90);
const FOR_PATRONI: [Gray; 7] = [
    Gray::Signal(Signal::SIGSTOP, ""),
    Gray::Signal(Signal::SIGTERM, ""),
    Gray::Signal(Signal::SIGINT, ""),
    Gray::NoProcesses,
    Gray::NoDescriptors,
    Gray::SocketDeleted,
    Gray::SharedMemoryDeleted,
];

async fn measure_howdah(faults: &[Gray]) -> Result<()> {
    let mut cluster = Cluster::new("gray", Options::of_new_cluster())?;
    let volumes = Volumes::prepare(&mut cluster)?;
    cluster.start_all().await?;
    cluster.members[cluster.leader().await?].psql(TABLE)?;
    Volumes::create_tablespace(&cluster).await?;
    let proxies = cluster.members.iter().map(|member| (member.host.clone(), member.write_port));
    let clients = Clients::start(proxies.collect())?;
    let (mut longest, mut last_epoch) = (Duration::ZERO, cluster.status().await?.epoch);
    let keeps_new_leader = std::env::var_os("AFTER_FAILOVER").is_some();
    for fault in faults {
        cluster.settle_quietly().await?;
        let needs_budget = !keeps_new_leader || fault.lasts_after_failover();
        if cluster.status().await?.epoch != last_epoch && needs_budget {
            // A leader that a failover has chosen restarts its server in place.
            let next =
                &cluster.members[(supported_leader(&cluster).await? + 1) % cluster.members.len()];
            cluster.switchover(&next.name).await?;
            last_epoch = cluster.status_of(cluster.settle_quietly().await?).await?.epoch;
        }
        let leader = supported_leader(&cluster).await?;
        let pause = fault.check(&mut cluster, &volumes, leader, &clients).await?;
        let primary = &cluster.members[cluster.settle_quietly().await?];
        let rows = clients.check_rows(|sql| primary.psql(sql))?;
        println!("{fault}: {pause:.1?}; none of {rows} rows is lost");
        longest = longest.max(pause);
    }
    ensure!(longest <= LIMIT, "writes have paused for {longest:.1?}");
    cluster.check_own_logs()
}

/// The clients try one server after the other, which is as fast as a load balancer without any delay.
async fn measure_patroni(fault: Gray) -> Result<()> {
    let cluster = Cluster::new("gray-patroni", Options::default())?;
    let mut patroni = Patroni::new(&cluster, "quorum")?;
    patroni.start().await?;
    let leader = patroni.wait_until_healthy().await?;
    let (primary, member) = (&patroni.nodes[leader], &cluster.members[leader]);
    primary.psql(&format!("CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; {TABLE}"))?;
    let servers = patroni.nodes.iter().map(|node| (node.host.clone(), node.pg_port));
    let clients = Clients::start(servers.collect())?;
    clients.longest_pause(PATRONI_LIMIT).await?;
    let socket = member.dir.join(format!(".s.PGSQL.{}", member.pg_port));
    fault.disturb(&Server {
        postmaster: primary.postmaster()?,
        socket,
        test_env: &member.test_env,
    })?;
    match clients.longest_pause(PATRONI_LIMIT).await {
        Ok(pause) => println!("{fault}: {pause:.1?}"),
        Err(why) => println!("{fault}: {why}"),
    }
    cluster.passed();
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    if !is_started_by_cargo_bench() {
        return Ok(());
    }
    let wanted = std::env::var("FAULTS").unwrap_or_default();
    let is_wanted = |fault: &Gray| fault.to_string().contains(&wanted);
    if std::env::var("AGAINST").is_ok_and(|system| system == "patroni") {
        for fault in FOR_PATRONI.into_iter().filter(is_wanted) {
            measure_patroni(fault).await?;
        }
        return Ok(());
    }
    let faults: Vec<Gray> = Gray::all(true).into_iter().filter(is_wanted).collect();
    ensure!(!faults.is_empty(), "FAULTS selects no fault");
    measure_howdah(&faults).await
}
