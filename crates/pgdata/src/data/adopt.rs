//! Moves existing data to the data directory, for example from the top of a volume into a directory on it.
//!
//! The files are collected in [`SideFile::Adopting`], which is renamed at the end. After a crash, the next call continues.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::data::SideFile;
use crate::data::layout::{entries, is_volume};
use crate::files::{self, FileError, IoContext as _};
use crate::install::data_major;

#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "it belongs to PostgreSQL {data}, but the programs have version {programs}; use the image or programs of version {data}"
    )]
    OtherMajor { data: u32, programs: u32 },
    #[error("its server is running, or was not shut down; stop it, or delete {} if it is not running", .0.display())]
    InUse(PathBuf),
    #[error("{} is not empty; move away the data that you do not want to use", .0.display())]
    Occupied(PathBuf),
    #[error("{} is a mount point; mount only one volume, which contains all of the data", .0.display())]
    MountPoint(PathBuf),
}

pub fn is_unfinished(data_dir: &Path) -> bool {
    SideFile::Adopting.path(data_dir).exists()
}

/// Returns whether there was data in `from`. `major` is the version of the programs. The paths `kept` are not moved.
pub fn move_data(
    from: &Path,
    data_dir: &Path,
    major: u32,
    kept: &[&Path],
) -> Result<bool, AdoptError> {
    let stage = SideFile::Adopting.path(data_dir);
    if let Some(data) = data_major(from) {
        if data != major {
            return Err(AdoptError::OtherMajor { data, programs: major });
        }
        let lost = from.join("lost+found");
        let stays = [kept, &[data_dir, &stage, &lost]].concat();
        let mut moved = entries(from)?;
        moved.retain(|entry| !stays.iter().any(|path| path.starts_with(entry)));
        check(&moved, data_dir)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&stage).context("create", &stage)?;
        files::sync_parent(&stage)?;
        // Last, because it shows that files remain.
        let (last, others) = moved.iter().partition(|entry| entry.ends_with("PG_VERSION"));
        for group in [others, last] {
            move_durably(group, from, &stage)?;
        }
    }
    if data_major(&stage).is_none() {
        return Ok(false);
    }
    if is_link_to_parent(data_dir) {
        files::remove_if_there(data_dir)?;
    }
    fs::rename(&stage, data_dir).context("rename to", data_dir)?;
    files::sync_parent(data_dir)?;
    Ok(true)
}

/// Some versions of the official image leave the link `data` in their volume.
fn is_link_to_parent(data_dir: &Path) -> bool {
    fs::read_link(data_dir).is_ok_and(|target| target == Path::new("."))
}

fn check(moved: &[PathBuf], data_dir: &Path) -> Result<(), AdoptError> {
    // The server can be in another container, whose processes are not visible.
    if let Some(lock) = moved.iter().find(|entry| entry.ends_with("postmaster.pid")) {
        return Err(AdoptError::InUse(lock.clone()));
    }
    let target = Some(data_dir).filter(|dir| dir.exists() && !is_link_to_parent(dir));
    if target.is_some() && !entries(data_dir)?.is_empty() {
        return Err(AdoptError::Occupied(data_dir.to_owned()));
    }
    for path in moved.iter().map(PathBuf::as_path).chain(target) {
        if is_volume(path)? {
            return Err(AdoptError::MountPoint(path.to_owned()));
        }
    }
    Ok(())
}

fn move_durably(moved: Vec<&PathBuf>, from: &Path, to: &Path) -> Result<(), FileError> {
    for entry in moved {
        fs::rename(entry, to.join(entry.file_name().unwrap_or_default())).context("move", entry)?;
    }
    files::sync_dir(to)?;
    files::sync_dir(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates the files, moves the data, and returns the result and the entries of the volume and the data directory.
    fn adopt(paths: &[&str], major: u32) -> (Result<bool, AdoptError>, String) {
        let dir = tempfile::tempdir().unwrap();
        let (volume, data) = (dir.path(), dir.path().join("data"));
        for path in paths.iter().map(|path| volume.join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "17\n").unwrap();
        }
        let result = move_data(volume, &data, major, &[&volume.join("raft")]);
        let mut all = [entries(volume).unwrap(), entries(&data).unwrap()].concat();
        all.sort();
        let names: Vec<_> =
            all.iter().map(|path| path.strip_prefix(volume).unwrap().to_str().unwrap()).collect();
        (result, names.join(" "))
    }

    #[test]
    fn the_move_is_completed_from_every_stage() {
        for paths in [
            ["PG_VERSION", "base/1", "raft/hwm"],
            ["PG_VERSION", "data.adopting/base/1", "raft/hwm"],
            ["data.adopting/PG_VERSION", "data.adopting/base/1", "raft/hwm"],
            ["data/PG_VERSION", "data/base/1", "raft/hwm"],
        ] {
            let (result, names) = adopt(&paths, 17);
            assert_eq!(result.unwrap(), paths[0] != "data/PG_VERSION");
            assert_eq!(names, "data data/PG_VERSION data/base raft");
        }
    }

    #[test]
    fn a_refusal_moves_nothing() {
        let (result, names) = adopt(&["PG_VERSION"], 18);
        assert!(matches!(result, Err(AdoptError::OtherMajor { .. })) && names == "PG_VERSION");
        let (result, names) = adopt(&["PG_VERSION", "postmaster.pid"], 17);
        assert!(
            matches!(result, Err(AdoptError::InUse(_))) && names == "PG_VERSION postmaster.pid"
        );
        let (result, names) = adopt(&["PG_VERSION", "data/other"], 17);
        assert!(
            matches!(result, Err(AdoptError::Occupied(_))) && names == "PG_VERSION data data/other"
        );
    }
}
