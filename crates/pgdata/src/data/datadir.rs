//! The contents of a data directory's path: nothing, foreign files, or PostgreSQL's data.
//!
//! The agent inspects the path before it starts, copies or initializes anything. Markers beside the
//! directory record unfinished operations across restarts.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::data::SideFile;
use crate::data::layout::{self, Place};
use crate::data::signals;
use crate::files::{self, FileError, IoContext as _};
use crate::install;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// A rewind was started and is not finished, a copy is taking the files, or recovery needs WAL that the leader no longer
    /// has. The directory may be inconsistent: it must never be started, only replaced by a copy.
    Rewinding,
    /// New data is being written to its stage; the present data is unchanged.
    Cloning,
    /// A command of the user fills the directory, which was empty; see `howdah_postgres::data_directory::restored`.
    Restoring,
}

impl Marker {
    pub fn path(self, data_dir: &Path) -> PathBuf {
        let file = match self {
            Self::Rewinding => SideFile::Rewinding,
            Self::Cloning => SideFile::Cloning,
            Self::Restoring => SideFile::Restoring,
        };
        file.path(data_dir)
    }

    pub fn set(self, data_dir: &Path) -> Result<(), FileError> {
        files::write_atomic(&self.path(data_dir), b"", 0o600)
    }

    pub fn clear(self, data_dir: &Path) -> Result<(), FileError> {
        files::remove_durably(&self.path(data_dir)).map(|_| ())
    }

    pub fn is_set(self, data_dir: &Path) -> Result<bool, FileError> {
        files::exists(&self.path(data_dir))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDir {
    Missing,
    Empty,
    /// Something other than a data directory. It is never changed.
    Foreign {
        why: String,
    },
    /// PostgreSQL's data without its control file.
    NoControlFile,
    /// PostgreSQL's data.
    Cluster(Cluster),
}

/// A data directory of PostgreSQL, whose manual calls it a database cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Major version of PostgreSQL.
    pub major: u32,
    pub has_standby_signal: bool,
    /// If so, and without a `standby.signal`, the next start is a point-in-time recovery.
    pub has_recovery_signal: bool,
    /// PostgreSQL has not been started since the data was copied or rewound.
    pub has_backup_label: bool,
    /// An unfinished operation. With [`Marker::Rewinding`] the directory must never be started.
    pub marker: Option<Marker>,
    /// User id of the owner. PostgreSQL starts only as this user.
    pub owner: u32,
    /// Permission bits. PostgreSQL accepts only 0700 and 0750.
    pub mode: u32,
}

/// Inspects a data directory. A foreign directory is not an error; only an I/O failure is.
pub fn inspect(data_dir: &Path) -> Result<DataDir, FileError> {
    let meta = match fs::metadata(data_dir) {
        Ok(meta) => meta,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // A link that leads nowhere is an error, because its volume may not be mounted.
            return Place::of(data_dir).map(|_| DataDir::Missing);
        }
        Err(error) => return Err(error).context("read", data_dir),
    };
    if !meta.is_dir() {
        return Ok(DataDir::Foreign { why: "it is not a directory".to_owned() });
    }
    // A volume or a link for the WAL can be prepared in advance.
    let is_no_data = |entry: &PathBuf| {
        entry.ends_with("lost+found")
            || entry.ends_with(layout::WORK_DIR)
            || entry.ends_with("pg_wal")
                && (entry.is_symlink() || layout::is_volume(entry).unwrap_or(false))
    };
    if layout::entries(data_dir)?.iter().all(is_no_data) {
        return Ok(DataDir::Empty);
    }
    let Some(major) = install::data_major(data_dir) else {
        let why = "it is not empty and has no readable PG_VERSION".to_owned();
        return Ok(DataDir::Foreign { why });
    };
    if !files::exists(&data_dir.join("global/pg_control"))? {
        return Ok(DataDir::NoControlFile);
    }
    let marker = match (Marker::Rewinding.is_set(data_dir)?, Marker::Cloning.is_set(data_dir)?) {
        (true, _) => Some(Marker::Rewinding),
        (false, true) => Some(Marker::Cloning),
        (false, false) => None,
    };
    Ok(DataDir::Cluster(Cluster {
        major,
        has_standby_signal: signals::has_standby_signal(data_dir)?,
        has_recovery_signal: signals::has_recovery_signal(data_dir)?,
        has_backup_label: signals::has_backup_label(data_dir)?,
        marker,
        owner: meta.uid(),
        mode: meta.mode() & 0o7777,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_each_kind_of_directory() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("main");
        assert_eq!(inspect(&dir).unwrap(), DataDir::Missing);
        fs::create_dir(&dir).unwrap();
        assert_eq!(inspect(&dir).unwrap(), DataDir::Empty);
        fs::create_dir(dir.join("lost+found")).unwrap();
        assert_eq!(inspect(&dir).unwrap(), DataDir::Empty);
        fs::write(dir.join("mail"), "x").unwrap();
        assert!(matches!(inspect(&dir).unwrap(), DataDir::Foreign { .. }));
        fs::write(dir.join("PG_VERSION"), "15\n").unwrap();
        assert_eq!(inspect(&dir).unwrap(), DataDir::NoControlFile);
        fs::create_dir(dir.join("global")).unwrap();
        fs::write(dir.join("global/pg_control"), "x").unwrap();
        signals::write_standby_signal(&dir).unwrap();
        Marker::Cloning.set(&dir).unwrap();
        Marker::Rewinding.set(&dir).unwrap();
        let DataDir::Cluster(cluster) = inspect(&dir).unwrap() else { panic!("no cluster") };
        assert_eq!((cluster.major, cluster.marker), (15, Some(Marker::Rewinding)));
        assert!(cluster.has_standby_signal && !cluster.has_recovery_signal);
        Marker::Rewinding.clear(&dir).unwrap();
        let DataDir::Cluster(cluster) = inspect(&dir).unwrap() else { panic!("no cluster") };
        assert_eq!(cluster.marker, Some(Marker::Cloning));
        let link = parent.path().join("link");
        std::os::unix::fs::symlink("not-mounted/data", &link).unwrap();
        assert!(inspect(&link).is_err());
        let file = parent.path().join("file");
        fs::write(&file, "x").unwrap();
        assert!(matches!(inspect(&file).unwrap(), DataDir::Foreign { .. }));
    }
}
