//! Faults of disks and directories.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result};
use howdah_tests::member::copy;
use howdah_tests::programs::manager;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Machine, Member};
use nix::sys::signal::Signal;

use super::{Environment, Nemesis, SHORT};

/// What a member loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wipe {
    /// The replicated log.
    Log,
    /// The replicated log, the data directory and the identity file.
    Everything,
}

const NO_VOLUMES: &str = "the member has no volumes of its own";

/// Leaves no free space on the member's data volume for some time.
pub(super) async fn fill(
    environment: &Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let volume = &environment.machines.get(index).context(NO_VOLUMES)?.data;
    volume.fill()?;
    tokio::time::sleep(length).await;
    volume.free()
}

/// Leaves no free space on the volume of the replicated log for some time. If the member ends, it
/// is started again. The new entries may still fit into allocated space; therefore, the agent is
/// killed in half of the cases, and must start on a full disk.
pub(super) async fn fill_log(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
    rng: &mut SeededRng,
) -> Result<()> {
    let volume = &environment.machines.get(index).context(NO_VOLUMES)?.log;
    volume.fill()?;
    let member = &environment.cluster.members[index];
    // The agent may have ended already.
    if rng.below(2) == 0
        && let Ok(pid) = member.agent()
    {
        let _ = member.signal(pid, Signal::SIGKILL);
    }
    manager::keep_running(environment.cluster, index, length).await?;
    volume.free()?;
    manager::wait_until_stable(environment.cluster, index).await
}

/// The volume with the data or the replicated log does not respond for some time.
pub(super) async fn hang(
    fault: Nemesis,
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let machine = environment.machines.get(index).context(NO_VOLUMES)?;
    let volume = if fault == Nemesis::LogHung { &machine.log } else { &machine.data };
    let frozen = volume.freeze()?;
    tokio::time::sleep(length).await;
    drop(frozen);
    // The member may not respond yet.
    manager::wait_until_stable(environment.cluster, index).await
}

/// One or more machines lose power, and start again after a while.
pub(super) async fn lose_power(
    environment: &mut Environment<'_>,
    which: &[usize],
    length: Duration,
) -> Result<()> {
    Machine::lose_power(environment.cluster, environment.machines, which)?;
    tokio::time::sleep(length.min(SHORT)).await;
    which.iter().try_for_each(|index| environment.cluster.start(*index))
}

/// The machine fails, and returns without its replicated log or, with [`Wipe::Everything`], is
/// replaced by an empty one with the same name and address.
pub(super) async fn wipe(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
    what: Wipe,
) -> Result<()> {
    let member = &mut environment.cluster.members[index];
    member.kill_processes();
    tokio::time::sleep(length.min(SHORT)).await;
    erase(member, what)?;
    environment.cluster.start(index)
}

pub(super) fn erase(member: &Member, what: Wipe) -> Result<()> {
    remove(&member.raft)?;
    if what == Wipe::Everything {
        remove(&member.data)?;
        remove(&member.data.with_extension("howdah"))?;
        remove(&member.data.with_extension("members"))?;
    }
    Ok(())
}

/// The machine fails, and returns with an older copy of its replicated log.
pub(super) async fn restore_old_log(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let cluster = &mut *environment.cluster;
    let copy = cluster.members[index].dir.join(OLD_LOG);
    remove(&copy)?;
    cluster.members[index].kill_processes();
    cluster.members[index].copy_raft(&copy)?;
    run_on(cluster, index, length).await?;
    cluster.members[index].kill_processes();
    cluster.members[index].put_raft_back(&copy)?;
    cluster.start(index)?;
    manager::wait_until_stable(cluster, index).await
}

/// The machine fails, and returns with an older copy of its data directory and identity file.
pub(super) async fn restore_old_data(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let cluster = &mut *environment.cluster;
    cluster.members[index].kill_processes();
    save_data(cluster, index)?;
    run_on(cluster, index, length).await?;
    cluster.members[index].kill_processes();
    put_data_back(cluster, index)?;
    cluster.start(index)
}

/// All machines fail, and one of them is restored from a snapshot, so that none of its files shows the loss.
pub(super) async fn restore_snapshot(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let cluster = &mut *environment.cluster;
    let log = cluster.members[index].dir.join(OLD_LOG);
    remove(&log)?;
    cluster.members[index].kill_processes();
    cluster.members[index].copy_raft(&log)?;
    save_data(cluster, index)?;
    run_on(cluster, index, length).await?;
    cluster.members.iter_mut().for_each(|member| member.kill_processes());
    cluster.members[index].put_raft_back(&log)?;
    put_data_back(cluster, index)?;
    (0..cluster.members.len()).try_for_each(|each| cluster.start(each))?;
    manager::wait_until_stable(cluster, index).await
}

/// The name of the copy of the Raft directory.
const OLD_LOG: &str = "older-log";

/// Starts the member again, and lets the copies of its files become outdated.
async fn run_on(cluster: &mut Cluster, index: usize, length: Duration) -> Result<()> {
    cluster.start(index)?;
    cluster.settle_quietly().await?;
    tokio::time::sleep(length.min(SHORT)).await;
    Ok(())
}

/// The data directory and the identity file, each with the path of its copy.
fn data_files(cluster: &Cluster, index: usize) -> [(PathBuf, PathBuf); 2] {
    let member = &cluster.members[index];
    let identity = member.data.with_extension("howdah");
    [(member.data.clone(), member.dir.join("older")), (identity, member.dir.join("older.howdah"))]
}

fn save_data(cluster: &Cluster, index: usize) -> Result<()> {
    data_files(cluster, index).iter().try_for_each(|(present, old)| {
        remove(old)?;
        copy(present, old)
    })
}

fn put_data_back(cluster: &Cluster, index: usize) -> Result<()> {
    for (present, old) in data_files(cluster, index) {
        remove(&present)?;
        copy(&old, &present)?;
    }
    // A restore is complete only when it is on disk; otherwise a later power failure would damage it.
    Ok(nix::unistd::syncfs(fs::File::open(&cluster.members[index].data)?)?)
}

fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.with_context(|| format!("remove {}", path.display())),
    }
}
