//! Restores and major upgrades, which replace the data at both sites.

// needs: pg-14 pg-16 pg-17 pg-18 pgbackrest

use anyhow::{Result, ensure};
use howdah_tests::backups::{self, backed_up};
use howdah_tests::{Cluster, ask, versions};

use super::{DR, move_to, prepare};
use crate::ordinary::superuser_gets;

#[tokio::test]
async fn both_sites_follow_an_upgrade_and_a_restore() -> Result<()> {
    let Some((mut cluster, _net, _)) = prepare("site-data", false)? else { return Ok(()) };
    versions::restrict_to(&mut cluster, 16)?;
    backups::configure(&mut cluster, &[])?;
    cluster.start_all().await?;
    ask!(cluster, no_member_is_copied_for_an_upgrade, a_time_before_a_switchover_is_restored);
    cluster.check_logs()
}

async fn no_member_is_copied_for_an_upgrade(cluster: &Cluster) -> Result<()> {
    backed_up(cluster).await?;
    versions::install(cluster, 17)?;
    let options = ["--keep-old", "none", "--max-pause", "5min"];
    println!("{}", versions::upgrade(cluster, 17, &options).await?.output);
    Ok(())
}

async fn a_time_before_a_switchover_is_restored(cluster: &Cluster) -> Result<()> {
    let since = backed_up(cluster).await?["recoverable_since"].to_string().replace('"', "'");
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql(&format!("SELECT pg_sleep_until({since})"))?;
    leader.psql("TRUNCATE t; INSERT INTO t VALUES (1)")?;
    let time = leader.psql("SELECT clock_timestamp()")?;
    leader.psql("INSERT INTO t VALUES (2)")?;
    cluster.members[move_to(cluster, "dr").await?].psql("INSERT INTO t VALUES (3)")?;

    println!("{}", cluster.howdah(&["restore", "--yes", "--at", &time])?);
    ensure!(DR.contains(&cluster.settle().await?), "the restore has changed the active site");
    for member in &cluster.members {
        superuser_gets(member, "SELECT string_agg(id::text, ' ') FROM t", "1").await?;
    }
    Ok(())
}
