//! The virtual address, in an Ethernet segment that members and clients share.

// tier: deploy

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_tests::clients::proxy_clients::session;
use howdah_tests::cluster::PASSWORD;
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Options, ask, wait_for};
use nix::sys::signal::Signal;

const ADDRESS: &str = "10.78.0.200";
/// All members have the same port for the proxy, so that clients need only the virtual address.
const PORT: u16 = 5000;

/// A cluster whose proxies also listen on the virtual address.
async fn cluster(test: &str, net: &Net) -> Result<Cluster> {
    let lan = Net::LAN;
    let extra = format!("vip: {{ address: {ADDRESS}/24, interface: {lan} }}\n");
    let mut cluster = Cluster::in_network(test, Options { extra, ..Options::default() }, net)?;
    for member in &cluster.members {
        let file = member.dir.join("howdah.yml");
        let own = format!("read_write: '{}:{}'", member.host, member.write_port);
        let text = std::fs::read_to_string(&file)?;
        ensure!(text.contains(&own), "{text}");
        std::fs::write(&file, text.replace(&own, &format!("read_write: '0.0.0.0:{PORT}'")))?;
    }
    cluster.start_all().await?;
    Ok(cluster)
}

/// Waits until clients reach this member through the virtual address, and no other member has the address.
async fn wait_for_address(cluster: &Cluster, net: &Net, index: usize) -> Result<()> {
    let node = node(index)?;
    let wanted = cluster.members[index].pg_port.to_string();
    wait_for("clients reach the primary through the virtual address", || async {
        let holders = net.holders(ADDRESS)?;
        ensure!(
            holders == [node],
            "the nodes {holders:?} have the address, but node {node} is the primary"
        );
        let mut config = tokio_postgres::Config::new();
        config.host(ADDRESS).port(PORT).user("tester").password(PASSWORD).dbname("postgres");
        config.connect_timeout(Duration::from_secs(1));
        let row = session(&config).await?.query_one("SELECT current_setting('port')", &[]).await?;
        let port: String = row.get(0);
        ensure!(port == wanted, "clients reach the server with port {port} instead of {wanted}");
        Ok(())
    })
    .await
}

/// The number of a member's network namespace.
fn node(index: usize) -> Result<u16> {
    Ok(u16::try_from(index)? + 1)
}

#[tokio::test]
async fn the_virtual_address_moves_with_the_primary() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let net = net.with_lan()?;
    let mut cluster = cluster("vip", &net).await?;
    let first = cluster.leader().await?;
    wait_for_address(&cluster, &net, first).await?;

    // A switchover.
    let second = (first + 1) % 3;
    cluster.switchover(&cluster.members[second].name).await?;
    wait_for_address(&cluster, &net, second).await?;
    cluster.settle().await?;

    // If the agent is killed, the address stays.
    let agent = cluster.members[second].agent()?;
    cluster.members[second].signal(agent, Signal::SIGKILL)?;
    wait_for("a new agent", || async {
        ensure!(
            net.holders(ADDRESS)? == [node(second)?],
            "the address was removed when the agent was killed"
        );
        ensure!(cluster.members[second].agent()? != agent, "the old agent still runs");
        Ok(())
    })
    .await?;
    ensure!(cluster.settle().await? == second, "the leader changed");
    wait_for_address(&cluster, &net, second).await?;

    // In maintenance mode there is no deadline. The address stays, and returns if it is removed.
    cluster.pause(true).await?;
    wait_for_address(&cluster, &net, second).await?;
    let mut remove = std::process::Command::new("ip");
    remove.args(["-n", &net.name(node(second)?), "address", "flush", "to", ADDRESS]);
    howdah_tests::cluster::printed(&mut remove)?;
    wait_for_address(&cluster, &net, second).await?;
    cluster.pause(false).await?;
    wait_for_address(&cluster, &net, second).await?;

    // If all processes are killed, the kernel removes the address at the end of its lifetime.
    cluster.members[second].kill_processes();
    let third = cluster.other_leader(second).await?;
    wait_for_address(&cluster, &net, third).await?;
    cluster.start(second)?;
    cluster.settle().await?;

    ask!(cluster with &net, suspended_node_does_not_keep_the_virtual_address);

    for member in &mut cluster.members {
        member.signal(member.guard()?, Signal::SIGTERM)?;
    }
    for (index, member) in cluster.members.iter_mut().enumerate() {
        ensure!(member.ended().await? == Some(0), "the exit code is not 0");
        ensure!(!net.holders(ADDRESS)?.contains(&node(index)?), "a stopped member has the address");
    }
    cluster.passed();
    Ok(())
}

async fn suspended_node_does_not_keep_the_virtual_address(
    cluster: &Cluster,
    net: &Net,
) -> Result<()> {
    let old = cluster.leader().await?;
    wait_for_address(cluster, net, old).await?;
    let frozen = cluster.members[old].processes();
    ensure!(
        frozen.iter().filter(|one| is_vip_process(one.pid)).count() == 1,
        "there is no process for the virtual address"
    );
    for process in &frozen {
        let _ = cluster.members[old].signal(process.pid, Signal::SIGSTOP);
    }
    let new = cluster.other_leader(old).await?;
    // No process on the suspended node can remove the address. The kernel does so at the end of the address's lifetime.
    wait_for_address(cluster, net, new).await?;
    for process in frozen.iter().rev() {
        let _ = cluster.members[old].signal(process.pid, Signal::SIGCONT);
    }
    let until = std::time::Instant::now() + Duration::from_secs(5);
    while std::time::Instant::now() < until {
        let holders = net.holders(ADDRESS)?;
        ensure!(
            holders == [node(new)?],
            "the nodes {holders:?} have the address after the old leader was resumed"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    ensure!(cluster.settle().await? == new, "the leader changed back");
    wait_for_address(cluster, net, new).await?;
    Ok(())
}

#[tokio::test]
async fn manually_configured_address_is_not_changed() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let net = net.with_lan()?;
    for node in 1..=3 {
        let args = format!("-n {} addr add {ADDRESS}/24 dev {}", net.name(node), Net::LAN);
        let done = std::process::Command::new("ip").args(args.split(' ')).status()?;
        ensure!(done.success(), "ip {args}: {done}");
    }
    let mut cluster = cluster("vip-taken", &net).await?;
    let leader = cluster.leader().await?;
    wait_for("the member logs that the address exists", || async {
        let log = cluster.members[leader].log();
        ensure!(log.contains("configured on"), "its log does not contain `configured on`");
        Ok(())
    })
    .await?;
    cluster.members[leader].kill_processes();
    ensure!(net.holders(ADDRESS)? == [1, 2, 3], "the address was removed");
    cluster.passed();
    Ok(())
}

fn is_vip_process(pid: i32) -> bool {
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    name.trim() == "howdah-vip"
}
