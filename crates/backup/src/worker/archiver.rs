//! The leader archives the segments of the cluster's history in their order, including those of former leaders.

use std::time::Duration;

use futures::StreamExt as _;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, ArchiveProgress, BackupProblem};
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, Lsn, Position};
use tokio::time::{Instant, sleep, timeout};

use super::segments::Histories;
use super::{TICK, Worker};
use crate::{BackupError, Engine, Result, file_name};

/// A step that takes longer is reported.
const SLOW: Duration = Duration::from_secs(10);
/// How long a missing segment is expected from other members. Afterwards, the archive continues with a gap.
const MISSING_LIMIT: Duration = Duration::from_secs(30);
const MAX_PAUSE: Duration = Duration::from_secs(8);
/// While clients wait, the last segments are tried only this often.
const LAST_ATTEMPTS: u32 = 3;
/// When one store has the last segments, clients wait at most this long for the other one.
const OTHER_STORE_LIMIT: Duration = Duration::from_secs(2);

enum Work {
    Open,
    /// This member's WAL ends at the position.
    Push(Box<Archive>, WalPath, Lsn),
}

impl Worker {
    /// `epoch` is the one in which this member is the primary. Without it, the member only stores the segments that it has.
    pub(super) async fn archive(&self, epoch: Option<Epoch>) {
        let mut histories = None;
        let mut pause = TICK;
        loop {
            let work = self.node.until(|view| self.due(view, epoch.is_some())).await;
            let step = async {
                match work {
                    Work::Open => self.open(epoch.unwrap_or_default()).await,
                    Work::Push(archive, path, end) => {
                        self.archive_next(epoch, (&archive, &path, end), &mut histories).await
                    }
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
            if pause > TICK || epoch.is_none() {
                self.publish_store(|facts| facts.archive_error = Some(why.0.clone()));
                self.report_failure(why.0);
            }
            sleep(pause).await;
            pause = (pause * 2).min(MAX_PAUSE);
        }
    }

    /// Succeeds when one store has the WAL up to `end`.
    pub(super) async fn complete_any_archive(&self, epoch: Epoch, end: Lsn) -> Result<()> {
        let state = self.node.state();
        let mut pending = Vec::new();
        for store in self.stores().filter(|store| store.own_archive(&state).is_some()) {
            pending.push(Box::pin(store.archive_until(epoch, end)));
        }
        if !pending.is_empty() {
            let ((), others) = futures::future::select_ok(pending).await?;
            let _ = timeout(OTHER_STORE_LIMIT, futures::future::join_all(others)).await;
        }
        Ok(())
    }

    async fn archive_until(&self, epoch: Epoch, end: Lsn) -> Result<()> {
        // Two processes that write the same file can damage it, so `archive` must have ended.
        self.node.until(|view| super::own_epoch(view).is_none().then_some(())).await;
        let mut failures = 0;
        while let Some((archive, path)) = self.archive_of(&self.node.state()) {
            let seen = archive.next;
            if path.after(seen).lsn > end {
                break;
            }
            let pushed = self.push_segments(epoch, seen, &path, end).await;
            if self.own_archive(&self.node.state()).is_some_and(|archive| archive.next == seen) {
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

    fn due(&self, view: &ClusterView<'_>, is_primary: bool) -> Option<Work> {
        let Some((archive, path)) = self.archive_of(view.state) else {
            return (is_primary && self.may_open(view)).then_some(Work::Open);
        };
        let end = view.own.position;
        let is_of_cluster = || view.recent_peer(view.me).is_some_and(|own| own.facts.offers_wal);
        let is_usable = is_primary || path.contains(end) && is_of_cluster();
        let has_moved = path.resume(&view.state.timelines, archive.next) != archive.next;
        let is_complete = path.after(archive.next).lsn <= end.lsn;
        (is_usable && (has_moved || is_complete))
            .then(|| Work::Push(Box::new(archive), path, end.lsn))
    }

    async fn report_if_slow(&self) -> Result<()> {
        let next = || self.own_archive(&self.node.state()).map(|archive| archive.next);
        loop {
            let before = next();
            sleep(SLOW).await;
            let has_error = self
                .facts
                .lock()
                .as_ref()
                .and_then(|facts| facts.store(&self.config.destination))
                .is_some_and(|facts| facts.archive_error.is_some());
            if next() == before && !has_error {
                self.publish_store(|facts| facts.is_slow = true);
                self.report_failure(format!("a segment takes more than {} s", SLOW.as_secs()));
            }
        }
    }

    pub(super) fn report_success(&self) {
        self.report(Detector::NotArchiving, None);
        self.publish_store(|facts| (facts.archive_error, facts.is_slow) = (None, false));
    }

    fn report_failure(&self, cause: String) {
        let waiting = self.node.with_view(|view| {
            let archive = self.own_archive(view.state).or(view.state.backups.foremost());
            archive.map_or(0, |archive| archive.segments_until(view.own.position.lsn))
        });
        self.report(
            Detector::NotArchiving,
            Some(BackupProblem::NotArchiving { waiting, cause: Diagnostic(cause) }),
        );
    }

    async fn archive_next(
        &self,
        as_primary: Option<Epoch>,
        (archive, path, end): (&Archive, &WalPath, Lsn),
        histories: &mut Histories,
    ) -> Result<()> {
        let epoch = as_primary.unwrap_or_else(|| self.node.state().epoch());
        let seen = archive.next;
        let resumed = path.resume(&self.node.state().timelines, archive.next);
        if resumed != seen {
            return self.advance(epoch, seen, resumed, ArchiveProgress::ByLeader).await;
        }
        self.push_histories((archive, path), seen.timeline, histories).await?;
        if self.file_of(seen, path).await?.is_none() && !self.can_catch_up(seen, path).await? {
            if as_primary.is_none() {
                let name = file_name(seen, path.segment_size);
                return Err(BackupError(format!("{} lacks the segment {name}", self.node.me)));
            }
            let result = self.delegate(epoch, seen, path).await;
            self.publish_store(|facts| facts.delegated = None);
            return result;
        }
        self.push_segments(epoch, seen, path, end).await
    }

    /// Whether the other store provides this segment. Fails if the own store does not answer, because such a store must
    /// neither cause downloads nor get a gap.
    async fn can_catch_up(&self, segment: Position, path: &WalPath) -> Result<bool> {
        if !self.node.state().is_store_behind(&self.config.destination) {
            return Ok(false);
        }
        self.engine()?.backups().await?;
        Ok(self.outgoing(segment, path).await?.is_some())
    }

    /// Stores the complete segments from `first` on in parallel, and records them in their order. It ends at the end of
    /// their timeline, and before one that neither this member nor the other store has.
    async fn push_segments(
        &self,
        epoch: Epoch,
        first: Position,
        path: &WalPath,
        end: Lsn,
    ) -> Result<()> {
        let _alone = self.pushing.lock().await;
        let is_due = |position: &Position| {
            position.timeline == first.timeline && path.after(*position).lsn <= end
        };
        let push = |segment: Position| async move {
            let Some(file) = self.outgoing(segment, path).await? else { return Ok(None) };
            self.push_segment(&file, segment, path).await.map(|()| Some(segment))
        };
        // Each process waits for the store for a part of its time. The server on another member admits only one.
        let is_remote = self.config.host().is_some_and(|host| *host != self.node.me);
        let processes = if is_remote { 1 } else { 2 * self.config.jobs as usize };
        let mut pushed = futures::stream::iter(path.segments_from(first.lsn).take_while(is_due))
            .map(push)
            .buffered(processes);
        while let Some(segment) = pushed.next().await.transpose()?.flatten() {
            self.advance(epoch, segment, path.after(segment), ArchiveProgress::ByLeader).await?;
            self.report_success();
        }
        Ok(())
    }

    /// Lets one standby archive a segment. Two that write the same file at the same time can damage it.
    async fn delegate(&self, epoch: Epoch, segment: Position, path: &WalPath) -> Result<()> {
        self.advance(epoch, segment, segment, ArchiveProgress::LeaderLacks).await?;
        let mut helper = None;
        let mut deadline = Instant::now() + MISSING_LIMIT;
        let is_archived = self.node.until(|view| {
            if self.own_archive(view.state).is_none_or(|archive| archive.next != segment) {
                return Some(true);
            }
            let mut able = view.backup_facts();
            able.retain(|_, facts| {
                facts
                    .store(&self.config.destination)
                    .is_some_and(|store| store.has_segment == Some((segment, true)))
            });
            helper =
                helper.take().filter(|name| able.contains_key(name)).or(able.into_keys().next());
            if helper.is_some() {
                deadline = Instant::now() + MISSING_LIMIT;
            }
            self.publish_store(|facts| {
                facts.delegated = helper.clone().map(|name| (name, segment))
            });
            (Instant::now() >= deadline).then_some(false)
        });
        if is_archived.await || self.can_catch_up(segment, path).await? {
            return Ok(());
        }
        let oldest =
            self.postgres.data.oldest_wal().unwrap_or_default().max(path.after(segment).lsn);
        self.advance(epoch, segment, path.segment(oldest), ArchiveProgress::Skipped).await
    }
}
