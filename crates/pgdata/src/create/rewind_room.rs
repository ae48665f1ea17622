//! Finds out whether a rewind fits on the volumes.
//!
//! pg_rewind first copies what the source has in addition, including its WAL, and removes files only at the end. If a volume
//! fills in between, the data is unusable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use howdah_core::Lsn;
use howdah_os::files::parent;
use howdah_os::volume::Space;

use crate::data::SideFile;
use crate::data::layout::{entries, room_in};
use crate::files::FileError;
use crate::session::{Session, SessionError, get};
use crate::wal::saved_wal::segment_of;

/// The source continues to write, and the start after the rewind needs room, too.
const MARGIN_BYTES: u64 = 32 << 20;

/// The sizes of a server's files in bytes, by their paths in the data directory.
pub type FileSizes = BTreeMap<PathBuf, u64>;

#[derive(Debug, PartialEq, Eq)]
pub enum Room {
    /// The rewind fits after these files are removed. Usually, there are none.
    Without {
        /// The data does not need these.
        unused: Vec<PathBuf>,
        /// Files of relations that the source no longer has. Without them, the data is unusable until it is rewound.
        dropped: Vec<PathBuf>,
    },
    /// The volume of this directory needs so much more free space.
    Lacks { dir: PathBuf, bytes: u64 },
}

struct Volume {
    /// See [`mount_of`].
    mounts: Vec<PathBuf>,
    needed_bytes: u64,
    free_bytes: u64,
}

/// The files that pg_rewind would copy from this server. Of the directories that it omits, only the named ones can be large.
pub async fn files_of(source: &Session) -> Result<FileSizes, SessionError> {
    let sql = "WITH RECURSIVE files (path, size, isdir) AS (
            SELECT '.', 0::int8, true
            UNION ALL
            SELECT path || '/' || name, found.size, found.isdir
            FROM (SELECT path FROM files WHERE isdir OFFSET 0) dirs, pg_ls_dir(path, true, false) name,
                pg_stat_file(path || '/' || name, true) found
            WHERE name NOT IN ('pgsql_tmp', 'pg_replslot'))
        SELECT substr(path, 3), size FROM files WHERE NOT isdir";
    source.execute("SET statement_timeout = 0").await?;
    let what = "a file of the source";
    let mut files = FileSizes::new();
    for row in source.query(sql, &[]).await? {
        let (path, bytes): (&str, i64) = (get(&row, 0, what)?, get(&row, 1, what)?);
        files.insert(path.into(), bytes.cast_unsigned());
    }
    Ok(files)
}

/// Blocks while it reads the sizes of the files. A file system that compresses is assumed to have room. The WAL of the data
/// ends at `wal_end`.
pub fn room_for(
    data_dir: &Path,
    source: &FileSizes,
    (wal_end, segment_size): (Lsn, u64),
) -> Result<Room, FileError> {
    // PostgreSQL keeps recycled segments for later. The source has its own, under the names of its timeline.
    let is_recycled = |path: &PathBuf| {
        let segment = path.file_name().and_then(|name| segment_of(name.to_str()?, segment_size));
        segment.is_some_and(|(_, number)| number > wal_end.0 / segment_size)
    };
    let mut unused = entries(&data_dir.join("pg_wal"))?;
    unused.retain(|path| is_recycled(path) && is_gone(path, data_dir, source));
    unused.push(SideFile::Reserve.path(data_dir));
    let space_of = |dir: &Path| Some((Space::of(dir).ok()?.volume_id, room_in([dir.to_owned()])?));
    plan(data_dir, source, &unused, space_of)
}

/// Whether a copy of the source, which contains none of its old WAL, would fit beside the data.
pub fn copy_fits(data_dir: &Path, source: &FileSizes) -> bool {
    let data = source.iter().filter(|(path, _)| !path.starts_with("pg_wal"));
    let dirs = data.clone().map(|(path, _)| data_dir.join(mount_of(path)));
    let room = room_in(BTreeSet::from_iter(dirs));
    room.is_none_or(|room| data.map(|(_, bytes)| bytes).sum::<u64>() + MARGIN_BYTES <= room)
}

/// `space_of` returns the id of a directory's volume, and its free bytes.
fn plan(
    data_dir: &Path,
    source: &FileSizes,
    all_unused: &[PathBuf],
    space_of: impl Fn(&Path) -> Option<(u64, u64)>,
) -> Result<Room, FileError> {
    let mut growth = BTreeMap::<PathBuf, u64>::new();
    for (path, bytes) in source {
        *growth.entry(mount_of(path)).or_default() +=
            bytes.saturating_sub(size(&data_dir.join(path)));
    }

    // Several of these directories can be on one volume.
    let mut volumes = BTreeMap::<u64, Volume>::new();
    for (mount, bytes) in growth {
        if let Some((id, free_bytes)) = space_of(&data_dir.join(&mount)) {
            let empty = Volume { mounts: Vec::new(), needed_bytes: MARGIN_BYTES, free_bytes };
            let volume = volumes.entry(id).or_insert(empty);
            volume.mounts.push(mount);
            volume.needed_bytes += bytes;
        }
    }

    let (mut unused, mut dropped) = (Vec::new(), Vec::new());
    let total = |files: &[PathBuf]| files.iter().map(|path| size(path)).sum::<u64>();
    for (id, Volume { mounts, needed_bytes, mut free_bytes }) in volumes {
        if free_bytes < needed_bytes {
            let is_here = |path: &&PathBuf| {
                size(path) > 0 && space_of(parent(path)).is_some_and(|(other, _)| other == id)
            };
            let here = Vec::from_iter(all_unused.iter().filter(is_here).cloned());
            free_bytes += total(&here);
            unused.extend(here);
        }
        if free_bytes < needed_bytes {
            let mut here = Vec::new();
            for mount in mounts.iter().filter(|mount| !mount.starts_with("pg_wal")) {
                let databases =
                    if mount.starts_with("pg_tblspc") { mount } else { Path::new("base") };
                find_dropped(data_dir, &data_dir.join(databases), source, &mut here)?;
            }
            free_bytes += total(&here);
            dropped.extend(here);
        }
        if free_bytes < needed_bytes {
            let dir = data_dir.iter().chain(mounts.first().into_iter().flatten()).collect();
            return Ok(Room::Lacks { dir, bytes: needed_bytes - free_bytes });
        }
    }
    Ok(Room::Without { unused, dropped })
}

/// Whether this file takes space only here. The first file of a dropped relation remains on the source, empty, until its next
/// checkpoint.
fn is_gone(path: &Path, data_dir: &Path, source: &FileSizes) -> bool {
    let is_empty_there = |name: &Path| source.get(name).is_none_or(|bytes| *bytes == 0);
    size(path) > 0 && path.strip_prefix(data_dir).is_ok_and(is_empty_there)
}

fn size(path: &Path) -> u64 {
    path.metadata().map_or(0, |found| found.len())
}

/// The directory above this file that can be on a volume of its own.
fn mount_of(path: &Path) -> PathBuf {
    let depth = match path.iter().next().and_then(|first| first.to_str()) {
        Some("pg_wal") => 1,
        // A tablespace can also contain the directories of other major versions.
        Some("pg_tblspc") => 3,
        _ => 0,
    };
    path.components().take(depth).collect()
}

/// Adds the files of databases below `dir` that the source does not have. pg_rewind reads none of them.
fn find_dropped(
    data_dir: &Path,
    dir: &Path,
    source: &FileSizes,
    dropped: &mut Vec<PathBuf>,
) -> Result<(), FileError> {
    for path in entries(dir)? {
        // pg_rewind follows no link here.
        if path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            find_dropped(data_dir, &path, source, dropped)?;
        } else if is_gone(&path, data_dir, source) {
            dropped.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growth_counts_and_dropped_relations_are_removed_last() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path();
        for (name, bytes) in [
            ("base/5/kept", 100),
            ("base/5/dropped", 50),
            ("base/5/empty", 0),
            ("pg_tblspc/9/PG_15_1/5/dropped", 7),
            ("pg_tblspc/9/PG_14_1/5/of_another_version", 900),
            ("pg_wal/diverged", 900),
            ("pg_wal/recycled", 10),
            ("log/own", 900),
        ] {
            let path = data_dir.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, vec![0; bytes]).unwrap();
        }
        let source = [
            ("base/5/kept", 110),
            ("base/5/dropped", 0),
            ("pg_wal/new", 60),
            ("pg_tblspc/9/PG_15_1/5/new", 5),
        ];
        let source = FileSizes::from(source.map(|(path, bytes)| (path.into(), bytes)));
        let recycled = [data_dir.join("pg_wal/recycled")];
        let without = |unused: &[PathBuf], dropped: &[&str]| Room::Without {
            unused: unused.to_vec(),
            dropped: dropped.iter().map(|name| data_dir.join(name)).collect(),
        };
        let on_one_volume =
            |free| plan(data_dir, &source, &recycled, |_| Some((1, MARGIN_BYTES + free))).unwrap();
        let dropped = ["base/5/dropped", "pg_tblspc/9/PG_15_1/5/dropped"];
        assert_eq!(on_one_volume(75), without(&[], &[]));
        assert_eq!(on_one_volume(65), without(&recycled, &[]));
        assert_eq!(on_one_volume(8), without(&recycled, &dropped));
        assert_eq!(on_one_volume(7), Room::Lacks { dir: data_dir.to_owned(), bytes: 1 });

        let wal_apart = |dir: &Path| Some((u64::from(dir.ends_with("pg_wal")), MARGIN_BYTES + 20));
        let lacks = Room::Lacks { dir: data_dir.join("pg_wal"), bytes: 30 };
        assert_eq!(plan(data_dir, &source, &recycled, wal_apart).unwrap(), lacks);
        assert_eq!(plan(data_dir, &source, &recycled, |_| None).unwrap(), without(&[], &[]));
    }
}
