//! A cluster of members, and the operations that tests perform on it.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use howdah_core::{Epoch, Reason};
use howdah_pki::{CertificateAuthority, Role};
use howdah_rpc::access::Access;
use howdah_rpc::control::control_client::ControlClient;
use howdah_rpc::control::{
    ClusterStatus, ExplainRequest, ExplainResponse, FailoverRequest, FenceRequest, PauseRequest,
    Progress, ReinitRequest, RestartRequest, ResumeRequest, StatusRequest, SwitchoverRequest,
    UnfenceRequest,
};
use tokio::time::error::Elapsed;
use tonic::transport::Channel;

use crate::keys;
use crate::member::Member;
use crate::net::Net;
use crate::options::Options;
use crate::test_env::{PATIENCE, TestEnv, wait_for};

/// Password of role `tester`.
pub const PASSWORD: &str = "for-tests-only";
/// More members than this need network namespaces.
const PORTS_OF_A_KIND: u16 = 10;

/// Runs a program and returns its standard output. If it fails, the error contains all that it has printed.
pub fn printed(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let err = String::from_utf8_lossy(&output.stderr);
    let out = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{command:?}: {}: {err}{out}", output.status);
    Ok(out.trim().to_owned())
}

pub struct Cluster {
    pub test_env: TestEnv,
    /// The members with PostgreSQL.
    pub members: Vec<Member>,
    pub witness: Option<Member>,
    pub options: Options,
    /// The administrator's credentials with which the test calls the members.
    access: Access,
    /// The connections of [`Self::status_of`], by the index of the member.
    status_clients: Mutex<BTreeMap<usize, ControlClient<Channel>>>,
    /// Whether the test has passed. The directory of a failed test is kept.
    passed: AtomicBool,
}

impl Cluster {
    /// Configures a cluster, but does not start it.
    pub fn new(test: &str, options: Options) -> Result<Self> {
        let test_env = TestEnv::new(test)?;
        let members: Vec<Member> = (0..options.members)
            .map(|index| {
                Member::new(
                    &test_env,
                    &format!("n{}", index + 1),
                    "127.0.0.1",
                    index % PORTS_OF_A_KIND,
                )
            })
            .collect();
        let witness = options.witness.then(|| Member::witness(&test_env, options.members));
        let access = keys::access(&test_env.dir)?;
        let (status_clients, passed) = Default::default();
        let cluster = Self { test_env, members, witness, options, access, status_clients, passed };
        cluster.configure()?;
        Ok(cluster)
    }

    /// Configures a cluster in which each member has its own network namespace, but does not start it. The
    /// calling thread moves to the namespace of the clients.
    pub fn in_network(test: &str, options: Options, net: &Net) -> Result<Self> {
        let mut cluster = Self::new(test, options)?;
        for (member, node) in cluster.members.iter_mut().chain(&mut cluster.witness).zip(1..) {
            member.host = net.address(node);
            member.netns = Some(net.name(node));
        }
        cluster.configure()?;
        net.enter(Net::CLIENTS)?;
        Ok(cluster)
    }

    /// Writes the configuration files of all members.
    pub fn configure(&self) -> Result<()> {
        for member in self.with_witness() {
            let others = self.with_witness().filter(|other| other.name != member.name);
            let partners: Vec<String> = others.map(Member::control).collect();
            member.configure(&partners, &self.options)?;
        }
        Ok(())
    }

    fn with_witness(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().chain(&self.witness)
    }

    /// From now on, calls the members with a certificate of the CA in this directory.
    pub fn use_authority(&mut self, dir: &Path) -> Result<()> {
        let admin = keys::admin(&self.test_env.dir);
        keys::issue(&CertificateAuthority::load(dir)?, Role::Admin, "tester", &[], &admin, None)?;
        self.access = keys::access(&self.test_env.dir)?;
        self.status_clients().clear();
        Ok(())
    }

    /// Starts a cluster with the role `tester` and the table `t(id)`, and with [`Options::patient`].
    pub async fn healthy(test: &str, options: Options) -> Result<Self> {
        let mut cluster = Self::new(test, options.patient())?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Starts all members, waits until the cluster is healthy, and creates role and table.
    pub async fn start_all(&mut self) -> Result<()> {
        for index in 0..self.members.len() {
            self.start(index)?;
        }
        self.start_witness()?;
        self.settle().await?;
        self.make_table().await
    }

    pub fn start(&mut self, index: usize) -> Result<()> {
        self.status_clients().remove(&index);
        let (flags, env) = (self.options.flags.clone(), self.options.env.clone());
        self.members[index].start(&flags, &env)
    }

    /// Does nothing if the cluster has no witness.
    pub fn start_witness(&mut self) -> Result<()> {
        let Options { flags, env, .. } = &self.options;
        self.witness.iter_mut().try_for_each(|witness| witness.start(flags, env))
    }

    /// Waits until the group has all its voters at the first site, and they respond.
    pub async fn wait_for_voters(&self) -> Result<()> {
        let expected = howdah_core::cluster::plans::voters::voters_for(
            self.with_witness().filter(|it| it.site.is_none()).count(),
        );
        wait_for(&format!("{expected} voters"), || async {
            let ClusterStatus { quorum_reached, quorum_size, .. } = self.status().await?;
            let is_complete = quorum_reached == quorum_size && quorum_size as usize == expected;
            ensure!(is_complete, "{quorum_reached} of {quorum_size} voters respond");
            Ok(())
        })
        .await
    }

    /// Creates the role `tester` and the table `t`, and waits until all standbys have the table.
    pub async fn make_table(&self) -> Result<()> {
        let leader = self.leader().await?;
        self.members[leader].psql(&format!(
            "CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'; \
             CREATE TABLE t (id bigint PRIMARY KEY); GRANT ALL ON t TO tester"
        ))?;
        for member in &self.members {
            wait_for("the table exists on all members", || async {
                let exists = member.psql("SELECT to_regclass('t') IS NOT NULL")?;
                ensure!(exists == "t", "the table does not exist on {}", member.name);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// The index of a member by its name.
    pub fn index(&self, name: &str) -> Result<usize> {
        let found = self.members.iter().position(|member| member.name == name);
        found.with_context(|| format!("no member `{name}`"))
    }

    /// The status of the cluster as one member reports it.
    pub async fn status_of(&self, index: usize) -> Result<ClusterStatus> {
        // A member in a namespace may be cut off, and a suspended one does not answer either. Any other is only slow.
        let member = &self.members[index];
        let began = Instant::now();
        loop {
            let status = self.quick_status_of(index).await;
            let is_late = status.as_ref().is_err_and(|why| why.is::<Elapsed>());
            let may_answer = || member.netns.is_none() && member.agent().is_ok_and(can_run);
            if !is_late || began.elapsed() >= PATIENCE || !may_answer() {
                return status;
            }
        }
    }

    async fn quick_status_of(&self, index: usize) -> Result<ClusterStatus> {
        // Tests poll the status, so the connection is kept. After an error, it may lead to a process that is gone.
        let kept = self.status_clients().remove(&index);
        let mut client = kept.map_or_else(|| self.client(index), Ok)?;
        let status = async {
            let mut stream = client.status(StatusRequest { watch: false }).await?.into_inner();
            stream.message().await?.context("the member sent no status")
        };
        let status = tokio::time::timeout(Duration::from_secs(2), status).await??;
        self.status_clients().insert(index, client);
        Ok(status)
    }

    fn status_clients(&self) -> MutexGuard<'_, BTreeMap<usize, ControlClient<Channel>>> {
        self.status_clients.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The program with the certificate of an administrator.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.test_env.howdah);
        command.env("HOWDAH_KEYS", keys::admin(&self.test_env.dir));
        command
    }

    /// Like [`Self::command`], with the endpoints of all members and these arguments.
    pub fn howdah_command(&self, args: &[&str]) -> Command {
        let addresses: Vec<String> = self.members.iter().map(Member::control).collect();
        let mut command = self.command();
        command.args(["--endpoint", &addresses.join(",")]).args(args).stdin(Stdio::null());
        command
    }

    /// Runs [`Self::howdah_command`] and returns its output.
    pub fn howdah(&self, args: &[&str]) -> Result<String> {
        printed(&mut self.howdah_command(args))
    }

    /// A gRPC client for one member.
    pub fn client(&self, index: usize) -> Result<ControlClient<Channel>> {
        self.channel(index).map(ControlClient::new)
    }

    /// A gRPC channel to one member, with the certificate of an administrator.
    pub fn channel(&self, index: usize) -> Result<Channel> {
        let address = self.members[index].control();
        let channel =
            howdah_rpc::channel::lazy(&address, Duration::from_millis(500), &self.access)?;
        Ok(channel)
    }

    /// The status of the cluster as reported by the first member that has a quorum. Even in a healthy cluster, no member has
    /// one while the Raft leadership is transferred, so this waits for one.
    pub async fn status(&self) -> Result<ClusterStatus> {
        wait_for("a member has a quorum", || self.present_status()).await
    }

    async fn present_status(&self) -> Result<ClusterStatus> {
        let mut last = anyhow::anyhow!("there are no members");
        for index in 0..self.members.len() {
            match self.quick_status_of(index).await {
                // A new node has a quorum before it has received the log.
                Ok(status) if status.quorum && !status.members.is_empty() => return Ok(status),
                Ok(_) => last = anyhow::anyhow!("{} has no quorum", self.members[index].name),
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    /// Waits until the leader accepts writes, and returns its index. Commits can wait for a moment even in a
    /// healthy cluster, while one synchronous standby replaces another.
    pub async fn leader(&self) -> Result<usize> {
        wait_for("a leader accepts writes", || self.writable_leader()).await
    }

    /// The index of the leader if it accepts writes, as reported by a member with a quorum. Other members are
    /// asked in turn, because a member that was suspended may not have received the newest leader record yet.
    /// If no member reports a writable leader, the error is the last response.
    async fn writable_leader(&self) -> Result<usize> {
        let mut last = anyhow::anyhow!("there are no members");
        for (index, member) in self.members.iter().enumerate() {
            let name = &member.name;
            match self.quick_status_of(index).await {
                Ok(status) if !status.quorum => last = anyhow::anyhow!("{name} has no quorum"),
                Ok(status) if status.not_writable_because.is_empty() => {
                    return self.index(&status.leader);
                }
                Ok(status) => last = anyhow::anyhow!("{name}: {}", status.not_writable_because),
                Err(why) => last = why.context(format!("{name} does not respond")),
            }
        }
        Err(last)
    }

    /// Waits until a member other than `old` leads, and returns its index.
    pub async fn other_leader(&self, old: usize) -> Result<usize> {
        wait_for("another leader", || async {
            let leader = self.writable_leader().await?;
            ensure!(leader != old, "{} is still the leader", self.members[leader].name);
            Ok(leader)
        })
        .await
    }

    /// Waits until the leader accepts writes, and all other members stream from it and have their place in the commit
    /// quorum. Prints how long this took, and returns the index of the leader.
    pub async fn settle(&self) -> Result<usize> {
        let began = Instant::now();
        let leader = self.settle_quietly().await?;
        eprintln!("healthy after {:.1} s", began.elapsed().as_secs_f64());
        Ok(leader)
    }

    /// Like [`Self::settle`], but prints nothing.
    pub async fn settle_quietly(&self) -> Result<usize> {
        wait_for("a healthy cluster", || async {
            let leader = self.writable_leader().await?;
            let status = self.status_of(leader).await?;
            // After the death of an agent, the next one continues its switchover.
            ensure!(status.switchover.is_none(), "a switchover is pending");
            // It may not know of the switchover until it has applied a renewal of its own.
            let of_new_agent = [Reason::Probing, Reason::AwaitsRenewal(Epoch(status.epoch))];
            let is_new = of_new_agent.iter().any(|it| it.to_string() == status.reason);
            ensure!(!is_new, "the leader is {}", status.reason);
            for member in &status.members {
                let streams = member.name == status.leader || member.state == "streaming";
                ensure!(streams, "{} is {}: {}", member.name, member.state, member.reason);
                ensure!(
                    member.timeline == status.timeline,
                    "{} is not on the timeline of the leader",
                    member.name
                );
                let is_missing = member.role == "Replica" && belongs_to_quorum(&status, member);
                ensure!(!is_missing, "{} is not in the commit quorum", member.name);
            }
            ensure!(status.members.len() == self.members.len(), "members are missing");
            // The leader's information about a member may be from an agent that has died since.
            for (index, member) in self.members.iter().enumerate() {
                let response = self.status_of(index).await;
                let status =
                    response.with_context(|| format!("{} does not respond", member.name))?;
                let own = status.members.iter().find(|one| one.name == member.name);
                let state = own.map_or("unknown", |own| own.state.as_str());
                let streams = index == leader || state == "streaming";
                ensure!(streams, "{} reports its own state as {state}", member.name);
            }
            // A standby detects a restart of its primary only after a moment.
            let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND usename <> 'tester'";
            let count: usize = self.members[leader].psql(sql)?.parse()?;
            let near = self.members.iter().filter(|it| it.site == self.members[leader].site);
ensure!(count >= near.count() - 1, "{count} standbys stream from the leader");
            Ok(leader)
        })
        .await
    }

    /// The synchronous standbys, as reported by the leader.
    pub async fn sync_standbys(&self) -> Result<Vec<usize>> {
        let status = self.status_of(self.leader().await?).await?;
        // The roles are `Sync Standby` and `Quorum Standby`; other standbys have the role `Replica`.
        let is_sync = |index: &usize| status.members[*index].role.ends_with("Standby");
        Ok((0..status.members.len()).filter(is_sync).collect())
    }

    /// Waits until exactly these standbys are synchronous, and returns the index of the leader.
    pub async fn wait_for_sync_standbys(&self, standbys: &[usize]) -> Result<usize> {
        wait_for(&format!("synchronous standbys {standbys:?}"), || async {
            let current = self.sync_standbys().await?;
            ensure!(current == standbys, "the synchronous standbys are {current:?}");
            self.leader().await
        })
        .await
    }

    /// Waits until member `to` reports member `index` as unreachable.
    pub async fn wait_until_unreachable(&self, index: usize, to: usize) -> Result<()> {
        let name = &self.members[index].name;
        wait_for(&format!("{name} is unreachable"), || async {
            let status = self.status_of(to).await?;
            let state = status.members.iter().find(|one| one.name == *name).map(|one| &one.state);
            ensure!(state.is_some_and(|state| state == "unreachable"), "{name} is {state:?}");
            Ok(())
        })
        .await
    }

    /// Performs a switchover and waits for its result.
    pub async fn switchover(&self, to: &str) -> Result<()> {
        let request = SwitchoverRequest { candidate: to.to_owned(), ..Default::default() };
        let via = self.leader().await?;
        let stream = self.client(via)?.switchover(request).await?.into_inner();
        finished(stream).await
    }

    /// Makes this member the leader, unless it is, and waits until the cluster is healthy. The switchover is repeated,
    /// because the candidate may not be ready yet.
    pub async fn make_leader(&self, index: usize) -> Result<()> {
        wait_for("a switchover", || async {
            if self.leader().await? != index {
                self.switchover(&self.members[index].name).await?;
            }
            Ok(())
        })
        .await?;
        self.settle().await.map(drop)
    }

    /// Changes a cluster-wide setting. `assignment` has the form `KEY=VALUE`.
    pub fn set(&self, assignment: &str) -> Result<()> {
        self.howdah(&["edit-config", "--yes", "--set", assignment]).map(drop)
    }

    /// Requests a failover from member `via` and waits for its result.
    pub async fn failover(&self, via: usize, request: FailoverRequest) -> Result<()> {
        finished(self.client(via)?.failover(request).await?.into_inner()).await
    }

    /// Replaces the data of a member and waits for the result.
    pub async fn reinit(&self, member: &str) -> Result<()> {
        let via = self.leader().await?;
        let request = ReinitRequest { member: member.to_owned() };
        finished(self.client(via)?.reinit(request).await?.into_inner()).await
    }

    /// Requests a restart and waits for its result.
    pub async fn restart(&self, request: RestartRequest) -> Result<()> {
        let via = self.leader().await?;
        finished(self.client(via)?.restart(request).await?.into_inner()).await
    }

    /// The explanation of the last change of leader, as one member reports it.
    pub async fn explain(&self, index: usize) -> Result<ExplainResponse> {
        Ok(self.client(index)?.explain(ExplainRequest { epoch: 0 }).await?.into_inner())
    }

    /// Fences a member or unfences it, and waits for the result.
    pub async fn fence(&self, member: &str, fenced: bool) -> Result<()> {
        self.fence_via(self.leader().await?, member, fenced).await
    }

    /// Like [`Self::fence`], requested from member `via`.
    pub async fn fence_via(&self, via: usize, member: &str, fenced: bool) -> Result<()> {
        let mut client = self.client(via)?;
        let member = member.to_owned();
        finished(if fenced {
            client.fence(FenceRequest { member }).await?.into_inner()
        } else {
            client.unfence(UnfenceRequest { member }).await?.into_inner()
        })
        .await
    }

    /// Starts or ends maintenance mode, and waits until the leader has applied the change.
    pub async fn pause(&self, paused: bool) -> Result<()> {
        let mut client = self.client(self.leader().await?)?;
        finished(if paused {
            client.pause(PauseRequest {}).await?.into_inner()
        } else {
            client.resume(ResumeRequest {}).await?.into_inner()
        })
        .await
    }

    /// Waits until one of a member's problems contains `text`, and returns the problem.
    pub async fn wait_for_problem(&self, member: usize, text: &str) -> Result<String> {
        wait_for(&format!("problem of {}: {text}", self.members[member].name), || async {
            let status = self.status().await?;
            let reported = status.members.get(member).context("it has not joined yet")?;
            let found = reported.troubles.iter().find(|problem| problem.contains(text));
            found.cloned().with_context(|| {
                format!("its problems are {:?}; its state: {}", reported.troubles, reported.reason)
            })
        })
        .await
    }

    pub async fn wait_for_no_problem(&self, member: usize) -> Result<()> {
        wait_for("the member has no problems", || async {
            let status = self.status().await?;
            let reported = status.members.get(member).context("it has not joined yet")?;
            ensure!(reported.troubles.is_empty(), "{reported:?}");
            Ok(())
        })
        .await
    }

    /// How many copies of the data the members have begun.
    pub fn copies(&self) -> usize {
        self.members.iter().map(Member::copies).sum()
    }

    /// Kills all processes of the leader, waits for another leader, and starts the member again. Returns the new leader.
    pub async fn fail_leader(&mut self) -> Result<usize> {
        let old = self.leader().await?;
        self.members[old].kill_processes();
        let new = self.other_leader(old).await?;
        self.start(old)?;
        Ok(new)
    }

    /// See [`ask`](crate::ask).
    pub async fn begin_question(&mut self, name: &str) -> Result<()> {
        self.settle().await.with_context(|| format!("before {name}"))?;
        eprintln!("---- {name} ----");
        self.members.iter_mut().for_each(Member::mark_log);
        Ok(())
    }

    /// Fails if a log reports a panic of Howdah or of PostgreSQL. Otherwise, marks the test as passed.
    pub fn check_logs(&self) -> Result<()> {
        self.check_logs_for(&["panicked at", "PANIC:"])
    }

    /// Like [`Self::check_logs`], but permits panics of PostgreSQL, for tests that cause them.
    pub fn check_own_logs(&self) -> Result<()> {
        self.check_logs_for(&["panicked at"])
    }

    /// Marks the test as passed, so that its directory is removed.
    pub fn passed(&self) {
        self.passed.store(true, Ordering::SeqCst);
    }

    fn check_logs_for(&self, forbidden: &[&str]) -> Result<()> {
        for member in self.with_witness() {
            let log = member.whole_log();
            let panics: Vec<&str> = log
                .lines()
                .filter(|line| forbidden.iter().any(|text| line.contains(text)))
                .collect();
            if !panics.is_empty() {
                bail!("{}: {}", member.name, panics.join("\n"));
            }
        }
        self.passed();
        Ok(())
    }
}

/// Whether the process is neither suspended, nor waiting for a disk.
fn can_run(pid: i32) -> bool {
    crate::process::status_line(pid, "State").is_ok_and(|state| state.starts_with(['R', 'S']))
}

/// Whether quorum commit is on, and no tag can keep this member out of the quorum.
fn belongs_to_quorum(status: &ClusterStatus, member: &howdah_rpc::control::Member) -> bool {
    let tags = ["nosync", "nofailover", "nostream", "replicatefrom"];
    let leader = status.members.iter().find(|it| it.name == status.leader);
    status.synchronous_mode.starts_with("quorum")
        && leader.is_some_and(|it| it.tags.get("site") == member.tags.get("site"))
        && !tags.iter().any(|tag| member.tags.contains_key(*tag))
}

/// Reads the progress of an operation until it has ended. Returns an error if the operation was not carried out.
async fn finished(mut stream: tonic::Streaming<Progress>) -> Result<()> {
    let mut messages = Vec::new();
    while let Some(progress) = stream.message().await? {
        if progress.finished {
            ensure!(progress.done, "{}; {}", messages.join("; "), progress.text);
            return Ok(());
        }
        messages.push(progress.text);
    }
    bail!("the stream ended without a result: {}", messages.join("; "))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = !self.passed.load(Ordering::SeqCst);
        if failed {
            self.members.iter().for_each(crate::post_mortem::print_sessions);
        }
        for member in self.members.iter_mut().chain(&mut self.witness) {
            member.kill_processes();
        }
        if failed {
            eprintln!("the test failed; its logs are in {}", self.test_env.kept_dir().display());
            self.members.iter().chain(&self.witness).for_each(crate::post_mortem::print_log);
        } else if std::env::var_os("HOWDAH_TEST_KEEP").is_none() {
            let _ = std::fs::remove_dir_all(&self.test_env.dir);
        }
    }
}
