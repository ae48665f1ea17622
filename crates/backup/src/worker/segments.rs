//! Finds the segments and the history files that a store needs.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, ArchiveProgress, BackupCommand};
use howdah_core::{Epoch, Position, Timeline};
use howdah_node::clock;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::walscan::{Meaning, Record};

use super::{Worker, propose};
use crate::branches::Restored;
use crate::{Engine, Result, Scope, create_dir, file_name, store, store_dir, wal};

/// The offset of `xlp_pageaddr` in the header of a page.
const PAGE_ADDRESS: u64 = 8;
const UNUSED: &str = "# This timeline is not in use.\n";

/// The timeline up to which the archive is known to have the history files.
pub(super) type Histories = Option<Timeline>;

/// The file of a segment, which does not change until this value is dropped.
pub(super) struct Outgoing {
    pub path: PathBuf,
    _scratch: Option<tempfile::TempDir>,
}

impl Worker {
    fn outgoing_dir(&self) -> PathBuf {
        store_dir(self.node.data_dir(), self.config.name).join("outgoing")
    }

    /// Also removes the copies that an earlier agent has left.
    pub(super) fn prepare_directory(&self) -> Result<()> {
        files::remove_tree(&self.outgoing_dir())?;
        create_dir(&store_dir(self.node.data_dir(), self.config.name))
    }

    fn scratch_file(&self, name: &str) -> Result<Outgoing> {
        let dir = self.outgoing_dir();
        create_dir(&dir)?;
        let scratch = tempfile::tempdir_in(&dir).context("create a directory in", &dir)?;
        Ok(Outgoing { path: scratch.path().join(name), _scratch: Some(scratch) })
    }

    /// A segment from `pg_wal`, or else from the other store.
    pub(super) async fn outgoing(
        &self,
        segment: Position,
        path: &WalPath,
    ) -> Result<Option<Outgoing>> {
        let original =
            self.file_of(segment, path).await?.map(|path| Outgoing { path, _scratch: None });
        let name = file_name(segment, path.segment_size);
        let is_released = || self.node.state().archived_anywhere() > Some(segment);
        if self.other_store().is_none() && !is_released() {
            return Ok(original);
        }
        // As soon as a store has received the segment, PostgreSQL can rename the file and overwrite it, even while a slow
        // upload reads it. A copy is intact if the file still has its name afterwards.
        if let Some(original) = original {
            let copied = self.copy_of(original.path.clone(), &name).await;
            if self.file_of(segment, path).await?.is_some() {
                // A full volume must not stop the archiving, which makes room.
                return if copied.is_err() && !is_released() {
                    Ok(Some(original))
                } else {
                    copied.map(Some)
                };
            }
        }
        let Some(other) = self.other_store().filter(|_| is_released()) else { return Ok(None) };
        let file = self.scratch_file(&name)?;
        let fetch = async {
            store::engine(&self.node, other, 0)?
                .fetch(self.node.data_dir(), &name, &file.path)
                .await
        };
        let found = fetch.await.inspect_err(
            |why| tracing::warn!(%why, name, "cannot fetch a segment from the other store"),
        );
        Ok(found.unwrap_or(false).then_some(file))
    }

    /// Stores a segment. One that another member has stored with the same records counts, too.
    pub(super) async fn push_segment(
        &self,
        file: &Outgoing,
        segment: Position,
        path: &WalPath,
    ) -> Result<()> {
        let Err(why) = self.engine()?.push(&file.path).await else { return Ok(()) };
        match self.has_same_records(&file.path, segment, path).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(why),
        }
    }

    /// A standby has a complete segment as soon as it has the record that ends it. The rest of its file can still have old bytes.
    async fn has_same_records(
        &self,
        own: &Path,
        segment: Position,
        path: &WalPath,
    ) -> Result<bool> {
        let Some(used_bytes) = self.bytes_before_switch(own, segment, path).await? else {
            return Ok(false);
        };
        let name = file_name(segment, path.segment_size);
        let stored = self.scratch_file(&name)?;
        wal::fetch(&self.engine()?, self.node.data_dir(), &name, &stored.path).await?;
        if self.bytes_before_switch(&stored.path, segment, path).await? != Some(used_bytes) {
            return Ok(false);
        }
        let files = [own.to_owned(), stored.path.clone()];
        let compare = move || {
            let [own, stored] = files.map(|file| {
                let mut bytes = Vec::new();
                let read = File::open(&file)
                    .and_then(|file| file.take(used_bytes).read_to_end(&mut bytes));
                read.map(|_| bytes).context("read", &file)
            });
            Ok(own? == stored?)
        };
        howdah_os::spawn_blocking(compare).await?
    }

    async fn bytes_before_switch(
        &self,
        file: &Path,
        segment: Position,
        path: &WalPath,
    ) -> Result<Option<u64>> {
        let note = move |found: &mut Option<u64>, record: Record| {
            if record.meaning == Meaning::Switch {
                *found = Some(record.start.bytes_since(segment.lsn));
            }
        };
        let dir = file.parent().unwrap_or(file);
        wal::fold((dir, path), (segment, self.postgres.install().major), None, note).await
    }

    async fn copy_of(&self, original: PathBuf, name: &str) -> Result<Outgoing> {
        let file = self.scratch_file(name)?;
        let copy =
            move || std::fs::copy(&original, &file.path).context("copy", &original).map(|_| file);
        Ok(howdah_os::spawn_blocking(copy).await??)
    }

    /// The file of a segment. PostgreSQL renames old files for future use, so the name does not prove the contents.
    pub(super) async fn file_of(
        &self,
        segment: Position,
        path: &WalPath,
    ) -> Result<Option<PathBuf>> {
        let file = self.node.data_dir().join("pg_wal").join(file_name(segment, path.segment_size));
        let check = move || {
            let mut address = [0; 8];
            match File::open(&file).and_then(|file| file.read_exact_at(&mut address, PAGE_ADDRESS))
            {
                Err(why) if why.kind() == std::io::ErrorKind::NotFound => return Ok(None),
                result => result.context("read", &file)?,
            }
            Ok((u64::from_ne_bytes(address) == segment.lsn.0).then_some(file))
        };
        howdah_os::spawn_blocking(check).await?
    }

    /// Stores the history of `timeline` and its ancestors. PostgreSQL takes the first missing number for the end of all
    /// timelines, so each unused number gets a file without entries.
    pub(super) async fn push_histories(
        &self,
        (archive, path): (&Archive, &WalPath),
        timeline: Timeline,
        known: &mut Histories,
    ) -> Result<()> {
        if timeline == Timeline(1) || *known >= Some(timeline) {
            return Ok(());
        }
        let engine = self.engine()?;
        let _alone = self.pushing_histories.lock().await;
        let mut stored = engine.contents(Scope::Outline).await?.history_files;
        // A copy of the cluster that has skipped numbers has marked them as unused.
        if stored.last() > Some(&path.timeline) {
            for number in path
                .timelines()
                .rev()
                .filter(|timeline| stored.contains(timeline))
                .collect::<Vec<_>>()
            {
                if !engine.history_file(number).await?.starts_with(UNUSED) {
                    break;
                }
                stored.remove(&number);
            }
        }
        let numbers = (archive.first_timeline.0.max(2)..=timeline.0).rev().map(Timeline);
        // The highest first: the last file in the archive must be that of a real timeline.
        for number in numbers.filter(|timeline| !stored.contains(timeline)).collect::<Vec<_>>() {
            let name = history::file_name(number);
            let ancestors = &path.ancestors;
            let nth = ancestors.iter().position(|entry| entry.timeline == number);
            let mut text = match nth.or((number == path.timeline).then_some(ancestors.len())) {
                Some(nth) => {
                    files::read_if_there(&self.node.data_dir().join("pg_wal").join(&name))?
                        .unwrap_or_else(|| {
                            history::render(&ancestors[..nth], "no recovery target specified")
                                .into_bytes()
                        })
                }
                None => UNUSED.into(),
            };
            if let Some(mark) = self.recovery_before(number, path, &stored) {
                text.extend(mark.comment_of_recovery().bytes());
            }
            let file = store_dir(self.node.data_dir(), self.config.name).join(name);
            files::overwrite(&file, &text, 0o600)?;
            engine.push(&file).await?;
            files::remove_if_there(&file)?;
            stored.insert(number);
        }
        *known = Some(timeline);
        Ok(())
    }

    /// The recovery whose first timeline has this number.
    fn recovery_before(
        &self,
        number: Timeline,
        path: &WalPath,
        stored: &BTreeSet<Timeline>,
    ) -> Option<Restored> {
        let state = self.node.state();
        let (at, skipped) = state
            .recovery
            .as_ref()
            .and_then(|recovery| Some((recovery.at, recovery.last_skipped?)))?;
        let previous = stored
            .range(..number)
            .rfind(|timeline| !state.is_foreign_in_archive(**timeline))
            .copied()
            .unwrap_or(Timeline(1));
        (path.timelines().find(|timeline| *timeline > skipped) == Some(number))
            .then_some(Restored { at, previous, archived: None })
    }

    pub(super) async fn advance(
        &self,
        epoch: Epoch,
        seen: Position,
        next: Position,
        how: ArchiveProgress,
    ) -> Result<()> {
        let store = Some(self.config.destination.clone());
        propose(
            &self.node,
            BackupCommand::Archived { epoch, seen, next, how, store, at: clock::wall() },
        )
        .await
    }
}
