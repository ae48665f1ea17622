//! Two data centers with a witness, as in docs/two-data-centers.md.

// needs: pgbouncer

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, Pgbouncer, wait_for};

/// A standby in the leader's zone is not synchronous.
async fn settle(cluster: &Cluster) -> Result<usize> {
    wait_for("a healthy cluster", || async {
        let list = cluster.howdah(&["list"])?;
        ensure!(
            list.matches(" streaming ").count() == 3 && list.contains("quorum: 1 of"),
            "{list}"
        );
        cluster.howdah(&["drill", "failover", "--dry-run"])?;
        cluster.leader().await
    })
    .await
}

/// The first two members are in the preferred zone.
async fn near_member_leads(cluster: &Cluster) -> Result<()> {
    wait_for("a preferred leader", || async {
        ensure!(cluster.leader().await? < 2, "{}", cluster.howdah(&["list"])?);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_returns_to_the_preferred_zone() -> Result<()> {
    let options =
        Options { members: 4, witness: true, ..Options::default() }.and(", failback_after: 10s");
    let mut cluster = Cluster::new("failback", options)?;
    for (index, member) in cluster.members.iter().enumerate() {
        let tags = if index < 2 { "zone: east, failover_priority: 2" } else { "zone: west" };
        let mut file = std::fs::File::options().append(true).open(member.dir.join("howdah.yml"))?;
        writeln!(file, "tags: {{ {tags} }}")?;
    }
    (0..4).try_for_each(|index| cluster.start(index))?;
    cluster.start_witness()?;
    settle(&cluster).await?;
    cluster.wait_for_voters().await?;
    near_member_leads(&cluster).await?;
    let old = settle(&cluster).await?;
    cluster.make_table().await?;
    let warning = cluster.howdah(&["switchover", "--candidate", "n3", "--dry-run"])?;
    ensure!(warning.contains("takes over again after 10 s"), "{warning}");

    cluster.members[..2].iter_mut().for_each(howdah_tests::Member::kill_processes);
    ensure!(cluster.other_leader(old).await? >= 2);
    let (pgbouncer, _proxy) = Pgbouncer::with_proxy(&cluster, 0).await?.context("no PgBouncer")?;
    let mut write =
        cluster.members[0].client_command("postgres", "INSERT INTO t SELECT count(*) FROM t");
    write.args([
        "-d",
        &format!("host=127.0.0.1 port={} user=tester dbname=postgres", pgbouncer.port),
    ]);
    printed(&mut write)?;
    (0..2).try_for_each(|index| cluster.start(index))?;
    let (began, mut was_announced) = (Instant::now(), false);
    while cluster.leader().await? >= 2 {
        ensure!(began.elapsed() < Duration::from_secs(180), "{}", cluster.howdah(&["list"])?);
        was_announced |=
            cluster.howdah(&["list"])?.contains("has a higher priority, and takes over in");
        printed(&mut write)?;
    }
    println!(
        "a near member leads {:?} after its start\n{}",
        began.elapsed(),
        cluster.howdah(&["history"])?
    );
    ensure!(
        was_announced && cluster.howdah(&["explain"])?.contains("has the higher failover_priority")
    );

    settle(&cluster).await?;
    cluster.howdah(&["restart", "--rolling", "--yes"])?;
    cluster.howdah(&["drill", "switchover", "--yes"])?;
    settle(&cluster).await?;
    cluster.howdah(&["drill", "failover", "--yes"])?;
    near_member_leads(&cluster).await?;
    cluster.passed();
    Ok(())
}
