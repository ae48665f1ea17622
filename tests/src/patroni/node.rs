//! One node: etcd, Patroni and PostgreSQL.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{RECOVERY_LIMIT, program};
use crate::clients::rest::{self, Request};
use crate::cluster::printed;
use crate::member::Member;
use crate::net;
use crate::process::{KillOnDrop, all_processes, tree_pids};
use crate::test_env::TestEnv;

pub const SUPERUSER_PASSWORD: &str = "superuser-for-tests-only";
const REPLICATION_PASSWORD: &str = "replication-for-tests-only";
const RESPONSE_LIMIT: Duration = Duration::from_secs(5);

/// All processes of the node are killed when the value is dropped.
pub struct Node {
    pub name: String,
    pub host: String,
    pub netns: Option<String>,
    pub pg_port: u16,
    /// The ports of the REST API, of etcd's clients and of etcd's peers, in ascending order.
    pub rest_port: u16,
    pub etcd_port: u16,
    pub peer_port: u16,
    dir: PathBuf,
    data: PathBuf,
    test_env: TestEnv,
    etcd: Option<KillOnDrop>,
    patroni: Option<KillOnDrop>,
}

impl Node {
    pub(super) fn new(member: &Member, test_env: &TestEnv) -> Self {
        Self {
            name: member.name.clone(),
            host: member.host.clone(),
            netns: member.netns.clone(),
            pg_port: member.pg_port,
            rest_port: member.rest_port,
            // A member that takes over has no proxy, so these ports are free.
            etcd_port: member.write_port,
            peer_port: member.read_port,
            dir: member.dir.clone(),
            data: member.data.clone(),
            test_env: test_env.clone(),
            etcd: None,
            patroni: None,
        }
    }

    pub fn config_file(&self) -> PathBuf {
        self.dir.join("patroni.yml")
    }

    /// Writes the configuration from Patroni's manual, with the default timings.
    pub(super) fn configure(&self, all: &[Self], mode: &str) -> Result<()> {
        let Self { name, host, pg_port, rest_port, .. } = self;
        let etcd: Vec<String> =
            all.iter().map(|node| format!("{}:{}", node.host, node.etcd_port)).collect();
        let (mode, strict) = match mode {
            "off" => ("false", false),
            "on" => ("true", true),
            other => (other, true),
        };
        let text = format!(
            "scope: test
name: {name}
restapi: {{ listen: '{host}:{rest_port}', connect_address: '{host}:{rest_port}' }}
etcd3: {{ hosts: '{etcd}' }}
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 10
    retry_timeout: 10
    maximum_lag_on_failover: 1048576
    synchronous_mode: {mode}
    synchronous_mode_strict: {strict}
    postgresql: {{ use_pg_rewind: true, use_slots: true }}
  initdb: [encoding: UTF8, data-checksums]
  pg_hba: [host replication replicator {net} md5, host all all {net} md5]
postgresql:
  listen: '{host}:{pg_port}'
  connect_address: '{host}:{pg_port}'
  data_dir: {data}
  bin_dir: {bin}
  pgpass: {dir}/pgpass
  authentication:
    superuser: {{ username: postgres, password: {SUPERUSER_PASSWORD} }}
    replication: {{ username: replicator, password: {REPLICATION_PASSWORD} }}
  parameters: {{ unix_socket_directories: '{dir}' }}
",
            etcd = etcd.join(","),
            net = net::subnet(self.netns.as_deref()),
            data = self.data.display(),
            dir = self.dir.display(),
            bin = self.test_env.bin_dir.display(),
        );
        self.test_env.write_private(&self.config_file(), &text)
    }

    /// Starts a program in the node's network, as PostgreSQL's user.
    fn spawn(&self, name: &str, args: &[&str]) -> Result<KillOnDrop> {
        let mut command = self.test_env.command_in(self.netns.as_deref(), program(name)?);
        let log = self.dir.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        command.args(args);
        command.stdout(log.try_clone()?).stderr(log).process_group(0);
        Ok(KillOnDrop(command.spawn().with_context(|| format!("start {name}"))?))
    }

    /// This node's entry in etcd's `--initial-cluster`.
    pub(super) fn etcd_peer(&self) -> String {
        format!("{}=http://{}:{}", self.name, self.host, self.peer_port)
    }

    pub(super) fn start_etcd(&mut self, peers: &str) -> Result<()> {
        let [peer, client] =
            [self.peer_port, self.etcd_port].map(|port| format!("http://{}:{port}", self.host));
        let data = self.dir.join("etcd").display().to_string();
        let args = [
            ["--name", &self.name, "--data-dir", &data],
            ["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer],
            ["--listen-client-urls", &client, "--advertise-client-urls", &client],
            ["--initial-cluster", peers, "--initial-cluster-state", "new"],
        ];
        self.etcd = Some(self.spawn("etcd", args.as_flattened())?);
        Ok(())
    }

    pub fn start_patroni(&mut self) -> Result<()> {
        self.patroni = Some(self.spawn("patroni", &[&self.config_file().to_string_lossy()])?);
        Ok(())
    }

    /// Process id of Patroni. It is that of the spawned process, because all wrappers use `exec`.
    pub fn patroni(&self) -> Result<i32> {
        Ok(self.patroni.as_ref().with_context(|| format!("{} is down", self.name))?.pid())
    }

    pub fn etcd(&self) -> Result<i32> {
        Ok(self.etcd.as_ref().with_context(|| format!("{} has no etcd", self.name))?.pid())
    }

    /// Process id of the postmaster. It is found by its data directory, because Patroni starts it as a daemon.
    pub fn postmaster(&self) -> Result<i32> {
        let data = self.data.to_string_lossy();
        let found =
            all_processes().into_iter().find(|one| one.is_postmaster() && one.has_argument(&data));
        Ok(found.with_context(|| format!("{} has no postmaster", self.name))?.pid)
    }

    /// Process ids of etcd, Patroni, PostgreSQL and all their children.
    pub fn all_pids(&self) -> Vec<i32> {
        let roots = [self.etcd(), self.patroni(), self.postmaster()];
        roots.into_iter().flatten().flat_map(tree_pids).collect()
    }

    /// Stops Patroni with SIGTERM, and blocks until it has ended.
    pub fn stop_patroni(&mut self) -> Result<()> {
        let mut patroni = self.patroni.take().with_context(|| format!("{} is down", self.name))?;
        kill(Pid::from_raw(patroni.pid()), Signal::SIGTERM)?;
        patroni.0.wait()?;
        Ok(())
    }

    /// Kills Patroni, but neither PostgreSQL nor etcd.
    pub fn kill_patroni(&mut self) {
        self.patroni = None;
    }

    /// Kills all processes. Repeated, because a new process may start while the list is read.
    pub fn kill(&mut self) {
        for _ in 0..5 {
            for pid in self.all_pids() {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        (self.etcd, self.patroni) = (None, None);
    }

    /// psql as the superuser, over the local socket.
    pub fn psql_command(&self, sql: &str) -> Command {
        self.test_env.psql_command(&self.dir, self.pg_port, sql)
    }

    pub fn psql(&self, sql: &str) -> Result<String> {
        printed(&mut self.psql_command(sql))
    }

    /// Sends a request to the REST API, and returns the body of a successful response.
    pub async fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<String> {
        let connected = timeout(RESPONSE_LIMIT, TcpStream::connect((&*self.host, self.rest_port)));
        let stream = connected.await.context("timeout while connecting")??;
        // Patroni responds to some commands, such as a restart, only when they are complete.
        let limit = if body.is_some() { RECOVERY_LIMIT } else { RESPONSE_LIMIT };
        let body = &body.map(Value::to_string).unwrap_or_default();
        let response = rest::exchange(stream, Request { method, path, body, authorization: None });
        let (code, text) = timeout(limit, response).await.context("no response in time")??;
        ensure!((200..300).contains(&code), "{method} {path}: {code} {text}");
        Ok(text)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
