//! The processes of this machine, as `/proc` shows them.

use std::fs;
use std::process::Child;

use anyhow::{Context, Result};

#[derive(Clone, Debug)]
pub struct Process {
    pub pid: i32,
    pub parent: i32,
    /// The command line, with `\0` after each argument, or the title that the process has set.
    pub title: String,
}

impl Process {
    pub fn has_argument(&self, argument: &str) -> bool {
        self.title.split('\0').any(|one| one == argument)
    }

    /// The children of a postmaster replace their command lines with titles, so they do not match.
    pub fn is_postmaster(&self) -> bool {
        self.title.split('\0').next().is_some_and(|program| program.ends_with("/postgres"))
    }
}

/// A process that is killed when the value is dropped.
pub struct KillOnDrop(pub Child);

impl KillOnDrop {
    pub fn pid(&self) -> i32 {
        self.0.id().cast_signed()
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub fn all_processes() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| {
        let parent = stat_fields(pid)?.get(1)?.parse().ok()?;
        let title = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        Some(Process { pid, parent, title: String::from_utf8_lossy(&title).into_owned() })
    })
    .collect()
}

/// A process, followed by all its descendants.
pub fn process_tree(root: i32) -> Vec<Process> {
    let all = all_processes();
    let mut found: Vec<Process> = all.iter().filter(|one| one.pid == root).cloned().collect();
    let mut next = 0;
    while next < found.len() {
        let parent = found[next].pid;
        found.extend(all.iter().filter(|one| one.parent == parent).cloned());
        next += 1;
    }
    found
}

/// The ids of [`process_tree`].
pub fn tree_pids(root: i32) -> Vec<i32> {
    process_tree(root).iter().map(|process| process.pid).collect()
}

/// Whether a process exists and is not a zombie.
pub fn alive(pid: i32) -> bool {
    stat_fields(pid).is_some_and(|fields| fields.first().is_some_and(|state| state != "Z"))
}

/// The fields of `/proc/PID/stat` after the name, which can contain blanks. Index 0 is the state, which is field 3 in
/// proc(5).
pub fn stat_fields(pid: i32) -> Option<Vec<String>> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, rest) = stat.rsplit_once(')')?;
    Some(rest.split_whitespace().map(str::to_owned).collect())
}

/// A value from `/proc/PID/status`.
pub fn status_line(pid: i32, name: &str) -> Result<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
    Ok(line.with_context(|| format!("{pid} has no {name}"))?.trim().to_owned())
}
