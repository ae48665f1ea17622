//! Restores a backup beside the member's data, and recovers it in single-user mode, in which no client can connect.
//!
//! Restores of the cluster, new members, drills and private servers differ only in their [`Room`] and their target.

mod drops;
mod feed;
mod notes;
mod room;
mod settings;

use std::path::{Path, PathBuf};

use howdah_core::cluster::backup::catalog::Backup;
use howdah_core::cluster::backup::progress::Phase;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{RestorePlan, Target};
use howdah_core::{HistoryEntry, Lsn, Timeline};
use howdah_pgdata::create::clone::Destination;
use howdah_pgdata::files;
use howdah_pgdata::install::Install;
use howdah_pgdata::wal::history;
use howdah_postgres::actions::copy::until_nearly_full;
use howdah_postgres::data_directory::after_restore;
use howdah_postgres::data_directory::restored::{self, OfData, Recovery};
use jiff::Timestamp;

use crate::branches::Restored;
use crate::progress::Meter;
use crate::{BackupError, Engine, Result, create_dir, timestamp};
use feed::Feed;
pub(crate) use feed::working_segments;
use notes::Notes;
pub(crate) use notes::is_soon_after;
pub(crate) use room::Room;
pub(crate) use settings::Settings;

/// The member on which data is restored.
pub struct Site<'a, E> {
    pub engine: &'a E,
    pub install: &'a Install,
    /// The member's own data, which may be missing.
    pub data_dir: &'a Path,
    /// How many segments are fetched at a time.
    pub jobs: u32,
    pub meter: &'a Meter<'a>,
}

/// What a recovery replays.
#[derive(Clone, Copy)]
pub struct Route<'a> {
    pub backup: &'a Backup,
    pub path: &'a WalPath,
    /// The archive is known to have the WAL before this position.
    pub archived_until: Lsn,
    /// The recovery ends before this segment at the latest.
    pub damaged: Option<Lsn>,
}

/// Where a recovery ends.
#[derive(Clone, Copy)]
pub(crate) enum Until<'a> {
    /// It stays a standby, which continues from the end of the backup.
    Consistent,
    /// It begins this timeline at the target.
    Target(&'a RestorePlan, Timeline),
}

pub(crate) struct Recovered {
    /// The last one that PostgreSQL has replayed.
    pub last_commit: Option<Timestamp>,
    pub settings: Settings,
}

impl<E: Engine> Site<'_, E> {
    /// Restores the backup to the stage for new data, and recovers it up to the target. There, it begins `timeline`,
    /// whose history file gets the `mark`.
    pub async fn restore(
        &self,
        plan: &RestorePlan,
        route: Route<'_>,
        (timeline, mark): (Timeline, impl FnOnce() -> Restored),
    ) -> Result<()> {
        let finish =
            |dir: PathBuf| async move { complete_history(&dir, timeline, &mark().comment()) };
        self.staged(route, Until::Target(plan, timeline), finish).await
    }

    /// Like [`Self::restore`], for a new cluster, beside which the original one may be running.
    pub async fn restore_copy(
        &self,
        plan: &RestorePlan,
        route: Route<'_>,
        timeline: Timeline,
    ) -> Result<()> {
        let finish = |dir: PathBuf| async move {
            complete_history(&dir, timeline, "")?;
            Ok(after_restore::disable_jobs(self.install, &dir).await?)
        };
        self.staged(route, Until::Target(plan, timeline), finish).await
    }

    /// Restores the backup to the stage for new data, as a standby.
    pub async fn restore_standby(&self, route: Route<'_>) -> Result<()> {
        self.staged(route, Until::Consistent, |_| async { Ok(()) }).await
    }

    /// Fails if the backup's list of files cannot be read, or if it cannot replace this member's data.
    pub async fn check(&self, backup: &Backup) -> Result<()> {
        let tablespaces = self.engine.tablespaces(&backup.label).await?;
        let locations = tablespaces.into_iter().map(|tablespace| tablespace.location).collect();
        Ok(Destination::new(self.data_dir, self.install.major, locations).map(drop)?)
    }

    async fn staged<F: Future<Output = Result<()>>>(
        &self,
        route: Route<'_>,
        until: Until<'_>,
        finish: impl FnOnce(PathBuf) -> F,
    ) -> Result<()> {
        let mut room =
            Room::Stage(Destination::new(self.data_dir, self.install.major, Vec::new())?);
        let fill = async {
            self.fill(&mut room, route, until).await?;
            let dir = room.data_dir();
            finish(dir.clone()).await?;
            if !restored::keep_configuration(self.data_dir, &dir)? {
                after_restore::leave_out_unusable(self.install, &dir).await?;
            }
            restored::complete(&dir).await?;
            room.end()
        };
        let result = fill.await;
        if result.is_err() {
            room.clear_after_failure().await;
        }
        result
    }

    /// Writes the files, and recovers them. If the WAL needs other settings, this begins again with those.
    pub(crate) async fn fill(
        &self,
        room: &mut Room,
        route: Route<'_>,
        until: Until<'_>,
    ) -> Result<Recovered> {
        let label = &route.backup.label;
        let mut learned = None;
        let of_backup = self.engine.tablespaces(label).await?;
        loop {
            room.prepare().await?;
            let mut tablespaces = of_backup.clone();
            for it in &mut tablespaces {
                it.location = room.tablespace(it.oid, &it.location).await?;
            }
            // The member's own data may share a volume.
            let is_full = until_nearly_full(room.dirs());
            let attempt = async {
                let dir = room.data_dir();
                create_dir(&dir)?;
                let on_percent = |percent| self.meter.set(Phase::RestoringFiles, percent);
                on_percent(0.0);
                self.engine.restore(label, (&dir, &tablespaces), &on_percent).await?;
                room.link_wal()?;
                let settings = match learned.take() {
                    Some(settings) => settings,
                    None => Settings::first(self.install, self.data_dir, &dir).await?,
                };
                Box::pin(self.recover(room, route, until, settings)).await
            };
            let result = tokio::select! {
                result = attempt => result?,
                why = is_full => return Err(why.into()),
            };
            match result {
                Ok(recovered) => return Ok(recovered),
                Err(better) => learned = Some(better),
            }
        }
    }

    /// The inner error has the settings for another attempt.
    async fn recover(
        &self,
        room: &mut Room,
        route: Route<'_>,
        until: Until<'_>,
        settings: Settings,
    ) -> Result<std::result::Result<Recovered, Settings>> {
        let dir = room.data_dir();
        if let Until::Target(_, timeline) = until {
            history::put_comment_history(&dir, route.path.timeline, timeline)?;
        }
        let mut feed = Feed::new(self, route, until, &dir)?;
        let args = &settings.args(self.install.major, route.path);
        let how = Recovery {
            uses_archive: true,
            parameters: settings::parameters(route.path, until),
            settings: OfData::Nothing,
            args,
        };
        let result = tokio::select! {
            result = restored::recover(self.install, &dir, how, |_| ()) => result,
            why = feed.run(room) => return Err(why),
        };
        if let Err(why) = result {
            let why = BackupError::from(why);
            let Some(better) = settings.better(self.install, &dir, feed.notes().limits, &why).await
            else {
                return Err(feed.failure().unwrap_or(why));
            };
            tracing::warn!(%why, "restoring the backup again, with the parameters that its WAL needs");
            return Ok(Err(better));
        }
        let notes = feed.notes();
        let Until::Target(plan, timeline) = until else {
            feed.clean_up(None).await?;
            return Ok(Ok(Recovered { last_commit: None, settings }));
        };
        let parent = parent(&dir, plan, timeline, feed.failure())?;
        if plan.target != Target::Latest {
            check_end(&notes, plan, parent.end)?;
        }
        feed.clean_up(Some(parent.end)).await?;
        let drops = notes.drops.running(route.backup.stop.lsn, parent.end);
        after_restore::adjust(self.install, &dir, &drops).await?;
        Ok(Ok(Recovered { last_commit: notes.last_commit.map(timestamp), settings }))
    }
}

/// Removes the timelines that the recovery has not reached from the history file of the new one, and adds the comment.
fn complete_history(dir: &Path, timeline: Timeline, comment: &str) -> Result<()> {
    let name = history::file_name(timeline);
    let file = dir.join("pg_wal").join(&name);
    let Some(text) = files::read_if_there(&file)? else { return Ok(()) };
    let text = history::without_unreached(&name, &String::from_utf8_lossy(&text))? + comment;
    Ok(files::write_atomic(&file, text.as_bytes(), 0o600)?)
}

/// Where the new timeline begins. Without a target, PostgreSQL takes any `failure` for the end of the archive.
fn parent(
    dir: &Path,
    plan: &RestorePlan,
    timeline: Timeline,
    failure: Option<BackupError>,
) -> Result<HistoryEntry> {
    if let Some(why) = failure.filter(|_| plan.target == Target::Latest) {
        return Err(why);
    }
    let parent = history::read_history(dir, timeline)?.pop();
    let parent = parent
        .ok_or_else(|| BackupError(format!("the recovery has not begun timeline {timeline}")))?;
    if plan.target == Target::Latest && parent.end < plan.must_reach {
        return Err(BackupError(format!(
            "the recovery has ended at {}, but the archive has WAL up to {}; run `howdah backup verify`",
            parent.end, plan.must_reach
        )));
    }
    Ok(parent)
}

/// Fails unless a recovery that has ended at `end` has given the state at its target (rule R3).
fn check_end(notes: &Notes, plan: &RestorePlan, end: Lsn) -> Result<()> {
    let before = |record: Lsn| Lsn(record.0.saturating_sub(1));
    if !notes.is_end(end) {
        return Err(BackupError(format!(
            "the recovery has ended at {end}, and not at its target; run `howdah backup verify`"
        )));
    }
    if let Some(record) = notes.passed_at {
        return Err(BackupError(format!(
            "the leader's clock has passed this time twice; restore the first with --to-lsn {}, or the second with --to-lsn {}",
            before(record),
            plan.must_reach
        )));
    }
    if let Some(record) = notes.drops.first_deletion_of_files() {
        return Err(BackupError(format!(
            "at this target, DROP DATABASE or DROP TABLESPACE had deleted files, but had not committed; restore to the moment \
             before that with --to-lsn {}",
            before(record)
        )));
    }
    Ok(())
}
