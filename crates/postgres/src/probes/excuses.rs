//! Looks for the cause of a failed check. A leader keeps its lease only for a cause that is found here (rule W2).

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use howdah_core::member::health::Excuse;
use howdah_guard::{children_of, process_title};
use howdah_os::disk::DiskCounters;
use howdah_os::process::Stat;
use howdah_pgdata::server::process::{Sample, State};
use howdah_pgdata::session::SessionError;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::time::Instant;

/// The parts of PostgreSQL that open files. They report a read-only file system as a lack of privileges.
const FILE_ACCESS: [&str; 5] = ["md.c", "fd.c", "slru.c", "relmapper.c", "dsm_impl.c"];
/// These parts report a full table of locks as a lack of memory.
const LOCK_TABLE: [&str; 3] = ["lock.c", "shmem.c", "dynahash.c"];

const NEWEST_CHILDREN: usize = 50;

/// Whether the error comes from the server's machine or files, and not from the statement, the account or the data.
fn is_fault_of_server(code: &str, origin: &str) -> bool {
    ["53", "58", "XX"].iter().any(|class| code.starts_with(class)) || FILE_ACCESS.contains(&origin)
}

/// Whether this error of a login says nothing about other roles and databases.
pub(super) fn concerns_account(error: &SessionError) -> bool {
    match error {
        SessionError::AuthFailed(_) => true,
        SessionError::Statement { code, origin, .. } => {
            // The libraries that a role or a database preloads are missing on all members.
            !is_fault_of_server(code, origin) || origin == "dfmgr.c"
        }
        _ => false,
    }
}

/// Whether the server has not answered in time, or has canceled the statement for that reason.
pub(super) fn is_timeout(error: &SessionError) -> bool {
    match error {
        SessionError::Statement { code, .. } => code == "57014",
        other => matches!(other, SessionError::TimedOut(_)),
    }
}

/// The excuse that the error itself proves.
pub(super) fn of_error(error: &SessionError, is_login: bool) -> Option<Excuse> {
    match error {
        SessionError::TooManyClients(_) => Some(Excuse::Connections),
        _ if is_timeout(error) => None,
        SessionError::Statement { code, origin, .. }
            if code == "55P03" || code == "53200" && LOCK_TABLE.contains(&origin.as_str()) =>
        {
            Some(Excuse::Lock)
        }
        _ if is_login => concerns_account(error).then_some(Excuse::AgentAccess),
        SessionError::Statement { code, origin, .. } if !is_fault_of_server(code, origin) => {
            Some(Excuse::Data)
        }
        _ => None,
    }
}

/// Whether a new server would not refuse a login with this error. After others, such as a damaged catalog, a restart would
/// only end the sessions that still work.
pub(super) fn ends_with_restart(error: &SessionError) -> bool {
    match error {
        // The postmaster is shutting down, no longer listens, or cannot start a process.
        SessionError::StartingUp(_) | SessionError::Refused(_) | SessionError::Lost(_) => true,
        // Its shared memory was deleted.
        SessionError::Statement { origin, .. } => origin.starts_with("dsm"),
        _ => false,
    }
}

/// Whether the pipe to PostgreSQL's logger is full, so that each process that logs a line must wait.
pub(super) fn log_is_full(postmaster: i32) -> bool {
    let path = format!("/proc/{postmaster}/fd/2");
    if !std::fs::metadata(&path).is_ok_and(|file| file.file_type().is_fifo()) {
        return false;
    }
    let pipe = OpenOptions::new().write(true).custom_flags(nix::libc::O_NONBLOCK).open(path);
    pipe.is_ok_and(|pipe| {
        poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
    })
}

/// Whether the title of a process shows that its login waits for a lock. This needs no session.
pub(super) fn login_waits_for_lock(postmaster: i32) -> bool {
    // Children are listed in the order of their start, and there can be thousands.
    children_of(postmaster).into_iter().rev().take(NEWEST_CHILDREN).map(process_title).any(
        |title| {
            let title = title.trim_end();
            title.ends_with(" startup waiting") || title.ends_with(" authentication waiting")
        },
    )
}

/// The server's processes at the end of a check that got no answer.
pub(super) struct Load {
    at: Instant,
    samples: BTreeMap<i32, Sample>,
    wal_disk: Option<DiskCounters>,
}

impl Load {
    pub fn read(postmaster: i32, wal_dir: &Path) -> Self {
        let pids = children_of(postmaster).into_iter().chain([postmaster]);
        let samples = pids.filter_map(|pid| Some((pid, Sample::read(pid)?))).collect();
        let wal_disk = wal_dir.metadata().ok().and_then(|found| DiskCounters::of(found.dev()));
        Self { at: Instant::now(), samples, wal_disk }
    }

    /// Whether a process has lacked a CPU since `before`, or has waited for one request after the other. If the server
    /// hangs, its processes sleep, or remain in the same wait.
    pub fn is_overload(&self, before: &Self) -> bool {
        let elapsed = self.at.duration_since(before.at);
        // Behind the journal of a file system, one wait can last until the disk has completed thousands of requests.
        let disks = self.wal_disk.zip(before.wal_disk);
        let is_disk_busy = disks.is_some_and(|(now, then)| now.is_busy_writing(then, elapsed));
        self.samples.iter().any(|(pid, now)| {
            before.samples.get(pid).is_some_and(|then| {
                now.lacks_cpu(then, elapsed)
                    || then.state == State::Blocked && now.completes_requests(then)
                    || is_disk_busy && Stat::of(*pid).is_some_and(|stat| stat.state == 'D')
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_errors_that_a_standby_would_inherit_are_excuses() {
        use Excuse::{AgentAccess, Data, Lock};
        for (what, code, origin, is_login, expected) in [
            ("no such database", "3D000", "postinit.c", true, Some(AgentAccess)),
            ("a closed database", "55000", "postinit.c", true, Some(AgentAccess)),
            ("no CONNECT privilege", "42501", "postinit.c", true, Some(AgentAccess)),
            ("a missing library", "58P01", "dfmgr.c", true, Some(AgentAccess)),
            ("a read-only volume", "42501", "md.c", true, None),
            ("deleted shared memory", "58P01", "dsm_impl.c", true, None),
            ("no descriptors", "53000", "fd.c", true, None),
            ("no memory", "53200", "mcxt.c", true, None),
            ("a full table of locks", "53200", "lock.c", true, Some(Lock)),
            ("lock_timeout", "55P03", "postgres.c", false, Some(Lock)),
            ("a wraparound", "54000", "varsup.c", false, Some(Data)),
            ("a full disk", "53100", "md.c", false, None),
            ("statement_timeout", "57014", "postgres.c", false, None),
        ] {
            let (code, origin) = (code.to_owned(), origin.to_owned());
            let error = SessionError::Statement { code, message: String::new(), origin };
            assert_eq!(of_error(&error, is_login), expected, "{what}");
        }
    }

    #[test]
    fn processes_that_hang_or_have_a_cpu_are_no_overload() {
        use State::{Blocked, Polls, Runs};
        let began = Instant::now();
        let load = |seconds, state, waits, ticks| Load {
            at: began + Duration::from_secs(seconds),
            samples: [(1, Sample { state, waits, ticks, ..Sample::default() })].into(),
            wal_disk: None,
        };
        for (what, then, now, expected) in [
            ("waits for a CPU", Runs, load(3, Runs, 9, 20), true),
            ("has a CPU of its own", Runs, load(3, Runs, 0, 300), false),
            ("waits for a slow disk", Blocked, load(3, Blocked, 2, 0), true),
            ("hangs", Blocked, load(3, Blocked, 0, 0), false),
            ("has just begun to hang", Polls, load(3, Blocked, 9, 1), false),
            ("serves an old session", Polls, load(3, Polls, 60, 5), false),
        ] {
            assert_eq!(now.is_overload(&load(0, then, 0, 0)), expected, "{what}");
        }
    }
}
