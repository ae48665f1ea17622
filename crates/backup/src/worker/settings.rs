//! Keeps the cluster-wide settings with the backups, and gives them to a cluster that is created from a backup.

use std::time::Duration;

use howdah_config::cluster::{self, FromStore};
use howdah_core::cluster::backup::BackupCommand;
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::status::ClusterView;
use howdah_core::text::clip;
use howdah_core::{Epoch, Settings};
use howdah_node::{Proposer, clock};
use tokio::time::timeout;

use super::{LocalBackups, Worker, propose};
use crate::pgbackrest::PgBackRest;
use crate::{BackupError, Engine, Result};

/// A store can lose the file.
const INTERVAL: Duration = Duration::from_secs(600);
const RETRY: Duration = Duration::from_secs(10);
/// The author of the restored settings in `howdah config history`.
const AUTHOR: &str = "the backup";

impl Worker {
    /// The leader's task. It looks again after each change of the settings, and after each task.
    pub(super) async fn keep_settings(&self, epoch: Epoch) {
        let occasion = |view: &ClusterView<'_>| {
            let state = view.state;
            self.own_archive(state)?;
            Some((state.settings_history.version(), state.backups.begun))
        };
        let mut has_failed = false;
        loop {
            let seen = self.node.until(occasion).await;
            let result =
                async { self.record_retention(epoch).await.and(self.store_settings().await) }.await;
            if let Err(why) = result.as_ref().map_err(ToString::to_string)
                && !has_failed
            {
                tracing::warn!(
                    why,
                    store = self.config.destination,
                    "cannot store the cluster-wide settings"
                );
            }
            has_failed = result.is_err();
            let is_new = self.node.until(|view| (occasion(view) != Some(seen)).then_some(()));
            let _ = timeout(if has_failed { RETRY } else { INTERVAL }, is_new).await;
        }
    }

    async fn store_settings(&self) -> Result<()> {
        let engine = self.engine()?;
        // The leader's own lines can replace the cluster's.
        let pg_hba = self.postgres.configuration.configured_hba();
        let text = cluster::for_store(&Settings { pg_hba, ..self.node.state().settings.clone() });
        if engine.settings().await.ok().flatten().as_ref() == Some(&text) {
            return Ok(());
        }
        engine.store_settings(&text).await
    }

    async fn record_retention(&self, epoch: Epoch) -> Result<()> {
        let state = self.node.state();
        let Some(archive) = self.own_archive(&state) else { return Ok(()) };
        let retention = archive.retention_for(self.config.retention(&state.settings));
        if archive.retention == Some(retention) {
            return Ok(());
        }
        let destination = self.config.destination.clone();
        propose(&self.node, BackupCommand::SetRetention { epoch, destination, retention }).await
    }
}

/// Puts the settings of the cluster that has written this archive in force, unless an operator has changed those of the new one.
pub(super) async fn restore(local: &LocalBackups, engine: &PgBackRest) -> Result<()> {
    let node = &local.node;
    let state = local.node.state();
    if state.settings_history.versions.back().is_some_and(|version| version.by != AUTHOR) {
        return Ok(());
    }
    let Some(text) = engine.settings().await? else {
        tracing::warn!(
            "the archive does not contain the cluster-wide settings of the old cluster, such as its parameters and \
             pg_hba; set them with `howdah edit-config`"
        );
        return Ok(());
    };
    let mut config = node.config.clone();
    let servers = state.members.len();
    config.postgresql.bin_dir.clone_from(&local.postgres.install().bin_dir);
    // PostgreSQL's programs validate the parameters.
    let read =
        howdah_os::spawn_blocking(move || cluster::from_store(&config, &text, servers)).await?;
    let FromStore { settings, left_out } = read.map_err(|why| {
        BackupError(format!("the settings in the archive are damaged ({why}); remove the file howdah-settings.json there"))
    })?;
    for (key, why) in left_out {
        tracing::warn!("the old cluster's setting {key} is not restored: {why}");
    }
    let changes = cluster::changes(&state.settings, &settings);
    if changes.is_empty() {
        return Ok(());
    }
    let mut keys = changes.iter().map(|change| change.key.as_str()).collect::<Vec<_>>().join(", ");
    clip(&mut keys);
    let seen = state.settings_history.version();
    let by = AUTHOR.to_owned();
    let command = ChangeSettings { seen, settings, keys, by, at: clock::wall(), is_of_data: false };
    let applied = node.apply(command, Proposer::Member).await;
    applied
        .map_err(|why| BackupError(format!("cannot restore the cluster-wide settings: {why}")))?;
    for change in changes {
        let value = howdah_config::public_value(&change.key, &change.new.unwrap_or_default());
        let value = value.replace('\n', "; ");
        tracing::info!("restored the old cluster's setting {} = {value}", change.key);
    }
    Ok(())
}
