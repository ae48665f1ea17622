//! Lists the backups and the WAL of an archive. pgBackRest keeps each 4 GB of a timeline in one directory, and lists one
//! directory after the other.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use howdah_core::cluster::backup::catalog::Segments;
use howdah_core::{Lsn, Position, Timeline, WallTime};
use howdah_pgdata::wal::history::timeline_of;
use tokio::time::timeout;

use super::{PgBackRest, info};
use crate::{Contents, Result, Scope};

const DIRECTORY_BYTES: u64 = 1 << 32;
/// This many directories or backups are examined at a time. For [`Scope::Quick`], the newest ones always are.
const PARALLEL: usize = 8;
/// The time for the others.
const QUICK: Duration = Duration::from_secs(2);

/// A directory of segments, and the position at which it begins.
type Directory = (String, Position);

fn directory(name: &str) -> Option<Directory> {
    let number = u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16)?;
    let timeline = Timeline(u32::try_from(number >> 32).ok()?);
    Some((name.to_owned(), Position { timeline, lsn: Lsn(number << 32) }))
}

impl PgBackRest {
    pub(super) async fn read_contents(&self, scope: Scope) -> Result<Contents> {
        let info = self.info(None).await?;
        let mut contents = info.contents();
        let dir = self.archive_dir(&info);
        let args = [dir.as_str()];
        let (mut stored, names) =
            tokio::try_join!(self.stored_labels(), self.names(&args, self.stall()))?;
        contents.history_files = names.iter().filter_map(|name| timeline_of(name)).collect();
        let directories: Vec<Directory> = names.iter().filter_map(|name| directory(name)).collect();
        let labels: Vec<String> =
            info.labels().filter(|label| stored.contains(*label)).map(str::to_owned).collect();
        let ((segments, has_all_wal), (deleted, has_all_backups)) = tokio::try_join!(
            self.segments(&dir, (&directories, contents.segment_size), scope),
            self.without_manifest(&labels, scope)
        )?;
        contents.is_partial = !(has_all_wal && has_all_backups);
        stored.retain(|label| !deleted.contains(label));
        let catalog = &mut contents.catalog;
        (catalog.backups, catalog.segments) = (info.backups(&stored)?, segments);
        for segment in &catalog.damaged {
            catalog.segments.remove(*segment, contents.segment_size);
        }
        Ok(contents)
    }

    /// The list in `backup.info` does not show that a backup was deleted.
    pub(super) async fn stored_labels(&self) -> Result<BTreeSet<String>> {
        Ok(self
            .names(&[&format!("backup/{}", self.stanza)], self.stall())
            .await?
            .into_iter()
            .collect())
    }

    /// The backups whose list of files is gone, and whether all were examined. A bucket with versions still lists the directory
    /// of a deleted backup.
    async fn without_manifest(
        &self,
        labels: &[String],
        scope: Scope,
    ) -> Result<(Vec<String>, bool)> {
        if scope == Scope::Outline {
            return Ok((Vec::new(), false));
        }
        let (older, newest) = labels.split_at(labels.len().saturating_sub(PARALLEL));
        let of_older = async {
            match scope {
                Scope::All => self.deleted_among(older).await.map(Some),
                Scope::Quick => timeout(QUICK, self.deleted_among(older)).await.ok().transpose(),
                Scope::Outline | Scope::From(_) => Ok(None),
            }
        };
        let (of_older, of_newest) = tokio::try_join!(of_older, self.deleted_among(newest))?;
        let has_all = of_older.is_some();
        Ok(([of_older.unwrap_or_default(), of_newest].concat(), has_all))
    }

    async fn deleted_among(&self, labels: &[String]) -> Result<Vec<String>> {
        let examine = |label: String| async move {
            let tool = self
                .tool()
                .arg("repo-ls")
                .arg(format!("backup/{}/{label}/backup.manifest", self.stanza));
            let listed = self.output(tool.with_stall_limit(self.stall())).await?;
            Ok(listed.is_empty().then_some(label))
        };
        let answers =
            futures::stream::iter(labels.to_vec()).map(examine).buffer_unordered(PARALLEL);
        answers.try_filter_map(|deleted| async { Ok(deleted) }).try_collect().await
    }

    /// Also returns whether all segments were listed.
    async fn segments(
        &self,
        dir: &str,
        (directories, segment_size): (&[Directory], u64),
        scope: Scope,
    ) -> Result<(Segments, bool)> {
        let all = async {
            let mut segments = Segments::default();
            let add = |path: &str| info::add_segment(&mut segments, path, segment_size);
            self.list(&[dir, "--recurse"], self.stall(), add).await?;
            Ok((segments, true))
        };
        let some =
            |first: usize| self.segments_from(dir, directories.split_at(first), segment_size);
        match scope {
            Scope::Outline => Ok((Segments::default(), false)),
            Scope::Quick if directories.len() > PARALLEL => {
                let (all, newest) =
                    tokio::join!(timeout(QUICK, all), some(directories.len() - PARALLEL));
                all.unwrap_or(newest.map(|segments| (segments, false)))
            }
            Scope::From(from) if directories.len() > PARALLEL => {
                let first =
                    Position { lsn: Lsn(from.lsn.0 - from.lsn.0 % DIRECTORY_BYTES), ..from };
                Ok((some(directories.partition_point(|(_, start)| *start < first)).await?, false))
            }
            Scope::All | Scope::Quick | Scope::From(_) => all.await,
        }
    }

    /// The segments in the `listed` directories, and all that the `assumed` ones can have.
    async fn segments_from(
        &self,
        dir: &str,
        (assumed, listed): (&[Directory], &[Directory]),
        segment_size: u64,
    ) -> Result<Segments> {
        let mut segments = Segments::default();
        assumed.iter().for_each(|(_, start)| segments.insert(*start, DIRECTORY_BYTES));
        let list = |(name, _): Directory| async move {
            self.names(&[&format!("{dir}/{name}")], self.stall()).await
        };
        let mut listings =
            futures::stream::iter(listed.to_vec()).map(list).buffer_unordered(PARALLEL);
        while let Some(files) = listings.try_next().await? {
            files.iter().for_each(|file| info::add_segment(&mut segments, file, segment_size));
        }
        Ok(segments)
    }

    /// The version of PostgreSQL, and when the archive has received its last segment or backup.
    pub async fn summary(&self) -> Result<(Option<u32>, Option<WallTime>)> {
        let info = self.info(None).await?;
        let mut last = info.backups(&BTreeSet::new())?.last().map(|backup| backup.ended_at);
        if let Some(directory) = info.last_segment().and_then(|name| name.get(..16)) {
            let tool = self.tool().arg("repo-ls").arg("--output=json");
            let tool = tool.arg(format!("{}/{directory}", self.archive_dir(&info)));
            last = last
                .max(info::last_change(&self.output(tool.with_stall_limit(self.stall())).await?));
        }
        Ok((info.contents().major, last))
    }
}
