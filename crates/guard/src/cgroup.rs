//! A separate control group for PostgreSQL, so that one write kills all its processes.
//!
//! At the start, before it drops its privileges, the guard creates `<own group>/howdah-<pid>/` with
//! the groups `agent`, for the guard and the agent, and `postgres`. Both belong to the user that
//! runs the guard and PostgreSQL. If the guard cannot create groups, it finds processes only by
//! their parents. A guard can leave empty directories, which the next one removes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Uid};

/// Dropping this value does not remove the group; see [`Cgroup::remove`].
#[derive(Debug)]
pub(crate) struct Cgroup {
    /// The group to which this process belonged before.
    parent: PathBuf,
    /// `<parent>/howdah-<pid>`.
    top: PathBuf,
    /// `cgroup.kill` of the group `postgres`.
    kill: File,
    /// `cgroup.freeze` of the group `postgres`.
    freeze: File,
    /// `cgroup.procs` of the group `postgres`.
    join: File,
}

impl Cgroup {
    /// Creates the group and moves this process into `agent`.
    pub fn create(owner: Option<(Uid, Gid)>) -> io::Result<Self> {
        let parent = own_group()?;
        remove_abandoned(&parent);
        let top = parent.join(format!("howdah-{}", std::process::id()));
        let made = Self::create_in(&parent, &top, owner);
        if made.is_err() {
            remove_tree(&parent, &top);
        }
        made
    }

    fn create_in(parent: &Path, top: &Path, owner: Option<(Uid, Gid)>) -> io::Result<Self> {
        let agent = top.join("agent");
        let postgres = top.join("postgres");
        for dir in [top, &agent, &postgres] {
            // In a container, an earlier guard often had the same process id.
            match fs::create_dir(dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            if let Some((uid, gid)) = owner {
                for name in ["", "cgroup.procs", "cgroup.kill", "cgroup.freeze"] {
                    let path = dir.join(name);
                    if path.exists() {
                        nix::unistd::chown(&path, Some(uid), Some(gid))?;
                    }
                }
            }
        }
        let write = |path: PathBuf| OpenOptions::new().write(true).open(path);
        let kill = write(postgres.join("cgroup.kill"))?;
        let join = write(postgres.join("cgroup.procs"))?;
        let mut freeze = write(postgres.join("cgroup.freeze"))?;
        // An earlier guard may have died while the group was frozen.
        freeze.write_all(b"0")?;
        fs::write(agent.join("cgroup.procs"), "0")?;
        Ok(Self { parent: parent.to_owned(), top: top.to_owned(), kill, freeze, join })
    }

    /// Moves the calling process into `postgres`.
    pub fn join(&self) -> io::Result<()> {
        (&self.join).write_all(b"0")
    }

    /// Stops or continues all processes in `postgres`. A frozen process ends at SIGKILL, and receives other signals when
    /// it continues.
    pub fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        (&self.freeze).write_all(if is_frozen { b"1" } else { b"0" })
    }

    /// Kills all processes in `postgres`.
    pub fn kill(&self) -> io::Result<()> {
        (&self.kill).write_all(b"1")
    }

    /// Whether `postgres` and the groups below it contain no process that is alive.
    pub fn is_empty(&self) -> io::Result<bool> {
        let events = fs::read_to_string(self.top.join("postgres").join("cgroup.events"))?;
        let populated = events.lines().find_map(|line| line.strip_prefix("populated "));
        Ok(populated == Some("0"))
    }

    /// Removes the group, unless another process is in it or the permissions are insufficient.
    pub fn remove(self) {
        remove_tree(&self.parent, &self.top);
    }
}

fn remove_tree(parent: &Path, top: &Path) {
    // Best effort: a later guard with sufficient permissions removes what is left.
    let _ = fs::remove_dir(top.join("postgres"));
    // This process must leave `agent` before that group can be removed.
    let _ = fs::write(parent.join("cgroup.procs"), "0");
    let _ = fs::remove_dir(top.join("agent"));
    let _ = fs::remove_dir(top);
}

/// Removes groups of guards that have ended. The kernel does not remove a group that contains
/// processes.
fn remove_abandoned(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix("howdah-"));
        let Some(pid) = pid.and_then(|pid| pid.parse::<u32>().ok()) else { continue };
        if !Path::new(&format!("/proc/{pid}")).exists() {
            remove_unused(&entry.path());
        }
    }
}

/// Removes a group whose guard is not visible here. The guard can be alive in another PID namespace. Then `agent` is not
/// empty, and `postgres`, which can be empty, must remain.
fn remove_unused(top: &Path) {
    match fs::remove_dir(top.join("agent")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {}
        _ => {
            let _ = fs::remove_dir(top.join("postgres"));
            let _ = fs::remove_dir(top);
        }
    }
}

/// The directory of this process's group.
fn own_group() -> io::Result<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    locate(&mounts, &groups).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "no mounted cgroup2 file system contains this process's group",
        )
    })
}

/// Finds the directory of this process's group with the contents of `mountinfo` and `cgroup` in
/// `/proc/self`.
pub(crate) fn locate(mounts: &str, groups: &str) -> Option<PathBuf> {
    let own = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    let own = Path::new(own.strip_suffix(" (deleted)").unwrap_or(own));
    mounts.lines().find_map(|line| {
        let (fields, kind) = line.split_once(" - ")?;
        if !kind.starts_with("cgroup2 ") {
            return None;
        }
        let mut fields = fields.split(' ').skip(3);
        let root = unescape(fields.next()?);
        let point = unescape(fields.next()?);
        let below = own.strip_prefix(&root).ok()?;
        Some(if below.as_os_str().is_empty() { point } else { point.join(below) })
    })
}

/// mountinfo contains spaces and similar characters as octal numbers.
fn unescape(text: &str) -> PathBuf {
    let mut out = text.to_owned();
    for (escaped, plain) in [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")] {
        out = out.replace(escaped, plain);
    }
    PathBuf::from(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_of_a_guard_in_another_pid_namespace_remains() {
        let dir = tempfile::tempdir().unwrap();
        let (used, unused) = (dir.path().join("howdah-1"), dir.path().join("howdah-2"));
        // Like a process in the group, the directory `process` prevents the removal of `agent`.
        for path in
            ["howdah-1/agent/process", "howdah-1/postgres", "howdah-2/agent", "howdah-2/postgres"]
        {
            fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        remove_unused(&used);
        remove_unused(&unused);
        assert!(used.join("postgres").exists() && !unused.exists());
    }

    #[test]
    fn own_group_is_found_at_any_mount_point() {
        let v1 = "40 31 0:37 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n";
        let hybrid =
            format!("{v1}41 31 0:38 / /sys/fs/cgroup/unified rw shared:2 - cgroup2 c rw\n");
        let unified = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw\n";
        let bound = "30 23 0:26 /pod/a /mnt/cg\\040x rw - cgroup2 cgroup2 rw\n";
        let unit = "3:cpu:/x\n0::/system.slice/howdah.service\n";
        for (mounts, groups, found) in [
            (hybrid.as_str(), "5:memory:/a\n0::/\n", Some("/sys/fs/cgroup/unified")),
            (unified, unit, Some("/sys/fs/cgroup/system.slice/howdah.service")),
            (bound, "0::/pod/a/b\n", Some("/mnt/cg x/b")),
            (bound, "0::/pod/other\n", None),
            (v1, unit, None),
            (unified, "3:cpu:/x\n", None),
            ("garbage", "0::/", None),
        ] {
            assert_eq!(locate(mounts, groups), found.map(PathBuf::from), "{mounts} {groups}");
        }
    }
}
