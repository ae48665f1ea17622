//! Mistakes of an operator, which must cost the cluster no commit.

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::programs::manager;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, net, wait_up_to};

use super::{Environment, Nemesis, RECOVERY_LIMIT, SHORT, data, membership};

/// A cluster has at most five members, and ten ports of each kind.
const OTHER_PORTS: i16 = 5;

/// Runs a command on the member's machine, until it succeeds.
async fn on_machine(cluster: &Cluster, index: usize, args: &[&str]) -> Result<()> {
    let member = &cluster.members[index];
    wait_up_to(&args.join(" "), RECOVERY_LIMIT, || async {
        let mut command = net::command(member.netns.as_deref(), &cluster.test_env.howdah);
        command.arg("-c").arg(member.dir.join("howdah.yml")).args(args);
        tokio::task::spawn_blocking(move || printed(&mut command)).await?.map(drop)
    })
    .await
}

fn move_ports(cluster: &mut Cluster, index: usize, by: i16) -> Result<()> {
    let member = &mut cluster.members[index];
    for port in [&mut member.pg_port, &mut member.write_port, &mut member.read_port] {
        *port = port.saturating_add_signed(by);
    }
    cluster.configure()
}

/// The operator makes the stray machine another database, so it gets ports that the clients do not know.
pub(super) async fn recover_stray(
    environment: &mut Environment<'_>,
    index: usize,
    rng: &mut SeededRng,
) -> Result<()> {
    let (net, node) = (environment.network()?, u16::try_from(index)? + 1);
    let cluster = &mut *environment.cluster;
    let name = cluster.members[index].name.clone();
    let others = cluster.members.iter().chain(&cluster.witness).map(|it| it.name.clone());
    let others = others.filter(|it| *it != name).collect::<Vec<_>>().join(",");
    membership::remove(Nemesis::RemovedWhileDown, cluster, index, rng).await?;
    move_ports(cluster, index, OTHER_PORTS)?;
    net.isolate(node)?;
    cluster.start(index)?;
    on_machine(cluster, index, &["recover", "--yes", "--allow-async", "--lost", &others]).await?;
    net.heal(node)?;
    wait_up_to("the cluster reports the stray machine", RECOVERY_LIMIT, || async {
        let members = cluster.status().await?.members;
        ensure!(
            members.iter().flat_map(|it| &it.troubles).any(|it| it.contains("removed or replaced"))
        );
        Ok(())
    })
    .await?;
    cluster.members[index].kill_processes();
    move_ports(cluster, index, -OTHER_PORTS)?;
    data::erase(&cluster.members[index], data::Wipe::Everything)?;
    membership::howdah(cluster, &["member", "add", &name]).await?;
    cluster.start(index)
}

pub(super) async fn adopt_alone(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let (net, node) = (environment.network()?, u16::try_from(index)? + 1);
    let cluster = &mut *environment.cluster;
    cluster.members[index].kill_processes();
    net.isolate(node)?;
    on_machine(cluster, index, &["adopt", "--yes"]).await?;
    cluster.other_leader(index).await?;
    cluster.start(index)?;
    tokio::time::sleep(length.min(SHORT)).await;
    net.heal(node)?;
    manager::wait_until_stable(cluster, index).await
}

/// The members share one file system, so only this member's data gets the link to a tablespace.
pub(super) async fn lose_tablespace(
    cluster: &mut Cluster,
    index: usize,
    length: Duration,
) -> Result<()> {
    let link = cluster.members[index].data.join("pg_tblspc/99999");
    cluster.members[index].kill_processes();
    std::os::unix::fs::symlink("/nonexistent/disk", &link)?;
    cluster.start(index)?;
    tokio::time::sleep(length).await;
    ensure!(cluster.members[index].postmaster().is_err(), "PostgreSQL runs without its tablespace");
    Ok(std::fs::remove_file(link)?)
}
