//! Keeps the files of unlogged relations across a recovery, which deletes them.
//!
//! After a clean shutdown of a primary, the files are linked into a directory beside those of the databases, in each
//! tablespace. They are valid for a server whose WAL ends with that shutdown. Its `recovery_end_command` puts them back: it runs
//! after PostgreSQL has reset the relations, and before any process can use them.
//!
//! Backups, copies and rewinds omit these directories because of their name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use howdah_core::Position;
use serde::{Deserialize, Serialize};

use super::gist;
use super::layout::{entries, version_dirs};
use crate::files::{self, FileError, IoContext as _};

const KEPT: &str = "pgsql_tmp_unlogged";
const MANIFEST: &str = "manifest";
/// The files fit the WAL, and a promotion follows.
const READY: &str = "ready";
/// Some files may be back, and others not.
const BEGUN: &str = "begun";
/// A slow disk can need this long for one step.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(20);

static STEPS: AtomicU64 = AtomicU64::new(0);

/// Increases while this process keeps or sends files.
pub fn steps() -> u64 {
    STEPS.load(Ordering::Relaxed)
}

pub fn note_step() {
    STEPS.fetch_add(1, Ordering::Relaxed);
}

/// The shell command, which runs in the data directory.
pub const PUT_BACK: &str = "k=pgsql_tmp_unlogged; mv base/$k/ready base/$k/begun 2>/dev/null || exit 0; \
    for d in base/$k/[0-9]* pg_tblspc/*/*/$k/[0-9]*; do [ ! -d $d ] || (cd $d && ln -f * ../../${d##*/}/) || exit 1; done; \
    rm base/$k/begun";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub system_identifier: u64,
    /// The end of the WAL.
    pub end: Position,
    pub files: Vec<KeptFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFile {
    /// Its place in the data directory, such as `base/5/16384_fsm`.
    pub path: PathBuf,
    pub bytes: u64,
}

impl Manifest {
    pub fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }
}

impl KeptFile {
    /// Where it is kept; `None` if the path is not that of a relation.
    pub fn kept_in(&self, data_dir: &Path) -> Option<PathBuf> {
        let is_inside = self.path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_inside {
            return None;
        }
        let database = self.path.parent()?;
        let parent =
            database.parent().filter(|dir| *dir == "base" || dir.starts_with("pg_tblspc"))?;
        Some(
            data_dir
                .join(parent)
                .join(KEPT)
                .join(database.file_name()?)
                .join(self.path.file_name()?),
        )
    }
}

/// The directories that contain those of the databases.
pub fn tablespace_dirs(data_dir: &Path, major: u32) -> Result<Vec<PathBuf>, FileError> {
    let mut dirs = vec![data_dir.join("base")];
    for link in entries(&data_dir.join("pg_tblspc"))? {
        dirs.extend(version_dirs(&link, major)?);
    }
    Ok(dirs)
}

/// The number with which the name of a database's directory, or of a relation's file, begins.
fn number(path: &Path) -> Option<u32> {
    path.file_name()?.to_str()?.split(['.', '_']).next()?.parse().ok()
}

/// The files of the unlogged relations in the directory of a database: their initial contents, and their present ones.
pub fn files_in(database: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>), FileError> {
    let is_initial = |path: &PathBuf| path.as_os_str().as_encoded_bytes().ends_with(b"_init");
    let (initial, mut present): (Vec<_>, Vec<_>) =
        entries(database)?.into_iter().partition(is_initial);
    let relations: BTreeSet<u32> = initial.iter().filter_map(|path| number(path)).collect();
    present.retain(|path| number(path).is_some_and(|number| relations.contains(&number)));
    Ok((initial, present))
}

/// Links the files of a server that was shut down cleanly. [`complete`] must follow.
pub fn link(data_dir: &Path, major: u32, has_checksums: bool) -> Result<Vec<KeptFile>, FileError> {
    discard(data_dir, major)?;
    let mut kept = Vec::new();
    for parent in tablespace_dirs(data_dir, major)? {
        for database in entries(&parent)? {
            let Some(oid) = number(&database) else { continue };
            let (initial, present) = files_in(&database)?;
            note_step();
            let mut gist_pages = BTreeMap::new();
            for file in initial {
                gist_pages.insert(number(&file), gist::page_bytes(&file)?);
                note_step();
            }
            let dir = parent.join(KEPT).join(oid.to_string());
            for path in present {
                fs::create_dir_all(&dir).context("create", &dir)?;
                let name = path.file_name().unwrap_or_default();
                let is_main_fork = !name.as_encoded_bytes().contains(&b'_');
                match gist_pages.get(&number(&path)).copied().flatten() {
                    Some(page_bytes) if is_main_fork => {
                        gist::copy(&path, &dir.join(name), page_bytes, has_checksums, note_step)?
                    }
                    _ => fs::hard_link(&path, dir.join(name)).context("link", &path)?,
                }
                let bytes = path.metadata().context("examine", &path)?.len();
                kept.push(KeptFile {
                    path: path.strip_prefix(data_dir).unwrap_or(&path).to_owned(),
                    bytes,
                });
                note_step();
            }
        }
    }
    Ok(kept)
}

fn own_file(data_dir: &Path, name: &str) -> PathBuf {
    data_dir.join("base").join(KEPT).join(name)
}

/// States that all files are there, and that their contents are on disk.
pub fn complete(data_dir: &Path, manifest: &Manifest) -> Result<(), FileError> {
    let path = own_file(data_dir, MANIFEST);
    fs::create_dir_all(howdah_os::files::parent(&path)).context("create", &path)?;
    files::write_atomic(&path, serde_json::json!(manifest).to_string().as_bytes(), 0o600)
}

pub fn is_kept(data_dir: &Path) -> bool {
    own_file(data_dir, MANIFEST).exists()
}

pub fn manifest(data_dir: &Path) -> Result<Option<Manifest>, FileError> {
    files::read_json(&own_file(data_dir, MANIFEST))
}

/// Lets the next promotion put the files back. Returns false if some are missing.
pub fn make_ready(data_dir: &Path, manifest: &Manifest) -> Result<bool, FileError> {
    let is_there = |file: &KeptFile| {
        file.kept_in(data_dir)
            .and_then(|path| path.metadata().ok())
            .is_some_and(|found| found.len() == file.bytes)
    };
    if !manifest.files.iter().all(is_there) {
        return Ok(false);
    }
    files::remove_if_there(&own_file(data_dir, BEGUN))?;
    let ready = own_file(data_dir, READY);
    File::create(&ready).context("create", &ready)?;
    Ok(true)
}

/// What [`PUT_BACK`] has done since [`make_ready`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutBack {
    All,
    Nothing,
    Part,
}

pub fn result(data_dir: &Path) -> PutBack {
    if own_file(data_dir, BEGUN).exists() {
        PutBack::Part
    } else if own_file(data_dir, READY).exists() {
        PutBack::Nothing
    } else {
        PutBack::All
    }
}

pub fn discard(data_dir: &Path, major: u32) -> Result<(), FileError> {
    for name in [READY, MANIFEST] {
        files::remove_if_there(&own_file(data_dir, name))?;
    }
    let mut kept = tablespace_dirs(data_dir, major)?.into_iter().map(|dir| dir.join(KEPT));
    kept.try_for_each(|dir| if dir.exists() { files::remove_tree(&dir) } else { Ok(()) })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_command_puts_back_all_forks_in_all_tablespaces() {
        let dir = tempfile::tempdir().unwrap();
        let data = &dir.path().join("data");
        let kept = ["base/5/100", "base/5/100.1", "base/5/100_fsm", "pg_tblspc/9/PG_15_1/5/300"];
        fs::create_dir_all(data.join("base/5")).unwrap();
        fs::create_dir_all(data.join("pg_tblspc")).unwrap();
        fs::create_dir_all(dir.path().join("other/PG_15_1/5")).unwrap();
        std::os::unix::fs::symlink(dir.path().join("other"), data.join("pg_tblspc/9")).unwrap();
        for name in kept.iter().chain(&["base/5/1000"]) {
            fs::write(data.join(name), name).unwrap();
        }
        for (name, contents) in
            [("base/5/100_init", &[][..]), ("pg_tblspc/9/PG_15_1/5/300_init", &[1, 1])]
        {
            fs::write(data.join(name), contents).unwrap();
        }

        let files = link(data, 15, false).unwrap();
        assert_eq!(files.len(), kept.len());
        let all = Manifest { system_identifier: 1, end: Position::default(), files };
        complete(data, &all).unwrap();
        kept.iter().for_each(|name| fs::remove_file(data.join(name)).unwrap());
        let put_back = || {
            assert!(
                Command::new("sh")
                    .args(["-c", PUT_BACK])
                    .current_dir(data)
                    .status()
                    .unwrap()
                    .success()
            )
        };
        put_back();
        assert!(!data.join(kept[0]).exists(), "the position was not compared");

        assert!(make_ready(data, &manifest(data).unwrap().unwrap()).unwrap());
        assert_eq!(result(data), PutBack::Nothing);
        put_back();
        assert_eq!(result(data), PutBack::All);
        discard(data, 15).unwrap();
        kept.iter()
            .for_each(|name| assert_eq!(fs::read_to_string(data.join(name)).unwrap(), *name));
        assert!(!make_ready(data, &all).unwrap());
    }

    #[test]
    fn what_cannot_be_read_does_not_count_as_absent() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        assert_eq!(manifest(data).unwrap(), None);
        fs::create_dir_all(own_file(data, MANIFEST)).unwrap();
        assert!(manifest(data).is_err());
        fs::create_dir(data.join("pg_tblspc")).unwrap();
        fs::write(data.join("pg_tblspc/9"), "no directory").unwrap();
        assert!(tablespace_dirs(data, 15).is_err());
    }

    #[test]
    fn a_path_from_another_member_stays_within_the_data() {
        for path in ["/base/5/1", "base/../../1", "base/1", "global/5/1", ""] {
            assert_eq!(
                KeptFile { path: path.into(), bytes: 0 }.kept_in(Path::new("/data")),
                None,
                "{path}"
            );
        }
    }
}
