//! n1, n2 and n3 are at the site `main`, n4 and n5 at `dr`, and a round trip between them takes 100 ms. The tests need root.

// tier: deploy

mod data;
mod distance;
mod steps;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_tests::checks::{
    check_single_writer, lost, start_writer, wait_for_ack_after, wait_for_acks_by,
};
use howdah_tests::clients::proxy_clients::{
    ProxyClients, check_rows, connection_errors, longest_gaps, read_only_config, read_write_config,
    session,
};
use howdah_tests::cluster::printed;
use howdah_tests::faults::slow_link::{self, Distance};
use howdah_tests::net::{Blackhole, Net};
use howdah_tests::{Cluster, Options, ask, check_speed, wait_for};

const MAIN: Range<usize> = 0..3;
const DR: Range<usize> = 3..5;
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// A cluster that has not started yet.
fn prepare(name: &str, witness: bool) -> Result<Option<(Cluster, Net, Distance)>> {
    if !Net::possible() {
        return howdah_tests::skip("network namespaces need root and iproute2").map(|()| None);
    }
    let net = Net::new(6)?;
    let distance = slow_link::delay(&net, [&[1, 2, 3], &[4, 5]], ROUND_TRIP)?;
    let mut cluster =
        Cluster::in_network(name, Options { members: 5, witness, ..Options::default() }, &net)?;
    cluster.members[DR].iter_mut().for_each(|member| member.site = Some("dr"));
    cluster.witness.iter_mut().for_each(|member| member.site = Some("third"));
    cluster.configure()?;
    Ok(Some((cluster, net, distance)))
}

async fn start(name: &str, witness: bool) -> Result<Option<(Cluster, Net)>> {
    let Some((mut cluster, net, _)) = prepare(name, witness)? else { return Ok(None) };
    cluster.start_all().await?;
    ensure!(cluster.members[4].log().contains("copying the data of n4"), "n5 has used the link");
    Ok(Some((cluster, net)))
}

fn link(net: &Net) -> Vec<Blackhole> {
    (1..=3).flat_map(|near| (4..=6).map(move |far| Blackhole::between(net, near, far))).collect()
}

/// Runs a command on one member.
fn on(cluster: &Cluster, index: usize, args: &[&str]) -> Result<String> {
    printed(cluster.command().args(["--endpoint", &cluster.members[index].control()]).args(args))
}

/// The command is repeated, because the site may not be ready yet.
async fn move_to(cluster: &Cluster, site: &str) -> Result<usize> {
    wait_for("the switchover", || async {
        cluster.howdah(&["switchover", "--yes", "--site", site])
    })
    .await?;
    cluster.settle().await
}

fn is_long_run() -> bool {
    std::env::var_os("ALL_FAULTS").is_some()
}

fn is_refused(result: Result<String>, cause: &str) -> Result<()> {
    ensure!(result.as_ref().is_err_and(|why| why.to_string().contains(cause)), "{result:?}");
    Ok(())
}

async fn wait_for_voters(cluster: &Cluster, at_main: usize, at_dr: usize) -> Result<()> {
    wait_for("the voters", || async {
        let members = cluster.status().await?.members;
        let count =
            |site: Range<usize>| members[site].iter().filter(|it| it.raft_role == "voter").count();
        let found = (count(MAIN), count(DR));
        ensure!(found == (at_main, at_dr), "main and dr have {found:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn two_sites() -> Result<()> {
    let Some((mut cluster, net)) = start("sites", false).await? else { return Ok(()) };
    ask!(
        cluster,
        the_second_site_only_follows,
        the_leader_keeps_its_site,
        switchovers_lose_and_copy_nothing
    );
    ask!(cluster with &net, a_site_without_wal_is_behind, a_restart_does_not_wait_for_the_other_site, each_site_serves_without_the_link, the_old_site_waits_after_a_recovery);
    cluster.check_logs()
}

async fn the_second_site_only_follows(cluster: &Cluster) -> Result<()> {
    wait_for_voters(cluster, 3, 0).await?;
    let leader = &cluster.members[cluster.leader().await?];
    wait_for("WAL crosses the link once", || async {
        let far = leader
            .psql("SELECT sync_state FROM pg_stat_replication WHERE client_addr > '10.77.4.0'")?;
        ensure!(far == "async", "{far}");
        Ok(())
    })
    .await?;
    wait_for("the members of the second site are ready", || async {
        let (code, text) = howdah_tests::clients::rest::send(
            &cluster.members[4],
            None,
            howdah_tests::clients::rest::get("/ready"),
        )
        .await?;
        ensure!(code == 200, "{text}");
        Ok(())
    })
    .await?;
    let list = cluster.howdah(&["list"])?;
    ensure!(list.contains("Site dr is less than 2 s behind"), "{list}");
    let served_by = session(&read_only_config(cluster, 3))
        .await?
        .query_one("SELECT host(inet_server_addr())", &[])
        .await?;
    ensure!(
        cluster.members[DR].iter().any(|it| it.host == served_by.get::<_, &str>(0)),
        "a read has left the site"
    );

    let switch_over = |flag, value| cluster.howdah(&["switchover", "--yes", flag, value]);
    is_refused(switch_over("--candidate", "n4"), "howdah switchover --site dr")?;
    is_refused(switch_over("--site", "DR"), "name one of dr, main")?;
    is_refused(on(cluster, 3, &["recover", "--dry-run"]), "howdah switchover --site")?;
    ensure!(switch_over("--site", "main")?.contains("site main already leads"));
    Ok(())
}

async fn the_leader_keeps_its_site(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let name = cluster.members[leader].name.clone();
    cluster.members[leader].site = Some("dr");
    cluster.configure()?;
    is_refused(cluster.howdah(&["reload", &name]), "has not changed to site dr")?;
    cluster.members[leader].site = None;
    cluster.configure()?;
    cluster.howdah(&["reload", &name])?;
    cluster.wait_for_no_problem(leader).await
}

async fn switchovers_lose_and_copy_nothing(cluster: &Cluster) -> Result<()> {
    let rounds = if is_long_run() { 10 } else { 1 };
    let (clients, mut began) = (ProxyClients::start(cluster, &[1, 4]), Vec::new());
    for (site, members, voters) in
        [("dr", DR, (0, 1)), ("main", MAIN, (3, 0))].into_iter().cycle().take(rounds * 2)
    {
        clients.wait_for_writes(10).await?;
        began.push(Instant::now());
        // The clients run on this thread.
        let mut command = cluster.howdah_command(&["switchover", "--yes", "--site", site]);
        tokio::task::spawn_blocking(move || printed(&mut command)).await??;
        ensure!(members.contains(&cluster.settle().await?), "site {site} does not lead");
        wait_for_voters(cluster, voters.0, voters.1).await?;
    }
    clients.wait_for_writes(10).await?;
    let attempts = clients.finish().await;
    let refused =
        attempts.iter().filter(|it| !connection_errors(std::slice::from_ref(it)).is_empty());
    let refused: Vec<_> =
        refused.map(|it| (it.at - began[0], it.until - began[0], &it.outcome)).collect();
    ensure!(refused.is_empty(), "{refused:.2?}");
    check_rows(&read_write_config(cluster, 0), &attempts).await?;
    ensure!(cluster.copies() == 0, "a member was copied");
    let pauses = longest_gaps(&attempts, &began);
    println!("pauses: {pauses:.2?}");
    check_speed(
        "the longest pause",
        pauses.last().copied().unwrap_or_default(),
        Duration::from_secs(3),
    )
}

/// The agents remain in contact.
async fn a_site_without_wal_is_behind(cluster: &Cluster, net: &Net) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    let streams =
        [4, 5].map(|node| Blackhole::on_ports(net, node, (leader.pg_port, leader.pg_port)));
    streams.iter().try_for_each(|packets| net.cut(packets))?;
    leader.psql("INSERT INTO t VALUES (-2)")?;
    wait_for("the lag grows", || async {
        let lag = howdah_tests::clients::rest::metric(leader, "howdah_site_lag_seconds").await?;
        ensure!(lag >= 3.0, "{lag}");
        Ok(())
    })
    .await?;
    streams.iter().try_for_each(|packets| net.restore(packets))
}

async fn a_restart_does_not_wait_for_the_other_site(cluster: &Cluster, net: &Net) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    [4, 5].into_iter().try_for_each(|node| net.limit_rate(node, Some(1)))?;
    // These rows take more than a minute to cross the link.
    leader.psql("CREATE TABLE wide AS SELECT repeat('x', 1000) FROM generate_series(1, 10000)")?;
    let end = leader.psql("SELECT pg_current_wal_lsn()")?;
    cluster.howdah(&["restart", "--yes", &leader.name])?;
    let is_behind = format!("SELECT pg_last_wal_receive_lsn() < '{end}'");
    ensure!(cluster.members[DR.start].psql(&is_behind)? == "t", "the restart has waited");
    [4, 5].into_iter().try_for_each(|node| net.limit_rate(node, None))
}

async fn each_site_serves_without_the_link(cluster: &mut Cluster, net: &Net) -> Result<()> {
    let (old, writer) = (cluster.leader().await?, start_writer(cluster, 20).await?);
    link(net).iter().try_for_each(|packets| net.cut(packets))?;
    cluster.wait_until_unreachable(3, old).await?;
    cluster.members[old].kill_processes();
    let new = cluster.other_leader(old).await?;
    wait_for_acks_by(&writer, new, 20).await?;
    session(&read_only_config(cluster, 4)).await?.query("SELECT FROM t", &[]).await?;
    link(net).iter().try_for_each(|packets| net.restore(packets))?;
    cluster.start(old)?;
    ensure!(cluster.settle().await? == new, "the leader has changed again");
    let acks = writer.finish().await;
    ensure!(acks.iter().all(|ack| MAIN.contains(&ack.member)), "site dr has accepted a write");
    ensure!(lost(cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    Ok(())
}

async fn the_old_site_waits_after_a_recovery(cluster: &mut Cluster, net: &Net) -> Result<()> {
    let (leader, copies) = (cluster.leader().await?, cluster.copies());
    link(net).iter().try_for_each(|packets| net.cut(packets))?;
    cluster.members[leader].psql("INSERT INTO t VALUES (-1)")?;
    cluster.members[MAIN].iter_mut().for_each(howdah_tests::Member::kill_processes);
    let plan = wait_for("the recovery", || async {
        on(cluster, 3, &["recover", "--yes", "--lost", "n1,n2,n3"])
    });
    println!("{}", plan.await?);
    let writer = start_writer(cluster, 20).await?;

    MAIN.into_iter().try_for_each(|index| cluster.start(index))?;
    wait_for("site main waits", || async {
        let reasons = on(cluster, 0, &["list"])? + &on(cluster, 0, &["explain"])?;
        ensure!(reasons.contains("may have taken over"), "{reasons}");
        Ok(())
    })
    .await?;
    link(net).iter().try_for_each(|packets| net.restore(packets))?;
    ensure!(DR.contains(&cluster.settle().await?), "site main leads again");
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    ensure!(acks.iter().all(|ack| DR.contains(&ack.member)), "site main has accepted a write");
    ensure!(cluster.copies() == copies, "a member was copied instead of rewound");
    println!("{}", cluster.howdah(&["history", "--lost"])?);

    ensure!(MAIN.contains(&move_to(cluster, "main").await?), "site dr still leads");
    ensure!(lost(cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    Ok(())
}

#[tokio::test]
async fn with_a_witness_at_a_third_site_the_old_site_stops_first() -> Result<()> {
    let Some((cluster, net)) = start("three-sites", true).await? else { return Ok(()) };
    wait_for_voters(&cluster, 2, 2).await?;
    let (old, writer) = (cluster.leader().await?, start_writer(&cluster, 20).await?);
    link(&net).iter().try_for_each(|packets| net.cut(packets))?;
    cluster.wait_until_unreachable(old, 3).await?;
    wait_for("the refusal", || async {
        is_refused(on(&cluster, 3, &["failover", "--yes", "--site", "dr"]), "--allow-data-loss")
    })
    .await?;
    on(&cluster, 3, &["failover", "--yes", "--site", "dr", "--allow-data-loss"])?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    link(&net).iter().try_for_each(|packets| net.restore(packets))?;
    ensure!(DR.contains(&cluster.settle().await?), "site main leads again");
    check_single_writer(&writer.finish().await)?;
    cluster.check_logs()
}
