//! A subscriber of a permanent logical slot, which must get exactly the cluster's rows of the set.

use anyhow::Result;
use howdah_tests::Cluster;
use howdah_tests::clients::subscriber::{self, Subscriber};
use howdah_tests::cluster::printed;

use crate::check::{Anomaly, Verdict};

const TABLE: &str = "jepsen_set";

/// Prepares a new cluster, and returns whether it can keep a consumer behind the synchronous standbys.
pub(crate) fn configure(cluster: &mut Cluster, mode: &str) -> Result<bool> {
    let parameters =
        printed(cluster.test_env.postgres_command("postgres").arg("--describe-config"))?;
    let is_possible = mode != "off" && parameters.contains("synchronized_standby_slots");
    if is_possible {
        cluster.options.dcs += ", postgresql: {parameters: {wal_level: logical}}";
    }
    Ok(is_possible)
}

pub(crate) async fn start(cluster: &Cluster) -> Result<Subscriber> {
    cluster.members[cluster.leader().await?].psql(&subscriber::publication(TABLE))?;
    cluster.howdah(&["edit-config", "--yes", "--set", &format!("slots={}", subscriber::SLOTS)])?;
    let subscriber = Subscriber::start(cluster, TABLE, "element")?;
    subscriber::wait_for_copies(cluster).await?;
    Ok(subscriber)
}

/// The check of the set shows that the cluster has all acknowledged rows, and none whose insertion has failed.
pub(crate) async fn check(cluster: &Cluster, subscriber: Subscriber) -> Result<Verdict> {
    let leader = &cluster.members[cluster.leader().await?];
    Ok(match subscriber.has_rows_of(|sql| leader.psql(sql)).await {
        Ok(0) => Verdict::Unknown("no row was written".to_owned()),
        Ok(count) => {
            Verdict::Good(format!("the subscriber has exactly the cluster's {count} rows"))
        }
        Err(why) => Verdict::Bad(vec![Anomaly {
            kind: "consumer",
            text: format!("{why:#}"),
            events: Vec::new(),
        }]),
    })
}
