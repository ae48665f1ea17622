//! PostgreSQL's settings, from the member's configuration and the replicated log, and its certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use howdah_core::ClusterState;
use howdah_core::status::SettingSource;
use howdah_pgdata::conf::adopted_hba;
use howdah_pgdata::conf::settings::{PgSettings, RoleNames, replaces_tls, tls};
use howdah_pgdata::data::SideFile;
use howdah_pgdata::sockets;
use howdah_pki::Paths;
use howdah_pki::foreign::ServerFiles;
use howdah_pki::tls_store::Loaded;

use super::Configuration;
use crate::error::RequestError;

/// The name of a list, its source, and its lines.
type AccessRules = (&'static str, SettingSource, Vec<String>);

impl Configuration {
    /// The configured parameters, as far as PostgreSQL starts with them.
    pub(crate) fn parameters(&self) -> BTreeMap<String, String> {
        let configured = self.configured_parameters();
        self.fallback.lock().applied_to(configured)
    }

    /// The parameters of the cluster, overridden by those of this member.
    pub(super) fn configured_parameters(&self) -> BTreeMap<String, String> {
        let settings = &self.context.state().settings;
        let mut parameters = settings.parameters.clone();
        parameters.extend(self.context.member_parameters());
        parameters
            .extend(settings.standby_cluster.iter().flat_map(|source| source.parameters.clone()));
        parameters
            .retain(|name, _| howdah_config::has_parameter(self.context.install().major, name));
        parameters
    }

    /// The settings for PostgreSQL, from the configuration and the replicated log.
    pub fn settings(&self) -> PgSettings {
        let state = self.context.state();
        let config = self.context.current_config();
        let mut parameters = self.parameters();
        // Certificates of the user replace Howdah's, but do not switch TLS off.
        if self.context.install().has_tls
            && parameters.iter().any(|(name, value)| replaces_tls(name, value))
        {
            parameters.entry("ssl".to_owned()).or_insert_with(|| "on".to_owned());
        }
        // Howdah writes these two itself.
        parameters.remove("restore_command");
        let mut sockets = parameters.remove("unix_socket_directories").unwrap_or_default();
        if config.postgresql.has_system_socket {
            sockets = format!("{sockets},{}", sockets::SYSTEM_DIR);
        }
        let tls = self.server_tls();
        // It is a part of the bundle, see `client_ca`.
        parameters.retain(|name, _| tls.is_none() || name != super::client_ca::PARAMETER);
        let syncs_slots = self.syncs_slots(&parameters);
        parameters.extend(self.derived_parameters(&parameters));
        // The log is in the data directory only because of Howdah's defaults.
        if howdah_pgdata::files::allows_group(&config.postgresql.data_dir) {
            parameters.entry("log_file_mode".to_owned()).or_insert_with(|| "0640".to_owned());
        }
        // After a crash, PostgreSQL otherwise syncs each file, which takes seconds while refused clients fill its log.
        if howdah_pgdata::data::layout::supports_syncfs(&config.postgresql.data_dir) {
            parameters
                .entry("recovery_init_sync_method".to_owned())
                .or_insert_with(|| "syncfs".to_owned());
        }
        let wal_volume =
            howdah_os::volume::Space::of(&config.postgresql.data_dir.join("pg_wal")).ok();
        PgSettings {
            data_dir: config.postgresql.data_dir.clone(),
            listen: config.postgresql.listen_hosts.join(","),
            port: config.postgresql.port,
            socket_dir: config.socket_dir(),
            cluster_name: self.context.config.scope.clone(),
            major: self.context.install().major,
            parameters,
            hba: self.configured_hba(),
            ident: config.postgresql.pg_ident.clone(),
            addresses: self.addresses.lock().clone(),
            wal_volume_mb: wal_volume.map(|space| space.total_bytes >> 20).filter(|mb| *mb > 0),
            roles: RoleNames {
                superuser: config.postgresql.authentication.superuser.username.clone(),
                replication: config.postgresql.authentication.replication.username.clone(),
                rewind: config.postgresql.authentication.rewind.username.clone(),
            },
            os_user: self.context.os_user.name.clone(),
            tls,
            ca_bundle: None,
            has_generated_password: config.postgresql.authentication.replication.password.is_none(),
            synchronous: state.may_be_synchronous(),
            more_socket_dirs: sockets::usable(
                &sockets,
                &config.postgresql.data_dir,
                config.postgresql.port,
            )
            .0,
            connection_options: config.postgresql.authentication.connection_options.clone(),
            syncs_slots,
            requires_tls: tls::is_required(&config.postgresql.authentication.connection_options),
            awaited_slots: None,
            session_libraries: self.session_libraries.lock().clone(),
            has_room_for_slots: self.has_room_for_slots(),
            keeps_unlogged: howdah_pgdata::data::unlogged::is_kept(&config.postgresql.data_dir),
            closed_databases: Vec::new(),
            is_awaited: false,
            standby_silence_s: self.context.timings().standby_silence.as_secs(),
            spare_database: self.sessions.spare_database(),
            is_standby_cluster: state.is_standby_cluster(),
        }
    }

    pub fn configured_hba(&self) -> Vec<String> {
        hba_lines(&self.context.state(), &self.own_hba())
    }

    /// Whether no configured lines replace the `pg_hba.conf` of adopted data.
    pub(super) fn may_use_adopted_hba(&self) -> bool {
        let was_changed = self.context.state().settings_history.hba_was_changed;
        self.context.bootstrap_hba().is_some() && self.own_hba().is_empty() && !was_changed
    }

    /// The lines of `pg_hba` and `pg_ident` that are in force, unless they are the cluster's.
    pub(crate) fn own_access_rules(&self) -> Result<Vec<AccessRules>, RequestError> {
        let config = self.context.current_config();
        let mut found = Vec::new();
        let lists = [
            ("pg_hba", self.own_hba(), self.may_use_adopted_hba()),
            ("pg_ident", config.postgresql.pg_ident.clone(), config.postgresql.pg_ident.is_empty()),
        ];
        for (list, configured, may_be_adopted) in lists {
            let adopted = adopted_hba::lines(&config.postgresql.data_dir, &format!("{list}.conf"))?;
            match adopted.filter(|_| may_be_adopted) {
                Some(lines) => found.push((list, SettingSource::ServerFile, lines)),
                None if configured.is_empty() => {}
                None => found.push((list, SettingSource::MemberFile, configured)),
            }
        }
        Ok(found)
    }

    /// `pg_hba` or `pg_ident`, if this file was edited since the server started, although its lines have no effect.
    pub fn edited_unused_files(&self) -> Vec<&'static str> {
        let config = self.context.current_config();
        let modified =
            |name: &str| config.postgresql.data_dir.join(name).metadata().ok()?.modified().ok();
        let Some(started) = modified("postmaster.opts") else { return Vec::new() };
        let is_in_vain = |(name, may_apply): &(&str, bool)| {
            let file = format!("{name}.conf");
            let applies = *may_apply
                && adopted_hba::lines(&config.postgresql.data_dir, &file)
                    .is_ok_and(|lines| lines.is_some());
            !applies && modified(&file) > Some(started)
        };
        let files = [
            ("pg_hba", self.may_use_adopted_hba()),
            ("pg_ident", config.postgresql.pg_ident.is_empty()),
        ];
        files.into_iter().filter(is_in_vain).map(|(name, _)| name).collect()
    }

    /// False if PostgreSQL was built without TLS, or if the user's parameters name other certificates or switch TLS off.
    pub fn uses_member_certificate(&self) -> bool {
        let state = self.context.state();
        let own = self.context.current_config();
        let common = state
            .settings
            .parameters
            .iter()
            .filter(|(name, _)| !own.postgresql.parameters.contains_key(*name));
        let replaces = |(name, value): (&String, &String)| replaces_tls(name, value);
        // Each status needs the result, so the parameters are usually not copied.
        let is_as_configured = self.fallback.lock().is_unused();
        let is_replaced = match is_as_configured {
            true => common.chain(&own.postgresql.parameters).any(replaces),
            false => self.parameters().iter().any(replaces),
        };
        self.context.config.tls.is_some() && self.context.install().has_tls && !is_replaced
    }

    pub(crate) fn server_tls(&self) -> Option<Paths> {
        let paths = self.context.config.tls.as_ref().filter(|_| self.uses_member_certificate())?;
        let kept = self.kept_certificates.lock().clone();
        Some(kept.unwrap_or_else(|| {
            howdah_pgdata::data::modes::with_private_key(
                paths,
                &self.context.config.postgresql.data_dir,
            )
        }))
    }

    /// The files with which PostgreSQL identifies itself to clients, as far as Howdah's settings name them.
    pub fn certificate_files(&self) -> Option<ServerFiles> {
        let PgSettings { tls, parameters, data_dir, .. } = self.settings();
        let file = |name: &str| parameters.get(name).map(|path| data_dir.join(path));
        let of_user = || file("ssl_cert_file").zip(file("ssl_key_file"));
        let (cert, key) = tls.map(|paths| (paths.cert, paths.key)).or_else(of_user)?;
        Some(ServerFiles { cert, key, clients: None })
    }

    /// While the member's files are invalid, gives the server a copy of the `last_valid` ones. It would otherwise read the
    /// invalid ones at its next reload, start or connection to another member.
    pub async fn keep_certificates(
        &self,
        last_valid: Option<Arc<Loaded>>,
    ) -> Result<(), RequestError> {
        let dir = SideFile::Certificates
            .path(&self.context.config.postgresql.data_dir)
            .join("last-valid");
        let is_needed = last_valid.is_some();
        // An earlier agent may have left a copy.
        if is_needed == self.kept_certificates.lock().is_some() && (is_needed || !dir.exists()) {
            return Ok(());
        }
        let target = dir.clone();
        let saved = howdah_os::spawn_blocking(move || {
            last_valid.map(|loaded| loaded.save(&target)).transpose()
        });
        let paths = saved.await?.map_err(|why| RequestError::Failed(why.to_string()))?;
        let before = std::mem::replace(&mut *self.kept_certificates.lock(), paths);
        match self.rewrite_files().await {
            Ok(()) | Err(RequestError::NotRunning) if is_needed => Ok(()),
            Ok(()) | Err(RequestError::NotRunning) => Ok(howdah_pgdata::files::remove_tree(&dir)?),
            Err(why) => {
                // The next call tries again.
                *self.kept_certificates.lock() = before;
                Err(why)
            }
        }
    }

    /// Like [`Self::reload_certificates`], after a file of the user has changed. One that was missing may exist now.
    pub(crate) async fn reload_files_of_user(&self) -> Result<(), RequestError> {
        self.judge_parameters().await?;
        self.rewrite_files().await
    }

    /// Makes the server read its certificates and its key again.
    pub async fn reload_certificates(&self) -> Result<(), RequestError> {
        // This updates the copy of the key and the bundle of CAs, if they are in use.
        self.admit_client_ca(&mut self.settings())?;
        self.server.reload().await
    }
}

/// The lines for pg_hba.conf. `own` are the lines in the member's configuration: they replace those
/// of the cluster, or are added to them, see `ClusterState::own_hba_replaces`.
fn hba_lines(state: &ClusterState, own: &[String]) -> Vec<String> {
    let replaced = state.own_hba_replaces && !own.is_empty();
    let common = state.settings.pg_hba.iter().filter(|_| !replaced);
    common.chain(own).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_hba_lines_replace_those_of_the_cluster() {
        let (common, own) = (vec!["common".to_owned()], vec!["own".to_owned()]);
        let mut state = ClusterState { own_hba_replaces: true, ..ClusterState::default() };
        state.settings.pg_hba = common.clone();
        assert_eq!(hba_lines(&state, &own), own);
        assert_eq!(hba_lines(&state, &[]), common);
        // A cluster of version 0.1.0 keeps both lists, because its clients may need them.
        state.own_hba_replaces = false;
        assert_eq!(hba_lines(&state, &own), [common, own].concat());
    }
}
