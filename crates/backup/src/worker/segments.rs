//! Stores the files in this member's `pg_wal`.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, BackupCommand, Progress};
use howdah_core::{Epoch, Position, Timeline};
use howdah_node::clock;
use howdah_postgres::files::{self, IoContext as _};
use howdah_postgres::history;

use super::{Worker, propose};
use crate::branches::Restored;
use crate::{Engine, Result, file_name, work_dir};

/// The offset of `xlp_pageaddr` in the header of a page.
const PAGE_ADDRESS: u64 = 8;

/// The history files in the archive; `None` until they are needed.
pub(super) type Histories = Option<BTreeSet<Timeline>>;

impl Worker {
    /// The file of a segment. PostgreSQL renames old files for future use, so the name does not prove the contents.
    pub(super) async fn file_of(
        &self,
        segment: Position,
        path: &WalPath,
    ) -> Result<Option<PathBuf>> {
        let file = self.node.data_dir().join("pg_wal").join(file_name(segment, path.segment_size));
        let check = move || {
            let mut address = [0; 8];
            match std::fs::File::open(&file)
                .and_then(|it| it.read_exact_at(&mut address, PAGE_ADDRESS))
            {
                Err(why) if why.kind() == std::io::ErrorKind::NotFound => return Ok(None),
                result => result.context("read", &file)?,
            }
            Ok((u64::from_ne_bytes(address) == segment.lsn.0).then_some(file))
        };
        howdah_postgres::spawn_blocking(check).await?
    }

    /// Stores the history of `timeline` and its ancestors. PostgreSQL takes the first missing number for the end of all
    /// timelines, so each unused number gets a file without entries.
    pub(super) async fn push_histories(
        &self,
        (archive, path): (&Archive, &WalPath),
        timeline: Timeline,
        known: &mut Histories,
    ) -> Result<()> {
        if timeline == Timeline(1) || known.as_ref().is_some_and(|it| it.last() >= Some(&timeline))
        {
            return Ok(());
        }
        let engine = self.engine()?;
        let mut stored = engine.outline().await?.history_files;
        let numbers = (archive.first_timeline.0.max(2)..=timeline.0).rev().map(Timeline);
        // The highest first: the last file in the archive must be that of a real timeline.
        for number in numbers.filter(|it| !stored.contains(it)).collect::<Vec<_>>() {
            let (name, ancestors) = (history::file_name(number), &path.ancestors);
            let nth = ancestors.iter().position(|it| it.timeline == number);
            let mut text = match nth.or((number == path.timeline).then_some(ancestors.len())) {
                Some(nth) => {
                    files::read_if_there(&self.node.data_dir().join("pg_wal").join(&name))?
                        .unwrap_or_else(|| {
                            history::render(&ancestors[..nth], "no recovery target specified")
                                .into_bytes()
                        })
                }
                None => b"# This timeline is not in use.\n".to_vec(),
            };
            if let Some(mark) = self.recovery_before(number, path, &stored) {
                text.extend(mark.comment_of_recovery().bytes());
            }
            let file = work_dir(self.node.data_dir()).join(name);
            files::overwrite(&file, &text, 0o600)?;
            engine.push(&file).await?;
            files::remove_if_there(&file)?;
            stored.insert(number);
        }
        *known = Some(stored);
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
        let (at, skipped) =
            state.recovery.as_ref().and_then(|it| Some((it.at, it.last_skipped?)))?;
        let mut timelines = path.ancestors.iter().map(|it| it.timeline).chain([path.timeline]);
        let previous = stored.range(..number).next_back().copied().unwrap_or(Timeline(1));
        (timelines.find(|it| *it > skipped) == Some(number)).then_some(Restored { at, previous })
    }

    pub(super) async fn advance(
        &self,
        epoch: Epoch,
        seen: Position,
        next: Position,
        how: Progress,
    ) -> Result<()> {
        propose(&self.node, BackupCommand::Archived { epoch, seen, next, how, at: clock::wall() })
            .await
    }
}
