//! Where the data is, and where new and old data are kept while a copy replaces it.
//!
//! The data directory and `pg_wal` can be symbolic links or mount points, and tablespaces have directories of their
//! own. Each of these is a [`Place`]. New data is written to the volume of its place, so that renames can put it in use.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, FsType, TMPFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, access, syncfs};

use crate::data::SideFile;
use crate::data::mounts::is_mount_point;
use crate::files::{self, FileError, IoContext as _};

/// With musl, nix has no name for it.
const XFS: FsType = FsType(0x5846_5342);
/// Base backups and pg_rewind do not copy names with this prefix.
const NOT_COPIED: &str = "pgsql_tmp";
/// Contains the stages of a place that cannot be renamed.
pub const WORK_DIR: &str = "pgsql_tmp.howdah";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The copy, until it is put in use.
    New,
    /// The data that a copy has replaced, until the copy streams.
    Replaced,
    /// Replaced data that may contain transactions which exist nowhere else, until an operator deletes it.
    Diverged,
    /// Data that is being deleted.
    Removed,
    /// The private servers and the bundle of a major upgrade.
    Workshop,
    /// The data of a new major version, until it is put in use.
    Upgraded,
    /// The keeper's data from before a major upgrade.
    Previous,
    /// Data from before a major upgrade that shares its files with the present data, until it is deleted.
    Outdated,
}

impl Stage {
    fn file(self) -> SideFile {
        match self {
            Self::New => SideFile::New,
            Self::Replaced => SideFile::Replaced,
            Self::Diverged => SideFile::Diverged,
            Self::Removed => SideFile::Removed,
            Self::Workshop => SideFile::Workshop,
            Self::Upgraded => SideFile::Upgraded,
            Self::Previous => SideFile::Previous,
            Self::Outdated => SideFile::Outdated,
        }
    }

    /// Whether `path` is this stage of some place.
    pub fn is_at(self, path: &Path) -> bool {
        path.as_os_str().as_encoded_bytes().ends_with(self.file().suffix().as_bytes())
    }
}

/// A directory whose contents a copy replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub dir: PathBuf,
    /// The directory itself stays. Its stages are inside it, and its entries are moved one by one.
    pub stays: bool,
}

impl Place {
    /// The place of a data directory or of `pg_wal`. A symbolic link is followed, and must lead somewhere.
    pub fn of(path: &Path) -> Result<Self, FileError> {
        if !files::exists(path)? {
            return Ok(Self { dir: path.to_owned(), stays: false });
        }
        let dir = follow_link(path)?;
        let can_rename =
            dir.parent().is_some_and(|parent| access(parent, AccessFlags::W_OK).is_ok());
        let mut stays = !can_rename || is_mount_point(&dir)?;
        // A volume that is mounted below the directory would move with it.
        for entry in entries(&dir)? {
            stays |= is_volume(&entry)?;
        }
        Ok(Self { dir, stays })
    }

    /// A stage of the place at `path`, if it exists. Unlike [`Self::of`], this does not read the table of mounts, so it
    /// is cheap enough for regular checks.
    pub fn existing_stage(path: &Path, stage: Stage) -> Result<Option<PathBuf>, FileError> {
        for candidate in Self::possible_stages(path, stage)? {
            if files::exists(&candidate)? {
                return Ok(Some(candidate));
            }
        }
        Ok(None)
    }

    /// Where a stage of the place at `path` is, depending on whether the directory stays.
    pub(crate) fn possible_stages(path: &Path, stage: Stage) -> Result<[PathBuf; 2], FileError> {
        let dir = follow_link(path)?;
        Ok([false, true].map(|stays| Self { dir: dir.clone(), stays }.stage(stage)))
    }

    /// The place of a tablespace. Other versions of PostgreSQL can have data in the same directory.
    pub fn of_tablespace(location: PathBuf) -> Self {
        Self { dir: location, stays: true }
    }

    /// The tablespace that has this stage at `path`.
    pub(crate) fn of_staged_tablespace(path: &Path, stage: Stage) -> Option<Self> {
        let place = Self::of_tablespace(path.parent()?.parent()?.to_owned());
        (place.stage(stage) == path).then_some(place)
    }

    pub fn stage(&self, stage: Stage) -> PathBuf {
        if self.stays {
            self.dir.join(WORK_DIR).join(format!("{NOT_COPIED}{}", stage.file().suffix()))
        } else {
            stage.file().path(&self.dir)
        }
    }

    /// Removes a stage with its contents.
    pub fn remove(&self, stage: Stage) -> Result<(), FileError> {
        remove_stage(&self.stage(stage))
    }
}

fn follow_link(path: &Path) -> Result<PathBuf, FileError> {
    if path.components().collect::<PathBuf>().is_symlink() {
        fs::canonicalize(path).context("follow the link", path)
    } else {
        Ok(path.to_owned())
    }
}

/// Removes the directory of a stage, and the directory for stages that contains it if no other stage is left.
pub fn remove_stage(path: &Path) -> Result<(), FileError> {
    files::remove_tree(path)?;
    if let Some(parent) = path.parent().filter(|parent| parent.ends_with(WORK_DIR)) {
        // Fails if another stage exists.
        let _ = fs::remove_dir(parent);
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    pub data: Place,
    /// `None` if `pg_wal` is an ordinary part of the data directory.
    pub wal: Option<Place>,
}

impl Layout {
    pub fn of(data_dir: &Path) -> Result<Self, FileError> {
        let data = Place::of(data_dir)?;
        let wal = data.dir.join("pg_wal");
        let wal = (wal.is_symlink() || is_volume(&wal)?).then(|| Place::of(&wal)).transpose()?;
        Ok(Self { data, wal })
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = &Place> {
        std::iter::once(&self.data).chain(&self.wal)
    }
}

/// Whether all data is on file systems on which `syncfs` makes it durable. With FUSE, for example, it does not.
pub fn supports_syncfs(data_dir: &Path) -> bool {
    let Ok(tablespaces) = tablespace_links(data_dir) else { return false };
    let tablespaces = tablespaces.into_iter().map(|(link, _)| link);
    let known = [EXT4_SUPER_MAGIC, XFS, BTRFS_SUPER_MAGIC];
    let mut dirs = tablespaces.chain([data_dir.to_owned(), data_dir.join("pg_wal")]);
    dirs.all(|dir| statfs(&dir).is_ok_and(|stat| known.contains(&stat.filesystem_type())))
}

/// Makes all files of a data directory durable, with its WAL and its tablespaces. If possible, each volume is flushed once.
pub fn sync_data(data_dir: &Path) -> Result<(), FileError> {
    let links = tablespace_links(data_dir)?.into_iter().map(|(link, _)| link);
    let wal = Some(data_dir.join("pg_wal")).filter(|wal| wal.exists());
    let dirs = links.chain(wal).chain([data_dir.to_owned()]).filter(|dir| dir.exists());
    let has_syncfs = supports_syncfs(data_dir);
    let mut flushed = BTreeSet::new();
    for dir in dirs {
        let opened = fs::File::open(&dir).context("open", &dir)?;
        if !has_syncfs {
            sync_tree(&dir)?;
        } else if flushed.insert(opened.metadata().context("read", &dir)?.dev()) {
            syncfs(&opened).map_err(io::Error::from).context("flush the volume of", &dir)?;
        }
    }
    Ok(())
}

/// Follows no link, and omits the stages of a copy.
fn sync_tree(dir: &Path) -> Result<(), FileError> {
    let is_other = |path: &PathBuf| {
        path.is_symlink() || path.ends_with(WORK_DIR) || path.ends_with("lost+found")
    };
    for path in entries(dir)?.into_iter().filter(|path| !is_other(path)) {
        if path.is_dir() {
            sync_tree(&path)?;
        } else if path.is_file() {
            match fs::File::open(&path) {
                // PostgreSQL ignores a file that it cannot read, too.
                Err(why) if why.kind() == io::ErrorKind::PermissionDenied => {}
                opened => opened.and_then(|file| file.sync_all()).context("flush", &path)?,
            }
        }
    }
    files::sync_dir(dir)
}

/// The free bytes on the volumes of these directories, which need not exist yet. `None` if a file system may hold more than it
/// reports, for example because it compresses the data.
pub fn room_in(dirs: impl IntoIterator<Item = PathBuf>) -> Option<u64> {
    let reports_exactly = |dir: &PathBuf| {
        let stat = dir.ancestors().find(|dir| dir.exists()).and_then(|dir| statfs(dir).ok());
        stat.is_some_and(|stat| {
            [EXT4_SUPER_MAGIC, XFS, TMPFS_MAGIC].contains(&stat.filesystem_type())
        })
    };
    let dirs: Vec<PathBuf> = dirs.into_iter().collect();
    if !dirs.iter().all(reports_exactly) {
        return None;
    }
    Some(howdah_os::volume::free_bytes(dirs.iter().map(PathBuf::as_path)))
}

/// Whether `path` is a mount point, and not a link to one.
pub fn is_volume(path: &Path) -> Result<bool, FileError> {
    Ok(path.is_dir() && !path.is_symlink() && is_mount_point(path)?)
}

/// The paths in a directory, sorted; none if it does not exist.
pub fn entries(dir: &Path) -> Result<Vec<PathBuf>, FileError> {
    let listed = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.context("list", dir)?,
    };
    let paths: io::Result<Vec<_>> = listed.map(|entry| Ok(entry?.path())).collect();
    let mut paths = paths.context("list", dir)?;
    paths.sort();
    Ok(paths)
}

/// The links in `pg_tblspc` of a data directory, each with its target.
pub fn tablespace_links(data_dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, FileError> {
    let links = entries(&data_dir.join("pg_tblspc"))?.into_iter().filter(|path| path.is_symlink());
    links.map(|link| Ok((link.clone(), fs::read_link(&link).context("read", &link)?))).collect()
}

/// The location of the first tablespace whose directory is missing or cannot be read. PostgreSQL would start without it,
/// and create empty files there when it replays WAL.
pub fn missing_tablespace(data_dir: &Path, major: u32) -> Result<Option<PathBuf>, FileError> {
    let is_complete = |link: &Path| {
        let dirs = version_dirs(link, major).unwrap_or_default();
        dirs.iter().any(|dir| fs::read_dir(dir).is_ok())
    };
    // The link is checked again, because `DROP TABLESPACE` may have removed it in the meantime.
    let mut links = tablespace_links(data_dir)?.into_iter();
    Ok(links
        .find(|(link, _)| !is_complete(link) && link.is_symlink())
        .map(|(_, location)| location))
}

/// The directories in a tablespace's location that belong to this major version, such as `PG_15_202209061`.
pub fn version_dirs(location: &Path, major: u32) -> Result<Vec<PathBuf>, FileError> {
    let prefix = format!("PG_{major}_");
    let mut dirs = entries(location)?;
    dirs.retain(|dir| {
        dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
    });
    Ok(dirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tablespace_needs_the_directory_of_this_version() {
        let root = tempfile::tempdir().unwrap();
        let (data, location) = (root.path().join("data"), root.path().join("disk/pg"));
        fs::create_dir_all(data.join("pg_tblspc/16390")).unwrap();
        assert_eq!(missing_tablespace(&data, 15).unwrap(), None, "one is in the data directory");
        std::os::unix::fs::symlink(&location, data.join("pg_tblspc/16384")).unwrap();
        for dir in ["", "lost+found", "PG_14_202107181"] {
            assert_eq!(missing_tablespace(&data, 15).unwrap().as_ref(), Some(&location));
            fs::create_dir_all(location.join(dir)).unwrap();
        }
        assert_eq!(missing_tablespace(&data, 15).unwrap().as_ref(), Some(&location));
        fs::create_dir(location.join("PG_15_202209061")).unwrap();
        assert_eq!(missing_tablespace(&data, 15).unwrap(), None);
    }
}
