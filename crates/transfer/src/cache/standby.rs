//! Reads pages into the kernel's cache, from which PostgreSQL gets them without a request to the disk.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use howdah_pgdata::data::kept_pages::{PIECE_PAGES, PageSet, first_pages, runs};
use howdah_pgdata::data::page::PAGE_BYTES;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::{CachedFile, Pages, count, resident};
use crate::listing::Relation;
use crate::{TransferError, blocking, message};

/// A commit that needs the disk waits for at most this many requests, with [`PIECE_PAGES`] in all.
const REQUESTS: usize = 16;
/// One step reads and pauses for about this long.
const STEP: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// The disk reads for a quarter of the time.
    Background,
    /// A switchover waits. The disk reads for two thirds of the time.
    Urgent,
}

/// In bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Of the leader's pages, including those that are already cached. With more, they would evict each other.
    pub cached: u64,
    /// Of those that are read.
    pub read: u64,
}

/// The pages that are still to be read.
pub struct Warming {
    data_dir: PathBuf,
    /// The messages of the leader. They are smaller than the sets that they contain.
    files: VecDeque<Vec<u8>>,
    /// The open file, and its missing pages in reverse order.
    current: Option<(File, Vec<Range<u64>>)>,
    pub total_bytes: u64,
    pub read_bytes: u64,
}

fn decode(message: &[u8]) -> Result<(PathBuf, Pages), TransferError> {
    let (head, body): (CachedFile, _) = message::decode(message.to_vec())?;
    let name = PathBuf::from(head.name);
    Relation::of(&name).ok_or_else(|| message::invalid("a file is no relation"))?;
    Ok((name, body.as_chunks().0.iter().map(|bytes| PageSet::from_le_bytes(*bytes)).collect()))
}

/// Those of the `wanted` pages that the file has, but the cache lacks. The replay may not have created the file yet.
fn missing(path: &Path, mut wanted: Pages) -> Option<(File, Pages)> {
    let file = File::open(path).ok()?;
    let (cached, all) = resident::cached_pages(&file).ok()?;
    wanted.truncate(cached.len());
    for ((set, cached), first) in
        wanted.iter_mut().zip(cached).zip((0..all).step_by(PIECE_PAGES as usize))
    {
        *set &= !cached & first_pages(all - first);
    }
    Some((file, wanted))
}

impl Warming {
    /// `messages` are those of [`super::survey`].
    pub async fn plan(
        data_dir: PathBuf,
        messages: Vec<Vec<u8>>,
        limits: Limits,
    ) -> Result<Self, TransferError> {
        blocking(move || {
            let mut plan = Self {
                data_dir,
                files: VecDeque::new(),
                current: None,
                total_bytes: 0,
                read_bytes: 0,
            };
            // A file can have two messages, whose pages overlap.
            let mut counted: BTreeMap<PathBuf, &[u8]> = BTreeMap::new();
            let mut cached_bytes = 0;
            for message in &messages {
                let (name, mut pages) = decode(message)?;
                let path = plan.data_dir.join(&name);
                if let Some(earlier) = counted.insert(name, message) {
                    pages
                        .iter_mut()
                        .zip(decode(earlier)?.1)
                        .for_each(|(set, known)| *set &= !known);
                }
                cached_bytes += count(&pages) * PAGE_BYTES as u64;
                let to_read = missing(&path, pages).map_or(0, |(_, pages)| count(&pages));
                plan.total_bytes += to_read * PAGE_BYTES as u64;
                if to_read > 0 {
                    plan.files.push_back(message.clone());
                }
                // The last file is read only in part.
                if cached_bytes >= limits.cached {
                    plan.total_bytes =
                        plan.total_bytes.saturating_sub(cached_bytes - limits.cached);
                    break;
                }
            }
            plan.total_bytes = plan.total_bytes.min(limits.read);
            Ok(plan)
        })
        .await
    }

    pub fn is_done(&self) -> bool {
        self.read_bytes >= self.total_bytes || self.files.is_empty() && self.current.is_none()
    }

    /// Reads for a short time.
    pub async fn step(mut self, pace: Pace) -> Result<Self, TransferError> {
        blocking(move || {
            let began = Instant::now();
            while !self.is_done() && began.elapsed() < STEP {
                let took = self.read_some()?;
                // The pause follows the speed of the disk, and its other work.
                std::thread::sleep(if pace == Pace::Urgent { took / 2 } else { took * 3 });
            }
            Ok(self)
        })
        .await
    }

    /// Returns how long it has waited for the disk.
    fn read_some(&mut self) -> Result<Duration, TransferError> {
        let Some((file, ranges)) = &mut self.current else {
            let (name, wanted) = decode(&self.files.pop_front().unwrap_or_default())?;
            self.current = missing(&self.data_dir.join(name), wanted)
                .map(|(file, pages)| (file, byte_ranges(&pages)));
            return Ok(Duration::ZERO);
        };
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < REQUESTS
            && bytes < PIECE_PAGES * PAGE_BYTES as u64
            && let Some(range) = ranges.pop()
        {
            bytes += range.end - range.start;
            batch.push(range);
        }
        let began = Instant::now();
        // A file that cannot be read is a matter for the server.
        if read(file, &batch).is_err() || ranges.is_empty() {
            self.current = None;
        }
        self.read_bytes += bytes;
        Ok(began.elapsed())
    }
}

fn byte_ranges(pages: &[PageSet]) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    for (piece, set) in (0..).zip(pages) {
        let offset = |page: usize| (piece * PIECE_PAGES + page as u64) * PAGE_BYTES as u64;
        ranges.extend(runs(*set).map(|run| offset(run.start)..offset(run.end)));
    }
    ranges.reverse();
    ranges
}

/// The disk gets all requests at once, and reads nothing else ahead.
fn read(file: &File, ranges: &[Range<u64>]) -> io::Result<()> {
    posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM)?;
    for range in ranges {
        let (start, length) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
        posix_fadvise(file, start, length, PosixFadviseAdvice::POSIX_FADV_WILLNEED)?;
    }
    for range in ranges {
        file.read_at(&mut vec![0; (range.end - range.start) as usize], range.start)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::leader::encode;

    const PAGE: u64 = PAGE_BYTES as u64;

    /// The file has 200 pages, of which only the first is cached. Each list has the leader's pages in it.
    async fn plan(dir: &Path, lists: &[&[PageSet]], cached: u64, read: u64) -> Warming {
        std::fs::create_dir_all(dir.join("base/5")).unwrap();
        let file = File::create(dir.join("base/5/1")).unwrap();
        file.write_all_at(&[1; PAGE_BYTES], 0).unwrap();
        file.set_len(200 * PAGE).unwrap();
        let of_missing_file = encode(Path::new("base/5/2"), &[1]).unwrap();
        let messages = lists.iter().map(|pages| encode(Path::new("base/5/1"), pages).unwrap());
        let limits = Limits { cached: cached * PAGE, read: read * PAGE };
        Warming::plan(dir.to_owned(), messages.chain([of_missing_file]).collect(), limits)
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn only_missing_pages_are_read_within_the_limits() {
        let dir = tempfile::tempdir().unwrap();
        // The pages 0, 130, 131 and 255; and then 131 and 132.
        let lists: [&[PageSet]; 2] = [&[1, 0b1100 | 1 << 127], &[0, 0b1_1000]];
        assert_eq!(plan(dir.path(), &lists, 100, 1).await.total_bytes, PAGE);
        assert_eq!(plan(dir.path(), &lists, 4, 100).await.total_bytes, 2 * PAGE);
        let mut warming = plan(dir.path(), &lists, 100, 100).await;
        assert_eq!(warming.total_bytes, 3 * PAGE);
        while !warming.is_done() {
            warming = warming.step(Pace::Urgent).await.unwrap();
        }
        assert!(warming.read_bytes >= 3 * PAGE);
    }

    #[tokio::test]
    async fn a_path_outside_the_relations_is_refused() {
        let message = encode(Path::new("../secret"), &[1]).unwrap();
        let limits = Limits { cached: 1, read: 1 };
        assert!(Warming::plan(PathBuf::new(), vec![message], limits).await.is_err());
    }
}
