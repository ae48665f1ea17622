//! The same test with Patroni and etcd, configured as their manuals describe, for comparison.
//! Clients, checkers and network are the same. Of the faults, only those in `KINDS` are injected.
//!
//! If a fault kills only Patroni, it is started again after a second, as a service manager would
//! do. Patroni uses a watchdog device only if there is one, as its manual permits; most machines
//! have none.

mod node;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::fault::suspend;
use howdah_tests::net::Net;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Fault, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::node::{ETCD, Installation, Node, POSTGRES, REST};
use crate::clients::{Clients, Endpoint, Endpoints, tables};
use crate::nemesis::{Nemesis, Ports, SecondFault, cut, repeat_sql};
use crate::run::{Outcome, Plan, System, prepare, test_system};

/// With a ttl of 30 s, a failover alone can take 40 s.
const RECOVERY_LIMIT: Duration = Duration::from_secs(180);
const RESTART_DELAY: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Upper limit for the duration of some faults.
const SHORT: Duration = Duration::from_secs(5);

/// The faults that this test injects.
const KINDS: [Nemesis; 23] = [
    Nemesis::Member(Fault::Agent),
    Nemesis::Member(Fault::Postmaster),
    Nemesis::Member(Fault::Backend),
    Nemesis::Member(Fault::Node),
    Nemesis::Member(Fault::Frozen),
    Nemesis::Member(Fault::AgentStopped),
    Nemesis::Member(Fault::PostmasterStopped),
    Nemesis::Member(Fault::ReceiverStopped),
    Nemesis::Member(Fault::Cut),
    Nemesis::Member(Fault::Switchover),
    Nemesis::InboundCut,
    Nemesis::OutboundCut,
    Nemesis::LinkCut,
    Nemesis::PeersCut,
    Nemesis::PostgresCut,
    Nemesis::Flapping,
    Nemesis::Reinit,
    Nemesis::Restart,
    Nemesis::Pause,
    Nemesis::Cancel,
    Nemesis::Checkpoints,
    Nemesis::ManySessions,
    Nemesis::LongReads,
];

struct PatroniCluster<'a> {
    net: &'a Net,
    nodes: Vec<Node>,
    synchronous: bool,
}

/// Tests a cluster of Patroni and etcd, and writes the histories to `dir`.
///
/// # Errors
/// If a program is not installed, network namespaces are not permitted, or the cluster does not
/// start.
pub async fn run(plan: Plan, dir: &Path) -> Result<Outcome> {
    ensure!(Net::possible(), "a test of Patroni needs network namespaces, which need root");
    prepare(&plan, dir)?;
    let net = Net::new(plan.members)?;
    let user = User::from_name("postgres")?.context("there is no user postgres")?;
    let installation = Installation {
        etcd: program("etcd", "JEPSEN_ETCD")?,
        patroni: program("patroni", "JEPSEN_PATRONI")?,
        bin_dir: howdah_tests::test_env::postgres_bin()?,
        user: (user.uid.as_raw(), user.gid.as_raw()),
        nodes: (1..=plan.members).map(|node| (format!("n{node}"), net.address(node))).collect(),
        mode: plan.mode.clone(),
    };
    let home = tempfile::Builder::new().prefix("jepsen-patroni-").tempdir_in("/var/tmp")?;
    std::os::unix::fs::chown(home.path(), Some(installation.user.0), Some(installation.user.1))?;
    let node = |number: u16| {
        Node::new(&installation, usize::from(number) - 1, net.name(number), home.path())
    };
    let nodes = (1..=plan.members).map(node).collect::<Result<Vec<_>>>()?;
    net.enter(Net::CLIENTS)?;
    let mut cluster = PatroniCluster { net: &net, nodes, synchronous: plan.mode != "off" };
    if let Err(why) = cluster.start().await {
        return Err(why.context(format!("logs of Patroni and etcd: {}", home.keep().display())));
    }
    let clients = Clients::start(&cluster.endpoints(), dir, plan.seed)?;
    let results = test_system(&plan, &KINDS, &mut cluster, clients, dir).await?;
    let versions = cluster.versions(&installation);
    if !results.recovered {
        println!("Logs of Patroni and etcd: {}", home.keep().display());
    }
    Ok(results.outcome(plan, versions))
}

/// Path of a program: from the environment variable, or found in PATH.
fn program(name: &str, variable: &str) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return Ok(path.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.is_file());
    found.with_context(|| {
        format!("{name} is not installed; run `tools/needs patroni`, or set {variable}")
    })
}

impl PatroniCluster<'_> {
    async fn start(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.start_etcd()?;
        }
        for node in &mut self.nodes {
            node.start_patroni()?;
        }
        let leader = self.wait_until_healthy().await?;
        let sql = format!(
            "CREATE ROLE tester LOGIN PASSWORD '{}'; {}",
            howdah_tests::cluster::PASSWORD,
            tables()
        );
        printed(&mut self.nodes[leader].psql_command(&sql)).map(drop)
    }

    fn endpoints(&self) -> Endpoints {
        let endpoint = |node: &Node| Endpoint {
            name: node.name.clone(),
            host: node.host.clone(),
            port: POSTGRES,
            proxy_port: None,
            netns: Some(node.netns.clone()),
        };
        let members = self.nodes.iter().map(endpoint).collect();
        Endpoints {
            members,
            clients_netns: Some(self.net.name(Net::CLIENTS)),
            ..Endpoints::default()
        }
    }

    fn versions(&self, installation: &Installation) -> String {
        let first = |program: &Path| {
            let output = std::process::Command::new(program).arg("--version").output().ok()?;
            Some(String::from_utf8_lossy(&output.stdout).lines().next()?.to_owned())
        };
        let all =
            [&installation.patroni, &installation.etcd, &installation.bin_dir.join("postgres")];
        all.into_iter().filter_map(|program| first(program)).collect::<Vec<_>>().join(", ")
    }

    fn ports(&self) -> Ports {
        let members = u16::try_from(self.nodes.len()).unwrap_or(u16::MAX);
        Ports { peers: (ETCD, REST), postgres: (POSTGRES, POSTGRES), members }
    }

    /// Index, role and state of each member, as Patroni reports them.
    async fn members(&self) -> Result<Vec<(usize, String, String)>> {
        let mut last = anyhow::anyhow!("there are no nodes");
        for node in &self.nodes {
            match request(&node.host, "GET", "/cluster", None).await {
                Ok(text) => {
                    let cluster: Value = serde_json::from_str(&text)?;
                    let members = cluster["members"].as_array().cloned().unwrap_or_default();
                    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                    let known = members.iter().filter_map(|one| {
                        let index = self.nodes.iter().position(|node| one["name"] == *node.name)?;
                        Some((index, text(&one["role"]), text(&one["state"])))
                    });
                    return Ok(known.collect());
                }
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    /// The leader, if it accepts writes, all others stream, and there is a synchronous standby if
    /// there should be one.
    async fn healthy_leader(&self) -> Result<usize> {
        let members = self.members().await?;
        let leaders: Vec<usize> =
            members.iter().filter(|(_, role, _)| role == "leader").map(|one| one.0).collect();
        let streaming = members.iter().filter(|(_, _, state)| state == "streaming").count();
        let [leader] = leaders[..] else { bail!("{} leaders: {members:?}", leaders.len()) };
        ensure!(streaming + 1 == self.nodes.len(), "not all standbys stream: {members:?}");
        request(&self.nodes[leader].host, "GET", "/primary", None).await?;
        if self.synchronous {
            let synchronous = members.iter().any(|(_, role, _)| role.ends_with("_standby"));
            ensure!(synchronous, "no synchronous standby: {members:?}");
        }
        Ok(leader)
    }

    async fn inject_process_fault(
        &mut self,
        fault: Fault,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<()> {
        let node = &mut self.nodes[index];
        match fault {
            Fault::Agent => {
                node.kill_patroni();
                tokio::time::sleep(RESTART_DELAY).await;
                node.start_patroni()
            }
            Fault::Node => {
                node.kill();
                tokio::time::sleep(length).await;
                node.start_etcd()?;
                node.start_patroni()
            }
            Fault::Frozen => suspend(&node.all_pids(), length).await,
            Fault::AgentStopped => suspend(&[node.patroni()?], length).await,
            Fault::PostmasterStopped => suspend(&[node.postmaster()?], length).await,
            Fault::ReceiverStopped => {
                // A healthy standby may be about to start a new WAL receiver.
                let pid = wait_for("a walreceiver", RECOVERY_LIMIT, || async {
                    let all = node.backends()?;
                    let found = all.iter().find(|one| one.title.contains("walreceiver"));
                    Ok(found.context("no walreceiver")?.pid)
                })
                .await?;
                suspend(&[pid], length).await
            }
            Fault::Postmaster => Ok(kill(Pid::from_raw(node.postmaster()?), Signal::SIGKILL)?),
            _ => {
                let all = node.backends()?;
                let victim = all.get(rng.below(all.len().max(1))).context("no backend")?;
                // The backend may have ended meanwhile.
                let _ = kill(Pid::from_raw(victim.pid), Signal::SIGKILL);
                Ok(())
            }
        }
    }

    /// Commands of operators through Patroni's REST API, and SQL commands.
    async fn operate(&self, fault: Nemesis, index: usize, length: Duration) -> Result<()> {
        let node = &self.nodes[index];
        match fault {
            Nemesis::Pause => {
                self.request_until_accepted(index, "PATCH", "/config", &json!({"pause": true}))
                    .await?;
                tokio::time::sleep(length).await;
                self.request_until_accepted(index, "PATCH", "/config", &json!({"pause": null}))
                    .await
            }
            Nemesis::Reinit => {
                self.request_until_accepted(index, "POST", "/reinitialize", &json!({"force": true}))
                    .await
            }
            Nemesis::Restart => {
                self.request_until_accepted(index, "POST", "/restart", &json!({})).await
            }
            Nemesis::Member(Fault::Switchover) => {
                let leader = self.wait_until_healthy().await?;
                let body = json!({"leader": self.nodes[leader].name, "candidate": node.name});
                self.request_until_accepted(leader, "POST", "/switchover", &body).await
            }
            _ => repeat_sql(fault, |sql| node.psql_command(sql), length.min(SHORT)).await,
        }
    }

    /// Repeats a request for a minute, because Patroni may reject it for some time after a fault.
    async fn request_until_accepted(
        &self,
        index: usize,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<()> {
        wait_for(path, Duration::from_secs(60), || async {
            request(&self.nodes[index].host, method, path, Some(body)).await.map(|_| ())
        })
        .await
    }
}

/// Sends an HTTP request, and returns the body of a successful response.
async fn request(host: &str, method: &str, path: &str, body: Option<&Value>) -> Result<String> {
    // Patroni responds to some commands, such as a restart, only when they are complete.
    let limit = if body.is_some() { RECOVERY_LIMIT } else { CONNECT_TIMEOUT };
    let response = async {
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect((host, REST)));
        let mut stream = connected.await.context("timeout while connecting")??;
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, text) = response.split_once("\r\n\r\n").context("incomplete response")?;
        let good = head.split(' ').nth(1).is_some_and(|code| code.starts_with('2'));
        ensure!(good, "{method} {path}: {} {text}", head.lines().next().unwrap_or_default());
        Ok(text.to_owned())
    };
    tokio::time::timeout(limit, response).await.context("no response in time")?
}

impl System for PatroniCluster<'_> {
    fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    fn recovery_limit(&self) -> Duration {
        RECOVERY_LIMIT
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        wait_for("a healthy Patroni cluster", RECOVERY_LIMIT, || self.healthy_leader()).await
    }

    async fn candidate(&self, wanted: usize) -> Result<usize> {
        let members = self.members().await?;
        let fits = |(index, role, _): &&(usize, String, String)| {
            if self.synchronous { role.ends_with("_standby") } else { *index == wanted }
        };
        let found = members.iter().filter(fits).max_by_key(|one| one.0 == wanted);
        Ok(found.context("no standby can take over")?.0)
    }

    async fn inject(
        &mut self,
        fault: Nemesis,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<Option<String>> {
        let (ports, names, net) = (self.ports(), self.names(), self.net);
        let second = if fault.allows_second_fault() {
            SecondFault::draw(&ports, &names, net, length, rng)?
        } else {
            None
        };
        let injection = async {
            match fault {
                Nemesis::Member(Fault::Switchover) => self.operate(fault, index, length).await,
                _ if fault.is_network_fault() => cut(fault, net, &ports, index, length).await,
                Nemesis::Member(fault) => {
                    self.inject_process_fault(fault, index, length, rng).await
                }
                _ => self.operate(fault, index, length).await,
            }
        };
        let Some(second) = second else { return injection.await.map(|()| None) };
        let (one, other) = tokio::join!(injection, second.inject(net));
        one.and(other)?;
        Ok(Some(second.name))
    }
}
