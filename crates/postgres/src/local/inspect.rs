//! Finds out what an earlier agent has left behind, and what the data directory contains.

use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::member::host::{Adopted, AdoptedServer};
use howdah_core::member::view::{ClusterData, DataView};
use howdah_core::text::Diagnostic;
use howdah_core::{HistoryEntry, Position};
use howdah_pgdata::conf::hba::{HBA_FILE, HbaMode};
use howdah_pgdata::data::control::{ClusterControlState, ControlData, ControlError};
use howdah_pgdata::data::datadir::{self, DataDir, Marker};
use howdah_pgdata::data::{layout, swap};

use super::LocalPostgres;
use crate::error::RequestError;
use crate::proofs;

/// A failed inspection of the data directory is repeated up to this many times.
const INSPECT_RETRIES: u32 = 5;
/// The pause before each repetition.
const INSPECT_PAUSE: Duration = Duration::from_millis(500);

impl LocalPostgres {
    /// Takes over the state that an earlier agent left behind.
    pub async fn adopt(&self) -> Result<Adopted, RequestError> {
        let status = self.server.guard_status().await?;
        let postmaster = status.postmaster;
        if postmaster.is_none() && self.data.has_used_data() {
            self.server.was_spared.store(true, Ordering::Relaxed);
            self.kill_spared_server().await?;
        }
        self.configuration.set_sync_names_known(postmaster.is_none());
        self.diagnosis.begin_diagnosis();
        self.configuration.judge_parameters().await?;
        let hba = std::fs::read_to_string(self.data_dir().join(HBA_FILE));
        let mode = hba.map_or(HbaMode::ClientsBlocked, |text| HbaMode::of(&text));
        self.configuration.adopt_hba_mode(mode);
        let admits_clients = mode == HbaMode::Open;
        let server = postmaster.map(|postmaster| {
            let proven_quorum = proofs::load(&self.data_dir(), postmaster.pid);
            if proven_quorum.as_ref().is_some_and(|(quorum, _)| quorum.acks > 0) {
                self.proofs.set_sync_check_proven(postmaster.pid);
            }
            AdoptedServer {
                pid: postmaster.pid,
                primary_epoch: postmaster.authority,
                admits_clients,
                proven_quorum,
            }
        });
        let identity = self.data.identity_at_start;
        Ok(Adopted { incarnation: status.incarnation, identity, server })
    }

    /// `decide` releases the lease of an earlier incarnation, because it assumes that the PostgreSQL server of that time
    /// has ended. If it is still running, it is killed as soon as it is known that the data is not being taken over.
    async fn kill_spared_server(&self) -> Result<(), RequestError> {
        if self.server.was_spared.load(Ordering::Relaxed) && self.data.controls_data() {
            self.server.kill_foreign_server().await?;
            self.server.was_spared.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Determines what the data directory contains and, if no server is running, where its WAL
    /// ends.
    ///
    /// Temporary failures, such as a lack of memory for a child process or a control file that is
    /// being written, are retried. An error that remains may need an operator: for example, a
    /// volume is not mounted, or a directory has the wrong owner.
    pub async fn inspect(&self, running: bool) -> Result<DataView, RequestError> {
        self.data.inspected_to.send_replace(None);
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
            howdah_os::spawn_blocking(move || swap::finish(&data_dir)).await??;
        }
        if !running && Marker::Restoring.is_set(&data_dir)? {
            if self.server.server_runs().await? {
                return Ok(DataView::InUse);
            }
            let data_dir = data_dir.clone();
            howdah_os::spawn_blocking(move || {
                crate::data_directory::restored::discard_unfinished(&data_dir, true)
            })
            .await??;
        }
        if !running {
            self.context.programs.follow(&data_dir, self.state().postgres_major());
        }
        let cluster = match datadir::inspect(&data_dir)? {
            DataDir::NoControlFile if self.data.has_data_of_cluster()? => {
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
        if cluster.major != self.context.install().major {
            return Ok(DataView::Unusable(Diagnostic(format!(
                "{} belongs to PostgreSQL {}, but {} contains version {}; set postgresql.bin_dir",
                data_dir.display(),
                cluster.major,
                self.context.install().bin_dir.display(),
                self.context.install().major
            ))));
        }
        // Its clients are still writing, so the end of its WAL is not known yet.
        if !running {
            let controls_data = self.data.controls_data();
            self.kill_spared_server().await?;
            if !controls_data && self.server.server_runs().await? {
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
        let control = match ControlData::read(self.context.install(), &data_dir).await {
            Err(ControlError::Damaged { .. }) if !running && self.data.has_data_of_cluster()? => {
                return Ok(DataView::Incomplete);
            }
            other => other?,
        };
        self.describe(&control, running, cluster.has_backup_label).await.map(DataView::Cluster)
    }

    async fn describe(
        &self,
        control: &ControlData,
        running: bool,
        has_backup_label: bool,
    ) -> Result<ClusterData, RequestError> {
        // A failover waits for the first inspection after a crash, so that one skips the WAL that the server had flushed.
        let has_crashed = !running && control.state == ClusterControlState::InProduction;
        let flushed = self.probes.take_flushed().filter(|_| has_crashed);
        let (disk_end, history) = if running {
            (None, Vec::new())
        } else {
            match self.data.disk_end_after(control, flushed).await {
                Ok((end, history)) => (Some(end), history),
                Err(why) => {
                    tracing::warn!(%why, "cannot determine the end of the WAL on disk");
                    (None, Vec::new())
                }
            }
        };
        self.data
            .inspected_to
            .send_replace(disk_end.filter(|_| flushed.is_none()).map(|end| end.lsn));
        let shutdown_end =
            disk_end.filter(|_| control.state == ClusterControlState::ShutDown).map(|end| end.lsn);
        let data_dir = self.data_dir();
        let major = self.context.install().major;
        let find = move || layout::missing_tablespace(&data_dir, major);
        let missing = howdah_os::spawn_blocking(find).await??;
        Ok(ClusterData {
            system_identifier: control.system_identifier,
            disk_end,
            history,
            wal_segment_bytes: control.wal_segment_size,
            can_rewind: (control.data_checksums || control.wal_log_hints)
                && !crate::upgrade_files::rewind_would_delete_old_data(
                    &self.context.config.postgresql.data_dir,
                ),
            shutdown_end,
            // A base backup has the control file of the server from which it was taken.
            was_writable: control.state.is_of_primary() && !has_backup_label,
            damage: if running { None } else { self.diagnosis.damage().await },
            is_provisional: flushed.is_some(),
            missing_tablespace: missing.map(|path| path.display().to_string()),
        })
    }

    /// Like [`DataDirectory::disk_end`](crate::data_directory::DataDirectory::disk_end), for a server that may still be replaying WAL.
    pub async fn current_end(&self) -> Result<(Position, Vec<HistoryEntry>), RequestError> {
        let limit = Duration::from_secs(2);
        // A server that is disconnected from its upstream still replays WAL, and removes old
        // segments. If it removes one that the search still needs, the search ends too early,
        // before the replayed position. It is then repeated.
        let mut last = None;
        for _ in 0..5 {
            let data_dir = self.data_dir();
            let (control, session) = tokio::join!(
                ControlData::read(self.context.install(), &data_dir),
                self.sessions.any_session(limit)
            );
            let session = match session {
                Ok(session) => session,
                Err(_) if !self.server.server_runs().await? => {
                    return self.data.disk_end(&control?).await;
                }
                Err(why) => return Err(why.into()),
            };
            let (end, history) =
                self.data.disk_end_after(&control?, session.replayed().await?).await?;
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
}
