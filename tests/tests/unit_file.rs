//! The shipped systemd unit: systemd accepts it, and a cluster runs with it.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_tests::net::Net;
use howdah_tests::process::Process;
use howdah_tests::programs::systemd_machine::{self, SystemdMachine};
use howdah_tests::{Cluster, Options, TestEnv, skip, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const ADDRESS: &str = "10.78.0.210";
/// Highest permitted exposure in `systemd-analyze security`, in tenths. Version 252 reports 23; other versions
/// check other settings.
const EXPOSURE: u32 = 25;
/// Bits of the capabilities that the unit grants, from linux/capability.h.
const CAPABILITIES: [(&str, u32); 2] = [("CAP_NET_ADMIN", 12), ("CAP_NET_RAW", 13)];
const NONE: &str = "0000000000000000";

#[test]
fn systemd_accepts_the_unit_and_rates_its_exposure_as_low() -> Result<()> {
    let test_env = TestEnv::new("unit-verify")?;
    let analyze = |words: &[&str], file: &Path| {
        Command::new("systemd-analyze").args(words).arg(file).output()
    };
    if analyze(&["--version"], Path::new("")).is_err() {
        return skip("systemd-analyze is not installed");
    }
    // systemd checks that the program exists.
    let text = std::fs::read_to_string(systemd_machine::UNIT)?;
    let file = test_env.dir.join("howdah.service");
    std::fs::write(&file, text.replace("/usr/bin/howdah", &test_env.howdah.to_string_lossy()))?;
    let verified = analyze(&["verify", "--man=no", "--recursive-errors=no"], &file)?;
    let stderr = String::from_utf8_lossy(&verified.stderr).into_owned();
    ensure!(verified.status.success() && !stderr.contains("howdah.service"), "{stderr}");
    // Check that an unknown setting is reported.
    std::fs::write(&file, text.replace("\nProtectClock=", "\nProtectClocks="))?;
    let verified = analyze(&["verify", "--man=no", "--recursive-errors=no"], &file)?;
    ensure!(
        String::from_utf8_lossy(&verified.stderr).contains("ProtectClocks"),
        "systemd accepted an unknown setting"
    );

    std::fs::write(&file, &text)?;
    let threshold = format!("--threshold={EXPOSURE}");
    let rated = analyze(&["security", "--offline=true", "--no-pager", &threshold], &file)?;
    let stdout = String::from_utf8_lossy(&rated.stdout).into_owned();
    let overall = stdout.lines().find(|line| line.contains("Overall")).context(stdout.clone())?;
    eprintln!("{overall}");
    ensure!(rated.status.success(), "{overall}");
    std::fs::remove_dir_all(&test_env.dir)?;
    Ok(())
}

/// Waits until only the leader has the virtual address.
async fn wait_for_address(cluster: &Cluster, net: &Net) -> Result<usize> {
    wait_for("the leader has the virtual address", || async {
        let leader = cluster.leader().await?;
        let holders = net.holders(ADDRESS)?;
        ensure!(holders == [u16::try_from(leader)? + 1], "the nodes {holders:?} have the address");
        Ok(leader)
    })
    .await
}

fn has_name(process: &Process, wanted: &str) -> bool {
    let name = std::fs::read_to_string(format!("/proc/{}/comm", process.pid));
    name.is_ok_and(|name| name.trim() == wanted)
}

/// The capabilities that the unit grants, in the format of /proc.
fn granted() -> Result<String> {
    let settings = systemd_machine::settings()?;
    let setting =
        |name: &str| settings.get(name).with_context(|| format!("the unit does not set {name}"));
    let names = setting("CapabilityBoundingSet")?;
    ensure!(
        names == setting("AmbientCapabilities")?,
        "CapabilityBoundingSet and AmbientCapabilities differ"
    );
    let bits = names.split(' ').map(|name| {
        let known = CAPABILITIES.iter().find(|(known, _)| *known == name);
        known.map(|(_, bit)| 1_u64 << bit).with_context(|| format!("the test does not know {name}"))
    });
    Ok(format!("{:016x}", bits.sum::<Result<u64>>()?))
}

/// Checks the privileges, limits and cgroup of one process.
fn check_process(process: &Process, granted: &str, uid: &str) -> Result<()> {
    let line = |name| howdah_tests::process::status_line(process.pid, name);
    // Effective, permitted, ambient and bounding set.
    let capabilities = [line("CapEff")?, line("CapPrm")?, line("CapAmb")?, line("CapBnd")?];
    let expected = if has_name(process, "howdah-vip") { granted } else { NONE };
    ensure!(capabilities == [expected, expected, NONE, granted], "it has {capabilities:?}");
    ensure!(
        line("NoNewPrivs")? == "1" && line("Seccomp")? == "2",
        "it has no NoNewPrivs or no seccomp filter"
    );
    ensure!(line("Uid")?.split_whitespace().all(|id| id == uid), "it runs as another user");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", process.pid))?;
    let core = limits.lines().find(|line| line.starts_with("Max core file size"));
    let core = core.context("it has no limit for core files")?;
    // The line ends with the soft limit, the hard limit and `bytes`.
    ensure!(core.split_whitespace().rev().nth(1) == Some("0"), "it can write a core file");
    let group = std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid))?;
    let part = if has_name(process, "postgres") { "/postgres" } else { "/agent" };
    let own = |line: &str| line.contains("howdah.service/howdah-") && line.ends_with(part);
    ensure!(group.lines().any(own), "it is in the cgroup {group}");
    Ok(())
}

/// Checks all processes of the unit. Each probe starts a backend that ends at once, so the check is repeated until no
/// process ends during it.
async fn check_privileges(machine: &SystemdMachine, test_env: &TestEnv) -> Result<()> {
    let granted = granted()?;
    let uid = test_env.user.context("the test does not run as root")?.0.to_string();
    wait_for("all processes have the expected privileges", || async {
        let processes = machine.processes();
        for process in &processes {
            check_process(process, &granted, &uid).with_context(|| format!("{process:?}"))?;
        }
        let count = |name| processes.iter().filter(|process| has_name(process, name)).count();
        let (vip, postgres) = (count("howdah-vip"), count("postgres"));
        ensure!(
            vip == 1 && postgres > 5,
            "{vip} processes for the virtual address, {postgres} of PostgreSQL"
        );
        Ok(())
    })
    .await
}

/// Checks what the unit permits PostgreSQL to do.
fn check_sandbox(cluster: &Cluster, leader: usize) -> Result<()> {
    let member = &cluster.members[leader];
    let jit = member.psql(
        "SET jit = on; SET jit_above_cost = 0; EXPLAIN ANALYZE SELECT sum(n) FROM generate_series(1, 9) n",
    )?;
    let available = member.psql("SELECT pg_jit_available()")?;
    ensure!(
        available == "f" || jit.contains("JIT"),
        "PostgreSQL has a JIT compiler, but the unit does not permit it: {jit}"
    );
    let check_rejected = |what: &str, why: &str| match member.psql(what) {
        Ok(_) => Err(anyhow::anyhow!("PostgreSQL executed {what}, which the unit must prevent")),
        Err(error) if format!("{error}").contains(why) => Ok(()),
        Err(error) => Err(error.context(format!("the error of {what} does not contain {why:?}"))),
    };
    for dir in ["/var/lib/other", "/etc/howdah"] {
        check_rejected(&format!("COPY (SELECT 1) TO '{dir}/file'"), "Read-only file system")?;
    }
    // `/etc/howdah/tls` must be writable, because a member with the CA's key renews its certificate.
    member.psql("COPY (SELECT 1) TO '/etc/howdah/tls/file'")?;
    check_rejected("COPY (SELECT 1) TO PROGRAM 'unshare --user true'", "failed")?;
    member.psql("COPY (SELECT 1) TO '/tmp/of-the-unit'")?;
    ensure!(!Path::new("/tmp/of-the-unit").exists(), "the unit uses /tmp of the host");
    Ok(())
}

// tier: deploy
#[tokio::test]
async fn cluster_runs_with_the_shipped_unit() -> Result<()> {
    if !systemd_machine::is_installed() {
        return skip("systemd is not installed");
    }
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let net = net.with_lan()?;
    let extra = format!("vip: {{ address: {ADDRESS}/24, interface: {} }}\n", Net::LAN);
    let mut cluster = Cluster::in_network("unit", Options { extra, ..Options::default() }, &net)?;
    let mut machines = Vec::new();
    systemd_machine::prepare(&mut cluster)?;
    for member in &cluster.members {
        let Some(machine) = SystemdMachine::boot(member, &cluster.test_env).await? else {
            cluster.passed();
            return Ok(());
        };
        machines.push(machine);
    }
    let result = check_cluster(&cluster, &net, &machines).await;
    match &result {
        Ok(()) => cluster.passed(),
        Err(_) => machines
            .iter()
            .for_each(|one| eprintln!("---- end of the log ----\n{}", one.last_lines())),
    }
    result
}

async fn check_cluster(cluster: &Cluster, net: &Net, machines: &[SystemdMachine]) -> Result<()> {
    for machine in machines {
        machine.systemctl(&["start", "howdah"])?;
        machine.wait_for_property("ActiveState", "active").await?;
    }
    cluster.settle().await?;
    cluster.make_table().await?;
    let first = wait_for_address(cluster, net).await?;
    for machine in machines {
        check_privileges(machine, &cluster.test_env).await?;
    }
    check_sandbox(cluster, first)?;

    let second = (first + 1) % 3;
    cluster.switchover(&cluster.members[second].name).await?;
    ensure!(wait_for_address(cluster, net).await? == second, "another member leads");
    cluster.settle().await?;

    // Kill the guard while its agent is suspended. No old process may remain when systemd restarts the unit.
    let machine = &machines[second];
    let before = machine.processes();
    let agent = before.iter().find(|one| one.title.split('\0').nth(1) == Some("agent"));
    kill(Pid::from_raw(agent.context("there is no agent")?.pid), Signal::SIGSTOP)?;
    machine.systemctl(&["kill", "--kill-whom=main", "--signal=KILL", "howdah"])?;
    machine.wait_for_property("NRestarts", "1").await?;
    let mut left = machine.processes();
    left.retain(|one| before.iter().any(|it| it.pid == one.pid));
    ensure!(left.is_empty(), "these processes still run: {left:?}");
    cluster.settle().await?;

    let third = wait_for_address(cluster, net).await?;
    let machine = &machines[third];
    machine.systemctl(&["reload", "howdah"])?;
    machine.systemctl(&["stop", "howdah"])?;
    ensure!(machine.property("Result")? == "success", "the unit did not stop successfully");
    ensure!(machine.processes().is_empty(), "processes of the unit still run");
    cluster.other_leader(third).await?;
    machine.systemctl(&["start", "howdah"])?;
    cluster.settle().await?;
    for machine in machines {
        let log = machine.log();
        for text in ["panicked at", "without a control group", "cannot announce"] {
            ensure!(!log.contains(text), "{text}: {log}");
        }
    }
    Ok(())
}
