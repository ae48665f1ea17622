//! The user's `unix_socket_directories`. PostgreSQL does not start if it cannot use one of them, so those are left out.

use std::path::{Path, PathBuf};

use howdah_core::status::problem::Refusal;
use howdah_core::text::Diagnostic;
use nix::unistd::{AccessFlags, access};

/// Where the psql of Debian and Red Hat looks for a socket.
pub const SYSTEM_DIR: &str = "/var/run/postgresql";

/// Splits the list into the directories that the server can use, and the reasons for the others.
pub fn usable(list: &str, data_dir: &Path, port: u16) -> (Vec<String>, Vec<Refusal>) {
    let mut dirs = Vec::<String>::new();
    let mut refusals = Vec::new();
    for dir in list.split(',').map(|dir| dir.trim().trim_matches('"')).filter(|dir| !dir.is_empty())
    {
        let path = data_dir.join(dir);
        let cause = match access(&path, AccessFlags::W_OK | AccessFlags::X_OK) {
            // A name in the abstract namespace is not a file.
            _ if dir.starts_with('@') => None,
            _ if dir.len() > max_socket_dir(port) => Some("the path is too long"),
            Err(errno) => Some(errno.desc()),
            Ok(()) if is_taken(dir, data_dir, port) => Some("another server has a socket there"),
            Ok(()) => None,
        };
        match cause {
            Some(cause) => {
                let place = format!("`{dir}` in the parameter unix_socket_directories");
                refusals.push(Refusal { place, cause: Diagnostic(cause.to_owned()) });
            }
            None if dirs.iter().any(|known| resolved(&data_dir.join(known)) == resolved(&path)) => {
            }
            None => dirs.push(dir.to_owned()),
        }
    }
    (dirs, refusals)
}

/// `/var/run` is a link to `/run`.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

pub fn file(dir: &Path, port: u16) -> PathBuf {
    dir.join(format!(".s.PGSQL.{port}"))
}

pub fn lock_file(dir: &Path, port: u16) -> PathBuf {
    dir.join(format!(".s.PGSQL.{port}.lock"))
}

/// Whether the lock file belongs to a running server with other data. In the data directory, it comes from a copy.
fn is_taken(dir: &str, data_dir: &Path, port: u16) -> bool {
    let dir = data_dir.join(dir);
    let text = std::fs::read_to_string(lock_file(&dir, port)).unwrap_or_default();
    let mut lines = text.lines();
    let runs = lines.next().is_some_and(|pid| Path::new("/proc").join(pid).exists());
    runs && dir != data_dir && lines.next().is_some_and(|data| Path::new(data) != data_dir)
}

/// Lets the agent use its own socket, whatever `unix_socket_permissions` says. Only its user can enter the directory.
pub fn admit_owner(dir: &Path, port: u16) {
    use std::os::unix::fs::PermissionsExt as _;
    let path = file(dir, port);
    if std::fs::metadata(&path).is_ok_and(|metadata| metadata.permissions().mode() & 0o200 == 0) {
        // The next probe tries again.
        let _ = std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700));
    }
}

/// Whether the socket is missing although its server accepts connections. A server that starts or stops may have no socket.
pub fn was_deleted(socket: &Path, data_dir: &Path) -> bool {
    let is_missing = || socket.try_exists().is_ok_and(|exists| !exists);
    let is_ready = || {
        let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        matches!(lines[..], [pid, .., "ready"] if Path::new("/proc").join(pid).exists())
    };
    // The server can finish its start between the first two checks.
    is_missing() && is_ready() && is_missing()
}

/// Maximum length of the path of the socket directory, in bytes. The path of a Unix socket has at most 107 bytes,
/// including its name, which contains the port.
pub fn max_socket_dir(port: u16) -> usize {
    107 - format!("/.s.PGSQL.{port}").len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_is_ready_must_have_a_socket() {
        let data = tempfile::tempdir().unwrap();
        let socket = file(data.path(), 5432);
        let is_reported = |pid: u32, state: &str| {
            let text = format!("{pid}\n/data\n17\n5432\n/sock\n*\n1 2\n{state:8}\n");
            std::fs::write(data.path().join("postmaster.pid"), text).unwrap();
            was_deleted(&socket, data.path())
        };
        let (running, ended) = (std::process::id(), u32::MAX);
        assert!(is_reported(running, "ready"));
        assert!(!is_reported(running, "starting") && !is_reported(running, "stopping"));
        assert!(!is_reported(ended, "ready"));
        std::fs::write(&socket, "").unwrap();
        assert!(!is_reported(running, "ready"));
    }

    #[test]
    fn directories_that_would_prevent_the_start_are_left_out() {
        let root = tempfile::tempdir().unwrap();
        let [data, taken, stale] = ["data", "taken", "stale"].map(|name| root.path().join(name));
        for (dir, owner) in [(&data, &taken), (&taken, &taken), (&stale, &data)] {
            std::fs::create_dir(dir).unwrap();
            let lock = format!("{}\n{}\n", std::process::id(), owner.display());
            std::fs::write(lock_file(dir, 5432), lock).unwrap();
        }
        let (dirs, refusals) = usable("., ../missing, ../taken, \"../stale\", ./", &data, 5432);
        assert_eq!(dirs, [".", "../stale"]);
        let causes: Vec<&str> = refusals.iter().map(|refusal| refusal.cause.0.as_str()).collect();
        assert_eq!(causes, ["No such file or directory", "another server has a socket there"]);
    }
}
