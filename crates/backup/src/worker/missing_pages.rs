//! Compares this member's data once with that of the others (rule R6). It may stem from a backup that has lacked pages, directly or
//! through a copy of another member.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use howdah_core::cluster::backup::BackupProblem;
use howdah_core::cluster::backup::catalog::{Backup, Flaw};
use howdah_core::ids::millis;
use howdah_core::status::{ClusterView, Detector, ProblemStore as _};
use howdah_core::{Epoch, Lsn, MemberName, Problem, WallTime};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::empty_pages::{
    PAGE_BYTES, empty_among, relation_files, was_written_before,
};
use howdah_pgdata::files;
use howdah_pgdata::session::{Session, get};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{QUERY_LIMIT, TICK, Worker};
use crate::{BackupError, Engine as _, Result, work_dir};

const RESULT_FILE: &str = "compared-pages.json";
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(600);
/// The number of pages in one query, each of which can need a read from a slow disk.
const BATCH: usize = 200;
const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END";
const HEADERS: &str =
    "SELECT pg_read_binary_file($1, start, 16, true) FROM unnest($2::int8[]) start";

/// Tells this data from an earlier or a later copy. A rewind keeps it, because it does not touch `PG_VERSION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Origin {
    inode: u64,
    /// 0 if the file system does not record it.
    created: WallTime,
}

impl Origin {
    fn of(data_dir: &Path) -> Option<Self> {
        let metadata = data_dir.join("PG_VERSION").metadata().ok()?;
        let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Some(Self { inode: metadata.ino(), created: WallTime(created.map_or(0, millis)) })
    }
}

#[derive(Serialize, Deserialize)]
struct Compared {
    origin: Origin,
    problem: Option<BackupProblem>,
}

/// The files that have empty pages, with the numbers of these.
type Suspects = Vec<(PathBuf, Vec<u32>)>;

/// The epoch, if this member is the leader or follows it.
fn current_epoch(view: &ClusterView<'_>, member: &MemberName) -> Option<Epoch> {
    let status = view.recent_status(member)?;
    status.streaming_epoch.or(status.open_epoch).filter(|epoch| *epoch == view.state.epoch())
}

impl Worker {
    pub(super) async fn compare_pages(&self) {
        let data_dir = self.node.data_dir();
        loop {
            let origin = Origin::of(data_dir);
            let compared = self.compared().filter(|compared| Some(compared.origin) == origin);
            let problem = compared.as_ref().and_then(|compared| compared.problem.clone());
            self.node.problems.set(Detector::MissingPages, problem.map(Problem::Backup));
            let is_replaced = async {
                while Origin::of(data_dir) == origin {
                    sleep(INTERVAL).await;
                }
            };
            let Some(origin) = origin.filter(|_| compared.is_none()) else {
                is_replaced.await;
                continue;
            };
            let compare = async {
                if let Err(why) = self.compare_and_record(origin).await {
                    tracing::warn!(%why, "cannot compare the data with that of the other members");
                    sleep(RETRY_PAUSE).await;
                }
            };
            tokio::select! {
                () = is_replaced => {}
                () = compare => {}
            }
        }
    }

    fn compared(&self) -> Option<Compared> {
        serde_json::from_slice(
            &std::fs::read(work_dir(self.node.data_dir()).join(RESULT_FILE)).ok()?,
        )
        .ok()
    }

    async fn compare_and_record(&self, origin: Origin) -> Result<()> {
        let data_dir = self.node.data_dir();
        let can_compare = |view: &ClusterView<'_>| {
            current_epoch(view, view.me).filter(|_| view.state.members.len() > 1)
        };
        self.node.until(can_compare).await;
        let mut problem = None;
        // Each restore, copy and rewind leaves this file.
        if files::exists(&data_dir.join("backup_label.old"))? {
            tracing::info!("looking for missing pages");
            problem = self.ask_all(&self.find_suspects().await?).await;
        }
        tracing::info!(found = problem.is_some(), "the search for missing pages has ended");
        let text = serde_json::to_vec(&Compared { origin, problem }).unwrap_or_default();
        Ok(files::write_atomic(&work_dir(data_dir).join(RESULT_FILE), &text, 0o600)?)
    }

    /// Reads all data, and leaves the disk to PostgreSQL for half of the time.
    async fn find_suspects(&self) -> Result<Suspects> {
        let (data_dir, major) = (self.node.data_dir().to_owned(), self.postgres.install().major);
        let mut suspects = Suspects::new();
        let mut busy = Duration::ZERO;
        for file in howdah_os::spawn_blocking(move || relation_files(&data_dir, major)).await?? {
            let (path, began) = (self.node.data_dir().join(&file), Instant::now());
            let pages = howdah_os::spawn_blocking(move || empty_among(&path, 0..)).await??;
            suspects.extend((!pages.is_empty()).then_some((file, pages)));
            busy += began.elapsed();
            if busy > TICK {
                sleep(std::mem::take(&mut busy)).await;
            }
        }
        Ok(suspects)
    }

    /// Asks each other member once. One that is down is asked when it has returned.
    async fn ask_all(&self, suspects: &Suspects) -> Option<BackupProblem> {
        let mut asked = BTreeSet::from([self.node.me.clone()]);
        loop {
            let state = self.node.state();
            let mut left: Vec<_> =
                state.members.keys().filter(|name| !asked.contains(*name)).collect();
            if left.is_empty() || suspects.is_empty() {
                return None;
            }
            // A standby that is delayed on purpose answers only after its delay.
            left.sort_by_cached_key(|name| {
                self.node.with_view(|view| view.delay_of(name).map(|delay| delay.replay_s))
            });
            for other in left {
                let shared = |view: &ClusterView<'_>| {
                    current_epoch(view, other).and(current_epoch(view, view.me))
                };
                let Some(epoch) = self.node.with_view(shared) else { continue };
                match self.lacking_file(other, suspects).await {
                    Err(why) => tracing::debug!(%why, %other, "cannot compare pages yet"),
                    Ok(_) if self.node.with_view(shared) != Some(epoch) => {}
                    Ok(Some(file)) => {
                        return Some(BackupProblem::MissingPages { file, other: other.clone() });
                    }
                    Ok(None) => _ = asked.insert(other.clone()),
                }
            }
            if state.members.keys().any(|name| !asked.contains(name)) {
                sleep(INTERVAL).await;
            }
        }
    }

    /// A file with a page that is empty here, although the other member has not changed it since this member's last checkpoint.
    async fn lacking_file(
        &self,
        other: &MemberName,
        suspects: &Suspects,
    ) -> Result<Option<String>> {
        let session = self.postgres.roles.client_session(other, QUERY_LIMIT).await?;
        let flushed = ControlData::read(self.postgres.install(), self.node.data_dir()).await?.redo;
        let (data_dir, mut suspects) = (self.node.data_dir().to_owned(), suspects.clone());
        let read_again = move || -> Result<Suspects> {
            for (file, pages) in &mut suspects {
                *pages = empty_among(&data_dir.join(&*file), std::mem::take(pages))?;
            }
            Ok(suspects)
        };
        let suspects = howdah_os::spawn_blocking(read_again).await??;
        // A member that is behind can still have pages that were truncated here.
        let own = position(&self.postgres.sessions.session(QUERY_LIMIT).await?).await?;
        while position(&session).await? < own {
            if self.node.with_view(|view| current_epoch(view, other).is_none()) {
                return Err(BackupError(format!("{other} does not follow the leader")));
            }
            sleep(TICK).await;
        }
        for (file, pages) in suspects {
            let file = file.display().to_string();
            for batch in pages.chunks(BATCH) {
                let starts: Vec<i64> =
                    batch.iter().map(|page| i64::from(*page) * i64::from(PAGE_BYTES)).collect();
                for row in session.query(HEADERS, &[&file, &starts]).await? {
                    let header: Option<&[u8]> = get(&row, 0, "a page")?;
                    if was_written_before(header.unwrap_or_default(), flushed) {
                        return Ok(Some(file));
                    }
                }
            }
        }
        Ok(None)
    }

    /// The backups that this member has taken of data that lacks pages lack them, too.
    pub(super) async fn mark_backups_of_lacking_data(&self, backups: &[Backup]) {
        let compared = self.compared().filter(|_| self.node.problems.has(Detector::MissingPages));
        let Some((compared, Ok(engine))) = compared.map(|compared| (compared, self.engine()))
        else {
            return;
        };
        for backup in backups.iter().filter(|backup| backup.member == self.node.me.0) {
            if backup.ended_at >= compared.origin.created && backup.flaw < Some(Flaw::MayLackPages)
            {
                engine.remember_missing_pages(&backup.label).await;
            }
        }
    }
}

async fn position(session: &Session) -> Result<Lsn> {
    Ok(session.row(POSITION).await?.value(0, "the position")?)
}
