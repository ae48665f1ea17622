//! Creates the skeleton from the data of a primary that was shut down cleanly.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use howdah_core::Lsn;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files::IoContext;
use howdah_pgdata::wal::saved_wal::segment_of;

use super::{create_dir, file_name, is_data, split_relation, walk};
use crate::error::RequestError;

/// For each empty file, by its inode: the path of the relation for which it stands.
pub(super) type Placeholders = BTreeMap<u64, PathBuf>;

/// A sequence has one page, and no page is larger than this.
const MAX_SEQUENCE_BYTES: u64 = 32 << 10;

/// The first files of the relations, relative to the data directory. They are listed while clients write.
#[derive(Default)]
pub(crate) struct Relations {
    /// `pg_upgrade` links these without reading them.
    pub linked: BTreeSet<PathBuf>,
    pub catalogs: BTreeSet<PathBuf>,
}

impl Relations {
    /// Returns a test for whether `pg_upgrade` does not read a relation. Among the files that are not listed, this holds for
    /// a new table, and for a file that a crash has left, but not for a sequence or for a catalog that was rewritten.
    pub fn unread_in<'a>(&'a self, data_dir: &'a Path) -> impl Fn(&Path) -> bool {
        // After a rewrite, the shutdown checkpoint has removed the catalog's former file.
        let mut has_same_catalogs = BTreeMap::new();
        for path in &self.catalogs {
            *has_same_catalogs.entry(database_of(path)).or_insert(true) &=
                data_dir.join(path).exists();
        }
        move |path| {
            self.linked.contains(path)
                || has_same_catalogs.get(database_of(path)) == Some(&true)
                    && !self.catalogs.contains(path)
                    && fs::metadata(data_dir.join(path))
                        .is_ok_and(|meta| meta.len() > MAX_SEQUENCE_BYTES)
        }
    }
}

/// A database's directory has the same name in each tablespace.
fn database_of(relation: &Path) -> &str {
    relation.parent().map_or("", file_name)
}

pub(crate) struct Skeleton<'a> {
    pub data_dir: &'a Path,
    pub major: u32,
    pub control: &'a ControlData,
    /// The end of the shutdown checkpoint.
    pub end: Lsn,
    pub relations: &'a Relations,
}

impl Skeleton<'_> {
    /// Writes the skeleton to `to`, and its tablespaces beside it.
    pub fn create(&self, to: &Path) -> Result<Placeholders, RequestError> {
        create_dir(to)?;
        let mut placeholders = Placeholders::new();
        let is_unread = self.relations.unread_in(self.data_dir);
        walk(self.data_dir, Path::new(""), &mut |path, is_dir| {
            let from = self.data_dir.join(path);
            let target = to.join(path);
            let (number, fork) = split_relation(file_name(path));
            if !is_data(path, self.major) {
                return Ok(false);
            } else if path.parent() == Some(Path::new("pg_tblspc")) {
                let location = to.with_file_name("tablespaces").join(file_name(path));
                create_dir(&location)?;
                symlink(&location, &target).context("create the link", &target)?;
            } else if is_dir {
                create_dir(&target)?;
                return Ok(path.parent() != Some(Path::new("pg_wal")));
            } else if path.starts_with("pg_wal") {
                self.add_wal(&from, &target)?;
            } else if number.is_empty() || !is_unread(&path.with_file_name(number)) {
                // A temporary relation can be large, and is of no use.
                if !is_temporary(path) {
                    fs::copy(&from, &target).context("copy", &from)?;
                }
            } else if fork.is_empty() {
                let inode = fs::File::create(&target)
                    .and_then(|file| file.metadata())
                    .context("create", &target)?
                    .ino();
                placeholders.insert(inode, path.to_owned());
            }
            Ok(true)
        })?;
        Ok(placeholders)
    }

    /// The server writes to the segments of the checkpoint. It only reads earlier ones, to check the logical slots, and
    /// would overwrite later ones.
    fn add_wal(&self, from: &Path, to: &Path) -> Result<(), RequestError> {
        let name = file_name(from);
        let size = self.control.wal_segment_size;
        match segment_of(name, size).map(|(_, number)| number) {
            Some(number) if number < self.control.redo.0 / size => {
                symlink(from, to).context("create the link", to)?
            }
            Some(number) if number > self.end.0 / size => {}
            None if !name.ends_with(".history") => {}
            _ => _ = fs::copy(from, to).context("copy", from)?,
        }
        Ok(())
    }
}

/// The name of such a file is `tBACKEND_NUMBER`.
fn is_temporary(path: &Path) -> bool {
    let is_in_database = path.starts_with("base") || path.starts_with("pg_tblspc");
    is_in_database
        && file_name(path).strip_prefix('t').is_some_and(|rest| !split_relation(rest).0.is_empty())
}
