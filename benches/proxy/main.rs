//! Compares Howdah's proxy with HAProxy and PgBouncer: `make long RUN=proxy-throughput`.
//!
//! Starts the demo. pgbench connects to the leader's PostgreSQL in four ways: directly, through
//! Howdah's proxy, through HAProxy in TCP mode, and through PgBouncer with `pool_mode =
//! transaction`. It runs read-only and TPC-B-like transactions with 1, 8 and 64 clients. Prints the
//! medians of the transactions per second, and of the CPU time per transaction of the proxy or
//! pooler.
//!
//! Each combination of a workload and a number of clients is a case. The exit code is 1 if Howdah's
//! proxy has less than 95 % of HAProxy's throughput, or uses more than 105 % of its CPU time, in at
//! least one case. It is also 1 unless Howdah's proxy is faster in more than half of the cases.
//!
//! `PROXY_RUNS` (5) sets the number of runs for each case and each of the four ways, and
//! `PROXY_SECONDS` (5) the duration of each run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_benches::demo::Demo;
use howdah_benches::limit::{at_least, at_most};
use howdah_benches::{is_started_by_cargo_bench, newest_bin, number_from_env, usage};

const CLIENTS: [u32; 3] = [1, 8, 64];
const MIN_TPS_RATIO: f64 = 0.95;
const MAX_CPU_RATIO: f64 = 1.05;

/// What pgbench connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Direct,
    Proxy,
    Haproxy,
    Pgbouncer,
}

const TARGETS: [Target; 4] = [Target::Direct, Target::Proxy, Target::Haproxy, Target::Pgbouncer];

/// The transactions that pgbench executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Workload {
    Reads,
    TpcB,
}

/// The results of one run.
#[derive(Clone, Copy, Debug)]
struct Run {
    tps: f64,
    cpu_us: f64,
}

/// A workload, the number of clients, and what they connect to.
type Cell = (Workload, u32, Target);

fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let (runs, seconds) = (number_from_env("PROXY_RUNS", 5)?, number_from_env("PROXY_SECONDS", 5)?);
    let dir = tempfile::Builder::new().prefix("proxy-").tempdir_in("/var/tmp")?;
    let demo = Demo::start(&["--synchronous-mode", "off"])?;
    let servers = Servers::new(&demo, dir.path())?;
    servers.pgbench(Target::Direct, &["-i", "-q", "-s", "10", "demo"])?;
    let mut cells: BTreeMap<Cell, Vec<Run>> = BTreeMap::new();
    for run in 0..runs {
        for workload in [Workload::Reads, Workload::TpcB] {
            for clients in CLIENTS {
                for turn in 0..TARGETS.len() {
                    // The order changes, so that no target has an advantage.
                    let target = TARGETS[(turn + run as usize) % TARGETS.len()];
                    let result = servers.run(workload, clients, target, seconds)?;
                    cells.entry((workload, clients, target)).or_default().push(result);
                }
            }
        }
    }
    let met = report(&cells);
    Ok(if met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints the table, and returns whether the limits are met.
fn report(cells: &BTreeMap<Cell, Vec<Run>>) -> bool {
    let (mut met, mut faster, mut all) = (true, 0, 0_usize);
    println!(
        "{:8} {:>7} {:>9} {:>9} {:>9} {:>9} {:>7}   CPU time per transaction, us",
        "workload", "clients", "direct", "proxy", "HAProxy", "PgBouncer", "ratio"
    );
    for workload in [Workload::Reads, Workload::TpcB] {
        for clients in CLIENTS {
            let median = |target: Target, of: fn(&Run) -> f64| {
                let mut values: Vec<f64> = cells
                    .get(&(workload, clients, target))
                    .map(|runs| runs.iter().map(of).collect())
                    .unwrap_or_default();
                values.sort_by(f64::total_cmp);
                values.get(values.len() / 2).copied().unwrap_or_default()
            };
            let [direct, proxy, haproxy, pgbouncer] =
                TARGETS.map(|target| median(target, |run| run.tps));
            let [_, proxy_cpu, haproxy_cpu, pgbouncer_cpu] =
                TARGETS.map(|target| median(target, |run| run.cpu_us));
            let (tps_ratio, cpu_ratio) = (proxy / haproxy, proxy_cpu / haproxy_cpu);
            println!(
                "{:8} {clients:>7} {direct:>9.0} {proxy:>9.0} {haproxy:>9.0} {pgbouncer:>9.0} \
                 {tps_ratio:>7.3}   proxy {proxy_cpu:.1}, HAProxy {haproxy_cpu:.1}, PgBouncer \
                 {pgbouncer_cpu:.1}; ratio {cpu_ratio:.3}",
                format!("{workload:?}")
            );
            met &= at_least("  throughput, relative to HAProxy", tps_ratio, MIN_TPS_RATIO);
            met &= at_most("  CPU time, relative to HAProxy", cpu_ratio, MAX_CPU_RATIO);
            faster += usize::from(tps_ratio > 1.0);
            all += 1;
        }
    }
    let title = format!("cases of {all} in which the proxy is faster than HAProxy");
    at_least(&title, faster as f64, (all / 2 + 1) as f64) && met
}

/// The ports that pgbench connects to, and the processes behind them.
struct Servers {
    pgbench: PathBuf,
    passfile: PathBuf,
    ports: BTreeMap<Target, u16>,
    /// The processes between pgbench and PostgreSQL. Howdah's proxy runs in the agent.
    pids: BTreeMap<Target, i32>,
    children: Vec<Child>,
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Servers {
    fn new(demo: &Demo, dir: &Path) -> Result<Self> {
        let status = demo.command(&["list"])?;
        let leader = status["leader"].as_str().context("the cluster has no leader")?.to_owned();
        let members = status["members"].as_array().context("howdah list printed no members")?;
        let index = members.iter().position(|member| member["name"] == leader.as_str());
        let index = index.context("the leader is not in the list of members")?;
        let host = members[index]["host"].as_str().context("the leader has no address")?;
        let postgres: u16 =
            host.rsplit_once(':').context("the leader's address has no port")?.1.parse()?;
        // The connection string contains the ports of all members in the same order.
        let dsn = demo.access["write_dsn"].as_str().context("the demo has no proxy")?;
        let ports = dsn.split("port=").nth(1).and_then(|rest| rest.split(' ').next());
        let port = ports.and_then(|ports| ports.split(',').nth(index));
        let proxy: u16 = port.context("the leader's proxy has no port")?.parse()?;
        // The demo does not use these ports.
        let (haproxy, pgbouncer) = (proxy + 300, proxy + 310);
        // The demo's password file contains only its own ports, and not the two new ones.
        let demo_passfile = dsn.split("passfile=").nth(1);
        let demo_passfile = demo_passfile.context("the connection string has no password file")?;
        let passwords = std::fs::read_to_string(demo_passfile)?;
        let password = passwords.lines().next().and_then(|line| line.rsplit(':').next());
        let password = password.context("the demo's password file is empty")?;
        let passfile = dir.join("pgpass");
        write_private(&passfile, &format!("*:*:*:demo:{password}\n"))?;
        let agent = demo.members()?.into_iter().find(|m| m.name == leader);
        let agent = agent.context("the leader's agent is not running")?.agent;
        let children = vec![
            start_haproxy(dir, haproxy, postgres)?,
            start_pgbouncer(dir, pgbouncer, postgres, password)?,
        ];
        let pid = |child: &Child| i32::try_from(child.id());
        let pids = BTreeMap::from([
            (Target::Proxy, agent),
            (Target::Haproxy, pid(&children[0])?),
            (Target::Pgbouncer, pid(&children[1])?),
        ]);
        // If a port is not open in time, dropping this value ends the children.
        let servers = Self {
            pgbench: newest_bin()?.join("pgbench"),
            passfile,
            ports: BTreeMap::from([
                (Target::Direct, postgres),
                (Target::Proxy, proxy),
                (Target::Haproxy, haproxy),
                (Target::Pgbouncer, pgbouncer),
            ]),
            pids,
            children,
        };
        [proxy, haproxy, pgbouncer].into_iter().try_for_each(wait_for_port)?;
        Ok(servers)
    }

    fn pgbench(&self, target: Target, arguments: &[&str]) -> Result<String> {
        let output = Command::new(&self.pgbench)
            .args(["-h", "127.0.0.1", "-p", &self.ports[&target].to_string(), "-U", "demo"])
            .args(arguments)
            .env("PGPASSFILE", &self.passfile)
            .stdin(Stdio::null())
            .output()
            .context("run pgbench")?;
        ensure!(output.status.success(), "{target:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn run(&self, workload: Workload, clients: u32, target: Target, seconds: u64) -> Result<Run> {
        let (clients, time) = (clients.to_string(), seconds.to_string());
        let script = match workload {
            Workload::Reads => "select-only",
            Workload::TpcB => "tpcb-like",
        };
        let cpu_time = || match self.pids.get(&target) {
            Some(pid) => usage::cpu(*pid).with_context(|| format!("{target:?} has ended")),
            None => Ok(Duration::ZERO),
        };
        let before = cpu_time()?;
        let output = self.pgbench(
            target,
            &["-n", "-M", "simple", "-b", script, "-c", &clients, "-j", "2", "-T", &time, "demo"],
        )?;
        let after = cpu_time()?;
        let number_after = |label: &str| -> Result<f64> {
            let found = output.lines().find_map(|line| line.strip_prefix(label));
            let word = found.and_then(|rest| rest.split_whitespace().next());
            Ok(word
                .with_context(|| format!("pgbench did not print `{label}`: {output}"))?
                .parse()?)
        };
        let transactions = number_after("number of transactions actually processed: ")?;
        let cpu = (after - before).as_secs_f64();
        Ok(Run { tps: number_after("tps = ")?, cpu_us: cpu * 1e6 / transactions.max(1.0) })
    }
}

fn write_private(path: &Path, text: &str) -> Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    Ok(file?.write_all(text.as_bytes())?)
}

fn start_haproxy(dir: &Path, port: u16, postgres: u16) -> Result<Child> {
    let threads = std::thread::available_parallelism()?.get().min(4);
    let file = dir.join("haproxy.cfg");
    std::fs::write(
        &file,
        format!(
            "global\n    maxconn 4096\n    nbthread {threads}\ndefaults\n    mode tcp\n    \
             timeout connect 4s\n    timeout client 30m\n    timeout server 30m\n\
             listen primary\n    bind 127.0.0.1:{port}\n    server primary 127.0.0.1:{postgres}\n"
        ),
    )?;
    let mut command = Command::new("/usr/sbin/haproxy");
    command.args(["-db", "-f"]).arg(&file).stdin(Stdio::null()).stderr(Stdio::null());
    command.spawn().context("start haproxy; to install it, run `tools/needs haproxy`")
}

fn start_pgbouncer(dir: &Path, port: u16, postgres: u16, password: &str) -> Result<Child> {
    let (file, users) = (dir.join("pgbouncer.ini"), dir.join("users.txt"));
    write_private(&users, &format!("\"demo\" \"{password}\"\n"))?;
    std::fs::write(
        &file,
        format!(
            "[databases]\n* = host=127.0.0.1 port={postgres}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\nauth_file = {}\n\
             pool_mode = transaction\ndefault_pool_size = 64\nmax_client_conn = 1000\n",
            users.display()
        ),
    )?;
    let mut command = Command::new("/usr/sbin/pgbouncer");
    // PgBouncer refuses to run as root.
    if nix::unistd::geteuid().is_root() {
        use std::os::unix::process::CommandExt;
        let user =
            nix::unistd::User::from_name("postgres")?.context("there is no user postgres")?;
        let (uid, gid) = (user.uid, user.gid);
        for path in [dir, &users, &file] {
            nix::unistd::chown(path, Some(uid), Some(gid))?;
        }
        command.uid(uid.as_raw()).gid(gid.as_raw());
    }
    command.arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().context("start pgbouncer; to install it, run `tools/needs pgbouncer`")
}

fn wait_for_port(port: u16) -> Result<()> {
    for _ in 0..100 {
        if std::net::TcpStream::connect(("127.0.0.1", port)).is_ok() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    anyhow::bail!("no process listens on port {port}")
}
