//! The data directory, and the identity file beside it.

pub mod after_restore;
pub(crate) mod closed;
pub(crate) mod oldest_wal;
pub mod plain_server;
pub mod restored;
pub mod stand_in;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use howdah_core::member::Identity;
use howdah_core::{Epoch, HistoryEntry, Lsn, Position, Timeline, WallTime};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::identity::{self, Loaded};
use howdah_pgdata::data::{signals, swap};
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::walscan::{DiskEnd, WalScan};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::Context;
use crate::details::Progress;
use crate::error::RequestError;

const USUAL_SEGMENT_BYTES: u64 = 16 << 20;

/// Reads the identity file, and completes a replacement of the data directory that was interrupted.
///
/// The data gets a new id if its replacement was interrupted, if the identity file is missing or
/// damaged, or if the file was restored together with the data. In the last case, `raft_dir`
/// contains a newer copy of the file. If the file is missing, damaged or older, the promise is that
/// of this copy.
fn identity_at_start(data_dir: &Path, raft_dir: &Path) -> Result<Identity, RequestError> {
    howdah_pgdata::data::stopped::resume(data_dir, raft_dir)?;
    let half_swapped = swap::is_interrupted(data_dir)?;
    let copy = identity::load_copy(raft_dir)?;
    let new = |last: Identity| Identity {
        group: last.group,
        saves: last.saves + 1,
        ..Identity::new(identity::random_data_id(), last.promise)
    };
    let identity = match identity::load(data_dir)? {
        // The interruption may have come before the id of the new data was saved.
        Loaded::Valid(identity) if half_swapped && !swap::changes_version(data_dir)? => {
            new(identity)
        }
        Loaded::Valid(identity) => match copy.filter(|copy| identity.saves < copy.saves) {
            Some(copy) => {
                tracing::warn!(
                    "the data directory was restored from an older copy of its volume; the data gets a new id"
                );
                Identity { lost_wal: true, ..new(copy) }
            }
            None => identity,
        },
        // The volume may not be mounted yet. Its file must not seem outdated when it appears.
        Loaded::Missing => {
            if copy.is_some() && data_dir.join("PG_VERSION").exists() {
                tracing::warn!(
                    "{} is missing, so the data gets a new id, and cannot lead until it has followed a leader; if this \
                     concerns all members, run `howdah failover --allow-data-loss --candidate` with the last leader",
                    identity::path(data_dir).display()
                );
            }
            let last = copy.unwrap_or_default();
            Identity { saves: last.saves, ..new(last) }
        }
        Loaded::Newer { format } => {
            return Err(RequestError::Failed(format!(
                "{} has format {format}, which this version does not know; start the version that \
                 wrote it",
                identity::path(data_dir).display()
            )));
        }
        Loaded::Corrupt { why } => {
            tracing::warn!(why, "the identity file is damaged; the data gets a new id");
            new(copy.unwrap_or_default())
        }
    };
    save_identity(&identity, data_dir, raft_dir)?;
    if half_swapped {
        tracing::info!(
            "completing the replacement of the data directory by a copy, which was interrupted"
        );
        swap::finish(data_dir)?;
    }
    Ok(identity)
}

/// Saves the identity file, and then its copy.
fn save_identity(
    identity: &Identity,
    data_dir: &Path,
    raft_dir: &Path,
) -> Result<(), RequestError> {
    identity::save(identity, data_dir)?;
    if let Err(why) = identity::save_copy(identity, raft_dir) {
        tracing::debug!(%why, "cannot save a copy of the identity file");
    }
    Ok(())
}

/// Reads and changes files. It neither talks to a server nor to the guard.
pub struct DataDirectory {
    context: Arc<Context>,
    /// The identity file at the start of this agent.
    pub(super) identity_at_start: Identity,
    /// Size of a WAL segment in bytes; 0: not read yet.
    segment_size: AtomicU64,
    oldest_wal: Mutex<Option<Lsn>>,
    /// How far the current copy or rewind has got, and when it reported this.
    progress: Mutex<(Progress, Instant)>,
    /// The fork point of the last rewind, if pg_rewind has changed nothing.
    pub(crate) idle_rewind: watch::Sender<Option<Position>>,
    /// The size in bytes of the last copy that was too large, and when its source has announced it.
    pub(crate) announced_size: watch::Sender<Option<(u64, Instant)>>,
    /// The last inspection has read all WAL up to this position.
    pub(super) inspected_to: watch::Sender<Option<Lsn>>,
    /// The number of bytes at which the best attempt of the present copy has ended.
    pub(crate) furthest_copy: AtomicU64,
    /// An operator has asked for a copy, perhaps because pages are wrong in spite of their checksums.
    pub is_distrusted: AtomicBool,
    /// The last copy has failed in a way that a restore of a backup may avoid.
    pub(crate) prefers_backup: AtomicBool,
    /// See `MemberFacts::copied_to`.
    pub copied_to: watch::Sender<Option<(Epoch, Lsn)>>,
}

impl DataDirectory {
    pub(super) fn open(context: Arc<Context>) -> Result<Self, RequestError> {
        let identity_at_start =
            identity_at_start(&context.config.postgresql.data_dir, &context.config.raft.data_dir)?;
        let progress = Mutex::new((Progress::default(), Instant::now()));
        let (segment_size, oldest_wal, idle_rewind, copied_to, announced_size, inspected_to) =
            Default::default();
        Ok(Self {
            context,
            identity_at_start,
            segment_size,
            oldest_wal,
            progress,
            idle_rewind,
            copied_to,
            furthest_copy: AtomicU64::new(0),
            is_distrusted: AtomicBool::new(false),
            prefers_backup: AtomicBool::new(false),
            inspected_to,
            announced_size,
        })
    }

    /// Called when a server has started, because the data may have been replaced.
    pub(super) fn forget_segment_size(&self) {
        self.segment_size.store(0, Ordering::Relaxed);
    }

    /// Replaces the identity file, and flushes it to disk.
    pub async fn save_identity(&self, identity: Identity) -> Result<(), RequestError> {
        let data_dir = self.context.data_dir();
        let raft_dir = self.context.config.raft.data_dir.clone();
        howdah_os::spawn_blocking(move || save_identity(&identity, &data_dir, &raft_dir)).await?
    }

    /// If not, a server that uses the data belongs to someone else. The data of a new cluster can have the files of an
    /// earlier one.
    pub(super) fn controls_data(&self) -> bool {
        let state = self.context.state();
        self.has_used_data() && (state.system_identifier().is_some() || state.is_standby_cluster())
    }

    /// Whether Howdah may have started a server with this data.
    pub(super) fn has_used_data(&self) -> bool {
        !matches!(
            howdah_pgdata::files::exists(
                &self.context.data_dir().join(howdah_pgdata::conf::hba::HBA_FILE)
            ),
            Ok(false)
        )
    }

    /// Whether the data directory has contained this cluster's data. If so, a copy may replace what is left of it.
    pub(super) fn has_data_of_cluster(&self) -> Result<bool, RequestError> {
        let Loaded::Valid(identity) = identity::load(&self.context.config.postgresql.data_dir)?
        else {
            return Ok(false);
        };
        Ok(identity.descends_from(
            self.context.state().group_of_data(&self.context.config.name, identity.group),
        ))
    }

    /// The time of the last commit in the WAL before `end`; `None` if there is none in the last segments.
    pub async fn last_commit(&self, end: Position) -> Result<Option<WallTime>, RequestError> {
        const SEGMENTS: usize = 16;
        let data_dir = self.context.data_dir();
        let major = self.context.install().major;
        let control = ControlData::read(self.context.install(), &data_dir).await?;
        let search = move || {
            let history = history::read_history(&data_dir, end.timeline).unwrap_or_default();
            WalScan::of(&data_dir, &control, &history, end.timeline)
                .last_commit(end.lsn, SEGMENTS, major)
        };
        Ok(howdah_os::spawn_blocking(search).await?.map(|micros| WallTime(micros / 1000)))
    }

    /// The end of the valid WAL on disk, and the ancestors of its timeline. The search follows the
    /// newest timeline whose history file is in pg_wal. It skips what the last inspection has read: the data is inspected after
    /// each replacement, and before stopped data is used.
    pub async fn disk_end(
        &self,
        control: &ControlData,
    ) -> Result<(Position, Vec<HistoryEntry>), RequestError> {
        let inspected = *self.inspected_to.borrow();
        self.disk_end_after(control, inspected).await
    }

    /// Like [`Self::disk_end`], but skips the WAL that the server has `replayed` or written. The duration of an election
    /// then does not depend on the time since the last restartpoint.
    pub async fn disk_end_after(
        &self,
        control: &ControlData,
        replayed: Option<Lsn>,
    ) -> Result<(Position, Vec<HistoryEntry>), RequestError> {
        let (end, history) = self.scan(control, control.scan_start(), replayed).await?;
        Ok((end.position, history))
    }

    /// Like [`Self::disk_end`], but begins with the record at `from`, and also finds the last record.
    pub async fn scan_wal(
        &self,
        control: &ControlData,
        from: Position,
    ) -> Result<(DiskEnd, Vec<HistoryEntry>), RequestError> {
        self.scan(control, from, None).await
    }

    /// A rewind copies the source's control file last, so its checkpoint can be later than the WAL that was copied.
    pub(crate) async fn scan(
        &self,
        control: &ControlData,
        from: Position,
        replayed: Option<Lsn>,
    ) -> Result<(DiskEnd, Vec<HistoryEntry>), RequestError> {
        let found = self.scan_from(control, from, replayed).await;
        if found.is_err()
            && let Some(start) = signals::backup_start(&self.context.data_dir())?
        {
            return self.scan_from(control, start, replayed).await;
        }
        found
    }

    async fn scan_from(
        &self,
        control: &ControlData,
        from: Position,
        replayed: Option<Lsn>,
    ) -> Result<(DiskEnd, Vec<HistoryEntry>), RequestError> {
        let control = control.clone();
        let data_dir = self.context.data_dir();
        let newest = history::highest_with_entries(&data_dir)?.max(from.timeline);
        let full = history::read_history(&data_dir, newest).unwrap_or_default();
        // A timeline that does not descend from the starting point belongs to another branch.
        let descends = newest == from.timeline
            || full.iter().any(|entry| entry.timeline == from.timeline && from.lsn <= entry.end);
        let (newest, full) = if descends {
            (newest, full)
        } else {
            (from.timeline, history::read_history(&data_dir, from.timeline).unwrap_or_default())
        };
        let scan_history = full.clone();
        let end = howdah_os::spawn_blocking(move || {
            let scan = WalScan::of(&data_dir, &control, &scan_history, newest);
            let find = || scan.disk_end_after(from, replayed.unwrap_or_default());
            let found = find();
            let end = found.as_ref().map(|disk_end| disk_end.position.lsn).unwrap_or_default();
            Ok::<_, RequestError>(if scan.complete_first_segments(from, end)? {
                find()?
            } else {
                found?
            })
        })
        .await??;
        let history =
            full.into_iter().take_while(|entry| entry.timeline < end.position.timeline).collect();
        Ok((end, history))
    }

    /// Makes the next promotion begin exactly the timeline `reserved`. The WAL is on timeline
    /// `from`.
    pub async fn reserve_timeline(
        &self,
        from: Timeline,
        reserved: Timeline,
    ) -> Result<(), RequestError> {
        let data_dir = self.context.data_dir();
        let reserve = move || history::put_comment_history(&data_dir, from, reserved);
        Ok(howdah_os::spawn_blocking(reserve).await??)
    }

    /// Size of a WAL segment in bytes; `None` if the control file cannot be read.
    pub async fn segment_size(&self) -> Option<u64> {
        let known = self.segment_size.load(Ordering::Relaxed);
        if known > 0 {
            return Some(known);
        }
        let control =
            ControlData::read(self.context.install(), &self.context.data_dir()).await.ok()?;
        let size = control.wal_segment_size;
        self.segment_size.store(size, Ordering::Relaxed);
        Some(size)
    }

    pub(super) fn known_segment_size(&self) -> u64 {
        Some(self.segment_size.load(Ordering::Relaxed))
            .filter(|size| *size > 0)
            .unwrap_or(USUAL_SEGMENT_BYTES)
    }

    /// Start of the oldest WAL that this primary still has.
    pub fn oldest_wal(&self) -> Option<Lsn> {
        *self.oldest_wal.lock()
    }

    pub(crate) fn set_oldest_wal(&self, lsn: Option<Lsn>) {
        *self.oldest_wal.lock() = lsn;
    }

    /// When a file in `pg_wal` was last written.
    pub fn wal_written(&self) -> Option<WallTime> {
        let files = std::fs::read_dir(self.context.data_dir().join("pg_wal")).ok()?.flatten();
        let written = files.filter_map(|file| {
            file.metadata().ok().filter(|metadata| metadata.is_file())?.modified().ok()
        });
        let since_1970 = written.max()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some(WallTime(howdah_core::millis(since_1970)))
    }

    /// Progress of the current copy or rewind.
    pub fn progress(&self) -> Progress {
        self.progress.lock().0
    }

    /// The time since a copy or a rewind began, or last reported progress.
    pub fn time_without_progress(&self) -> Duration {
        self.progress.lock().1.elapsed()
    }

    pub fn set_progress(&self, percent: u32, bytes: u64) {
        *self.progress.lock() = (Progress { percent, bytes }, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use howdah_core::Epoch;

    use super::*;

    #[test]
    fn data_that_was_restored_with_its_identity_gets_a_new_id() {
        let parent = tempfile::tempdir().unwrap();
        let (data, raft) = (parent.path().join("main"), parent.path());
        let old = identity_at_start(&data, raft).unwrap();
        let newer = Identity { promise: Epoch(7), saves: old.saves + 1, ..old };
        save_identity(&newer, &data, raft).unwrap();
        assert_eq!(identity_at_start(&data, raft).unwrap(), newer);
        identity::save(&old, &data).unwrap();
        let restored = identity_at_start(&data, raft).unwrap();
        assert_ne!(restored.data_id, old.data_id);
        assert_eq!((restored.promise, restored.lost_wal), (Epoch(7), true));
        assert_eq!(identity_at_start(&data, raft).unwrap(), restored);
        // The promise also survives damage to the file, and its loss.
        std::fs::write(identity::path(&data), "HOWDAH").unwrap();
        assert_eq!(identity_at_start(&data, raft).unwrap().promise, Epoch(7));
        save_identity(&restored, &data, raft).unwrap();
        std::fs::remove_file(identity::path(&data)).unwrap();
        assert_eq!(identity_at_start(&data, raft).unwrap().promise, Epoch(7));
        // If the file was only missing because its volume was not mounted, the data keeps its id.
        identity::save(&restored, &data).unwrap();
        assert_eq!(identity_at_start(&data, raft).unwrap(), restored);
    }

    #[test]
    fn copy_that_is_swapped_in_at_start_gets_a_new_data_id() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("main");
        fs::create_dir(&data).unwrap();
        let start = || identity_at_start(&data, parent.path()).unwrap();
        let before = Identity { promise: Epoch(7), ..start() };
        identity::save(&before, &data).unwrap();
        assert_eq!(start(), before);
        // The agent was killed after the first rename.
        fs::rename(&data, parent.path().join("main.replaced")).unwrap();
        let new = parent.path().join("main.new");
        fs::create_dir_all(new.join("global")).unwrap();
        fs::write(new.join("global/pg_control"), "").unwrap();
        fs::write(new.join("standby.signal"), "").unwrap();
        let after = start();
        assert_ne!(after.data_id, before.data_id);
        assert_eq!(after.promise, Epoch(7));
        assert!(data.join("global/pg_control").exists());
        assert_eq!(start(), after);
    }
}
