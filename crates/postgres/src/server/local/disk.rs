//! The data directory, and the identity file beside it.

use std::path::Path;
use std::time::Duration;

use howdah_core::member::Identity;
use howdah_core::reason::Diagnostic;
use howdah_core::view::{ClusterData, DataView};
use howdah_core::{HistoryEntry, Lsn, Position, WallTime};

use super::{LocalPostgres, RequestError, lock};
use crate::data::control::{ClusterControlState, ControlData, ControlError};
use crate::data::datadir::{self, DataDir, Marker};
use crate::data::identity::{self, Loaded};
use crate::data::{layout, signals, swap};
use crate::wal::history;
use crate::wal::walscan::{DiskEnd, WalScan};

/// A failed inspection of the data directory is repeated up to this many times.
const INSPECT_RETRIES: u32 = 5;
/// The pause before each repetition.
const INSPECT_PAUSE: Duration = Duration::from_millis(500);

/// Reads the identity file, and completes a replacement of the data directory that was interrupted.
///
/// The data gets a new id if its replacement was interrupted, if the identity file is missing or
/// damaged, or if the file was restored together with the data. In the last case, `raft_dir`
/// contains a newer copy of the file. If the file is missing, damaged or older, the promise is that
/// of this copy.
pub(super) fn identity_at_start(
    data_dir: &Path,
    raft_dir: &Path,
) -> Result<Identity, RequestError> {
    crate::data::stopped::resume(data_dir, raft_dir)?;
    let half_swapped = swap::is_interrupted(data_dir)?;
    let copy = identity::load_copy(raft_dir)?;
    let new = |last: Identity| Identity {
        group: last.group,
        saves: last.saves + 1,
        ..Identity::new(identity::random_data_id(), last.promise)
    };
    let identity = match identity::load(data_dir)? {
        // The interruption may have come before the id of the new data was saved.
        Loaded::Valid(identity) if half_swapped => new(identity),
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

impl LocalPostgres {
    /// Replaces the identity file, and flushes it to disk.
    pub async fn save_identity(&self, identity: Identity) -> Result<(), RequestError> {
        let (data_dir, raft_dir) = (self.data_dir(), self.config.raft_dir.clone());
        tokio::task::spawn_blocking(move || save_identity(&identity, &data_dir, &raft_dir)).await?
    }

    /// Determines what the data directory contains and, if no server is running, where its WAL
    /// ends.
    ///
    /// Temporary failures, such as a lack of memory for a child process or a control file that is
    /// being written, are retried. An error that remains may need an operator: for example, a
    /// volume is not mounted, or a directory has the wrong owner.
    pub async fn inspect(&self, running: bool) -> Result<DataView, RequestError> {
        for _ in 0..INSPECT_RETRIES {
            match self.try_inspect(running).await {
                Ok(view) => return Ok(view),
                Err(why) => {
                    tracing::debug!(%why, "cannot inspect the data directory; trying again");
                    tokio::time::sleep(INSPECT_PAUSE).await;
                }
            }
        }
        self.try_inspect(running).await
    }

    async fn try_inspect(&self, running: bool) -> Result<DataView, RequestError> {
        let data_dir = self.data_dir();
        // An error has interrupted the replacement of the data. The copy has its id already.
        if !running && swap::has_plan(&data_dir)? {
            let data_dir = data_dir.clone();
            tokio::task::spawn_blocking(move || swap::finish(&data_dir)).await??;
        }
        if !running && Marker::Restoring.is_set(&data_dir)? {
            if self.server_runs().await? {
                return Ok(DataView::InUse);
            }
            let data_dir = data_dir.clone();
            tokio::task::spawn_blocking(move || {
                crate::data::restored::discard_unfinished(&data_dir, true)
            })
            .await??;
        }
        let cluster = match datadir::inspect(&data_dir)? {
            DataDir::NoControlFile if self.has_data_of_cluster()? => {
                return Ok(DataView::Incomplete);
            }
            DataDir::NoControlFile => {
                let why = format!("{} has no global/pg_control", data_dir.display());
                return Ok(DataView::Unusable(Diagnostic(why)));
            }
            DataDir::Missing | DataDir::Empty => return Ok(DataView::Empty),
            DataDir::Foreign { why } => {
                return Ok(DataView::Unusable(Diagnostic(format!(
                    "{}: {why}",
                    data_dir.display()
                ))));
            }
            DataDir::Cluster(cluster) => cluster,
        };
        if cluster.major != self.install.major {
            return Ok(DataView::Unusable(Diagnostic(format!(
                "{} belongs to PostgreSQL {}, but {} contains version {}; set postgresql.bin_dir",
                data_dir.display(),
                cluster.major,
                self.install.bin_dir.display(),
                self.install.major
            ))));
        }
        // Its clients are still writing, so the end of its WAL is not known yet.
        if !running {
            let controls_data = self.controls_data();
            self.kill_spared_server().await?;
            if !controls_data && self.server_runs().await? {
                return Ok(DataView::InUse);
            }
        }
        if cluster.marker == Some(Marker::Rewinding) {
            return Ok(DataView::Incomplete);
        }
        let wal = data_dir.join("pg_wal");
        let has_wal = || std::fs::read_dir(&wal).is_ok_and(|mut entries| entries.next().is_some());
        if wal.is_symlink() && !has_wal() {
            let text = "is empty or cannot be read; check whether its volume is mounted";
            return Err(RequestError::Failed(format!("{} {text}", wal.display())));
        }
        let control = match ControlData::read(&self.install, &data_dir).await {
            Err(ControlError::Damaged { .. }) if !running && self.has_data_of_cluster()? => {
                return Ok(DataView::Incomplete);
            }
            other => other?,
        };
        self.describe(&control, running, cluster.has_backup_label).await.map(DataView::Cluster)
    }

    /// If not, a server that uses the data belongs to someone else. The data of a new cluster can have the files of an
    /// earlier one.
    pub(super) fn controls_data(&self) -> bool {
        self.has_used_data() && self.state().system_identifier().is_some()
    }

    /// Whether Howdah may have started a server with this data.
    pub(super) fn has_used_data(&self) -> bool {
        !matches!(
            crate::files::exists(&self.data_dir().join(crate::conf::hba::HBA_FILE)),
            Ok(false)
        )
    }

    /// Whether the data directory has contained this cluster's data. If so, a copy may replace what is left of it.
    fn has_data_of_cluster(&self) -> Result<bool, RequestError> {
        let Loaded::Valid(identity) = identity::load(&self.config.data_dir)? else {
            return Ok(false);
        };
        Ok(identity.descends_from(self.state().group_of_data(&self.config.name, identity.group)))
    }

    async fn describe(
        &self,
        control: &ControlData,
        running: bool,
        has_backup_label: bool,
    ) -> Result<ClusterData, RequestError> {
        // A failover waits for the first inspection after a crash, so that one skips the WAL that the server had flushed.
        let has_crashed = !running && control.state == ClusterControlState::InProduction;
        let flushed = lock(&self.details).flushed.take().filter(|_| has_crashed);
        let (disk_end, history) = if running {
            (None, Vec::new())
        } else {
            match self.disk_end_after(control, flushed).await {
                Ok((end, history)) => (Some(end), history),
                Err(why) => {
                    tracing::warn!(%why, "cannot determine the end of the WAL on disk");
                    (None, Vec::new())
                }
            }
        };
        let shutdown_end =
            disk_end.filter(|_| control.state == ClusterControlState::ShutDown).map(|end| end.lsn);
        let (data_dir, major) = (self.data_dir(), self.install.major);
        let find = move || layout::missing_tablespace(&data_dir, major);
        let missing = tokio::task::spawn_blocking(find).await??;
        Ok(ClusterData {
            system_identifier: control.system_identifier,
            disk_end,
            history,
            can_rewind: control.data_checksums || control.wal_log_hints,
            shutdown_end,
            // A base backup has the control file of the server from which it was taken.
            was_writable: control.state.is_of_primary() && !has_backup_label,
            damage: if running { None } else { self.damage().await },
            is_provisional: flushed.is_some(),
            missing_tablespace: missing.map(|it| it.display().to_string()),
        })
    }

    /// Like [`Self::disk_end`], for a server that may still be replaying WAL.
    pub async fn current_end(&self) -> Result<(Position, Vec<HistoryEntry>), RequestError> {
        let limit = Duration::from_secs(2);
        // A server that is disconnected from its upstream still replays WAL, and removes old
        // segments. If it removes one that the search still needs, the search ends too early,
        // before the replayed position. It is then repeated.
        let mut last = None;
        for _ in 0..5 {
            let data_dir = self.data_dir();
            let (control, session) =
                tokio::join!(ControlData::read(&self.install, &data_dir), self.any_session(limit));
            let session = match session {
                Ok(session) => session,
                Err(_) if !self.server_runs().await? => return self.disk_end(&control?).await,
                Err(why) => return Err(why.into()),
            };
            let (end, history) = self.disk_end_after(&control?, session.replayed().await?).await?;
            // The replayed position must be read after the disk, because it verifies the end that
            // was found there.
            let replayed = session.replayed().await?.unwrap_or_default();
            if replayed <= end.lsn {
                return Ok((end, history));
            }
            last = Some((end, replayed));
        }
        let (end, replayed) = last.unwrap_or_default();
        Err(RequestError::Failed(format!(
            "the WAL on disk ends at {end}, but PostgreSQL has replayed WAL up to {replayed}"
        )))
    }

    /// The time of the last commit in the WAL before `end`; `None` if there is none in the last segments.
    pub async fn last_commit(&self, end: Position) -> Result<Option<WallTime>, RequestError> {
        const SEGMENTS: usize = 16;
        let (data_dir, major) = (self.data_dir(), self.install.major);
        let control = ControlData::read(&self.install, &data_dir).await?;
        let search = move || {
            let history = history::read_history(&data_dir, end.timeline).unwrap_or_default();
            WalScan::of(&data_dir, &control, &history, end.timeline)
                .last_commit(end.lsn, SEGMENTS, major)
        };
        Ok(tokio::task::spawn_blocking(search).await?.map(|micros| WallTime(micros / 1000)))
    }

    /// Whether a server runs in the data directory, also if the guard does not answer.
    pub async fn server_runs(&self) -> Result<bool, RequestError> {
        let data_dir = self.data_dir();
        let find = move || howdah_guard::orphans::is_running(&data_dir);
        Ok(tokio::task::spawn_blocking(find).await??)
    }

    /// The end of the valid WAL on disk, and the ancestors of its timeline. The search follows the
    /// newest timeline whose history file is in pg_wal.
    pub async fn disk_end(
        &self,
        control: &ControlData,
    ) -> Result<(Position, Vec<HistoryEntry>), RequestError> {
        self.disk_end_after(control, None).await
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
    async fn scan(
        &self,
        control: &ControlData,
        from: Position,
        replayed: Option<Lsn>,
    ) -> Result<(DiskEnd, Vec<HistoryEntry>), RequestError> {
        let found = self.scan_from(control, from, replayed).await;
        if found.is_err()
            && let Some(start) = signals::backup_start(&self.data_dir())?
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
        let data_dir = self.data_dir();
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
        let end = tokio::task::spawn_blocking(move || {
            WalScan::of(&data_dir, &control, &scan_history, newest)
                .disk_end_after(from, replayed.unwrap_or_default())
        })
        .await??;
        let history =
            full.into_iter().take_while(|entry| entry.timeline < end.position.timeline).collect();
        Ok((end, history))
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
