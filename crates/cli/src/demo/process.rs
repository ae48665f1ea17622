//! Finds the processes of a member in /proc. Signals go only to the demo's children, and to processes that were found
//! below them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use howdah_os::process::Stat;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Process {
    parent: i32,
    command: Vec<String>,
}

/// The processes of this machine, by process id.
pub(crate) struct ProcessTable(BTreeMap<i32, Process>);

impl ProcessTable {
    /// Reads /proc. Processes that exit in the meantime are missing.
    pub(crate) fn read() -> ProcessTable {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        ProcessTable(pids.filter_map(|pid| Some((pid, read_one(pid)?))).collect())
    }

    fn children(&self, parent: i32) -> impl Iterator<Item = (i32, &Process)> {
        let of_parent = move |(_, process): &(&i32, &Process)| process.parent == parent;
        self.0.iter().filter(of_parent).map(|(pid, process)| (*pid, process))
    }

    /// Returns the agent that a guard has started.
    pub(crate) fn agent(&self, guard: i32) -> Option<i32> {
        let is_agent = |process: &Process| process.command.get(1).is_some_and(|arg| arg == "agent");
        self.children(guard).find(|(_, process)| is_agent(process)).map(|(pid, _)| pid)
    }

    /// Returns the postmaster that a guard has started.
    pub(crate) fn postmaster(&self, guard: i32) -> Option<i32> {
        let is_postgres = |process: &Process| {
            let program = process.command.first().map(String::as_str).unwrap_or_default();
            program.rsplit('/').next() == Some("postgres")
                && process.command.iter().any(|arg| arg.starts_with("-D"))
        };
        self.children(guard).find(|(_, process)| is_postgres(process)).map(|(pid, _)| pid)
    }

    /// Returns a process and all its descendants, ancestors first.
    pub(crate) fn tree(&self, root: i32) -> Vec<i32> {
        let mut found = vec![root];
        let mut next = 0;
        while next < found.len() {
            found.extend(self.children(found[next]).map(|(pid, _)| pid));
            next += 1;
        }
        found
    }
}

fn read_one(pid: i32) -> Option<Process> {
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let words = command.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    Some(Process {
        parent: Stat::of(pid)?.parent,
        command: words.map(|word| String::from_utf8_lossy(word).into_owned()).collect(),
    })
}

/// Sends a signal. It is not an error if the process has already exited.
pub(crate) fn send(pid: i32, signal: Signal) {
    // For the demo's own processes, the only possible error is ESRCH.
    let _ = kill(Pid::from_raw(pid), signal);
}

/// Kills a process and all its descendants. They are suspended first: otherwise, they could react to the death of the
/// others, or start processes that are not in the list.
pub(crate) fn kill_tree(root: i32) {
    let mut suspended = BTreeSet::new();
    loop {
        let tree = ProcessTable::read().tree(root);
        let new: Vec<i32> = tree.into_iter().filter(|pid| suspended.insert(*pid)).collect();
        if new.is_empty() {
            break;
        }
        new.iter().for_each(|pid| send(*pid, Signal::SIGSTOP));
    }
    for pid in suspended {
        send(pid, Signal::SIGKILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_and_postmaster_of_each_guard_are_distinguished() {
        let process = |parent, command: &[&str]| Process {
            parent,
            command: command.iter().map(|word| (*word).to_owned()).collect(),
        };
        let table = ProcessTable(BTreeMap::from([
            (10, process(1, &["howdah", "run", "-c", "x"])),
            (11, process(10, &["/proc/self/exe", "agent", "-c", "x"])),
            (12, process(10, &["/usr/lib/postgresql/15/bin/postgres", "-D", "/d"])),
            (13, process(12, &["postgres: walwriter"])),
            (14, process(11, &["pg_rewind"])),
            (20, process(1, &["howdah", "run", "-c", "y"])),
            (21, process(20, &["/proc/self/exe", "agent", "-c", "y"])),
        ]));
        assert_eq!(table.agent(10), Some(11));
        assert_eq!(table.postmaster(10), Some(12));
        assert_eq!(table.postmaster(20), None);
        let mut tree = table.tree(10);
        tree.sort_unstable();
        assert_eq!(tree, [10, 11, 12, 13, 14]);
    }

    #[test]
    fn tree_contains_this_process() {
        let own = i32::try_from(std::process::id()).unwrap();
        let table = ProcessTable::read();
        let parent = table.0[&own].parent;
        assert!(table.tree(parent).contains(&own));
    }
}
