//! How much later a segment reaches the first store if there is a second one.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_benches::limit::at_most;
use howdah_rpc::control::BackupsRequest;
use howdah_tests::backups::{self, backed_up};
use howdah_tests::{Cluster, Options};

use super::LIMIT;

const MAX_RATIO: f64 = 1.2;
/// About 15 MB of WAL.
const FILL: &str = "SELECT count(pg_logical_emit_message(false, 'x', repeat(md5(n::text), 4))) FROM generate_series(1, 80000) n";

async fn start(has_second: bool) -> Result<Cluster> {
    let mut cluster =
        Cluster::new("bench-stores", Options { members: 1, ..Options::asynchronous() })?;
    let second =
        format!("second: {{ destination_path: {} }}", cluster.test_env.dir.join("other").display());
    backups::configure(&mut cluster, &[if has_second { &second } else { "" }])?;
    cluster.start_all().await?;
    backed_up(&cluster).await?;
    Ok(cluster)
}

/// The time from the end of a segment until the log records it for the first store. Returns when all stores have it.
async fn delay(cluster: &Cluster) -> Result<Duration> {
    let (member, mut client) = (&cluster.members[0], cluster.client(0)?);
    member.psql(FILL)?;
    let end: u64 = member.psql("SELECT pg_switch_wal() - '0/0'")?.parse()?;
    let (began, mut of_first) = (Instant::now(), None);
    loop {
        let first = client.backups(BackupsRequest { tasks_only: true }).await?.into_inner();
        of_first = of_first.or((first.archived_lsn >= end).then(|| began.elapsed()));
        if let Some(delay) =
            of_first.filter(|_| first.second.is_none_or(|second| second.archived_lsn >= end))
        {
            return Ok(delay);
        }
        ensure!(began.elapsed() < LIMIT, "the segment is not archived");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns whether the limit holds.
pub async fn run(segments: u64) -> Result<bool> {
    let mut means = Vec::new();
    for has_second in [false, true] {
        let (cluster, mut sum) = (start(has_second).await?, Duration::ZERO);
        for nth in 0..segments {
            // The segments end at all moments between two probes of the server.
            tokio::time::sleep(Duration::from_millis(nth * 1000 / segments)).await;
            sum += delay(&cluster).await?;
        }
        means.push(sum.as_secs_f64() * 1000.0 / segments as f64);
        cluster.check_logs()?;
    }
    let ratio = means[1] / means[0];
    println!(
        "a segment reaches the store after {:.0} ms, and beside a second store after {:.0} ms",
        means[0], means[1]
    );
    Ok(at_most("delay beside a second store, relative to one store", ratio, MAX_RATIO))
}
