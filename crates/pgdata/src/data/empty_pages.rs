//! Finds the empty pages of tables and indexes. PostgreSQL accepts such a page anywhere, so only another copy of the data shows whether
//! it should have contents.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use howdah_core::Lsn;

use super::layout::{entries, version_dirs};
use crate::files::{FileError, IoContext as _};

pub const PAGE_BYTES: u32 = super::page::PAGE_BYTES as u32;
/// The beginning of a page: the position of its last change, its checksum, flags, and the limits of its free space.
pub type Header = [u8; 16];
/// The pages of a GiST index have this position while it is built.
const NOT_LOGGED_YET: Lsn = Lsn(1);

/// The files of the permanent tables and indexes, relative to the data directory.
pub fn relation_files(data_dir: &Path, major: u32) -> Result<Vec<PathBuf>, FileError> {
    let mut dirs = entries(&data_dir.join("base"))?;
    dirs.push(data_dir.join("global"));
    for tablespace in entries(&data_dir.join("pg_tblspc"))? {
        for dir in version_dirs(&tablespace, major)? {
            dirs.extend(entries(&dir)?);
        }
    }
    let mut found = Vec::new();
    for dir in dirs.iter().filter(|dir| dir.is_dir() && !dir.ends_with("pgsql_tmp")) {
        let files = entries(dir)?;
        let is_permanent = |file: &&PathBuf| {
            let number = file.file_stem().unwrap_or_default().to_string_lossy();
            // An unlogged table has this second file.
            number.parse::<u32>().is_ok()
                && files.binary_search(&dir.join(format!("{number}_init"))).is_err()
        };
        let permanent = files.iter().filter(is_permanent);
        found.extend(
            permanent.filter_map(|file| file.strip_prefix(data_dir).ok()).map(Path::to_owned),
        );
    }
    Ok(found)
}

/// Those of these pages of a file that are empty.
pub fn empty_among(
    file: &Path,
    pages: impl IntoIterator<Item = u32>,
) -> Result<Vec<u32>, FileError> {
    pages_where(file, pages, |header| *header == Header::default())
}

/// Those of these pages, in ascending order, whose headers meet the condition. A file that does not exist has none.
pub fn pages_where(
    path: &Path,
    pages: impl IntoIterator<Item = u32>,
    condition: impl Fn(&Header) -> bool,
) -> Result<Vec<u32>, FileError> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        file => file.context("open", path)?,
    };
    let mut found = Vec::new();
    // Pages are read whole, so that the kernel reads ahead.
    let mut bytes = [0; PAGE_BYTES as usize];
    for page in pages {
        match file.read_exact_at(&mut bytes, u64::from(page) * u64::from(PAGE_BYTES)) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
            read => read.context("read", path)?,
        }
        found.extend(bytes.first_chunk().is_some_and(&condition).then_some(page));
    }
    Ok(found)
}

/// Whether the page with this header has contents, and was last changed before this position. Each copy of the data that has
/// written its changes up to there must have the same page.
pub fn was_written_before(header: &[u8], position: Lsn) -> bool {
    let changed = super::page::lsn(header);
    NOT_LOGGED_YET < changed && changed <= position
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_pages_of_permanent_relations_are_examined() {
        let dir = tempfile::tempdir().unwrap();
        let tablespace = "pg_tblspc/7/PG_15_1/5/30";
        for name in [
            "base/5/10",
            "base/5/10.1",
            "base/5/10_vm",
            "base/5/20",
            "base/5/20_init",
            "base/5/t3_9",
            tablespace,
        ] {
            let file = dir.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, [1, 0, 1].map(|byte| vec![byte; 8192]).concat()).unwrap();
        }
        let files = relation_files(dir.path(), 15).unwrap();
        assert_eq!(files, ["base/5/10", "base/5/10.1", tablespace].map(PathBuf::from));
        assert_eq!(empty_among(&dir.path().join("base/5/10"), 0..).unwrap(), [1]);
        assert_eq!(empty_among(&dir.path().join("base/5/11"), 0..).unwrap(), [0; 0]);
    }

    #[test]
    fn a_page_counts_only_if_a_logged_change_precedes_the_position() {
        for (low, counts) in [(0_u32, false), (1, false), (500, true), (501, false)] {
            let header = [[0; 4], low.to_ne_bytes()].concat();
            assert_eq!(was_written_before(&header, Lsn(500)), counts, "{low}");
        }
        assert!(!was_written_before(&[], Lsn(500)));
    }
}
