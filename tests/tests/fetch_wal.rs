//! Elections in which only a member that cannot lead has the last commits.

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Options};

/// The candidate lacks several segments and two timelines, and the donor's PostgreSQL is stopped.
#[tokio::test]
async fn a_standby_that_was_down_gets_the_wal_of_a_fenced_leader() -> Result<()> {
    let mut cluster = Cluster::healthy("fetch-wal", Options::synchronous("quorum", true)).await?;
    let donor = cluster.leader().await?;
    let (other, candidate, copies) = ((donor + 1) % 3, (donor + 2) % 3, cluster.copies());
    let [donor_name, other_name, candidate_name] =
        [donor, other, candidate].map(|index| cluster.members[index].name.clone());
    cluster.fence(&candidate_name, true).await?;
    for (nth, (leader, next)) in
        [(donor, &other_name), (other, &donor_name)].into_iter().enumerate()
    {
        cluster.members[leader]
            .psql(&format!("INSERT INTO t SELECT {nth} + 2 * generate_series(1, 5000)"))?;
        cluster.members[leader].psql("SELECT pg_switch_wal()")?;
        cluster.switchover(next).await?;
    }
    cluster.members[donor].psql("INSERT INTO t VALUES (0)")?;
    for (name, is_fenced) in [(&other_name, true), (&donor_name, true), (&candidate_name, false)] {
        cluster.fence_via(candidate, name, is_fenced).await?;
    }
    // In strict mode, the new leader admits clients only when another member streams from it.
    howdah_tests::wait_for("the candidate leads", || async {
        let status = cluster.status().await?;
        ensure!(status.leader == candidate_name, "{}", status.reason);
        Ok(())
    })
    .await?;
    for name in [&other_name, &donor_name] {
        cluster.fence_via(candidate, name, false).await?;
    }
    ensure!(cluster.settle().await? == candidate, "another member leads");
    let rows = cluster.members[candidate].psql("SELECT count(*) FROM t")?;
    ensure!(rows == "10001", "the new leader has {rows} rows");

    // The fetched files must also serve a crash recovery and a rewind.
    cluster.fail_leader().await?;
    cluster.settle().await?;
    ensure!(cluster.copies() == copies, "a member has copied the data");
    cluster.check_logs()
}
