//! The process tree, from /proc.
//!
//! A scan is not atomic and can miss a process that is forked during it. To prove that no process
//! is left, two consecutive scans must find nothing.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;

use howdah_os::process::Stat;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    /// The parent.
    pub ppid: i32,
    /// Whether it has ended, but was not reaped yet.
    pub zombie: bool,
}

const ENTRIES_AT_ONCE: usize = 32;

/// All processes at about the same time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scan {
    pub processes: BTreeMap<i32, Process>,
}

impl Scan {
    pub fn take() -> std::io::Result<Self> {
        Self::take_with(|| ())
    }

    /// Calls `meanwhile` regularly, because a scan can take long on a busy machine with thousands of processes.
    pub fn take_with(mut meanwhile: impl FnMut()) -> std::io::Result<Self> {
        let mut processes = BTreeMap::new();
        for (count, entry) in fs::read_dir("/proc")?.enumerate() {
            if count % ENTRIES_AT_ONCE == 0 {
                meanwhile();
            }
            let Ok(entry) = entry else { continue };
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            if let Some(process) = process(pid) {
                processes.insert(pid, process);
            }
        }
        Ok(Self { processes })
    }

    /// All descendants of `root`, without `root` itself.
    pub fn descendants(&self, root: i32) -> Vec<i32> {
        self.descendants_except(root, &[])
    }

    /// Like `descendants`, but without the `excluded` processes and their descendants.
    pub fn descendants_except(&self, root: i32, excluded: &[i32]) -> Vec<i32> {
        let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        for (&pid, process) in &self.processes {
            children.entry(process.ppid).or_default().push(pid);
        }
        let mut found = Vec::new();
        let mut next = vec![root];
        while let Some(parent) = next.pop() {
            // Removing the entries prevents an endless loop if a reused process id makes the scan
            // inconsistent.
            for child in children.remove(&parent).unwrap_or_default() {
                if child != root && !excluded.contains(&child) {
                    found.push(child);
                    next.push(child);
                }
            }
        }
        found
    }
}

/// The children of a process with one thread. This takes one file, while a [`Scan`] reads one for each process of the
/// machine. The list can be incomplete, and is empty if the kernel does not provide it.
pub fn children(pid: i32) -> Vec<i32> {
    let list = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// `None` if the process does not exist.
pub(crate) fn process(pid: i32) -> Option<Process> {
    Stat::of(pid).map(|stat| Process { ppid: stat.parent, zombie: stat.is_zombie() })
}

/// The command line, where PostgreSQL's child processes put their title; empty if the process has ended. Reading it can
/// block, for example while the process's memory is read from a slow disk.
pub fn title(pid: i32) -> String {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line).replace('\0', " ");
    line.trim_end().to_owned()
}

/// Whether the working directory of the process is `directory`. The path would not prove this: the process can be in a
/// container, or have reached the directory through another mount point. `None`: the process has ended, or access is
/// denied.
pub(crate) fn runs_in(pid: i32, directory: &Metadata) -> Option<bool> {
    let cwd = fs::metadata(format!("/proc/{pid}/cwd")).ok()?;
    Some((cwd.dev(), cwd.ino()) == (directory.dev(), directory.ino()))
}

/// Whether the process runs a program called `postgres`, even if the file was replaced in the
/// meantime.
pub(crate) fn is_postgres(pid: i32) -> bool {
    let Ok(program) = fs::read_link(format!("/proc/{pid}/exe")) else { return false };
    let name = program.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name.strip_suffix(" (deleted)").unwrap_or(name) == "postgres"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_leaves_time_for_other_work() {
        let mut calls = 0;
        let scan = Scan::take_with(|| calls += 1).unwrap();
        assert!(calls * ENTRIES_AT_ONCE >= scan.processes.len());
    }

    #[test]
    fn descendants_of_excluded_processes_are_excluded() {
        let tree = [(2, 1), (3, 1), (4, 2), (5, 4), (6, 3), (7, 6), (8, 99), (98, 99), (99, 98)];
        let processes =
            tree.map(|(pid, ppid)| (pid, Process { ppid, zombie: false })).into_iter().collect();
        let scan = Scan { processes };
        let sorted = |mut list: Vec<i32>| {
            list.sort_unstable();
            list
        };
        assert_eq!(sorted(scan.descendants(1)), [2, 3, 4, 5, 6, 7]);
        assert_eq!(sorted(scan.descendants_except(1, &[3])), [2, 4, 5]);
        assert_eq!(sorted(scan.descendants_except(1, &[4, 6])), [2, 3]);
        assert_eq!(sorted(scan.descendants(98)), [8, 99], "a cycle does not cause an endless loop");
    }

    #[test]
    fn another_directory_with_the_same_path_is_not_the_working_directory() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        fs::create_dir(&path).unwrap();
        let mut child =
            std::process::Command::new("sleep").arg("60").current_dir(&path).spawn().unwrap();
        let (pid, own) = (child.id().cast_signed(), fs::metadata(&path).unwrap());
        // Without a mount namespace, only a deleted directory can have the same path as another one.
        fs::remove_dir(&path).unwrap();
        let same_path = fs::read_link(format!("/proc/{pid}/cwd")).unwrap();
        fs::create_dir(&same_path).unwrap();
        let found = [own, fs::metadata(same_path).unwrap()].map(|dir| runs_in(pid, &dir));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found, [Some(true), Some(false)]);
    }

    #[test]
    fn scan_contains_this_process() {
        let scan = Scan::take().unwrap();
        let me = i32::try_from(std::process::id()).unwrap();
        assert!(scan.processes.contains_key(&me));
        assert!(!title(me).is_empty());
        assert!(!is_postgres(me));
        assert_eq!(runs_in(me, &fs::metadata(".").unwrap()), Some(true));
        assert_eq!(runs_in(me, &fs::metadata("/proc").unwrap()), Some(false));
    }
}
