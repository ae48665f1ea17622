//! Gray faults, and the two clients that must write again while a fault lasts.

use anyhow::{Context, Result};
use howdah_tests::Cluster;
use howdah_tests::gray::{Clients, Gray, TABLE, Volumes};
use howdah_tests::seeded_rng::SeededRng;

use super::Environment;

pub struct GrayCheck<'a> {
    volumes: &'a [Volumes],
    clients: Clients,
}

impl<'a> GrayCheck<'a> {
    /// # Errors
    /// If the clients' table cannot be created.
    pub async fn start(cluster: &Cluster, volumes: &'a [Volumes]) -> Result<Self> {
        cluster.members[cluster.leader().await?].psql(TABLE)?;
        Volumes::create_tablespace(cluster).await?;
        let proxies = cluster.members.iter().map(|member| (member.host.clone(), member.write_port));
        Ok(Self { volumes, clients: Clients::start(proxies.collect())? })
    }
}

pub(super) async fn inject(
    environment: &mut Environment<'_>,
    mut index: usize,
    rng: &mut SeededRng,
) -> Result<()> {
    let GrayCheck { volumes, clients } =
        environment.gray.as_ref().context("the members lack volumes")?;
    let cluster = &mut *environment.cluster;
    let is_leader = cluster.leader().await? == index;
    let faults = Gray::all(is_leader);
    let fault = faults[rng.below(faults.len())];
    if is_leader && fault.lasts_after_failover() {
        index = (index + 1) % cluster.members.len();
        cluster.switchover(&cluster.members[index].name).await?;
        cluster.settle_quietly().await?;
    }
    let pause = fault.check(cluster, volumes, index, clients).await?;
    println!("{fault} on {}: a client has waited for {pause:.1?}", cluster.members[index].name);
    Ok(())
}
