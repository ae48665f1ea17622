//! A cluster of Patroni and etcd, configured as their manuals describe: for comparisons, and for takeovers.

mod node;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

pub use self::node::{Node, SUPERUSER_PASSWORD};
use crate::cluster::{Cluster, printed};
use crate::test_env::wait_up_to;

/// With a ttl of 30 s, a failover alone can take 40 s.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(180);
/// Where `tools/needs patroni` installs Patroni.
const INSTALLED: &str = "/var/tmp/howdah-patroni/bin";

pub struct Patroni {
    pub nodes: Vec<Node>,
    pub synchronous: bool,
}

/// A member as Patroni reports it.
#[derive(Debug)]
pub struct Reported {
    pub index: usize,
    pub role: String,
    pub state: String,
}

/// Finds `etcd`, `patroni` or `patronictl`.
pub fn program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = [PathBuf::from(INSTALLED)].into_iter().chain(std::env::split_paths(&path));
    let found = dirs.map(|dir| dir.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("{name} is not installed; run `tools/needs patroni`"))
}

impl Patroni {
    /// Configures one node in the place of each member of `cluster`, with its directory, address and ports. `mode` is
    /// `off`, `on` or `quorum`; synchronous replication is strict.
    pub fn new(cluster: &Cluster, mode: &str) -> Result<Self> {
        let nodes: Vec<Node> =
            cluster.members.iter().map(|member| Node::new(member, &cluster.test_env)).collect();
        nodes.iter().try_for_each(|node| node.configure(&nodes, mode))?;
        Ok(Self { nodes, synchronous: mode != "off" })
    }

    /// Starts etcd and Patroni, and waits until the cluster is healthy. The first node is the leader.
    pub async fn start(&mut self) -> Result<()> {
        (0..self.nodes.len()).try_for_each(|index| self.start_etcd(index))?;
        self.start_patroni(0).await
    }

    pub fn start_etcd(&mut self, index: usize) -> Result<()> {
        let peers: Vec<String> = self.nodes.iter().map(Node::etcd_peer).collect();
        self.nodes[index].start_etcd(&peers.join(","))
    }

    /// Starts Patroni on one node, waits until it is the primary, starts the others, and waits until they stream.
    pub async fn start_patroni(&mut self, first: usize) -> Result<()> {
        self.nodes[first].start_patroni()?;
        let primary = &self.nodes[first];
        wait_up_to("Patroni's primary", RECOVERY_LIMIT, || {
            primary.request("GET", "/primary", None)
        })
        .await?;
        for index in (0..self.nodes.len()).filter(|index| *index != first) {
            self.nodes[index].start_patroni()?;
        }
        self.wait_until_healthy().await.map(drop)
    }

    /// The members, as the first node that responds reports them.
    pub async fn members(&self) -> Result<Vec<Reported>> {
        let mut last = anyhow::anyhow!("there are no nodes");
        for node in &self.nodes {
            match node.request("GET", "/cluster", None).await {
                Ok(text) => return Ok(self.read_members(&serde_json::from_str(&text)?)),
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    fn read_members(&self, cluster: &Value) -> Vec<Reported> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let members = cluster["members"].as_array().into_iter().flatten();
        let known = members.filter_map(|one| {
            let index = self.nodes.iter().position(|node| one["name"] == *node.name)?;
            Some(Reported { index, role: text(&one["role"]), state: text(&one["state"]) })
        });
        known.collect()
    }

    /// Waits until the leader accepts writes, all others stream, and there is a synchronous standby if there should be
    /// one. Returns the index of the leader.
    pub async fn wait_until_healthy(&self) -> Result<usize> {
        wait_up_to("a healthy Patroni cluster", RECOVERY_LIMIT, || async {
            let members = self.members().await?;
            let leaders: Vec<&Reported> =
                members.iter().filter(|one| one.role == "leader").collect();
            let [leader] = leaders[..] else { bail!("{} leaders: {members:?}", leaders.len()) };
            let streaming = members.iter().filter(|one| one.state == "streaming").count();
            ensure!(streaming + 1 == self.nodes.len(), "not all standbys stream: {members:?}");
            self.nodes[leader.index].request("GET", "/primary", None).await?;
            let synchronous = members.iter().any(|one| one.role.ends_with("_standby"));
            ensure!(synchronous || !self.synchronous, "no synchronous standby: {members:?}");
            Ok(leader.index)
        })
        .await
    }

    pub fn patronictl_command(&self, args: &[&str]) -> Result<Command> {
        let mut command = Command::new(program("patronictl")?);
        command.arg("-c").arg(self.nodes[0].config_file()).args(args);
        Ok(command)
    }

    pub fn patronictl(&self, args: &[&str]) -> Result<String> {
        printed(&mut self.patronictl_command(args)?)
    }
}
