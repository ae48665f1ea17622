//! Logical replication in both directions. Another server subscribes to the set, through a slot that no setting declares, and
//! publishes a table to which the cluster subscribes. Neither side may miss a row.

use std::process::Stdio;

use anyhow::{Result, ensure};
use howdah_tests::clients::subscriber::{self, Subscriber};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, wait_for};

use crate::check::{Anomaly, Verdict};

const TABLE: &str = "jepsen_set";
const FEED: &str = "DO $$ BEGIN LOOP INSERT INTO feed DEFAULT VALUES; COMMIT; PERFORM pg_sleep(0.05); END LOOP; END $$";
const END_FEED: &str =
    "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE query LIKE 'DO %'";
const FED: &str = "SELECT count(*), sum(id) FROM feed";

pub(crate) struct Other {
    server: Subscriber,
    _feeder: KillOnDrop,
}

/// Prepares a new cluster, and returns whether it has the other server.
pub(crate) fn configure(cluster: &mut Cluster, mode: &str) -> bool {
    if mode != "off" {
        cluster.options.dcs += ", postgresql: {parameters: {wal_level: logical}}";
    }
    mode != "off"
}

pub(crate) async fn start(cluster: &Cluster) -> Result<Other> {
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql(&subscriber::publication(TABLE))?;
    leader.psql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
    let server = Subscriber::start(cluster, TABLE, "element").await?;
    server.publish_feed(leader)?;
    let feeder = KillOnDrop(server.psql_command(FEED).stderr(Stdio::null()).spawn()?);
    subscriber::wait_for_copies(cluster).await?;
    Ok(Other { server, _feeder: feeder })
}

/// The check of the set shows that the cluster has all acknowledged rows, and none whose insertion has failed.
pub(crate) async fn check(cluster: &Cluster, other: Other) -> Result<[(String, Verdict); 2]> {
    let leader = &cluster.members[cluster.leader().await?];
    // Before PostgreSQL 17, a consumer can also have rows that the cluster has never acknowledged.
    let consumed = match howdah_pgdata::versions::has_slot_sync(cluster.test_env.major()?) {
        true => other.server.has_rows_of(|sql| leader.psql(sql)).await,
        false => other.server.has_at_least_rows_of(|sql| leader.psql(sql)).await,
    };
    other.server.psql(END_FEED)?;
    let fed = wait_for("the cluster has the publisher's rows", || async {
        let (expected, found) = (other.server.psql(FED)?, leader.psql(FED)?);
        ensure!(found == expected, "number and sum are {found} instead of {expected}");
        Ok(found.split('|').next().unwrap_or_default().parse()?)
    });
    Ok([
        ("logical consumer".to_owned(), verdict("consumer", consumed)),
        ("subscription".to_owned(), verdict("subscription", fed.await)),
    ])
}

fn verdict(kind: &'static str, rows: Result<u64>) -> Verdict {
    match rows {
        Ok(0) => Verdict::Unknown("no row was written".to_owned()),
        Ok(count) => Verdict::Good(format!("all {count} rows have arrived")),
        Err(why) => {
            Verdict::Bad(vec![Anomaly { kind, text: format!("{why:#}"), events: Vec::new() }])
        }
    }
}
