//! One member: its configuration file, its processes and its PostgreSQL.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use howdah_pki::Role;
use howdah_pki::files::CA_KEY;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::backups::BACKUP_PORT;
use crate::clients::rest;
use crate::cluster::printed;
use crate::options::Options;
use crate::process::{Process, alive, all_processes, process_tree};
use crate::test_env::{PATIENCE, TestEnv};
use crate::{keys, net};

pub struct Member {
    pub name: String,
    /// Contains `howdah.yml`. The logs, `data` and `raft` are also here, unless the test changes their paths.
    pub dir: PathBuf,
    pub logs: PathBuf,
    pub data: PathBuf,
    /// The directory of the replicated log.
    pub raft: PathBuf,
    /// Additional lines of YAML: PostgreSQL parameters, then other keys of `postgresql`.
    pub parameters: String,
    pub host: String,
    pub pg_port: u16,
    pub control_port: u16,
    pub rest_port: u16,
    /// Read-write port of the proxy.
    pub write_port: u16,
    /// Read-only port of the proxy.
    pub read_port: u16,
    pub netns: Option<String>,
    /// The value of the tag `site`.
    pub site: Option<&'static str>,
    /// Additional environment variables of this member.
    pub env: BTreeMap<String, String>,
    /// The member sees the first directory at the second path, as on a machine of its own. This needs root.
    pub private_mount: Option<(PathBuf, PathBuf)>,
    is_witness: bool,
    pub test_env: TestEnv,
    child: Option<Child>,
    starts: u32,
    /// The length of the log at the last call of [`Self::mark_log`].
    log_mark: usize,
}

impl Member {
    pub fn new(test_env: &TestEnv, name: &str, host: &str, index: u16) -> Self {
        Self {
            name: name.to_owned(),
            dir: test_env.dir.join(name),
            logs: test_env.dir.join(name),
            data: test_env.dir.join(name).join("data"),
            raft: test_env.dir.join(name).join("raft"),
            parameters: String::new(),
            host: host.to_owned(),
            pg_port: test_env.port + index,
            control_port: test_env.port + 10 + index,
            rest_port: test_env.port + 20 + index,
            write_port: test_env.port + 40 + index,
            read_port: test_env.port + 50 + index,
            netns: None,
            site: None,
            private_mount: None,
            env: BTreeMap::new(),
            is_witness: false,
            test_env: test_env.clone(),
            child: None,
            starts: 0,
            log_mark: 0,
        }
    }

    pub fn witness(test_env: &TestEnv, index: u16) -> Self {
        let mut member = Self::new(test_env, "w", "127.0.0.1", index);
        member.is_witness = true;
        member
    }

    /// The address of its gRPC services, as HOST:PORT.
    pub fn control(&self) -> String {
        format!("{}:{}", self.host, self.control_port)
    }

    /// Succeeds if no process listens on the member's gRPC port or PostgreSQL port, which means that its previous
    /// processes have ended.
    pub fn is_gone(&self) -> Result<()> {
        for port in [self.control_port, self.pg_port] {
            let address = format!("{}:{port}", self.host);
            let parsed = address.parse().context("invalid address")?;
            let connected = TcpStream::connect_timeout(&parsed, Duration::from_millis(300));
            ensure!(connected.is_err(), "a process still listens on {address}");
        }
        Ok(())
    }

    pub fn configure(&self, partners: &[String], options: &Options) -> Result<()> {
        let tls = self.dir.join("tls");
        // A certificate is issued at the first call, and again if the member has moved to its own network namespace,
        // because this changes its address.
        if !keys::covers(&tls, &self.host) {
            let ca = keys::authority(&self.test_env.dir)?;
            keys::issue(&ca, Role::Member, &self.name, &[&self.host], &tls, self.test_env.user)?;
            self.test_env.write_private(&tls.join("rest.password"), rest::PASSWORD)?;
        }
        let Options { ttl, extra, proxy, rest: more, .. } = options;
        let extra = extra.replace(BACKUP_PORT, &(self.rest_port + 10).to_string());
        fs::create_dir_all(&self.dir)?;
        // Only some tests give the member a CA key, with which it renews its certificate.
        let ca_key_file = tls.join(CA_KEY);
        let ca_key = match ca_key_file.exists() {
            true => format!(", ca_key: {}", ca_key_file.display()),
            false => String::new(),
        };
        let profile = if *ttl < 5 { "fast" } else { "default" };
        let partners = partners.join(", ");
        let small = if options.has_small_servers {
            "    shared_buffers: 16MB\n    max_connections: 40\n    jit: false\n"
        } else {
            ""
        };
        let text = format!(
            "scope: test\nname: {name}\nprofile: {profile}\nstop_timeout: 20\n\
             tls: {{ ca: {tls}/ca.crt, cert: {tls}/tls.crt, key: {tls}/tls.key{ca_key} }}\n\
             raft:\n  data_dir: {raft}\n  self_addr: {host}:{control}\n  \
             bind_addr: {host}:{control}\n  partner_addrs: [{partners}]\n\
             restapi:\n  {{ listen: '{host}:{rest}', connect_address: '{host}:{rest}', authentication:\n    {{ username: {user}, password_file: {tls}/rest.password }}{more} }}\n\
             proxy: {{ read_write: '{host}:{write}', read_only: '{host}:{read}', threads: 1, allowlist: [{net}{lan}]{proxy} }}\n\
             postgresql:\n  listen: {host}:{pg}\n  connect_address: {host}:{pg}\n  \
             data_dir: {data}\n  bin_dir: {bin}\n  parameters:\n{small}{parameters}\
             bootstrap:\n  dcs: {{ {settings} }}\n  pg_hba:\n    - host all tester {net} scram-sha-256\n\
             {extra}",
            name = self.name,
            settings = options.settings(),
            tls = tls.display(),
            data = self.data.display(),
            raft = self.raft.display(),
            parameters = self.parameters,
            host = self.host,
            control = self.control_port,
            rest = self.rest_port,
            user = rest::USER,
            write = self.write_port,
            read = self.read_port,
            pg = self.pg_port,
            bin = self.test_env.bin_dir.display(),
            net = net::subnet(self.netns.as_deref()),
            lan = if self.netns.is_some() && options.extra.contains("vip:") {
                ", 10.78.0.0/24"
            } else {
                ""
            },
        );
        let kind = if self.is_witness { "witness: true\n" } else { "" };
        let tags = self.site.map(|site| format!("tags: {{ site: {site} }}\n")).unwrap_or_default();
        fs::write(self.dir.join("howdah.yml"), format!("{kind}{tags}{text}"))?;
        if let Some((uid, gid)) = self.test_env.user {
            std::os::unix::fs::chown(&self.dir, Some(uid), Some(gid))?;
        }
        Ok(())
    }

    /// Starts `howdah run`. Each start has its own log file.
    pub fn start(&mut self, flags: &[&str], env: &BTreeMap<String, String>) -> Result<()> {
        self.starts += 1;
        let log = File::create(self.logs.join(format!("howdah.{}.log", self.starts)))?;
        let mut command = net::command(self.netns.as_deref(), &self.test_env.howdah);
        if let Some((dir, path)) = &self.private_mount {
            command = net::command(self.netns.as_deref(), "unshare");
            command.args([
                "--mount",
                "sh",
                "-c",
                r#"mount --rbind "$0" "$1" && shift && exec "$@""#,
            ]);
            command.args([dir, path, &self.test_env.howdah]);
        }
        command.arg("run").arg("-c").arg(self.dir.join("howdah.yml")).args(flags);
        command.env(
            "HOWDAH_LOG",
            "info,howdah_=debug,howdah_cli=info,howdah_pki=info,howdah_proxy=info,howdah_rpc=info,howdah_os=info,openraft=error",
        );
        command.envs(env).envs(&self.env);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let child = command.spawn().with_context(|| format!("spawn {}", self.name))?;
        self.child = Some(child);
        Ok(())
    }

    /// The process id of the guard, which is the parent of the agent and the postmaster.
    pub fn guard(&self) -> Result<i32> {
        let child = self.child.as_ref().with_context(|| format!("{} is not running", self.name))?;
        Ok(i32::try_from(child.id())?)
    }

    /// Whether the guard is running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Copies the Raft directory with owners and modes. The member must not be running.
    pub fn copy_raft(&self, to: &Path) -> Result<()> {
        copy(&self.raft, to)
    }

    /// Replaces the Raft directory with a copy made by [`Self::copy_raft`].
    pub fn put_raft_back(&self, from: &Path) -> Result<()> {
        fs::remove_dir_all(&self.raft)?;
        copy(from, &self.raft)
    }

    /// Waits until the guard ends. Returns its exit code, or `None` if a signal killed it.
    pub async fn ended(&mut self) -> Result<Option<i32>> {
        let name = self.name.clone();
        let child = self.child.as_mut().context("the member is not running")?;
        let deadline = std::time::Instant::now() + PATIENCE;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status.code());
            }
            if std::time::Instant::now() >= deadline {
                bail!("{name} did not end within {PATIENCE:?}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// The guard, followed by all its descendants.
    pub fn processes(&self) -> Vec<Process> {
        self.guard().map(process_tree).unwrap_or_default()
    }

    /// Whether a process belongs to this member: either its working directory is inside the member's directories, as
    /// for a PostgreSQL server, or it is a tool such as `pg_basebackup` with one of them in its command line.
    fn owns_process(&self, process: &Process) -> bool {
        let dirs = [&self.dir, &self.data];
        let cwd = fs::read_link(format!("/proc/{}/cwd", process.pid)).unwrap_or_default();
        let tool = self.test_env.bin_dir.join("pg_");
        let is_tool = process.title.starts_with(&*tool.to_string_lossy())
            && dirs.iter().any(|dir| process.title.contains(&*dir.to_string_lossy()));
        is_tool || dirs.iter().any(|dir| cwd.starts_with(dir))
    }

    pub fn agent(&self) -> Result<i32> {
        let guard = self.guard()?;
        let found =
            self.processes().into_iter().find(|p| p.parent == guard && p.has_argument("agent"));
        Ok(found.with_context(|| format!("{} has no agent", self.name))?.pid)
    }

    pub fn postmaster(&self) -> Result<i32> {
        let guard = self.guard()?;
        let found = self.processes().into_iter().find(|p| p.parent == guard && p.is_postmaster());
        Ok(found.with_context(|| format!("{} has no postmaster", self.name))?.pid)
    }

    pub fn walreceiver(&self) -> Result<i32> {
        let found = self.processes().into_iter().find(|p| p.title.contains("walreceiver"));
        Ok(found.with_context(|| format!("{} has no walreceiver", self.name))?.pid)
    }

    /// Kills all processes of this member with SIGKILL, and reaps the guard.
    pub fn kill_processes(&mut self) {
        for _ in 0..50 {
            // A process whose parent died first is no longer a descendant of the guard, but `owns_process`
            // still finds it.
            let mut processes = self.processes();
            processes.extend(all_processes().into_iter().filter(|p| self.owns_process(p)));
            // A process can fork before it gets the signal, so only a new list shows that none is left.
            let is_last = !processes.iter().any(|p| alive(p.pid));
            for process in &processes {
                let _ = kill(Pid::from_raw(process.pid), Signal::SIGKILL);
            }
            if let Some(child) = &mut self.child {
                let _ = child.wait();
            }
            if is_last {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.child = None;
    }

    pub fn signal(&self, pid: i32, signal: Signal) -> Result<()> {
        kill(Pid::from_raw(pid), signal).with_context(|| format!("send {signal} to process {pid}"))
    }

    /// What the member has logged since [`Self::mark_log`], or else since its first start.
    pub fn log(&self) -> String {
        self.whole_log().get(self.log_mark..).unwrap_or_default().to_owned()
    }

    pub(crate) fn mark_log(&mut self) {
        self.log_mark = self.whole_log().len();
    }

    /// The logs of all starts.
    pub fn whole_log(&self) -> String {
        (1..=self.starts)
            .filter_map(|n| fs::read_to_string(self.logs.join(format!("howdah.{n}.log"))).ok())
            .collect()
    }

    /// How often the member has begun to copy the leader's data.
    pub fn copies(&self) -> usize {
        self.log().matches("copying the leader's data source=").count()
    }

    /// Runs psql as the role `tester` over TCP, and returns its output.
    pub fn psql_as_client(&self, database: &str, sql: &str) -> Result<String> {
        printed(&mut self.client_command(database, sql))
    }

    /// The command of [`Self::psql_as_client`].
    pub fn client_command(&self, database: &str, sql: &str) -> Command {
        let mut command = self.test_env.postgres_command("psql");
        let dsn = format!(
            "host={} port={} user=tester dbname={database} connect_timeout=10",
            self.host, self.pg_port
        );
        command.args(["-XqAt", "-d", &dsn, "-c", sql]).env("PGPASSWORD", crate::cluster::PASSWORD);
        command
    }

    /// pgbench as the role `tester` over TCP, in the network of the calling thread.
    pub fn pgbench_command(&self) -> Command {
        let mut command = self.test_env.postgres_command("pgbench");
        command.args([
            "-h",
            &self.host,
            "-p",
            &self.pg_port.to_string(),
            "-U",
            "tester",
            "postgres",
        ]);
        command.env("PGPASSWORD", crate::cluster::PASSWORD);
        command
    }

    /// Runs psql as the superuser over the local socket and returns its output.
    pub fn psql(&self, sql: &str) -> Result<String> {
        let output = self.psql_command(sql).output()?;
        if !output.status.success() {
            bail!("{}: {}", self.name, String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Runs PostgreSQL in single-user mode with these settings, as an administrator might do to repair the data
    /// without Howdah. It ends at once, because its standard input is empty.
    pub fn start_by_hand(&self, settings: &[&str]) -> Result<()> {
        // PostgreSQL rejects single-user mode if this file exists.
        let _ = fs::remove_file(self.data.join("standby.signal"));
        // A killed postmaster keeps its process id until init collects it, and PostgreSQL would take it for running.
        let _ = fs::remove_file(self.data.join("postmaster.pid"));
        let mut command = self.test_env.postgres_command("postgres");
        command.args(["--single", "-D"]).arg(&self.data);
        command.args(settings.iter().flat_map(|setting| ["-c", setting]));
        printed(command.arg("postgres")).map(drop)
    }

    /// Returns a command for `pg_ctl` in the member's network, as an administrator might run it without Howdah.
    pub fn pg_ctl_command(&self, arguments: &[&str]) -> Result<Command> {
        let program = self.test_env.bin_dir.join("pg_ctl");
        let mut command = match self.test_env.user {
            None => Command::new(program),
            Some((uid, gid)) => {
                let mut command = Command::new("nsenter");
                command.arg(format!("--net=/proc/{}/ns/net", self.guard()?));
                command.args([format!("--setuid={uid}"), format!("--setgid={gid}")]);
                command.arg(program);
                command
            }
        };
        command.args(arguments).arg("-D").arg(&self.data).current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(command)
    }

    /// Returns the command that [`Self::psql`] runs, without running it.
    pub fn psql_command(&self, sql: &str) -> Command {
        self.test_env.psql_command(self.socket_dir(), self.pg_port, sql)
    }

    pub fn socket_dir(&self) -> PathBuf {
        self.data.with_added_extension("sock")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill_processes();
    }
}

/// Copies a file or a directory with owners and modes.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    printed(Command::new("cp").arg("-a").arg(from).arg(to)).map(drop)
}
