//! The files that determine how PostgreSQL starts with a data directory: signal files and
//! `backup_label`.
//!
//! `standby.signal` is written before each start of a standby. A promotion and a read-write start
//! remove the file, and the guard then writes it again, so that the next start results in a standby
//! even if another program starts the server. Writes are durable when the call returns.

use std::path::{Path, PathBuf};

use howdah_core::{Position, Timeline};

use crate::files::{self, FileError};

pub fn standby_signal(data_dir: &Path) -> PathBuf {
    data_dir.join("standby.signal")
}

/// Writes `standby.signal` durably, even if it exists: an earlier write may not be on disk yet.
pub fn write_standby_signal(data_dir: &Path) -> Result<(), FileError> {
    files::write_atomic(&standby_signal(data_dir), b"", 0o600)
}

pub fn has_standby_signal(data_dir: &Path) -> Result<bool, FileError> {
    files::exists(&standby_signal(data_dir))
}

/// Whether `recovery.signal` exists, which requests a point-in-time recovery.
pub fn has_recovery_signal(data_dir: &Path) -> Result<bool, FileError> {
    files::exists(&data_dir.join("recovery.signal"))
}

/// Whether `backup_label` exists: PostgreSQL has not been started since the data was copied or
/// rewound.
pub fn has_backup_label(data_dir: &Path) -> Result<bool, FileError> {
    files::exists(&data_dir.join("backup_label"))
}

/// Where recovery starts after a base backup or a rewind. `None`: at the latest checkpoint.
pub fn backup_start(data_dir: &Path) -> Result<Option<Position>, FileError> {
    let label = files::read_if_there(&data_dir.join("backup_label"))?.unwrap_or_default();
    // START WAL LOCATION: 0/27000028 (file 000000030000000000000027)
    let start = |line: &str| {
        let (lsn, file) = line.strip_prefix("START WAL LOCATION: ")?.split_once(" (file ")?;
        let timeline = Timeline(u32::from_str_radix(file.get(..8)?, 16).ok()?);
        Some(Position { timeline, lsn: lsn.parse().ok()? })
    };
    Ok(String::from_utf8_lossy(&label).lines().find_map(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_label_determines_start_of_recovery() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(backup_start(dir.path()).unwrap(), None);
        let label = dir.path().join("backup_label");
        let text = "START WAL LOCATION: 0/27000028 (file 000000030000000000000027)\n\
                    CHECKPOINT LOCATION: 0/27000060\n";
        std::fs::write(&label, text).unwrap();
        assert_eq!(
            backup_start(dir.path()).unwrap(),
            Some(Position { timeline: Timeline(3), lsn: howdah_core::Lsn(0x2700_0028) })
        );
        std::fs::write(&label, "START WAL LOCATION: x (file y)\n").unwrap();
        assert_eq!(backup_start(dir.path()).unwrap(), None);
    }

    #[test]
    fn standby_signal_can_be_written_twice() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!has_standby_signal(dir.path()).unwrap());
        write_standby_signal(dir.path()).unwrap();
        write_standby_signal(dir.path()).unwrap();
        assert!(has_standby_signal(dir.path()).unwrap());
        assert!(write_standby_signal(&dir.path().join("none")).is_err());
    }
}
