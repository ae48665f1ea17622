//! Lists the files of a running server that belong in a base backup, by the rules of PostgreSQL's `basebackup.c`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use howdah_pgdata::data::layout::{entries, tablespace_links, version_dirs};
use howdah_pgdata::data::page::{PAGE_BYTES, SEGMENT_BYTES};
use howdah_pgdata::files::{FileError, IoContext as _};
use serde::{Deserialize, Serialize};

/// Their contents are not copied.
const EMPTY_DIRS: [&str; 8] = [
    "pg_dynshmem",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_wal",
];
/// In the data directory itself. The server's log is not needed, either.
const OMITTED: [&str; 10] = [
    "backup_label",
    "backup_manifest",
    "current_logfiles.tmp",
    "log",
    "lost+found",
    "pg_log",
    "postgresql.auto.conf.tmp",
    "postmaster.opts",
    "postmaster.pid",
    "tablespace_map",
];
const OMITTED_PREFIXES: [&str; 2] = ["pgsql_tmp", "pg_internal.init"];
/// It must be read after all other files.
pub(crate) const CONTROL_FILE: &str = "global/pg_control";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Dir,
    /// A link in `pg_tblspc`, with its target.
    Tablespace(OsString),
    File,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Relative to the data directory. Unlike a path, this type can be serialized in any encoding.
    pub name: OsString,
    pub kind: Kind,
    pub bytes: u64,
}

impl Entry {
    pub fn path(&self) -> &Path {
        Path::new(&self.name)
    }
}

/// Whether a path from another member stays within the directory to which it is relative.
pub(crate) fn is_inside(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_))) && path.file_name().is_some()
}

/// What the path of a file of a table or an index says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Relation {
    number: u32,
    /// The other forks change without WAL.
    pub is_main_fork: bool,
    is_initial_fork: bool,
    /// The number that the first page of the file has in the relation.
    pub first_block: u32,
}

impl Relation {
    pub fn of(path: &Path) -> Option<Self> {
        let (dir, name) = path.to_str()?.rsplit_once('/')?;
        if !is_of_database(dir) {
            return None;
        }
        let (name, segment) = name.split_once('.').unwrap_or((name, "0"));
        let (relation, fork) = name.split_once('_').unwrap_or((name, "main"));
        let first_block =
            number(segment)?.checked_mul((SEGMENT_BYTES / PAGE_BYTES as u64) as u32)?;
        ["main", "fsm", "vm", "init"].contains(&fork).then_some(Self {
            number: number(relation)?,
            is_main_fork: fork == "main",
            is_initial_fork: fork == "init",
            first_block,
        })
    }
}

fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn is_of_database(dir: &str) -> bool {
    let is_version = |name: &str| name.bytes().all(|byte| b"PG_0123456789".contains(&byte));
    match Vec::from_iter(dir.split('/'))[..] {
        ["global"] => true,
        ["base", database] => number(database).is_some(),
        ["pg_tblspc", space, version, database] => {
            number(space).and(number(database)).is_some() && is_version(version)
        }
        _ => false,
    }
}

/// Whether this is a file of a temporary table, such as `base/5/t3_16384`.
fn is_temporary(path: &Path) -> bool {
    let Some((dir, name)) = path.to_str().and_then(|path| path.rsplit_once('/')) else {
        return false;
    };
    let owner = name.strip_prefix('t').and_then(|rest| rest.split_once('_'));
    is_of_database(dir) && owner.is_some_and(|(backend, _)| number(backend).is_some())
}

/// A directory precedes its contents.
pub(crate) fn list(data_dir: &Path, major: u32) -> Result<Vec<Entry>, FileError> {
    let links = tablespace_links(data_dir)?;
    let locations = links.iter().filter_map(|(_, target)| fs::canonicalize(target).ok()).collect();
    let mut lister = Lister { data_dir, major, locations, found: Vec::new() };
    lister.add_contents(Path::new(""))?;
    Ok(lister.found)
}

struct Lister<'a> {
    data_dir: &'a Path,
    major: u32,
    /// Those of the tablespaces, which can be inside the data directory.
    locations: BTreeSet<PathBuf>,
    found: Vec<Entry>,
}

impl Lister<'_> {
    fn add_contents(&mut self, dir: &Path) -> Result<(), FileError> {
        let paths = entries(&self.data_dir.join(dir))?;
        let paths =
            Vec::from_iter(paths.iter().filter_map(|path| Some(dir.join(path.file_name()?))));
        let relations = paths.iter().filter_map(|path| Relation::of(path));
        let unlogged: BTreeSet<u32> =
            relations.filter(|file| file.is_initial_fork).map(|file| file.number).collect();
        for path in paths {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            let is_omitted = OMITTED_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix.as_bytes()))
                || OMITTED.iter().chain([&CONTROL_FILE]).any(|omitted| *path == **omitted)
                || is_temporary(&path)
                || Relation::of(&path)
                    .is_some_and(|file| !file.is_initial_fork && unlogged.contains(&file.number));
            if !is_omitted {
                self.add(&path)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &Path) -> Result<(), FileError> {
        let full = self.data_dir.join(path);
        let metadata = match fs::symlink_metadata(&full) {
            // The WAL has the removal, too.
            Err(why) if why.kind() == ErrorKind::NotFound => return Ok(()),
            read => read.context("read", &full)?,
        };
        let mut push = |kind, bytes| self.found.push(Entry { name: path.into(), kind, bytes });
        if EMPTY_DIRS.iter().any(|name| path == *name) {
            push(Kind::Dir, 0);
        } else if metadata.is_file() {
            // A page that is being added is in the WAL.
            let unit = if Relation::of(path).is_some() { PAGE_BYTES as u64 } else { 1 };
            push(Kind::File, metadata.len() / unit * unit);
        } else if metadata.is_symlink() && path.parent() == Some(Path::new("pg_tblspc")) {
            push(Kind::Tablespace(fs::read_link(&full).context("read", &full)?.into()), 0);
            for dir in version_dirs(&full, self.major)? {
                self.add(&path.join(dir.file_name().unwrap_or_default()))?;
            }
        } else if metadata.is_dir() {
            push(Kind::Dir, 0);
            if !fs::canonicalize(&full).is_ok_and(|dir| self.locations.contains(&dir)) {
                self.add_contents(path)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_in_the_directory_of_a_database_are_relations() {
        let of = |path: &str| {
            Relation::of(Path::new(path)).map(|file| (file.is_main_fork, file.first_block))
        };
        assert_eq!(of("base/5/16384.2"), Some((true, 262_144)));
        assert_eq!(of("global/1262_vm"), Some((false, 0)));
        assert_eq!(of("pg_tblspc/16400/PG_15_202209061/5/16401"), Some((true, 0)));
        for path in
            ["pg_xact/0000", "base/5/PG_VERSION", "base/5/1.old", "base/5/1_x", "1", "base/1"]
        {
            assert_eq!(of(path), None, "{path}");
        }
    }

    #[test]
    fn the_listing_omits_what_a_base_backup_omits() {
        let dir = tempfile::tempdir().unwrap();
        let copied =
            ["base/5/1", "base/5/2_init", "base/5/PG_VERSION", "notes/log", "pg_xact/0000"];
        let omitted = [
            "base/5/2",
            "base/5/2_fsm",
            "base/5/2.1",
            "base/5/t3_7",
            "base/5/pg_internal.init.77",
            "base/pgsql_tmp/file",
            "global/pg_control",
            "log/postgresql.log",
            "pg_replslot/slot/state",
            "pg_wal/000000010000000000000001",
            "postmaster.pid",
        ];
        for path in copied.iter().chain(&omitted).map(|path| dir.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let found = list(dir.path(), 15).unwrap();
        let files = found.iter().filter(|entry| entry.kind == Kind::File);
        assert_eq!(Vec::from_iter(files.map(|entry| entry.name.to_str().unwrap())), copied);
    }
}
