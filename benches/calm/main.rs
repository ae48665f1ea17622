//! Checks that disturbances which are not failures cause no failover: `make long RUN=calm`.
//!
//! A cluster with the settings of `howdah init` runs pgbench for `MINUTES` (30), while other threads use all CPU cores. A
//! `SEED` selects the disturbances. The exit code is 1 if the leader changes, or if a client gets an error.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_benches::{is_started_by_cargo_bench, number_from_env};
use howdah_tests::checks::supported_leader;
use howdah_tests::cluster::printed;
use howdah_tests::faults::fault::suspend;
use howdah_tests::net::{self, Blackhole, Net};
use howdah_tests::process::{KillOnDrop, tree_pids};
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Options};
use nix::sys::signal::Signal;
use tokio::time::sleep;

const STALL: Duration = Duration::from_millis(400);
/// The duration of each disturbance of the network.
const LOSS: Duration = Duration::from_secs(15);
const LOSE_BEATS: &str = "add table ip loss; add chain ip loss beats { type filter hook forward priority 0; }; \
                          add rule ip loss beats meta l4proto udp numgen random mod 100 < 20 counter drop";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Disturbance {
    Stall,
    LostBeats,
    BlockedUdp,
    AgentCrash,
}

async fn disturb(cluster: &Cluster, net: &Net, index: usize, how: Disturbance) -> Result<()> {
    let member = &cluster.members[index];
    let nft = |rules| printed(net::command(Some(&net.router()), "/usr/sbin/nft").arg(rules));
    match how {
        Disturbance::Stall => suspend(&tree_pids(member.guard()?), STALL).await,
        Disturbance::LostBeats => {
            nft(LOSE_BEATS)?;
            sleep(LOSS).await;
            ensure!(!nft("list table ip loss")?.contains("packets 0 "), "no beat was lost");
            nft("delete table ip loss").map(drop)
        }
        Disturbance::BlockedUdp => {
            let beats = Blackhole::of_beats(net, u16::try_from(index + 1)?);
            net.cut(&beats)?;
            sleep(LOSS).await;
            net.restore(&beats)
        }
        Disturbance::AgentCrash => member.signal(member.agent()?, Signal::SIGKILL),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    if !is_started_by_cargo_bench() {
        return Ok(());
    }
    let (seconds, seed) = (number_from_env("MINUTES", 30)? * 60, number_from_env("SEED", 1)?);
    let net = Net::new(3)?;
    let mut cluster = Cluster::in_network("calm", Options::of_new_cluster(), &net)?;
    cluster.start_all().await?;
    let leader = supported_leader(&cluster).await?;
    let (primary, epoch) = (&cluster.members[leader], cluster.status().await?.epoch);
    primary.psql("GRANT ALL ON SCHEMA public TO tester")?;
    printed(primary.pgbench_command().args(["-i", "-s", "5"]))?;
    for _ in 0..std::thread::available_parallelism()?.get() {
        std::thread::spawn(|| (0..u64::MAX).for_each(|it| _ = std::hint::black_box(it)));
    }
    let mut load = KillOnDrop(
        primary.pgbench_command().args(["-c", "8", "-T", &seconds.to_string()]).spawn()?,
    );
    let (began, mut rng, mut counts) = (Instant::now(), SeededRng(seed), BTreeMap::new());
    while load.0.try_wait()?.is_none() {
        use Disturbance::{AgentCrash, BlockedUdp, LostBeats, Stall};
        let how = [Stall, Stall, LostBeats, BlockedUdp, AgentCrash][rng.below(5)];
        let index = if rng.below(2) == 0 { leader } else { rng.below(3) };
        eprintln!("{:.0?}: {how:?} of {}", began.elapsed(), cluster.members[index].name);
        disturb(&cluster, &net, index, how).await?;
        *counts.entry(how).or_insert(0) += 1;
        // Each disturbance meets a cluster that could elect early.
        sleep(Duration::from_secs(5)).await;
        supported_leader(&cluster).await?;
        ensure!(cluster.status().await?.epoch == epoch, "{}", cluster.howdah(&["explain"])?);
    }
    ensure!(load.0.wait()?.success(), "a client of pgbench got an error");
    let suspensions = primary.log().matches("PostgreSQL is suspended").count();
    println!(
        "no failover in {seconds} s; {counts:?}; PostgreSQL was suspended {suspensions} times"
    );
    cluster.check_logs()
}
