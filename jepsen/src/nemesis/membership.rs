//! Changes of the membership, and the recovery from a lost majority.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, wait_up_to};
use nix::sys::signal::Signal;

use super::{Nemesis, RECOVERY_LIMIT, SHORT, data};

pub(super) async fn change(
    fault: Nemesis,
    cluster: &mut Cluster,
    index: usize,
    length: Duration,
    rng: &mut SeededRng,
) -> Result<()> {
    match fault {
        Nemesis::MajorityLost => lose_majority(cluster, index, length.min(SHORT)).await,
        Nemesis::AgentsRestarted => howdah(cluster, &["restart", "--agents", "--yes"]).await,
        Nemesis::WitnessKilled => {
            cluster.witness.as_mut().context("there is no witness")?.kill_processes();
            tokio::time::sleep(length).await;
            cluster.start_witness()
        }
        _ => {
            // The first member has the backups, and cannot be removed.
            let index = index.max(1);
            remove(fault, cluster, index, rng).await?;
            tokio::time::sleep(length.min(SHORT)).await;
            if rng.below(2) == 0 {
                data::erase(&cluster.members[index], data::Wipe::Everything)?;
            }
            howdah(cluster, &["member", "add", &cluster.members[index].name]).await?;
            cluster.start(index)
        }
    }
}

/// Repeats a command until it succeeds, as an operator would.
pub(super) async fn howdah(cluster: &Cluster, args: &[&str]) -> Result<()> {
    wait_up_to(&args.join(" "), RECOVERY_LIMIT, || run(cluster, args)).await
}

async fn run(cluster: &Cluster, args: &[&str]) -> Result<()> {
    let mut command = cluster.howdah_command(args);
    tokio::task::spawn_blocking(move || printed(&mut command)).await?.map(drop)
}

pub(super) async fn remove(
    fault: Nemesis,
    cluster: &mut Cluster,
    index: usize,
    rng: &mut SeededRng,
) -> Result<()> {
    if fault == Nemesis::RemovedWhileDown {
        cluster.members[index].kill_processes();
    }
    let (name, victim) = (&cluster.members[index].name, rng.below(cluster.members.len()));
    let removal = wait_up_to("the removal", RECOVERY_LIMIT, || async {
        let result = run(cluster, &["member", "remove", name, "--yes"]).await;
        let is_member = cluster.status().await?.members.iter().any(|it| it.name == *name);
        ensure!(!is_member, "{name} is still a member: {result:?}");
        Ok(())
    });
    let interruption = async {
        tokio::time::sleep(rng.between(Duration::ZERO, Duration::from_secs(1))).await;
        let member = &cluster.members[victim];
        // The agent may have ended already.
        if let Some(pid) = member.agent().ok().filter(|_| fault == Nemesis::RemovalInterrupted) {
            let _ = member.signal(pid, Signal::SIGKILL);
        }
    };
    tokio::join!(removal, interruption).0?;
    if fault != Nemesis::RemovedWhileDown {
        cluster.members[index].ended().await?;
    }
    cluster.members[index].kill_processes();
    Ok(())
}

/// Only the leader survives, so that no acknowledged commit may be lost. The others return after the recovery.
async fn lose_majority(cluster: &mut Cluster, leader: usize, length: Duration) -> Result<()> {
    let survivor = cluster.members[leader].name.clone();
    let all = cluster.members.iter_mut().chain(&mut cluster.witness);
    let mut lost = Vec::new();
    for member in all.filter(|member| member.name != survivor) {
        member.kill_processes();
        lost.push(member.name.clone());
    }
    tokio::time::sleep(length).await;
    howdah(cluster, &["recover", "--yes", "--lost", &lost.join(",")]).await?;
    cluster.start_witness()?;
    (0..cluster.members.len()).filter(|it| *it != leader).try_for_each(|it| cluster.start(it))
}
