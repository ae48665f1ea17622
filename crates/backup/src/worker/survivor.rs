//! The archive in a recovery: it can have WAL that has reached no survivor (rule S12).

use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::catalog::Catalog;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::status::Detector;
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, Lsn, Position, Problem, Timeline, WallTime};
use howdah_node::NodeHandle;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files;
use howdah_pgdata::wal::history;
use howdah_postgres::local::LocalPostgres;

use crate::branches::Branch;
use crate::pgbackrest::PgBackRest;
use crate::{BackupError, Engine, Result, Scope, file_name, store, wal, work_dir};

/// A store that makes no progress for this time counts as unreachable.
const STALL_LIMIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The history on which the lost members have archived last.
pub struct Archived {
    engine: PgBackRest,
    path: WalPath,
    catalog: Catalog,
    /// The highest number, including those that a copy of the cluster has used.
    pub highest_timeline: Timeline,
}

impl Archived {
    /// `from` is the lowest position of a survivor. Only the WAL after it is listed, however long the archive is.
    pub async fn read(
        node: &NodeHandle,
        config: &BackupConfig,
        (state, from): (&ClusterState, Option<Position>),
    ) -> Result<Self> {
        let engine = store::engine(node, config, 0)?.with_stall_limit(STALL_LIMIT);
        let mut contents = engine.contents(from.map_or(Scope::All, Scope::From)).await?;
        let highest_timeline = contents.newest_timeline();
        contents.history_files.retain(|timeline| !state.is_foreign_in_archive(*timeline));
        let path = Branch::newest(&engine, &contents).await?.path;
        Ok(Self { engine, path, catalog: contents.catalog, highest_timeline })
    }

    /// The timeline on which the cluster has archived last.
    pub fn timeline(&self) -> Timeline {
        self.path.timeline
    }

    /// Where the WAL ends that data at this position could replay from the archive; `None` if there is none.
    pub fn continues(&self, from: Position) -> Option<Position> {
        let end = self.path.contains(from).then(|| self.catalog.reach(&self.path, from.lsn).end)?;
        (end > from.lsn).then(|| Position { lsn: end, ..self.path.segment(Lsn(end.0 - 1)) })
    }

    /// The first segment after this position that the store lacks, if it has later ones.
    pub fn gap_after(&self, from: Position) -> Option<String> {
        let gap =
            self.catalog.reach(&self.path, from.lsn).gap.filter(|_| self.path.contains(from))?;
        Some(file_name(gap, self.path.segment_size))
    }

    /// The end of the WAL that a restore of the newest backup would replay.
    pub fn end(&self) -> Option<Position> {
        let start = self.catalog.usable(&self.path).next()?.start;
        self.continues(Position { lsn: start, ..self.path.segment(start) })
    }

    /// The time of the last commit in the segment before `end`.
    pub async fn last_commit(&self, node: &NodeHandle, end: Position) -> Result<Option<WallTime>> {
        let dir =
            work_dir(node.data_dir()).join(format!("last-{:016x}", howdah_node::clock::boot().0));
        let name = file_name(self.path.segment(Lsn(end.lsn.0 - 1)), self.path.segment_size);
        crate::create_dir(&dir)?;
        let fetched = wal::fetch(&self.engine, node.data_dir(), &name, &dir.join(&name)).await;
        let path = self.path.clone();
        let in_dir = dir.clone();
        let major = node.state().members.get(&node.me).map_or(0, |member| member.postgres_major);
        let search = move || wal::scan(in_dir, &path).last_commit(end.lsn, 1, major);
        let found = howdah_os::spawn_blocking(search).await?;
        crate::remove_dir(&dir).await?;
        fetched.map(|()| found.map(|micros| WallTime(micros / 1000)))
    }
}

/// Called before a standby is started. If a recovery has promised the archive's WAL, puts it into `pg_wal`. The election
/// waits for this member, until it has succeeded or an operator has given up that WAL.
pub async fn fetch_archived_wal(node: &NodeHandle, postgres: &LocalPostgres) {
    let promised = || {
        let state = node.state();
        let is_due = state.is_recovery_candidate(&node.me) && node.config.backup.is_some();
        state.recovery.as_ref()?.archived.filter(|_| is_due)
    };
    while let Some(end) = promised() {
        let Err(why) = fetch(node, postgres, end).await else { break };
        let problem = Problem::ArchiveNotReplayed(Diagnostic(why.0));
        node.problems.set(Detector::Recovery, Some(problem));
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    node.problems.set(Detector::Recovery, None);
}

/// Fails unless this store has the last segment before `end`.
async fn read_until(
    node: &NodeHandle,
    config: &BackupConfig,
    (own, end): (Position, Position),
) -> Result<Archived> {
    let engine = store::engine(node, config, 0)?;
    let contents = engine.contents(Scope::From(own.min(end))).await?;
    let path = Branch::of(&engine, &contents, end.timeline).await?.path;
    if contents.catalog.reach(&path, Lsn(end.lsn.0.saturating_sub(1))).end < end.lsn {
        return Err(BackupError(format!(
            "the WAL in {} ends before {}",
            config.destination, end.lsn
        )));
    }
    Ok(Archived {
        engine,
        path,
        highest_timeline: contents.newest_timeline(),
        catalog: contents.catalog,
    })
}

async fn fetch(node: &NodeHandle, postgres: &LocalPostgres, end: Position) -> Result<()> {
    let data_dir = node.data_dir();
    let (own, _) =
        postgres.data.disk_end(&ControlData::read(postgres.install(), data_dir).await?).await?;
    let mut answers = FuturesUnordered::new();
    let mut outcomes = Vec::new();
    for config in store::configured(&node.config)?.stores() {
        answers.push(read_until(node, config, (own, end)));
    }
    let archived = loop {
        match answers.next().await {
            Some(Ok(_)) if own.lsn >= end.lsn => return Ok(()),
            Some(Ok(archived))
                if archived.continues(own).is_some_and(|reached| reached.lsn >= end.lsn) =>
            {
                break archived;
            }
            Some(outcome) => outcomes.push(outcome.map(drop)),
            // If a store has the WAL, but it does not continue this member's, another survivor can replay it.
            None => return outcomes.into_iter().reduce(Result::or).unwrap_or(Ok(())),
        }
    };
    drop(answers);
    tracing::info!(from = %own, to = %end, "fetching the WAL that only the archive has");
    write_histories(data_dir, &archived.path, own.timeline)?;
    for segment in
        archived.path.segments_from(own.lsn).take_while(|position| position.lsn < end.lsn)
    {
        wal::fetch_into_pg_wal(
            &archived.engine,
            data_dir,
            &file_name(segment, archived.path.segment_size),
        )
        .await?;
    }
    Ok(files::sync_dir(&data_dir.join("pg_wal"))?)
}

/// Lets PostgreSQL find the timelines of the path after `own`.
fn write_histories(data_dir: &Path, path: &WalPath, own: Timeline) -> Result<()> {
    let children = path.ancestors.iter().skip(1).map(|entry| entry.timeline).chain([path.timeline]);
    for (nth, (parent, child)) in path.ancestors.iter().zip(children).enumerate() {
        if child > own && history::read_history(data_dir, child).unwrap_or_default().is_empty() {
            let file = data_dir.join("pg_wal").join(history::file_name(child));
            files::remove_if_there(&file)?;
            history::put_comment_history(data_dir, parent.timeline, child)?;
            let text = history::render(&path.ancestors[..=nth], "no recovery target specified");
            files::write_atomic(&file, text.as_bytes(), 0o600)?;
        }
    }
    Ok(())
}
