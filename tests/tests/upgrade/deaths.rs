//! Machines fail at each step of an upgrade. With `ALL_FAULTS`, each step is tried with each victim.

use std::time::Instant;

use anyhow::{Context, Result};
use howdah_tests::checks::{check_nothing_lost, start_writer, wait_for_ack_after};
use howdah_tests::faults::failpoint::Failpoint;
use howdah_tests::{Cluster, Options, versions};

use super::{expect, no_stage_remains};

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Standby,
    All,
}

/// The agent that reaches the point is killed there. The victim follows a moment later.
const POINTS: [&str; 12] = [
    "UpgradePrepare done",
    "UpgradeStop begun",
    "UpgradeStop done",
    "UpgradeConvert skeleton",
    "UpgradeConvert done",
    "UpgradeLink begun",
    "UpgradeLink done",
    "UpgradeComplete begun",
    "UpgradeComplete done",
    "UpgradeSwap begun",
    "Swap planned",
    "UpgradeSwap done",
];

#[tokio::test]
async fn machines_fail_at_each_step() -> Result<()> {
    let options = Options { members: 4, ..Options::synchronous("quorum", true) };
    let mut cluster = versions::cluster("major-deaths", 16, options)?;
    let failpoint = Failpoint::new(&mut cluster)?;
    cluster.start_all().await?;
    versions::install(&cluster, 18)?;
    let victims = [Victim::All, Victim::Leader, Victim::Standby];
    let count = if std::env::var_os("ALL_FAULTS").is_some() { victims.len() } else { 1 };
    for (nth, point) in POINTS.into_iter().enumerate() {
        for victim in victims.into_iter().cycle().skip(nth).take(count) {
            let major = Box::pin(interrupt(&mut cluster, &failpoint, point, victim)).await;
            println!(
                "{point:24} {victim:?}: version {}",
                major.with_context(|| format!("{point}, {victim:?}"))?
            );
        }
    }
    no_stage_remains(&cluster).await?;
    cluster.check_logs()
}

/// Returns the version with which the cluster has continued. Afterwards, it has the old one again.
async fn interrupt(
    cluster: &mut Cluster,
    failpoint: &Failpoint,
    point: &str,
    victim: Victim,
) -> Result<u32> {
    let leader = cluster.settle().await?;
    let writer = start_writer(cluster, 20).await?;
    failpoint.set(point)?;
    let keeper = cluster.members[(leader + 2) % 4].name.clone();
    let action = Some(howdah_rpc::control::upgrade_request::Action::To(18));
    let request = howdah_rpc::control::UpgradeRequest {
        action,
        max_pause_ms: 120_000,
        keep_old: keeper,
        skip_rehearsal: true,
        dry_run: false,
    };
    let _steps = cluster.client((leader + 3) % 4)?.upgrade(request).await?;
    failpoint.wait_until_reached().await?;
    let killed = match victim {
        Victim::Leader => vec![leader],
        Victim::Standby => vec![(leader + 1) % 4],
        Victim::All => vec![0, 1, 2, 3],
    };
    killed.iter().for_each(|index| cluster.members[*index].kill_processes());
    if let Victim::Leader = victim {
        cluster.other_leader(leader).await?;
    }
    killed.into_iter().try_for_each(|index| cluster.start(index))?;
    howdah_tests::wait_for("the attempt has ended", || async {
        let status = cluster.howdah(&["list"])?;
        anyhow::ensure!(!status.contains("upgrade to PostgreSQL"), "{status}");
        Ok(())
    })
    .await?;
    cluster.settle().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    check_nothing_lost(cluster, &writer.finish().await).await?;
    let major = versions::version(cluster)?;
    if major == 18 {
        expect(cluster, &["--undo"], 0, "accepts writes with PostgreSQL 16")?;
        cluster.settle().await?;
        for member in &cluster.members {
            // The keeper may not have changed to the new version.
            let _ = std::fs::remove_dir_all(member.data.with_extension("diverged"));
        }
    }
    cluster.members[cluster.leader().await?].psql("TRUNCATE t")?;
    Ok(major)
}
