//! Faults of disks and directories.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use howdah_tests::member::copy;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Machine, manager};
use nix::sys::signal::Signal;

use super::{Environment, Nemesis, RECOVERY_LIMIT, SHORT};

/// What a member loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wipe {
    /// The replicated log.
    Log,
    /// The replicated log, the data directory and the identity file.
    Everything,
}

/// A node with an outdated log ends within this time, if the Raft leader detects it.
const REMOVAL_LIMIT: Duration = Duration::from_secs(15);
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
    remove(&member.raft)?;
    if what == Wipe::Everything {
        remove(&member.data)?;
        remove(&member.data.with_extension("howdah"))?;
    }
    environment.cluster.start(index)
}

/// The machine fails, and returns with an older copy of its replicated log. If the group removes
/// this node, the member ends; then the log is deleted, as the error message asks the operator to
/// do.
pub(super) async fn restore_old_log(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let cluster = &mut *environment.cluster;
    let copy = cluster.members[index].dir.join("older");
    remove(&copy)?;
    cluster.members[index].kill_processes();
    cluster.members[index].copy_raft(&copy)?;
    cluster.start(index)?;
    cluster.settle_quietly(RECOVERY_LIMIT).await?;
    tokio::time::sleep(length.min(SHORT)).await;
    cluster.members[index].kill_processes();
    cluster.members[index].put_raft_back(&copy)?;
    cluster.start(index)?;
    // If the Raft leader has changed meanwhile, the new one treats this node as one that lags, and
    // does not remove it.
    let ended = cluster.members[index].ended(REMOVAL_LIMIT).await;
    if ended.is_ok() {
        remove(&cluster.members[index].raft)?;
        cluster.start(index)?;
    }
    Ok(())
}

/// The machine fails, and returns with an older copy of its data directory and identity file.
pub(super) async fn restore_old_data(
    environment: &mut Environment<'_>,
    index: usize,
    length: Duration,
) -> Result<()> {
    let cluster = &mut *environment.cluster;
    let member = &mut cluster.members[index];
    let (data, identity) = (member.data.clone(), member.data.with_extension("howdah"));
    let (old_data, old_identity) = (member.dir.join("older"), member.dir.join("older.howdah"));
    remove(&old_data)?;
    remove(&old_identity)?;
    member.kill_processes();
    copy(&data, &old_data)?;
    copy(&identity, &old_identity)?;
    cluster.start(index)?;
    cluster.settle_quietly(RECOVERY_LIMIT).await?;
    tokio::time::sleep(length.min(SHORT)).await;
    cluster.members[index].kill_processes();
    remove(&data)?;
    remove(&identity)?;
    copy(&old_data, &data)?;
    copy(&old_identity, &identity)?;
    // A restore is complete only when it is on disk; otherwise a later power failure would damage it.
    nix::unistd::syncfs(fs::File::open(&data)?)?;
    cluster.start(index)
}

fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.with_context(|| format!("remove {}", path.display())),
    }
}
