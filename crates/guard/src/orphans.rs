//! Kills or suspends a PostgreSQL server without the guard.
//!
//! The agent does this when its guard has died or does not answer, and when a server is running
//! that the guard has not started: such a server is never adopted, because it could be writable
//! without a lease. The agent is not the parent of the processes and cannot reap them, so zombies
//! are ignored.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_os::clock::monotonic_now;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lock_file;
use crate::procfs::{self, Scan};

/// Time limit for the proof that no process is left.
const LIMIT: Duration = Duration::from_secs(10);
/// Pause between two scans.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug, thiserror::Error)]
pub enum OrphanError {
    #[error("cannot read {path}: {error}")]
    Read { path: PathBuf, error: std::io::Error },
    #[error(
        "processes {left:?} of the PostgreSQL server in {data_dir} did not end within 10 s; \
         they hang in the kernel or belong to another user"
    )]
    NotProven { data_dir: PathBuf, left: Vec<i32> },
}

/// Kills every process of the server in `data_dir`, proves that none is left, and returns their
/// number. The server's processes are those that run `postgres` in this directory, and all their
/// descendants. Fails if one of them is still alive after ten seconds.
pub fn kill_postgres_of(data_dir: &Path) -> Result<usize, OrphanError> {
    let read = |path: &Path, error| OrphanError::Read { path: path.to_owned(), error };
    let data_dir_id = match fs::metadata(data_dir) {
        Ok(found) => found,
        // Without a directory, there is no server.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(read(data_dir, error)),
    };
    let began = monotonic_now();
    let mut killed = std::collections::BTreeSet::new();
    let mut clean_scans = 0;
    while clean_scans < 2 {
        let scan = Scan::take().map_err(|error| read(Path::new("/proc"), error))?;
        let targets = targets(&scan, data_dir, &data_dir_id);
        if targets.is_empty() {
            clean_scans += 1;
            continue;
        }
        clean_scans = 0;
        if monotonic_now().saturating_sub(began) > LIMIT {
            return Err(OrphanError::NotProven { data_dir: data_dir.to_owned(), left: targets });
        }
        // After SIGSTOP to all of them, no new processes start. Errors are ignored: either the
        // process has ended, or the next scan finds it again.
        for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
            for pid in &targets {
                let _ = kill(Pid::from_raw(*pid), signal);
            }
        }
        killed.extend(targets);
        std::thread::sleep(PAUSE);
    }
    Ok(killed.len())
}

/// Suspends the processes of the server in `data_dir` that the guard continues: its descendants, except those of the agent.
pub(crate) fn suspend_postgres_of(data_dir: &Path) -> Result<(), OrphanError> {
    let read = |path: &Path, error| OrphanError::Read { path: path.to_owned(), error };
    let data_dir_id = fs::metadata(data_dir).map_err(|error| read(data_dir, error))?;
    let guard = nix::unistd::getppid().as_raw();
    let agent = std::process::id().cast_signed();
    // A scan takes long while the sessions run.
    let postmaster = lock_file::owner(data_dir).ok().flatten();
    if let Some(pid) =
        postmaster.filter(|pid| procfs::process(*pid).is_some_and(|process| process.ppid == guard))
    {
        let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
        for child in procfs::children(pid) {
            let _ = kill(Pid::from_raw(child), Signal::SIGSTOP);
        }
    }
    let mut reached = std::collections::BTreeSet::new();
    // A process can fork before its signal arrives.
    loop {
        let mut scan = Scan::take().map_err(|error| read(Path::new("/proc"), error))?;
        let mut ours = scan.descendants_except(guard, &[agent]);
        ours.sort_unstable();
        scan.processes.retain(|pid, _| ours.binary_search(pid).is_ok());
        let mut new = targets(&scan, data_dir, &data_dir_id);
        new.retain(|pid| reached.insert(*pid));
        if new.is_empty() {
            return Ok(());
        }
        for pid in new {
            let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
        }
    }
}

/// Whether a server runs in `data_dir`, no matter which process has started it.
pub fn is_running(data_dir: &Path) -> Result<bool, OrphanError> {
    let read = |error| OrphanError::Read { path: data_dir.to_owned(), error };
    let data_dir_id = fs::metadata(data_dir).map_err(read)?;
    // A scan can miss a process that has just been forked.
    for _ in 0..2 {
        let scan = Scan::take().map_err(read)?;
        if !targets(&scan, data_dir, &data_dir_id).is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn targets(scan: &Scan, path: &Path, data_dir: &fs::Metadata) -> Vec<i32> {
    // `postgres` can be a link or a script, so that the running program has another name.
    let postmaster = lock_file::owner(path).ok().flatten();
    let is_server = |pid| postmaster == Some(pid) || procfs::is_postgres(pid);
    // The working directory of another program can be on a disk that hangs, so it is not checked.
    let here = |pid: i32| is_server(pid) && procfs::runs_in(pid, data_dir) == Some(true);
    let roots: Vec<i32> = scan.processes.keys().copied().filter(|pid| here(*pid)).collect();
    let me = std::process::id().cast_signed();
    let mut all: Vec<i32> = roots.iter().flat_map(|root| scan.descendants(*root)).collect();
    all.extend(roots);
    all.sort_unstable();
    all.dedup();
    all.retain(|pid| *pid != me && scan.processes.get(pid).is_some_and(|process| !process.zombie));
    all
}
