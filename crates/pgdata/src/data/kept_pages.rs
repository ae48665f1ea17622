//! Completes a copy with the pages that it has left out, because the present data has them.
//!
//! The files of such a copy have holes, and a list in the copy names the pages that belong there. Its first line identifies the
//! control file of the present data. Each further line has a path, the number of a page in that file, and one bit for each of
//! the 128 pages from there on. The lines of a file follow each other.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use howdah_os::reserve::{Share, with_room};

use super::datadir::Marker;
use super::layout;
use super::page::PAGE_BYTES;
use crate::files::{self, FileError, IoContext as _};

/// Exists in a copy that a later one can continue, and says where its pages come from.
pub const ORIGIN_FILE: &str = "pgsql_tmp_origin";
const LIST: &str = "pgsql_tmp_kept_pages";
/// The name of the list when the present files have all new pages, and only need to be moved.
const PATCHED: &str = "pgsql_tmp_kept_pages.patched";

/// One bit for each page of a piece of a file.
pub type PageSet = u128;
pub const PIECE_PAGES: u64 = PageSet::BITS as u64;

/// The ranges of consecutive pages in a set.
pub fn runs(mut pages: PageSet) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let start = (pages != 0).then(|| pages.trailing_zeros())?;
        let end = start + (pages >> start).trailing_ones();
        pages = pages.unbounded_shr(end).unbounded_shl(end);
        Some(start as usize..end as usize)
    })
}

/// The first `count` pages of a piece.
pub fn first_pages(count: u64) -> PageSet {
    !PageSet::MAX.unbounded_shl(count.min(PIECE_PAGES) as u32)
}

/// It changes when a server uses the data, and when other data takes its place.
fn fingerprint(data_dir: &Path) -> Result<String, FileError> {
    let control = files::read_if_there(&data_dir.join("global/pg_control"))?;
    // The file ends with its own CRC-32C, so that sum is the same for all of them.
    Ok(control.map(|bytes| format!("{:08x}", crc32fast::hash(&bytes))).unwrap_or_default())
}

/// Writes the list. A copy that keeps no page has none.
pub struct ListWriter {
    path: PathBuf,
    fingerprint: String,
    file: Option<BufWriter<File>>,
}

impl ListWriter {
    /// Removes the list of an earlier attempt.
    pub fn new(data_dir: &Path, new: &Path) -> Result<Self, FileError> {
        files::remove_if_there(&new.join(LIST))?;
        files::remove_if_there(&new.join(PATCHED))?;
        Ok(Self { path: new.join(LIST), fingerprint: fingerprint(data_dir)?, file: None })
    }

    /// `relation` is relative to the data directory.
    pub fn add(&mut self, relation: &Path, first: u64, pages: PageSet) -> Result<(), FileError> {
        let mut write = || {
            let file = match &mut self.file {
                Some(file) => file,
                none => {
                    let file = none.insert(BufWriter::new(File::create(&self.path)?));
                    writeln!(file, "{}", self.fingerprint)?;
                    file
                }
            };
            writeln!(file, "{} {first} {pages:x}", relation.display())
        };
        write().context("write", &self.path)
    }

    /// The list is not synced.
    pub fn end(&mut self) -> Result<(), FileError> {
        self.file.take().map_or(Ok(()), |mut file| file.flush()).context("write", &self.path)
    }
}

fn list_in(new: &Path) -> Result<Option<PathBuf>, FileError> {
    for path in [LIST, PATCHED].map(|name| new.join(name)) {
        if files::exists(&path)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Whether this file of a copy is its list, which is removed before the copy is put in use.
pub(super) fn is_list(path: &Path) -> bool {
    path.ends_with(LIST) || path.ends_with(PATCHED)
}

/// Whether the copy in `new` still needs pages of the present data.
pub fn are_needed(new: &Path) -> Result<bool, FileError> {
    Ok(list_in(new)?.is_some())
}

/// Whether the copy needs pages of data that has since been used, replaced or removed.
pub fn are_lost(data_dir: &Path, new: &Path) -> Result<bool, FileError> {
    let Some(list) = list_in(new)? else { return Ok(false) };
    let first = BufReader::new(File::open(&list).context("open", &list)?).lines().next();
    Ok(first.transpose().context("read", &list)? != Some(fingerprint(data_dir)?))
}

/// The kept pages of one file, by the number of the first page of each piece.
type Kept = BTreeMap<u64, PageSet>;

fn parse_line(line: &str) -> Option<(&Path, u64, PageSet)> {
    let (path, numbers) = line.split_once(' ')?;
    let (first, pages) = numbers.split_once(' ')?;
    Some((Path::new(path), first.parse().ok()?, PageSet::from_str_radix(pages, 16).ok()?))
}

/// Calls `work` with the present and the new path of each file in the list.
fn for_each_file(
    list: &Path,
    (data_dir, new): (&Path, &Path),
    work: impl Fn(&Path, &Path, &Kept) -> io::Result<()>,
) -> Result<(), FileError> {
    let complete = |relation: &Path, kept: Kept| {
        let present = data_dir.join(relation);
        work(&present, &new.join(relation), &kept).context("use the pages of", &present)
    };
    let mut current: Option<(PathBuf, Kept)> = None;
    for line in BufReader::new(File::open(list).context("open", list)?).lines().skip(1) {
        let line = line.context("read", list)?;
        let parsed = parse_line(&line).ok_or(io::Error::from(io::ErrorKind::InvalidData));
        let (relation, first, pages) = parsed.context("parse", list)?;
        if let Some((before, kept)) = current.take_if(|(before, _)| before != relation) {
            complete(&before, kept)?;
        }
        current.get_or_insert_with(|| (relation.to_owned(), Kept::new())).1.insert(first, pages);
    }
    current.map_or(Ok(()), |(last, kept)| complete(&last, kept))
}

fn copy_pages(from: &File, to: &File, first: u64, pages: PageSet) -> io::Result<()> {
    for run in runs(pages) {
        let offset = (first + run.start as u64) * PAGE_BYTES as u64;
        let mut bytes = vec![0; run.len() * PAGE_BYTES];
        from.read_exact_at(&mut bytes, offset)?;
        to.write_all_at(&bytes, offset)?;
    }
    Ok(())
}

/// Fills the holes of the copy, and leaves the present data as it is.
pub fn copy_into_new(data_dir: &Path, new: &Path) -> Result<(), FileError> {
    let list = new.join(LIST);
    if !files::exists(&list)? {
        return Ok(());
    }
    for_each_file(&list, (data_dir, new), |present, new, kept| {
        let (from, to) = (File::open(present)?, OpenOptions::new().write(true).open(new)?);
        kept.iter().try_for_each(|(first, pages)| copy_pages(&from, &to, *first, *pages))
    })?;
    layout::sync_data(new)?;
    files::remove_durably(&list).map(drop)
}

/// Writes the new pages into the present files, and moves those into the copy. This destroys the present data. After a crash,
/// it can be repeated.
pub fn move_into_new(data_dir: &Path, new: &Path) -> Result<(), FileError> {
    let (list, patched) = (new.join(LIST), new.join(PATCHED));
    if files::exists(&list)? {
        Marker::Rewinding.set(data_dir)?;
        for_each_file(&list, (data_dir, new), patch)?;
        crate::failpoint::point("Swap", "patched");
        // A rename must not become durable before the pages that the replaced file had.
        layout::sync_data(data_dir)?;
        fs::rename(&list, &patched).context("rename", &list)?;
    }
    if !files::exists(&patched)? {
        return Ok(());
    }
    files::sync_dir(new)?;
    for_each_file(&patched, (data_dir, new), |present, new, _| match fs::rename(present, new) {
        Err(why) if why.kind() == io::ErrorKind::NotFound && new.exists() => Ok(()),
        moved => moved,
    })?;
    crate::failpoint::point("Swap", "moved");
    layout::sync_data(new)?;
    files::remove_durably(&patched).map(drop)
}

fn patch(present: &Path, new: &Path, kept: &Kept) -> io::Result<()> {
    let (from, to) = (File::open(new)?, OpenOptions::new().write(true).open(present)?);
    let wanted = from.metadata()?;
    let count = wanted.len() / PAGE_BYTES as u64;
    for first in (0..count).step_by(PIECE_PAGES as usize) {
        let others = first_pages(count - first) & !kept.get(&first).unwrap_or(&0);
        with_room(present, Share::Half, || copy_pages(&from, &to, first, others))?;
    }
    let found = to.metadata()?;
    if found.len() != wanted.len() {
        to.set_len(wanted.len())?;
    }
    if found.permissions() != wanted.permissions() {
        to.set_permissions(wanted.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELATION: &str = "base/5/16384";

    fn pages(values: &[u8]) -> Vec<u8> {
        values.iter().flat_map(|value| [*value; PAGE_BYTES]).collect()
    }

    /// The copy has the pages 1 and 3, and keeps 0 and 2.
    fn prepared(root: &Path) -> (PathBuf, PathBuf) {
        let [data, new] = ["data", "data.new"].map(|name| root.join(name));
        for (dir, values) in [(&data, &[1, 2, 3, 4, 5][..]), (&new, &[0, 7, 9, 0][..])] {
            fs::create_dir_all(dir.join("base/5")).unwrap();
            fs::create_dir(dir.join("global")).unwrap();
            fs::write(dir.join("global/pg_control"), values).unwrap();
            fs::write(dir.join(RELATION), pages(values)).unwrap();
        }
        let mut list = ListWriter::new(&data, &new).unwrap();
        list.add(Path::new(RELATION), 0, 0b101).unwrap();
        list.end().unwrap();
        (data, new)
    }

    #[test]
    fn runs_cover_exactly_the_set() {
        assert_eq!(Vec::from_iter(runs(0b1101 | 1 << 127)), [0..1, 2..4, 127..128]);
        assert_eq!(runs(first_pages(500)).map(|run| run.len()).sum::<usize>(), 128);
        assert_eq!(runs(first_pages(0)).count(), 0);
    }

    #[test]
    fn data_that_must_stay_is_only_read() {
        let root = tempfile::tempdir().unwrap();
        let (data, new) = prepared(root.path());
        copy_into_new(&data, &new).unwrap();
        assert!(fs::read(new.join(RELATION)).unwrap() == pages(&[1, 7, 3, 0]));
        assert!(fs::read(data.join(RELATION)).unwrap() == pages(&[1, 2, 3, 4, 5]));
        assert!(!are_needed(&new).unwrap() && !Marker::Rewinding.is_set(&data).unwrap());
    }

    #[test]
    fn a_move_can_be_repeated_after_each_step() {
        for steps in 0..=3 {
            let root = tempfile::tempdir().unwrap();
            let (data, new) = prepared(root.path());
            if steps >= 1 {
                for_each_file(&new.join(LIST), (&data, &new), patch).unwrap();
            }
            if steps >= 2 {
                fs::rename(new.join(LIST), new.join(PATCHED)).unwrap();
            }
            if steps >= 3 {
                fs::rename(data.join(RELATION), new.join(RELATION)).unwrap();
            }
            assert!(!are_lost(&data, &new).unwrap());
            move_into_new(&data, &new).unwrap();
            assert!(fs::read(new.join(RELATION)).unwrap() == pages(&[1, 7, 3, 0]), "{steps}");
            assert!(!are_needed(&new).unwrap());
        }
    }

    #[test]
    fn the_pages_of_data_that_was_used_meanwhile_are_lost() {
        let root = tempfile::tempdir().unwrap();
        let (data, new) = prepared(root.path());
        fs::write(data.join("global/pg_control"), "started").unwrap();
        assert!(are_lost(&data, &new).unwrap());
    }
}
