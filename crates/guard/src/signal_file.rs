//! `standby.signal` and `promote`: the files that decide whether a server can become writable.
//!
//! Changes to `standby.signal` are on disk when the call returns. While a server is running, a
//! child process of the guard makes these calls, because a hanging disk must not delay the
//! deadline.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// With this file, PostgreSQL starts as a standby.
pub(crate) fn standby(data_dir: &Path) -> PathBuf {
    data_dir.join("standby.signal")
}

/// Writes `standby.signal`. An existing file is flushed to disk as well.
pub(crate) fn put_standby(data_dir: &Path) -> io::Result<()> {
    let file = create(&standby(data_dir))?;
    // After `initdb --allow-group-access`, a backup program of the group must be able to read every file.
    if fs::metadata(data_dir).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 == 0o050) {
        // The file serves its purpose with any mode.
        let _ = file.set_permissions(fs::Permissions::from_mode(0o640));
    }
    file.sync_all()?;
    howdah_os::files::sync_dir(data_dir)
}

/// Removes `standby.signal`, if it exists.
pub(crate) fn remove_standby(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(standby(data_dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => howdah_os::files::sync_dir(data_dir),
    }
}

/// Writes the file that makes a postmaster promote the server when it receives SIGUSR1.
pub(crate) fn put_promote(data_dir: &Path) -> io::Result<()> {
    create(&data_dir.join("promote")).map(drop)
}

/// Removes the file `promote`, if it exists. This is necessary after a promotion that was not
/// signaled, because any later SIGUSR1 would promote the server.
pub(crate) fn remove_promote(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join("promote")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn create(path: &Path) -> io::Result<File> {
    // Does not follow a symbolic link, and does not change the contents of an existing file.
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_can_read_the_signal_if_it_can_read_the_data() {
        for (of_data, expected) in [(0o700, 0o600), (0o750, 0o640)] {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(of_data)).unwrap();
            put_standby(dir.path()).unwrap();
            assert_eq!(
                fs::metadata(standby(dir.path())).unwrap().permissions().mode() & 0o777,
                expected
            );
        }
    }

    #[test]
    fn files_are_written_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        put_standby(dir.path()).unwrap();
        put_standby(dir.path()).unwrap();
        assert!(standby(dir.path()).exists());
        remove_standby(dir.path()).unwrap();
        remove_standby(dir.path()).unwrap();
        assert!(!standby(dir.path()).exists());
        put_promote(dir.path()).unwrap();
        assert!(dir.path().join("promote").exists());
        remove_promote(dir.path()).unwrap();
        remove_promote(dir.path()).unwrap();
        assert!(!dir.path().join("promote").exists());
        assert!(put_standby(&dir.path().join("missing")).is_err());
        std::os::unix::fs::symlink("elsewhere", standby(dir.path())).unwrap();
        assert!(put_standby(dir.path()).is_err(), "a symbolic link was followed");
    }
}
