//! Creates the skeleton from the data of a primary that was shut down cleanly.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use howdah_core::Lsn;

use super::{create_dir, file_name, is_data, split_relation, walk};
use crate::data::control::ControlData;
use crate::files::IoContext;
use crate::server::local::RequestError;
use crate::wal::saved_wal::segment_of;

/// For each empty file, by its inode: the path of the relation for which it stands.
pub(super) type Placeholders = BTreeMap<u64, PathBuf>;

pub(super) struct Skeleton<'a> {
    pub data_dir: &'a Path,
    pub major: u32,
    pub control: &'a ControlData,
    /// The end of the shutdown checkpoint.
    pub end: Lsn,
    /// The relations that become empty files. Any other file is copied, so a relation that was created after this list
    /// does no harm.
    pub linked: &'a BTreeSet<PathBuf>,
}

impl Skeleton<'_> {
    /// Writes the skeleton to `to`, and its tablespaces beside it.
    pub fn create(&self, to: &Path) -> Result<Placeholders, RequestError> {
        create_dir(to)?;
        let mut placeholders = Placeholders::new();
        walk(self.data_dir, Path::new(""), &mut |path, is_dir| {
            let (from, target) = (self.data_dir.join(path), to.join(path));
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
            } else if number.is_empty() || !self.linked.contains(&path.with_file_name(number)) {
                // A temporary relation can be large, and is of no use.
                if !is_temporary(path) {
                    fs::copy(&from, &target).context("copy", &from)?;
                }
            } else if fork.is_empty() {
                let inode = fs::File::create(&target)
                    .and_then(|it| it.metadata())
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
        let (name, size) = (file_name(from), self.control.wal_segment_size);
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
