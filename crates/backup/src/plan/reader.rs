//! Reads single segments of the archive for the plan of a restore.

use std::ops::{ControlFlow, RangeInclusive};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use howdah_core::cluster::backup::Target;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::{HistoryEntry, Lsn};
use howdah_os::volume::free_bytes;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::wal::walscan::{Meaning, Record};
use howdah_postgres::data_directory::stand_in;

use super::sample::Sample;
use crate::recovery::{Site, working_segments};
use crate::{BackupError, Contents, Engine, Result, file_name, wal, work_dir};

pub struct Reader<'a, E> {
    pub site: &'a Site<'a, E>,
    scratch: tempfile::TempDir,
    /// Data of the archive's cluster, or a stand-in for it.
    data_dir: PathBuf,
}

impl<'a, E: Engine> Reader<'a, E> {
    pub async fn new(site: &'a Site<'a, E>, contents: &Contents) -> Result<Self> {
        // A full volume must not prevent a restore to another one.
        let usual = work_dir(site.data_dir);
        let needed = working_segments(site.jobs) * contents.segment_size;
        let dir = if free_bytes([&*usual]) > needed { usual } else { std::env::temp_dir() };
        let scratch = tempfile::tempdir_in(&dir).context("create a directory in", &dir)?;
        let control = ControlData::read(site.install, site.data_dir).await;
        let mut data_dir = site.data_dir.to_owned();
        if !control.is_ok_and(|control| control.system_identifier == contents.system_identifier) {
            data_dir = scratch.path().join("data");
            stand_in::create(site.install, &data_dir, contents.system_identifier).await?;
        }
        Ok(Self { site, scratch, data_dir })
    }

    /// The name of a segment, and its place here.
    fn file(&self, path: &WalPath, number: u64) -> (String, PathBuf) {
        let name = file_name(path.segment(Lsn(number * path.segment_size)), path.segment_size);
        let file = self.scratch.path().join(&name);
        (name, file)
    }

    /// Returns the file, and how long this has taken.
    async fn fetch(&self, path: &WalPath, number: u64) -> Result<(PathBuf, Duration)> {
        let (name, file) = self.file(path, number);
        let began = Instant::now();
        let fetch = || wal::fetch(self.site.engine, &self.data_dir, &name, &file);
        if fetch().await.is_err() {
            fetch().await.map_err(|why| {
                BackupError(format!(
                    "cannot read the segment {name} ({why}); check the store, and run `howdah backup verify`"
                ))
            })?;
        }
        Ok((file, began.elapsed()))
    }

    async fn fold<T: Send + 'static>(
        &self,
        (path, number): (&WalPath, u64),
        result: T,
        add: impl Fn(&mut T, Record) + Send + 'static,
    ) -> Result<T> {
        let segment = path.segment(Lsn(number * path.segment_size));
        wal::fold((self.scratch.path(), path), (segment, self.site.install.major), result, add)
            .await
    }

    async fn examine(&self, path: &WalPath, number: u64, target: &Target) -> Result<Sample> {
        let target = target.clone();
        let start = Lsn(number * path.segment_size);
        let add = move |sample: &mut Sample, record| sample.add(&record, &target, start);
        self.fold((path, number), Sample::default(), add).await
    }

    /// Omits a record that continues in the next segment.
    pub(crate) async fn sample(
        &self,
        path: &WalPath,
        number: u64,
        target: &Target,
    ) -> Result<Sample> {
        let (file, fetch_time) = self.fetch(path, number).await?;
        let mut sample = self.examine(path, number, target).await?;
        files::remove_if_there(&file)?;
        sample.fetch_time = fetch_time;
        Ok(sample)
    }

    /// Folds the records of each of these segments, from the last one backwards, with the records that continue in the next one.
    /// `jobs` segments are fetched at a time.
    pub fn fold_backwards<T: Default + Send + 'static>(
        &self,
        (path, numbers, jobs): (&WalPath, RangeInclusive<u64>, u32),
        add: impl Fn(&mut T, Record) + Clone + Send + 'static,
    ) -> impl Stream<Item = Result<(u64, T)>> {
        let fetch = move |number| async move { self.fetch(path, number).await.map(|_| number) };
        let fetched = futures::stream::iter(numbers.rev()).map(fetch).buffered(jobs as usize);
        fetched.and_then(move |number| {
            let add = add.clone();
            async move {
                let folded = self.fold((path, number), T::default(), add).await?;
                files::remove_if_there(&self.file(path, number + 1).1)?;
                Ok((number, folded))
            }
        })
    }

    /// Visits these segments from the last one backwards.
    pub(crate) async fn backwards(
        &self,
        (path, target): (&WalPath, &Target),
        (numbers, jobs): (RangeInclusive<u64>, u32),
        mut visit: impl FnMut(u64, Sample) -> ControlFlow<()>,
    ) -> Result<()> {
        let (target, size) = (target.clone(), path.segment_size);
        let add = move |sample: &mut Sample, record: Record| {
            sample.add(&record, &target, Lsn(record.start.0 / size * size))
        };
        let mut samples = Box::pin(self.fold_backwards((path, numbers, jobs), add));
        let mut last = None;
        while let Some((number, sample)) = samples.try_next().await? {
            last = Some(self.file(path, number).1);
            if visit(number, sample).is_break() {
                break;
            }
        }
        Ok(last.iter().try_for_each(|file| files::remove_if_there(file).map(drop))?)
    }

    /// When the timeline that begins at this fork point was promoted, in microseconds since 1970. `None` if that is not in the
    /// segment of the fork point, as after a restore.
    pub(crate) async fn promoted_at(
        &self,
        path: &WalPath,
        fork: HistoryEntry,
    ) -> Result<Option<u64>> {
        let number = fork.end.0 / path.segment_size;
        let (file, _) = self.fetch(path, number).await?;
        let first = move |found: &mut Option<u64>, record: Record| match record.meaning {
            Meaning::EndOfRecovery { at_micros } if record.start >= fork.end => {
                found.get_or_insert(at_micros);
            }
            _ => {}
        };
        let found = self.fold((path, number), None, first).await?;
        files::remove_if_there(&file)?;
        Ok(found)
    }
}
