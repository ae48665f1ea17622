//! Faults of a cluster with two sites. After each one, the first site is the active one.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use howdah_tests::Cluster;
use howdah_tests::cluster::printed;
use howdah_tests::faults::slow_link;
use howdah_tests::net::{Blackhole, Net};
use howdah_tests::seeded_rng::SeededRng;

use super::{Environment, Nemesis, membership};

const SECOND: Range<usize> = 3..5;
/// An undisturbed switchover and the move of the voters take about this long.
const SWITCHOVER: Duration = Duration::from_secs(3);

pub(crate) fn prepare(cluster: &mut Cluster, net: Option<&Net>) -> Result<()> {
    let net = net.context("a second site needs network namespaces, which need root")?;
    slow_link::delay(net, [&[1, 2, 3], &[4, 5]], Duration::from_millis(100))?;
    cluster.members[SECOND].iter_mut().for_each(|member| member.site = Some("dr"));
    cluster.configure()
}

async fn cut_link(net: &Net, length: Duration) -> Result<()> {
    let link: Vec<_> = (1..=3)
        .flat_map(|near| (4..=5).map(move |far| Blackhole::between(net, near, far)))
        .collect();
    link.iter().try_for_each(|packets| net.cut(packets))?;
    tokio::time::sleep(length).await;
    link.iter().try_for_each(|packets| net.restore(packets))
}

async fn crash(cluster: &mut Cluster, members: Range<usize>, length: Duration) -> Result<()> {
    cluster.members[members.clone()].iter_mut().for_each(howdah_tests::Member::kill_processes);
    tokio::time::sleep(length).await;
    members.into_iter().try_for_each(|index| cluster.start(index))
}

pub(super) async fn inject(
    fault: Nemesis,
    environment: &mut Environment<'_>,
    length: Duration,
    rng: &mut SeededRng,
) -> Result<()> {
    let (net, cluster) = (environment.network()?, &mut *environment.cluster);
    match fault {
        Nemesis::SitesCut => cut_link(net, length).await,
        Nemesis::OtherSiteDown => crash(cluster, SECOND, length).await,
        _ => {
            for site in ["dr", "main"] {
                let args = ["switchover", "--yes", "--site", site];
                let (leader, mut command) =
                    (cluster.settle_quietly().await?, cluster.howdah_command(&args));
                let attempt = tokio::task::spawn_blocking(move || printed(&mut command));
                tokio::time::sleep(rng.between(Duration::ZERO, SWITCHOVER)).await;
                match rng.below(3) {
                    0 => cut_link(net, length).await?,
                    1 => crash(cluster, leader..leader + 1, length).await?,
                    _ => {
                        crash(cluster, if site == "dr" { SECOND } else { 0..SECOND.start }, length)
                            .await?
                    }
                }
                // The fault can end the switchover at either site.
                _ = attempt.await?;
                cluster.settle_quietly().await?;
                membership::howdah(cluster, &args).await?;
            }
            Ok(())
        }
    }
}
