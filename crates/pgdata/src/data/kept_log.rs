//! Keeps PostgreSQL's log during a rewind. pg_rewind replaces it with the source's, but it shows why this server failed.

use std::cmp::Reverse;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::data::SideFile;
use crate::data::layout::entries;
use crate::files::{self, FileError, IoContext as _};

/// The copy delays the rewind, and needs space beside the data.
pub const KEPT_BYTES: u64 = 64 << 20;

/// Copies the newest `limit` bytes of the log to [`SideFile::KeptLog`], replaces an earlier copy, and returns the path.
pub fn keep(data_dir: &Path, mut limit: u64) -> Result<PathBuf, FileError> {
    let kept = SideFile::KeptLog.path(data_dir);
    files::remove_tree(&kept)?;
    DirBuilder::new().mode(0o700).create(&kept).context("create", &kept)?;
    let mut logs = entries(&data_dir.join("log"))?;
    logs.retain(|path| path.is_file());
    logs.sort_by_cached_key(|path| {
        Reverse(fs::metadata(path).and_then(|metadata| metadata.modified()).ok())
    });
    for path in logs {
        let Some(name) = path.file_name().filter(|_| limit > 0) else { break };
        limit -= copy_end(&path, &kept.join(name), limit).context("copy", &path)?;
    }
    Ok(kept)
}

fn copy_end(from: &Path, to: &Path, limit: u64) -> io::Result<u64> {
    let mut source = File::open(from)?;
    source.seek(SeekFrom::Start(source.metadata()?.len().saturating_sub(limit)))?;
    io::copy(&mut source.take(limit), &mut File::create(to)?)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn the_newest_lines_are_kept() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        fs::create_dir_all(data.join("log")).unwrap();
        for (seconds, name) in [(1, "c"), (2, "a"), (3, "b")] {
            let path = data.join("log").join(name);
            fs::write(&path, "12345").unwrap();
            let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            File::open(path).unwrap().set_modified(modified).unwrap();
        }
        keep(&data, 100).unwrap();
        let kept = keep(&data, 7).unwrap();
        let read = |name| fs::read_to_string(kept.join(name)).unwrap_or_default();
        assert_eq!(["b", "a", "c"].map(read), ["12345", "45", ""]);
    }
}
