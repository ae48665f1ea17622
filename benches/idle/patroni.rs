//! Measures three nodes of etcd and Patroni with the default timings of their packages.

use std::time::Duration;

use anyhow::Result;
use howdah_benches::usage::{self, Groups};
use howdah_tests::patroni::Patroni;
use howdah_tests::process::tree_pids;
use howdah_tests::{Cluster, Options};

use crate::{Node, SETTLE};

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn measure(time: Duration) -> Result<Vec<Node>> {
    let cluster = Cluster::new("idle-patroni", Options::default())?;
    let mut patroni = Patroni::new(&cluster, "quorum")?;
    patroni.start().await?;
    tokio::time::sleep(SETTLE).await;
    let mut groups: Groups<(usize, &'static str)> = Groups::new();
    for (index, node) in patroni.nodes.iter().enumerate() {
        let server = tree_pids(node.postmaster()?);
        let mut own = tree_pids(node.patroni()?);
        own.retain(|pid| !server.contains(pid));
        groups.insert((index, "etcd"), vec![node.etcd()?]);
        groups.insert((index, "patroni"), own);
        groups.insert((index, "postgres"), server);
    }
    let usage = usage::measure(&groups, time)?;
    let of = |index, part| usage.get(&(index, part)).copied().unwrap_or_default();
    let leader = patroni.wait_until_healthy().await?;
    let nodes = patroni.nodes.iter().enumerate().map(|(index, node)| Node {
        name: node.name.clone(),
        role: if index == leader { "Leader" } else { "Replica" }.to_owned(),
        parts: vec![("etcd", of(index, "etcd")), ("patroni", of(index, "patroni"))],
        postgres: of(index, "postgres"),
        log_lines_per_minute: None,
    });
    cluster.passed();
    Ok(nodes.collect())
}
