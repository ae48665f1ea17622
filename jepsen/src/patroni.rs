//! The same test with Patroni and etcd, configured as their manuals describe, for comparison.
//! Clients, checkers and network are the same. Of the faults, only those in `KINDS` are injected.
//!
//! If a fault kills only Patroni, it is started again after a second, as a service manager would
//! do. Patroni uses a watchdog device only if there is one, as its manual permits; most machines
//! have none.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::PASSWORD;
use howdah_tests::fault::suspend;
use howdah_tests::net::Net;
use howdah_tests::patroni::{Node, Patroni, RECOVERY_LIMIT, Reported, versions};
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Fault, Options, wait_up_to};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::clients::{Clients, Endpoint, Endpoints, tables};
use crate::nemesis::{Nemesis, Ports, SecondFault, cut, repeat_sql};
use crate::run::{Outcome, Plan, System, prepare, test_system};

const RESTART_DELAY: Duration = Duration::from_secs(1);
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
    patroni: Patroni,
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
    let options = Options { members: plan.members, ..Options::default() };
    let cluster = Cluster::in_network("jepsen-patroni", options, &net)?;
    let mut system = PatroniCluster { net: &net, patroni: Patroni::new(&cluster, &plan.mode)? };
    system.patroni.start().await?;
    let sql = format!("CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; {}", tables());
    system.patroni.nodes[0].psql(&sql)?;
    let clients = Clients::start(&system.endpoints(), dir, plan.seed)?;
    let results = test_system(&plan, &KINDS, &mut system, clients, dir).await?;
    if results.recovered {
        cluster.passed();
    }
    Ok(results.outcome(plan, versions(&cluster.test_env.bin_dir)?))
}

impl PatroniCluster<'_> {
    fn endpoints(&self) -> Endpoints {
        let endpoint = |node: &Node| Endpoint {
            name: node.name.clone(),
            host: node.host.clone(),
            port: node.pg_port,
            proxy_port: None,
            netns: node.netns.clone(),
        };
        let members = self.patroni.nodes.iter().map(endpoint).collect();
        Endpoints {
            members,
            clients_netns: Some(self.net.name(Net::CLIENTS)),
            ..Endpoints::default()
        }
    }

    fn ports(&self) -> Ports {
        let nodes = &self.patroni.nodes;
        let (first, last) = (&nodes[0], &nodes[nodes.len() - 1]);
        Ports {
            peers: (first.rest_port, last.peer_port),
            postgres: (first.pg_port, last.pg_port),
            members: u16::try_from(nodes.len()).unwrap_or(u16::MAX),
        }
    }

    async fn inject_process_fault(
        &mut self,
        fault: Fault,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<()> {
        let node = &mut self.patroni.nodes[index];
        match fault {
            Fault::Agent => {
                node.kill_patroni();
                tokio::time::sleep(RESTART_DELAY).await;
                node.start_patroni()
            }
            Fault::Node => {
                node.kill();
                tokio::time::sleep(length).await;
                self.patroni.start_etcd(index)?;
                self.patroni.nodes[index].start_patroni()
            }
            Fault::Frozen => suspend(&node.all_pids(), length).await,
            Fault::AgentStopped => suspend(&[node.patroni()?], length).await,
            Fault::PostmasterStopped => suspend(&[node.postmaster()?], length).await,
            Fault::ReceiverStopped => {
                // A healthy standby may be about to start a new WAL receiver.
                let pid = wait_up_to("a walreceiver", RECOVERY_LIMIT, || async {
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
        let node = &self.patroni.nodes[index];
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
                let body =
                    json!({"leader": self.patroni.nodes[leader].name, "candidate": node.name});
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
        wait_up_to(path, Duration::from_secs(60), || async {
            self.patroni.nodes[index].request(method, path, Some(body)).await.map(|_| ())
        })
        .await
    }
}

impl System for PatroniCluster<'_> {
    fn names(&self) -> Vec<String> {
        self.patroni.nodes.iter().map(|node| node.name.clone()).collect()
    }

    fn recovery_limit(&self) -> Duration {
        RECOVERY_LIMIT
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        self.patroni.wait_until_healthy().await
    }

    async fn candidate(&self, wanted: usize) -> Result<usize> {
        let members = self.patroni.members().await?;
        let fits = |Reported { index, role, .. }: &&Reported| {
            if self.patroni.synchronous { role.ends_with("_standby") } else { *index == wanted }
        };
        let found = members.iter().filter(fits).max_by_key(|one| one.index == wanted);
        Ok(found.context("no standby can take over")?.index)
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
