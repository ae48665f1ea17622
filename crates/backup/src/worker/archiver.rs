//! The leader archives the segments of the cluster's history in their order, including those of former leaders.

use std::time::Duration;

use futures::StreamExt as _;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, BackupCommand, BackupProblem, Key, Progress};
use howdah_core::level::V0_3_0;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, Lsn, Position};
use howdah_node::{clock, secrets};
use tokio::time::{Instant, sleep};

use super::segments::Histories;
use super::{TICK, Worker, propose};
use crate::{BackupError, Engine, Result};

/// A step that takes longer is reported.
const SLOW: Duration = Duration::from_secs(10);
/// How long a missing segment is expected from other members. Afterwards, the archive continues with a gap.
const MISSING_LIMIT: Duration = Duration::from_secs(30);
const MAX_PAUSE: Duration = Duration::from_secs(8);
/// While clients wait, the last segments are tried only this often.
const LAST_ATTEMPTS: u32 = 3;

impl Worker {
    pub(super) async fn archive(&self, epoch: Epoch) {
        let (mut histories, mut pause) = (None, TICK);
        loop {
            let work = self.node.until(|view| self.due(view)).await;
            let step = async {
                match work {
                    Some((archive, path)) => {
                        self.archive_next(epoch, (&archive, &path), &mut histories).await
                    }
                    None => self.open(epoch).await,
                }
            };
            let result = tokio::select! {
                result = step => result,
                never = self.report_if_slow() => never,
            };
            let Err(why) = result else {
                self.report_success();
                pause = TICK;
                continue;
            };
            tracing::debug!(%why, "cannot archive");
            // The member with the store, for example, may have just started.
            if pause > TICK {
                self.publish(|facts| facts.archive_error = Some(why.0.clone()));
                self.report_failure(why.0);
            }
            sleep(pause).await;
            pause = (pause * 2).min(MAX_PAUSE);
        }
    }

    pub(super) async fn archive_until(&self, epoch: Epoch, end: Lsn) -> Result<()> {
        // Two processes that write the same file can damage it, so `archive` must have ended.
        self.node.until(|view| super::own_epoch(view).is_none().then_some(())).await;
        let mut failures = 0;
        while let Some((archive, path)) = self.archive_of(&self.node.state()) {
            let seen = archive.next;
            if path.after(seen).lsn > end {
                break;
            }
            let pushed = self.push_segments(epoch, seen, &path, end).await;
            if self.node.state().backups.archive.as_ref().is_some_and(|it| it.next == seen) {
                failures += 1;
                if failures == LAST_ATTEMPTS {
                    let cause =
                        pushed.err().map_or("the leader lacks a segment".to_owned(), |why| why.0);
                    return Err(BackupError(format!("cannot archive the last WAL: {cause}")));
                }
            }
        }
        Ok(())
    }

    /// `Some(None)` if the archive must be opened first.
    #[allow(clippy::option_option)]
    fn due(&self, view: &ClusterView<'_>) -> Option<Option<(Archive, WalPath)>> {
        let Some((archive, path)) = self.archive_of(view.state) else {
            // During a change of the destination, the leader must not alternate between the two.
            let agree = view.backup_facts().iter().all(|(name, it)| {
                it.destination == self.config.destination || !view.state.is_at_leaders_site(name)
            });
            return (agree && view.state.backups.running.is_none()).then_some(None);
        };
        let has_moved = path.resume(&view.state.timelines, archive.next) != archive.next;
        let is_complete = path.after(archive.next).lsn <= view.own.position.lsn;
        (has_moved || is_complete).then_some(Some((archive, path)))
    }

    async fn report_if_slow(&self) -> Result<()> {
        let next = || self.node.state().backups.archive.as_ref().map(|it| it.next);
        loop {
            let before = next();
            sleep(SLOW).await;
            let has_error = self.facts.lock().as_ref().is_some_and(|it| it.archive_error.is_some());
            if next() == before && !has_error {
                self.report_failure(format!("a segment takes more than {} s", SLOW.as_secs()));
            }
        }
    }

    fn report_success(&self) {
        self.report(Detector::NotArchiving, None);
        self.publish(|facts| facts.archive_error = None);
    }

    fn report_failure(&self, cause: String) {
        let waiting = self.node.with_view(|view| view.waiting_segments());
        self.report(
            Detector::NotArchiving,
            Some(BackupProblem::NotArchiving { waiting, cause: Diagnostic(cause) }),
        );
    }

    async fn open(&self, epoch: Epoch) -> Result<()> {
        if self.config.is_encrypted
            && self.config.key.is_none()
            && self.node.state().backups.key.is_none()
        {
            propose(&self.node, BackupCommand::SetKey(Key(secrets::password()))).await?;
        }
        let (engine, state) = (self.engine()?, self.node.state());
        engine.create(self.database().await?).await?;
        let unknown = || BackupError("cannot read the control file".to_owned());
        let segment_size = self.postgres.data.segment_size().await.ok_or_else(unknown)?;
        let path = WalPath::current(&state.timelines, segment_size).ok_or_else(unknown)?;
        let (destination, at) = (self.config.destination.clone(), clock::wall());
        let mut from = path.segment(self.node.statuses.own().position.lsn);
        if let Some(archive) = &state.backups.archive {
            // The name of the archive is unique, so a store that has its backups is the same one, or a copy of it.
            let catalog = engine.contents().await?.catalog;
            let next = path.resume(&state.timelines, archive.next);
            let has_last = catalog.reach(&path, Lsn(next.lsn.0.saturating_sub(1))).end >= next.lsn;
            if catalog.good(&path).next().is_some() {
                if has_last && state.feature_level >= V0_3_0 {
                    return propose(&self.node, BackupCommand::Relocate { epoch, destination })
                        .await;
                }
                from = next;
            }
        }
        propose(&self.node, BackupCommand::Open { epoch, destination, segment_size, from, at })
            .await
    }

    async fn archive_next(
        &self,
        epoch: Epoch,
        (archive, path): (&Archive, &WalPath),
        histories: &mut Histories,
    ) -> Result<()> {
        let (seen, resumed) =
            (archive.next, path.resume(&self.node.state().timelines, archive.next));
        if resumed != seen {
            return self.advance(epoch, seen, resumed, Progress::ByLeader).await;
        }
        self.push_histories((archive, path), seen.timeline, histories).await?;
        if self.file_of(seen, path).await?.is_none() {
            let result = self.delegate(epoch, seen, path).await;
            self.publish(|facts| facts.delegated = None);
            return result;
        }
        self.push_segments(epoch, seen, path, self.node.statuses.own().position.lsn).await
    }

    /// Stores the complete segments from `first` on in parallel, and records them in their order. It ends at the end of
    /// their timeline, and before one that this member lacks.
    async fn push_segments(
        &self,
        epoch: Epoch,
        first: Position,
        path: &WalPath,
        end: Lsn,
    ) -> Result<()> {
        let is_due = |it: &Position| it.timeline == first.timeline && path.after(*it).lsn <= end;
        let push = |segment: Position| async move {
            let Some(file) = self.file_of(segment, path).await? else { return Ok(None) };
            self.engine()?.push(&file).await.map(|()| Some(segment))
        };
        // Each process waits for the store for a part of its time. The server on another member admits only one.
        let is_remote = self.config.host().is_some_and(|host| *host != self.node.me);
        let processes = if is_remote { 1 } else { 2 * self.config.jobs as usize };
        let mut pushed = futures::stream::iter(path.segments_from(first.lsn).take_while(is_due))
            .map(push)
            .buffered(processes);
        while let Some(segment) = pushed.next().await.transpose()?.flatten() {
            self.advance(epoch, segment, path.after(segment), Progress::ByLeader).await?;
            self.report_success();
        }
        Ok(())
    }

    /// Lets one standby archive a segment. Two that write the same file at the same time can damage it.
    async fn delegate(&self, epoch: Epoch, segment: Position, path: &WalPath) -> Result<()> {
        self.advance(epoch, segment, segment, Progress::LeaderLacks).await?;
        let (mut helper, mut deadline) = (None, Instant::now() + MISSING_LIMIT);
        let is_archived = self.node.until(|view| {
            if view.state.backups.archive.as_ref().is_none_or(|it| it.next != segment) {
                return Some(true);
            }
            let mut able = view.backup_facts();
            able.retain(|_, facts| facts.has_segment == Some((segment, true)));
            helper =
                helper.take().filter(|name| able.contains_key(name)).or(able.into_keys().next());
            if helper.is_some() {
                deadline = Instant::now() + MISSING_LIMIT;
            }
            self.publish(|facts| facts.delegated = helper.clone().map(|name| (name, segment)));
            (Instant::now() >= deadline).then_some(false)
        });
        if is_archived.await {
            return Ok(());
        }
        let oldest =
            self.postgres.data.oldest_wal().unwrap_or_default().max(path.after(segment).lsn);
        self.advance(epoch, segment, path.segment(oldest), Progress::Skipped).await
    }
}
