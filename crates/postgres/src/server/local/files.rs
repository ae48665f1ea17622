//! Writes PostgreSQL's configuration files.
//!
//! Only actions choose the settings of the role and the HBA mode. Other tasks can write the files at any time, but only
//! with the last choice, so that they cannot undo a step on which safety depends.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{LocalConfig, LocalPostgres, RequestError, lock};
use crate::conf::adopted_values;
use crate::conf::hba::HbaMode;
use crate::conf::settings::{Dynamic, MemberAddresses, Upstream};
use crate::conf::{adopted_conf, adopted_hba, prepare};
use crate::data::control::ControlData;
use crate::server::slots::slot_name;

/// Time limit for each call to PostgreSQL after a reload.
const LIMIT: Duration = Duration::from_secs(5);

impl LocalPostgres {
    /// Writes PostgreSQL's configuration files, including the HBA file. The server reads them when it starts or reloads.
    pub(crate) fn write_files(
        &self,
        role_settings: Dynamic,
        mode: HbaMode,
    ) -> Result<(), RequestError> {
        let mut last = lock(&self.last_written);
        self.write(&role_settings, mode)?;
        *last = (role_settings, mode);
        Ok(())
    }

    /// The settings and the HBA mode that were written last.
    pub(crate) fn last_written(&self) -> (Dynamic, HbaMode) {
        lock(&self.last_written).clone()
    }

    /// Writes the files of the running server again, and reloads them.
    pub(crate) async fn rewrite_files(&self) -> Result<(), RequestError> {
        let postmaster = self.postmaster().await?;
        {
            let last = lock(&self.last_written);
            self.write(&last.0, last.1)?;
        }
        match self.signal(postmaster, nix::libc::SIGHUP, None).await {
            // Another server has started meanwhile, for which the files were written again.
            Err(RequestError::Refused(_)) if self.postmaster().await? != postmaster => Ok(()),
            other => other,
        }
    }

    fn write(&self, role_settings: &Dynamic, mode: HbaMode) -> Result<(), RequestError> {
        if !self.sync_names_known.load(Ordering::Relaxed) {
            let text = "the server of an earlier agent has not been probed yet; try again";
            return Err(RequestError::Unknown(text.into()));
        }
        if role_settings.synchronous_standby_names.is_empty() {
            self.set_sync_check_proven(0);
        }
        self.take_over_files()?;
        let derived = self.derived(&role_settings.synchronous_standby_names);
        let mut settings = self.settings();
        settings.awaited_slots.clone_from(&derived.1);
        let config = self.current_config();
        // Lines in `bootstrap.dcs` take precedence over the data's own. If the cluster has other lines than this
        // member's `bootstrap`, they can be from there.
        if config.bootstrap_hba.as_ref() == Some(&self.state().settings.pg_hba) {
            adopted_hba::mark_if_new(&config.data_dir)?;
        }
        let was_changed = self.state().settings_history.hba_was_changed;
        if config.bootstrap_hba.is_some() && self.own_hba().is_empty() && !was_changed {
            settings.hba =
                adopted_hba::lines(&config.data_dir, "pg_hba.conf")?.unwrap_or(settings.hba);
        }
        if config.pg_ident.is_empty() {
            settings.ident =
                adopted_hba::lines(&config.data_dir, "pg_ident.conf")?.unwrap_or_default();
        }
        lock(&self.refused).leave_out(&mut settings);
        let mut role_settings = role_settings.clone();
        // These can change while a standby follows the same leader.
        match &mut role_settings.upstream {
            Upstream::Follow(follow) => {
                follow.tls.clone_from(&settings.tls);
                follow.slot = self.state().settings.has_slots().then(|| slot_name(&config.name));
                role_settings.restore_command = self.restore_command_in_use();
            }
            Upstream::Archive => role_settings.restore_command = self.restore_command(),
            Upstream::Isolated => {}
        }
        for warning in prepare::prepare(&settings, &role_settings, mode)?.warnings {
            tracing::warn!("{warning}");
        }
        *lock(&self.last_derived) = Some(derived);
        if mode != HbaMode::ClientsBlocked {
            self.set_clients_blocked(0);
        }
        Ok(())
    }

    fn take_over_files(&self) -> Result<(), RequestError> {
        let (data_dir, config_dir) = (&self.config.data_dir, self.config.config_dir.as_deref());
        if let Some(from) = adopted_conf::take_over(data_dir, config_dir, self.install.major)? {
            tracing::info!(
                "copied the configuration from {} into the data directory",
                from.display()
            );
        }
        Ok(())
    }

    /// Called before a start.
    pub(super) async fn keep_adopted_values(&self) -> Result<(), RequestError> {
        let data_dir = &self.config.data_dir;
        if !adopted_values::is_first_use(data_dir)? {
            return Ok(());
        }
        self.take_over_files()?;
        let control = ControlData::read(&self.install, data_dir).await?;
        Ok(adopted_values::record(data_dir, &control, &self.parameters())?)
    }

    /// Puts a changed configuration in force, except for the [`Self::refusals`]. Returns the parameters that require a
    /// restart.
    pub async fn reconfigure(
        &self,
        config: LocalConfig,
    ) -> Result<BTreeMap<String, String>, RequestError> {
        let previous_hba = self.own_hba();
        *lock(&self.current_config) = config.into();
        self.forget_roles().await;
        self.forget_refusals(previous_hba);
        self.probe_soon();
        self.judge_parameters().await?;
        match self.rewrite_files().await {
            // The files are written before each start.
            Err(RequestError::NotRunning) => return Ok(BTreeMap::new()),
            other => other?,
        }
        self.check_now.send_replace(());
        let asking = async {
            let session = self.session(LIMIT).await?;
            self.check_access_rules(&session).await?;
            Ok(self.update_pending_restart(&session).await?)
        };
        Ok(asking.await.unwrap_or_else(|why: RequestError| {
            tracing::debug!(%why, "cannot ask the server about its files; the regular checks do so later");
            BTreeMap::new()
        }))
    }

    /// Lets members connect from these addresses, and to them.
    pub async fn set_addresses(&self, addresses: MemberAddresses) -> Result<(), RequestError> {
        let before = std::mem::replace(&mut *lock(&self.addresses), addresses.clone());
        let uses_sources = !self.uses_member_certificate();
        if before.unresolved == addresses.unresolved
            && (before.sources == addresses.sources || !uses_sources)
        {
            return Ok(());
        }
        match self.rewrite_files().await {
            Ok(()) | Err(RequestError::NotRunning) => Ok(()),
            Err(why) => {
                // The next call tries again.
                *lock(&self.addresses) = before;
                Err(why)
            }
        }
    }
}
