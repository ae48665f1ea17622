//! What a busy database does to the cluster: reports, stuck queries, and imports.

use std::time::Duration;

use anyhow::Result;
use howdah_tests::clients::queries::{PREPARE, start_report, start_stuck_query};

use super::injection::{candidate, switchover};
use super::{Environment, Nemesis};

const SLOW_LINK_MEGABITS: u32 = 20;

pub(super) async fn inject(
    fault: Nemesis,
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let leader = environment.cluster.leader().await?;
    let members = &environment.cluster.members;
    members[leader].psql(PREPARE)?;
    match fault {
        Nemesis::SaturatedLink => saturate(environment, leader, length).await,
        Nemesis::StuckQuery => {
            let _query = start_stuck_query(&members[index], length).await?;
            let wanted = if index == leader { (leader + 1) % members.len() } else { index };
            switchover(environment.cluster, candidate(environment.cluster, wanted).await?).await
        }
        _ => {
            let _report = start_report(&members[leader], &members[index]).await?;
            tokio::time::sleep(length).await;
            if fault == Nemesis::ReportAndFailover {
                environment.cluster.fail_leader().await?;
            }
            Ok(())
        }
    }
}

/// Slows down the links to the standbys, and writes as much WAL as they carry in `length`.
async fn saturate(environment: &Environment<'_>, leader: usize, length: Duration) -> Result<()> {
    let (net, members) = (environment.network()?, &environment.cluster.members);
    let limit = |rate| {
        let mut standbys = (0..members.len()).filter(|index| *index != leader);
        standbys.try_for_each(|index| net.limit_rate(u16::try_from(index + 1)?, rate))
    };
    limit(Some(SLOW_LINK_MEGABITS))?;
    let kilobytes = length.as_millis() * u128::from(SLOW_LINK_MEGABITS) / 8;
    members[leader].psql(&format!(
        "SELECT count(pg_logical_emit_message(false, 'import', repeat('x', 1000))) \
         FROM generate_series(1, {kilobytes})"
    ))?;
    tokio::time::sleep(length).await;
    limit(None)
}
