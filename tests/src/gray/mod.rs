//! Gray faults: a part of a member fails, while its machine and its agent continue to work. The fault stays until the
//! check has ended, so only the cluster itself can bring writes back.

mod clients;
mod volumes;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub use self::clients::{Clients, TABLE};
pub use self::volumes::{Contents, Volumes};
use crate::cluster::{Cluster, printed};
use crate::faults::volume;
use crate::process::{process_tree, tree_pids};
use crate::programs::manager;
use crate::test_env::TestEnv;

/// Parts of the titles of the processes that both roles have. The empty one stands for the postmaster.
const OF_ALL: [&str; 5] = ["", "checkpointer", "background writer", "logger", "postgres [local]"];
const OF_PRIMARY: [&str; 5] =
    ["walwriter", "autovacuum launcher", "logical replication launcher", "walsender", "tester"];
const OF_STANDBY: [&str; 2] = ["startup", "walreceiver"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gray {
    /// For the oldest process with this text in its title.
    Signal(Signal, &'static str),
    Frozen(Contents),
    Full(Contents),
    ReadOnly(Contents),
    NoProcesses,
    NoDescriptors,
    SocketDeleted,
    SharedMemoryDeleted,
}

impl fmt::Display for Gray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Signal(signal, "") => write!(f, "{signal} for the postmaster"),
            Self::Signal(signal, title) => write!(f, "{signal} for `{title}`"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// A server of any system.
pub struct Server<'a> {
    pub postmaster: i32,
    pub socket: PathBuf,
    pub test_env: &'a TestEnv,
}

impl Gray {
    pub fn all(is_primary: bool) -> Vec<Self> {
        let of_role: &[&str] = if is_primary { &OF_PRIMARY } else { &OF_STANDBY };
        let signals = OF_ALL.iter().chain(of_role).flat_map(|title| {
            [Signal::SIGSTOP, Signal::SIGTERM, Signal::SIGINT]
                .map(|signal| Self::Signal(signal, title))
        });
        let volumes = Contents::ALL.into_iter().flat_map(|contents| {
            [Self::Frozen(contents), Self::Full(contents), Self::ReadOnly(contents)]
        });
        let others = [
            Self::NoProcesses,
            Self::NoDescriptors,
            Self::SocketDeleted,
            Self::SharedMemoryDeleted,
        ];
        signals.chain(volumes).chain(others).collect()
    }

    /// Whether a leader that a failover has chosen lets this fault last, because its open sessions still commit (rule B1).
    pub fn lasts_after_failover(self) -> bool {
        matches!(self, Self::NoProcesses)
    }

    /// Injects a fault that concerns no volume, and returns the process that it has affected.
    pub fn disturb(self, server: &Server<'_>) -> Result<i32> {
        let postmaster = server.postmaster;
        // Without a privilege, only the owner of a process may lower its limits.
        let limit = |what: &str| {
            let mut prlimit = server.test_env.command_in(None, "prlimit");
            printed(prlimit.args(["--pid", &postmaster.to_string(), what])).map(drop)
        };
        match self {
            Self::Signal(signal, title) => {
                let mut processes = process_tree(postmaster);
                processes[1..].sort_by_key(|process| process.pid);
                let found = processes.iter().find(|process| process.title.contains(title));
                let pid = found.with_context(|| format!("there is no process `{title}`"))?.pid;
                kill(Pid::from_raw(pid), signal)?;
                return Ok(pid);
            }
            Self::NoProcesses => limit("--nproc=1:")?,
            Self::NoDescriptors => limit("--nofile=5:")?,
            Self::SocketDeleted => std::fs::remove_file(&server.socket)?,
            Self::SharedMemoryDeleted => delete_shared_memory(postmaster)?,
            Self::Frozen(_) | Self::Full(_) | Self::ReadOnly(_) => {
                bail!("{self} needs volumes")
            }
        }
        Ok(postmaster)
    }

    /// Injects the fault into a member, and removes it when both clients write again. Returns their longest pause.
    pub async fn check(
        self,
        cluster: &mut Cluster,
        volumes: &[Volumes],
        index: usize,
        clients: &Clients,
    ) -> Result<Duration> {
        let member = &cluster.members[index];
        let postmaster = member.postmaster()?;
        let volume = |contents| {
            Ok::<_, anyhow::Error>(volumes.get(index).context("no volumes")?.of(contents))
        };
        let (mut frozen, mut victim): (Option<volume::Frozen<'_>>, _) = (None, postmaster);
        match self {
            Self::Frozen(contents) => frozen = Some(volume(contents)?.freeze()?),
            Self::Full(contents) => volume(contents)?.fill()?,
            Self::ReadOnly(contents) => volume(contents)?.cause_error()?,
            _ => {
                let socket =
                    member.data.with_extension("sock").join(format!(".s.PGSQL.{}", member.pg_port));
                victim =
                    self.disturb(&Server { postmaster, socket, test_env: &member.test_env })?;
            }
        }
        let pause = clients.longest_pause(crate::test_env::PATIENCE).await;
        drop(frozen);
        let is_same_server = member.postmaster().is_ok_and(|pid| pid == postmaster);
        match self {
            // The process may have been killed.
            Self::Signal(Signal::SIGSTOP, _) => _ = kill(Pid::from_raw(victim), Signal::SIGCONT),
            Self::Frozen(_) => {}
            Self::Full(contents) => volume(contents)?.free()?,
            Self::ReadOnly(contents) => {
                cluster.members[index].kill_processes();
                volume(contents)?.repair()?;
            }
            // Some processes are not started again, and a limit or a deleted file lasts as long as the server.
            _ if is_same_server => restart(cluster, index)?,
            _ => {}
        }
        if !cluster.members[index].is_running() || cluster.status_of(index).await.is_err() {
            manager::wait_until_stable(cluster, index).await?;
        }
        pause.with_context(|| format!("writes have not resumed after {self}"))
    }
}

fn restart(cluster: &Cluster, index: usize) -> Result<()> {
    cluster.howdah(&["restart", "--yes", &cluster.members[index].name]).map(drop)
}

/// Deletes only the files of this server, because all servers of this machine share the directory.
fn delete_shared_memory(postmaster: i32) -> Result<()> {
    let mut files = BTreeSet::new();
    for pid in tree_pids(postmaster) {
        // The process may have ended.
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        files.extend(
            maps.split_whitespace()
                .filter(|word| word.starts_with("/dev/shm/PostgreSQL."))
                .map(str::to_owned),
        );
    }
    ensure!(!files.is_empty(), "the server has no files in /dev/shm");
    Ok(files.iter().try_for_each(std::fs::remove_file)?)
}
