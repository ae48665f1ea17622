//! Runs one member in an isolated systemd, with the unit file as it is shipped.
//!
//! `tests/fixtures/systemd/boot` starts systemd in its own namespaces for processes, mounts and cgroups, and in
//! the network of the member. The files are at the paths in docs/install.md and in the unit (`/usr/bin/howdah`,
//! `/etc/howdah`, `/var/lib/howdah`, `/var/lib/postgresql`); outside of the namespaces they are below the
//! member's directory.
//!
//! The tests add only two settings to the unit: the file for its output and, if the programs of PostgreSQL are
//! below the tests' directory, access to them. The host's files, clock, kernel modules and kernel variables
//! remain unchanged. If a test is killed together with its process group, as nextest does, the first process of
//! the machine ends with its parent, and all others end with it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::member::{Member, copy};
use crate::net;
use crate::process::{Process, all_processes, process_tree};
use crate::test_env::{TestEnv, skip, wait_for};

pub const UNIT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/systemd/howdah.service");
const BOOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/systemd/boot");
/// Time limit for the start of systemd.
const BOOT_LIMIT: Duration = Duration::from_secs(60);
/// Exit code of `boot` if this host cannot isolate a systemd.
const UNSUPPORTED: i32 = 125;
/// Units that the shipped unit refers to. The tests define them without content, so that systemd starts nothing
/// else.
const TARGETS: [&str; 5] = [
    "basic.target",
    "multi-user.target",
    "network-online.target",
    "shutdown.target",
    "sysinit.target",
];

pub struct SystemdMachine {
    child: Child,
    /// The machine's first process, by its process id on the host; 0 until it has started.
    init: i32,
    dir: PathBuf,
}

pub fn is_installed() -> bool {
    Path::new("/lib/systemd/systemd").exists()
}

/// Configures every member for its own machine.
pub fn prepare(cluster: &mut Cluster) -> Result<()> {
    for member in &mut cluster.members {
        let lib = machine_dir(member).join("lib");
        member.data = lib.join("postgresql/main");
        member.raft = lib.join("howdah/raft");
    }
    cluster.configure()?;
    cluster.members.iter().try_for_each(|member| write_files(member, &cluster.test_env))
}

fn machine_dir(member: &Member) -> PathBuf {
    member.dir.join("machine")
}

fn write_files(member: &Member, test_env: &TestEnv) -> Result<()> {
    let dir = machine_dir(member);
    let (units, etc, lib) = (dir.join("units"), dir.join("etc"), dir.join("lib"));
    // `other` belongs to PostgreSQL's user, but the unit must prevent PostgreSQL from writing to it.
    for dir in [&units.join("howdah.service.d"), &etc, &lib.join("postgresql"), &lib.join("other")]
    {
        fs::create_dir_all(dir)?;
    }
    fs::copy(&test_env.howdah, dir.join("howdah"))?;
    let tls = member.dir.join("tls");
    copy(&tls, &etc.join("tls"))?;
    let text = fs::read_to_string(member.dir.join("howdah.yml"))?;
    let text = text.replace(&*lib.to_string_lossy(), "/var/lib");
    let yaml = etc.join("howdah.yml");
    fs::write(&yaml, text.replace(&*tls.to_string_lossy(), "/etc/howdah/tls"))?;
    if let Some((uid, gid)) = test_env.user {
        for owned in [lib.join("postgresql"), lib.join("other"), etc, yaml] {
            chown(owned, Some(uid), Some(gid))?;
        }
    }
    fs::copy(UNIT, units.join("howdah.service"))?;
    let mut drop_in = format!("[Service]\nStandardOutput=append:{}\n", dir.join("log").display());
    let root = test_env.dir.parent().context("the directory of the test has no parent")?;
    if test_env.bin_dir.starts_with(root) {
        drop_in += &format!("BindReadOnlyPaths={}\n", root.display());
    }
    fs::write(units.join("howdah.service.d/test.conf"), drop_in)?;
    for target in TARGETS {
        let text = format!("[Unit]\nDescription={target} of a test\nDefaultDependencies=no\n");
        fs::write(units.join(target), text)?;
    }
    Ok(())
}

impl SystemdMachine {
    /// Starts systemd for a member, but not the unit of Howdah. Calls [`skip`] and returns `None` if this
    /// host cannot isolate a systemd.
    pub async fn boot(member: &Member, test_env: &TestEnv) -> Result<Option<Self>> {
        Self::boot_in(machine_dir(member), member.netns.as_deref(), test_env).await
    }

    /// Like [`Self::boot`], with an overlay of the complete system in the directory `system`.
    pub async fn boot_system(
        system: &Path,
        netns: &str,
        test_env: &TestEnv,
    ) -> Result<Option<Self>> {
        let dir = test_env.dir.join(netns);
        // A machine that has run before keeps its files.
        if !dir.exists() {
            fs::create_dir(&dir)?;
            std::os::unix::fs::symlink(system, dir.join("system"))?;
        }
        Self::boot_in(dir, Some(netns), test_env).await
    }

    /// The id of the machine's first process on the host.
    pub fn pid(&self) -> i32 {
        self.init
    }

    async fn boot_in(
        dir: PathBuf,
        netns: Option<&str>,
        test_env: &TestEnv,
    ) -> Result<Option<Self>> {
        let root = test_env.dir.parent().context("the directory of the test has no parent")?;
        let log = dir.join("boot.log");
        let mut command = net::command(netns, BOOT);
        command.arg(&dir).arg(root).stdin(Stdio::null());
        command.stdout(File::create(&log)?).stderr(File::options().append(true).open(&log)?);
        let mut machine = Self { child: command.spawn().context("boot")?, init: 0, dir };
        let deadline = Instant::now() + BOOT_LIMIT;
        while Instant::now() < deadline {
            if let Some(status) = machine.child.try_wait()? {
                let output = fs::read_to_string(&log)?;
                ensure!(status.code() == Some(UNSUPPORTED), "`boot` failed: {status}: {output}");
                return skip(format!("this host cannot isolate a systemd: {}", output.trim()))
                    .map(|()| None);
            }
            machine.init = machine.first_process();
            if machine.init != 0 && machine.systemctl(&["is-active", "multi-user.target"]).is_ok() {
                return Ok(Some(machine));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        bail!("systemd did not start within {BOOT_LIMIT:?}: {}", fs::read_to_string(&log)?)
    }

    fn first_process(&self) -> i32 {
        let parent = self.child.id().cast_signed();
        let all = all_processes();
        all.iter().find(|one| one.parent == parent).map_or(0, |one| one.pid)
    }

    /// Runs `systemctl` on this machine and returns its output.
    pub fn systemctl(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--pid", "--target", &self.init.to_string(), "--", "systemctl"]);
        let output = command.args(args).output().context("nsenter")?;
        let (stdout, stderr) = (
            String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        );
        ensure!(output.status.success(), "systemctl {}: {stdout} {stderr}", args.join(" "));
        Ok(stdout)
    }

    /// Returns a property of the unit.
    pub fn property(&self, name: &str) -> Result<String> {
        self.systemctl(&["show", "--value", "--property", name, "howdah"])
    }

    pub async fn wait_for_property(&self, name: &str, wanted: &str) -> Result<()> {
        wait_for(&format!("property {name} of the unit is {wanted}"), || async {
            let value = self.property(name)?;
            ensure!(value == wanted, "it is {value}; the log ends with: {}", self.last_lines());
            Ok(())
        })
        .await
    }

    /// All processes below systemd.
    pub fn processes(&self) -> Vec<Process> {
        process_tree(self.init).into_iter().filter(|one| one.pid != self.init).collect()
    }

    /// The output of the unit.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// The last 15 lines of the output, for error messages.
    pub fn last_lines(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for SystemdMachine {
    fn drop(&mut self) {
        // systemd is killed with its parent, and all other processes with systemd.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let Ok(cgroup) = fs::read_to_string(self.dir.join("cgroup")) else { return };
        for _ in 0..50 {
            if remove_cgroup(Path::new(cgroup.trim())) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Removes a cgroup with all cgroups below it. Returns false while one of them still has a process.
fn remove_cgroup(dir: &Path) -> bool {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    fs::remove_dir(dir).is_ok() || !dir.exists()
}

/// The settings of the shipped unit. If a key occurs more than once, the last value is returned.
pub fn settings() -> Result<BTreeMap<String, String>> {
    let text = fs::read_to_string(UNIT)?;
    let lines = text.lines().filter(|line| !line.starts_with(['#', '[']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}
