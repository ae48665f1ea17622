//! Keeps a member's own WAL across a rewind, up to the fork point.
//!
//! After a rewind, recovery starts at the last checkpoint before the fork point. The source may have
//! removed WAL from there on, so that only this member still has it. pg_rewind makes pg_wal
//! identical to the source's, and therefore deletes these segments (observed with PostgreSQL 15).
//! Hard links beside the data directory preserve them without a copy. After the rewind, the segments
//! that pg_rewind has deleted are restored.
//!
//! The segment that contains the fork point, and all later ones, are never kept. If the new
//! timeline's segment were missing, recovery would read the kept one instead, and continue past the
//! fork point on the old timeline.
//!
//! After a crash, the links remain until this member streams or is rewound again. They do no harm,
//! because a data directory with an unfinished rewind is never started.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use howdah_core::{HistoryEntry, Lsn, Position, Timeline};

use crate::data::SideFile;
use crate::files::{self, FileError, IoContext as _};
use crate::wal::saved_wal::segment_of;

/// Hard links to the kept segments.
#[derive(Debug)]
pub struct KeptWal {
    wal: PathBuf,
    links: PathBuf,
    /// In bytes.
    segment_size: u64,
}

/// Links all segments before the one that contains `fork`. If hard links are not possible, for
/// example because pg_wal and the links are on different file systems, this fails and changes
/// nothing.
pub fn keep(data_dir: &Path, fork: Lsn, segment_size: u64) -> Result<KeptWal, FileError> {
    remove_links(data_dir)?;
    let kept = KeptWal { links: links(data_dir)?, wal: data_dir.join("pg_wal"), segment_size };
    fs::create_dir(&kept.links).context("create", &kept.links)?;
    kept.link(fork)?;
    Ok(kept)
}

/// Removes the links of an interrupted rewind.
pub fn remove_links(data_dir: &Path) -> Result<(), FileError> {
    files::remove_tree(&links(data_dir)?)
}

/// The WAL that recovery reads after a base backup or a rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Needed {
    pub from: Lsn,
    /// Where recovery becomes consistent, and PostgreSQL begins to accept connections. This position
    /// is on the newest timeline.
    pub to: Position,
    /// The timelines from which the newest one descends, oldest first.
    pub history: Vec<HistoryEntry>,
    /// In bytes.
    pub segment_size: u64,
}

impl Needed {
    /// The timeline whose file of this segment recovery needs. If a timeline begins inside a segment, its file contains
    /// the WAL before the fork point, too.
    pub fn timeline_of(&self, segment: u64) -> Timeline {
        let continues_past =
            |entry: &&HistoryEntry| segment < entry.end.0 / self.segment_size.max(1);
        self.history.iter().find(continues_past).map_or(self.to.timeline, |entry| entry.timeline)
    }
}

/// Start of the first needed segment that is not in pg_wal. A file of another timeline does not count: newer
/// versions of pg_rewind leave some of the abandoned timeline there.
pub fn first_missing(data_dir: &Path, needed: &Needed) -> Result<Option<Lsn>, FileError> {
    let wal = data_dir.join("pg_wal");
    let size = needed.segment_size.max(1);
    let mut present = BTreeSet::new();
    for entry in fs::read_dir(&wal).context("list", &wal)? {
        let name = entry.context("list", &wal)?.file_name();
        let segment = name.to_str().and_then(|name| segment_of(name, size));
        let fits = |(timeline, number): &(Timeline, u64)| *timeline == needed.timeline_of(*number);
        present.extend(segment.filter(fits).map(|(_, number)| number));
    }
    let missing =
        (needed.from.0 / size..=needed.to.lsn.0 / size).find(|number| !present.contains(number));
    Ok(missing.map(|number| Lsn(number * size)))
}

/// Directory of the links. It is beside the data directory or, if pg_wal is a symbolic link, beside
/// the link's target, which is more likely to be on the same file system as the WAL.
fn links(data_dir: &Path) -> Result<PathBuf, FileError> {
    let wal = data_dir.join("pg_wal");
    let wal = fs::canonicalize(&wal).context("resolve", &wal)?;
    let data_dir = fs::canonicalize(data_dir).context("resolve", data_dir)?;
    let neighbor = if wal.starts_with(&data_dir) { data_dir } else { wal };
    Ok(SideFile::KeptWal.path(&neighbor))
}

impl Drop for KeptWal {
    fn drop(&mut self) {
        // If this fails, the links use disk space until this member streams.
        let _ = files::remove_tree(&self.links);
    }
}

impl KeptWal {
    fn link(&self, fork: Lsn) -> Result<(), FileError> {
        let segment_size = self.segment_size;
        for entry in fs::read_dir(&self.wal).context("list", &self.wal)? {
            let name = entry.context("list", &self.wal)?.file_name();
            let segment = name.to_str().and_then(|name| segment_of(name, segment_size));
            if segment.is_some_and(|(_, number)| number < fork.0 / segment_size) {
                let link = self.links.join(&name);
                fs::hard_link(self.wal.join(&name), &link).context("link", &link)?;
            }
        }
        Ok(())
    }

    /// Restores the segments that pg_rewind has deleted, syncs pg_wal, and returns how many segments
    /// were restored.
    pub fn put_back(self) -> Result<usize, FileError> {
        let mut count = 0;
        for entry in fs::read_dir(&self.links).context("list", &self.links)? {
            let link = entry.context("list", &self.links)?.path();
            let Some(name) = link.file_name() else { continue };
            let segment = self.wal.join(name);
            // pg_rewind empties a file before it copies it, and deletes it if the source has removed it meanwhile. PostgreSQL
            // would recycle such a file, and then end its WAL receiver again and again, because it cannot read a whole page.
            let is_whole = link.metadata().context("read", &link)?.len() == self.segment_size;
            if is_whole && !files::exists(&segment)? {
                fs::hard_link(&link, &segment).context("link", &segment)?;
                count += 1;
            }
        }
        files::sync_dir(&self.wal)?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 16 << 20;

    fn files(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn segments_before_the_fork_point_are_restored() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let wal = data.join("pg_wal");
        fs::create_dir_all(&wal).unwrap();
        let segment =
            |number: u64| format!("00000003000000{:02X}{:08X}", number / 256, number % 256);
        for number in [0x25, 0x26, 0x27, 0x28, 0x29, 0x101] {
            fs::write(wal.join(segment(number)), number.to_string()).unwrap();
            fs::File::options()
                .write(true)
                .open(wal.join(segment(number)))
                .unwrap()
                .set_len(SIZE)
                .unwrap();
        }
        fs::write(wal.join("00000003.history"), "").unwrap();
        let kept = keep(&data, Lsn(0x28 * SIZE + 77), SIZE).unwrap();
        // As pg_rewind would, remove one segment before the fork point, and all from the fork point on.
        // Another one has disappeared on the source while it was copied.
        fs::write(wal.join(segment(0x25)), "").unwrap();
        for number in [0x25, 0x26, 0x28, 0x29, 0x101] {
            fs::remove_file(wal.join(segment(number))).unwrap();
        }
        assert_eq!(kept.put_back().unwrap(), 1);
        assert_eq!(files(&wal), ["00000003.history", &segment(0x26), &segment(0x27)]);
        assert!(fs::read(wal.join(segment(0x26))).unwrap().starts_with(b"38"));
        let missing = |from: u64, to: u64, fork: u64, timeline| {
            let to = Position { timeline: Timeline(timeline), lsn: Lsn(to * SIZE) };
            let (from, fork) = (Lsn(from * SIZE + 5), Lsn(fork * SIZE));
            let history = vec![HistoryEntry { timeline: Timeline(3), end: fork }];
            first_missing(&data, &Needed { from, to, history, segment_size: SIZE }).unwrap()
        };
        assert_eq!(missing(0x26, 0x27, 0, 3), None);
        assert_eq!(missing(0x26, 0x29, 0, 3), Some(Lsn(0x28 * SIZE)));
        assert_eq!(missing(0x26, 0x27, 0x28, 4), None);
        assert_eq!(missing(0x26, 0x27, 0x27, 4), Some(Lsn(0x27 * SIZE)));
        assert_eq!(files(dir.path()), ["data"]);
        // Links of an interrupted rewind do not interfere.
        fs::create_dir_all(dir.path().join("data.kept-wal/left")).unwrap();
        assert_eq!(keep(&data, Lsn(0), SIZE).unwrap().put_back().unwrap(), 0);
        assert_eq!(files(dir.path()), ["data"]);
    }

    #[test]
    fn a_segment_of_an_abandoned_timeline_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("pg_wal");
        fs::create_dir(&wal).unwrap();
        let add = |timeline: u32, number: u64| {
            fs::write(wal.join(format!("{timeline:08X}{number:016X}")), "").unwrap()
        };
        // Timeline 6 descends from 2 and 3. Timeline 5 has left 2 in segment 0x10.
        let ends = |timeline, lsn| HistoryEntry { timeline: Timeline(timeline), end: Lsn(lsn) };
        let needed = Needed {
            from: Lsn(0xF * SIZE + 5),
            to: Position { timeline: Timeline(6), lsn: Lsn(0x12 * SIZE + 9) },
            history: vec![ends(2, 0x11 * SIZE + 7), ends(3, 0x12 * SIZE + 7)],
            segment_size: SIZE,
        };
        let missing = || first_missing(dir.path(), &needed).unwrap().map(|lsn| lsn.0 / SIZE);
        for (timeline, number) in [(2, 0xF), (5, 0x10), (2, 0x11), (6, 0x12)] {
            add(timeline, number);
        }
        assert_eq!(missing(), Some(0x10));
        add(2, 0x10);
        assert_eq!(missing(), Some(0x11));
        add(3, 0x11);
        assert_eq!(missing(), None);
    }
}
