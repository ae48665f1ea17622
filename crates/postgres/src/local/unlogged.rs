//! Keeps the unlogged tables across a clean stop and a switchover, as [`unlogged`] describes.

use std::time::Duration;

use howdah_os::volume::Space;
use howdah_pgdata::data::control::{ClusterControlState, ControlData};
use howdah_pgdata::data::unlogged::{self, Manifest, PutBack};
use howdah_pgdata::files::{FileError, IoContext as _};
use howdah_pgdata::session::{Probe, Session};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::LocalPostgres;
use crate::error::RequestError;

/// A start, a request of another member and a check can all change the kept files.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());
const RELOAD_LIMIT: Duration = Duration::from_secs(2);
const SYNC_BYTES: u64 = 64 << 20;
const BUFFER_BYTES: usize = 1 << 20;

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
) -> Result<T, RequestError> {
    Ok(howdah_os::spawn_blocking(work)
        .await
        .map_err(|why| RequestError::Failed(why.to_string()))??)
}

impl LocalPostgres {
    /// The files that are kept. If the server was a primary and is shut down cleanly, they are those of that shutdown.
    pub async fn keep_unlogged(&self) -> Result<Option<Manifest>, RequestError> {
        let _locked = ONE_AT_A_TIME.lock().await;
        let data_dir = self.data_dir();
        let known = unlogged::manifest(&data_dir)?;
        if known.is_none() {
            // A copy may have been interrupted.
            self.remove_unlogged().await;
        }
        let control = ControlData::read(self.install(), &data_dir).await?;
        // A start in recovery has begun to delete the originals when its control file still shows the shutdown.
        let is_of_shutdown = |known: &Manifest| {
            known.end.timeline == control.timeline && known.end.lsn > control.checkpoint
        };
        if control.state != ClusterControlState::ShutDown
            || known.as_ref().is_some_and(is_of_shutdown)
        {
            return Ok(known);
        }
        let (dir, major) = (data_dir.clone(), self.install().major);
        let has_checksums = control.data_checksums;
        let files = blocking(move || unlogged::link(&dir, major, has_checksums)).await?;
        if files.is_empty() {
            return Ok(None);
        }
        let end = self.data.disk_end(&control).await?.0;
        let manifest = Manifest { system_identifier: control.system_identifier, end, files };
        unlogged::complete(&data_dir, &manifest)?;
        Ok(Some(manifest))
    }

    /// A server that does not start would be worse than empty tables.
    pub(crate) async fn keep_unlogged_or_warn(&self) {
        if let Err(why) = self.keep_unlogged().await {
            tracing::warn!(%why, "cannot keep the unlogged tables; they will be empty");
        }
    }

    /// Stores the files of another member. `contents` has one after the other.
    pub async fn receive_unlogged(
        &self,
        manifest: &Manifest,
        contents: impl AsyncRead + Unpin,
    ) -> Result<(), RequestError> {
        let locked = ONE_AT_A_TIME.lock().await;
        self.remove_unlogged().await;
        if let Err(why) = self.store_unlogged(manifest, contents).await {
            self.remove_unlogged().await;
            return Err(why);
        }
        drop(locked);
        self.configuration.rewrite_files().await.map(drop)
    }

    async fn store_unlogged(
        &self,
        manifest: &Manifest,
        contents: impl AsyncRead + Unpin,
    ) -> Result<(), RequestError> {
        let data_dir = self.data_dir();
        let mut contents = tokio::io::BufReader::with_capacity(BUFFER_BYTES, contents);
        for file in &manifest.files {
            let failed =
                |why: &str| RequestError::Failed(format!("{}: {why}", file.path.display()));
            let path =
                file.kept_in(&data_dir).ok_or_else(|| failed("this is no file of a relation"))?;
            let dir = howdah_os::files::parent(&path);
            std::fs::create_dir_all(dir).context("create", dir)?;
            if Space::of(dir)
                .is_ok_and(|space| space.free_bytes < file.bytes + space.total_bytes / 50)
            {
                return Err(failed("the volume has no room for it"));
            }
            let mut options = tokio::fs::OpenOptions::new();
            let mode = if howdah_pgdata::files::allows_group(&data_dir) { 0o640 } else { 0o600 };
            let mut target = options
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&path)
                .await
                .context("create", &path)?;
            // After its next clean shutdown, PostgreSQL relies on the files without a sync of its own. The sender would take
            // one long sync at the end for a hang.
            let mut left = file.bytes;
            while left > 0 {
                let mut part = (&mut contents).take(left.min(SYNC_BYTES));
                match tokio::io::copy_buf(&mut part, &mut target).await.context("receive", &path)? {
                    0 => return Err(failed("only a part has arrived")),
                    copied => left -= copied,
                }
                target.sync_data().await.context("sync", &path)?;
            }
        }
        Ok(unlogged::complete(&data_dir, manifest)?)
    }

    /// Called just before a promotion. Returns whether it will put files back.
    pub(crate) async fn prepare_unlogged(&self, session: &Session) -> Result<bool, RequestError> {
        let _locked = ONE_AT_A_TIME.lock().await;
        let data_dir = self.data_dir();
        let manifest = match unlogged::manifest(&data_dir) {
            Ok(Some(manifest)) => manifest,
            Ok(None) => return Ok(false),
            // A cluster without a primary would be worse than empty tables.
            Err(why) => {
                tracing::warn!(%why, "cannot put the unlogged tables back; they will be empty");
                return Ok(false);
            }
        };
        let fits = self.current_end().await?.0 == manifest.end
            && self.state().system_identifier() == Some(manifest.system_identifier);
        if !fits || !unlogged::make_ready(&data_dir, &manifest)? {
            self.remove_unlogged().await;
            return Ok(false);
        }
        let began = Instant::now();
        while !session
            .row("SHOW recovery_end_command")
            .await?
            .text(0, "a command")?
            .contains(unlogged::PUT_BACK)
            && began.elapsed() < RELOAD_LIMIT
        {
            sleep(Duration::from_millis(5)).await;
        }
        Ok(true)
    }

    /// Called after a promotion that was to put files back.
    pub(crate) async fn check_unlogged(&self) -> Result<(), RequestError> {
        let result = unlogged::result(&self.data_dir());
        self.discard_unlogged().await;
        match result {
            PutBack::All => tracing::info!("the unlogged tables have kept their rows"),
            PutBack::Nothing => tracing::warn!(
                "the unlogged tables are empty, because recovery_end_command is overridden or has failed"
            ),
            PutBack::Part => {
                // Tables and indexes do not fit each other. The recovery after a kill empties all.
                self.server.kill().await?;
                return Err(RequestError::Failed(
                    "only a part of the unlogged tables was put back; see PostgreSQL's log".into(),
                ));
            }
        }
        Ok(())
    }

    /// On a standby, discards the files when the cluster has continued without them.
    pub(crate) async fn discard_outdated_unlogged(&self, probe: &Probe) {
        if let Ok(Some(kept)) = unlogged::manifest(&self.data_dir())
            && probe.in_recovery
            && probe.replay_lsn > Some(kept.end.lsn)
        {
            self.discard_unlogged().await;
        }
    }

    pub(crate) async fn discard_unlogged(&self) {
        let _locked = ONE_AT_A_TIME.lock().await;
        self.remove_unlogged().await;
    }

    async fn remove_unlogged(&self) {
        let (data_dir, major) = (self.data_dir(), self.install().major);
        if let Err(why) = blocking(move || unlogged::discard(&data_dir, major)).await {
            tracing::warn!(%why, "cannot remove the kept files of unlogged tables");
        }
    }
}
