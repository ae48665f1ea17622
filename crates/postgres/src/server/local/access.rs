//! PostgreSQL's settings, roles and passwords, and how this member connects to the servers of
//! others.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::reason::Diagnostic;
use howdah_core::{ClusterState, Epoch, MemberName, Problem};
use howdah_pki::Paths;
use howdah_pki::tls_store::Loaded;

use super::{LocalPostgres, RequestError, Role, lock};
use crate::conf::passfile::{self, Secret};
use crate::conf::settings::{PgSettings, RoleNames, replaces_tls, tls};
use crate::conf::sockets;
use crate::data::SideFile;
use crate::data::clone::Source;
use crate::server::problems::Detector;
use crate::server::roles::{self, Login};
use crate::server::session::{Session, SessionError};

const ROLES_LIMIT: Duration = Duration::from_secs(10);

/// The roles as they were last set on the local primary.
#[derive(PartialEq, Eq)]
pub(super) struct RolesSet {
    epoch: Epoch,
    replication: Secret,
    rewind: Secret,
    monitoring: Option<Role>,
}

impl LocalPostgres {
    /// The parameters of the cluster, overridden by those of this member.
    pub(super) fn parameters(&self) -> BTreeMap<String, String> {
        let mut parameters = self.state().settings.parameters.clone();
        parameters.extend(self.current_config().parameters.clone());
        parameters.retain(|name, _| !self.config.missing_parameters.contains(name.as_str()));
        parameters
    }

    /// The settings for PostgreSQL, from the configuration and the replicated log.
    pub fn settings(&self) -> PgSettings {
        let (state, pg, mut parameters) = (self.state(), self.current_config(), self.parameters());
        // Certificates of the user replace Howdah's, but do not switch TLS off.
        if self.install.has_tls && parameters.iter().any(|(name, value)| replaces_tls(name, value))
        {
            parameters.entry("ssl".to_owned()).or_insert_with(|| "on".to_owned());
        }
        // Howdah writes these two itself.
        parameters.remove("restore_command");
        let mut sockets = parameters.remove("unix_socket_directories").unwrap_or_default();
        if pg.has_system_socket {
            sockets = format!("{sockets},{}", sockets::SYSTEM_DIR);
        }
        let syncs_slots = self.syncs_slots(&parameters);
        parameters.extend(self.derived_parameters(&parameters));
        // The log is in the data directory only because of Howdah's defaults.
        if crate::files::allows_group(&pg.data_dir) {
            parameters.entry("log_file_mode".to_owned()).or_insert_with(|| "0640".to_owned());
        }
        // After a crash, PostgreSQL otherwise syncs each file, which takes seconds while refused clients fill its log.
        if crate::data::layout::supports_syncfs(&pg.data_dir) {
            parameters
                .entry("recovery_init_sync_method".to_owned())
                .or_insert_with(|| "syncfs".to_owned());
        }
        let wal_volume = nix::sys::statvfs::statvfs(&pg.data_dir.join("pg_wal")).ok();
        PgSettings {
            data_dir: pg.data_dir.clone(),
            listen: pg.listen.clone(),
            port: pg.port,
            socket_dir: pg.socket_dir.clone(),
            cluster_name: self.config.scope.clone(),
            major: self.install.major,
            parameters,
            hba: hba_lines(&state, &self.own_hba()),
            ident: pg.pg_ident.clone(),
            addresses: lock(&self.addresses).clone(),
            wal_volume_mb: wal_volume
                .map(|stat| stat.blocks().saturating_mul(stat.fragment_size()) >> 20)
                .filter(|mb| *mb > 0),
            roles: RoleNames {
                superuser: pg.superuser.clone(),
                replication: pg.replication.username.clone(),
                rewind: pg.rewind.username.clone(),
            },
            os_user: self.os_user.name.clone(),
            tls: self.server_tls(),
            synchronous: state.may_be_synchronous(),
            more_socket_dirs: sockets::usable(&sockets, &pg.data_dir, pg.port).0,
            connection_options: pg.connection_options.clone(),
            syncs_slots,
            // An agent of version 0.2.0 would connect without TLS.
            requires_tls: state.feature_level >= howdah_core::level::V0_3_0
                && tls::is_required(&pg.connection_options),
            awaited_slots: None,
            spare_database: self.spare_database(),
        }
    }

    /// False if PostgreSQL was built without TLS, or if the user's parameters name other certificates or switch TLS off.
    pub fn uses_member_certificate(&self) -> bool {
        let (state, own) = (self.state(), self.current_config());
        let common = state
            .settings
            .parameters
            .iter()
            .filter(|(name, _)| !own.parameters.contains_key(*name));
        let is_replaced =
            common.chain(&own.parameters).any(|(name, value)| replaces_tls(name, value));
        self.config.tls.is_some() && self.install.has_tls && !is_replaced
    }

    pub(super) fn server_tls(&self) -> Option<Paths> {
        let paths = self.config.tls.as_ref().filter(|_| self.uses_member_certificate())?;
        let kept = lock(&self.kept_certificates).clone();
        Some(
            kept.unwrap_or_else(|| {
                crate::data::modes::with_private_key(paths, &self.config.data_dir)
            }),
        )
    }

    /// While the member's files are invalid, gives the server a copy of the `last_valid` ones. It would otherwise read the
    /// invalid ones at its next reload, start or connection to another member.
    pub async fn keep_certificates(
        &self,
        last_valid: Option<Arc<Loaded>>,
    ) -> Result<(), RequestError> {
        let dir = SideFile::Certificates.path(&self.config.data_dir).join("last-valid");
        let is_needed = last_valid.is_some();
        // An earlier agent may have left a copy.
        if is_needed == lock(&self.kept_certificates).is_some() && (is_needed || !dir.exists()) {
            return Ok(());
        }
        let target = dir.clone();
        let saved =
            tokio::task::spawn_blocking(move || last_valid.map(|it| it.save(&target)).transpose());
        let paths = saved.await?.map_err(|why| RequestError::Failed(why.to_string()))?;
        let before = std::mem::replace(&mut *lock(&self.kept_certificates), paths);
        match self.rewrite_files().await {
            Ok(()) | Err(RequestError::NotRunning) if is_needed => Ok(()),
            Ok(()) | Err(RequestError::NotRunning) => Ok(crate::files::remove_tree(&dir)?),
            Err(why) => {
                // The next call tries again.
                *lock(&self.kept_certificates) = before;
                Err(why)
            }
        }
    }

    /// Makes the server read the member's certificate and key again.
    pub async fn reload_certificates(&self) -> Result<(), RequestError> {
        // Updates the copy of the key, if there is one.
        self.server_tls();
        self.reload().await
    }

    /// Passwords of the replication role and of the rewind role. Configured passwords take
    /// precedence over the generated ones in the log.
    pub fn passwords(&self) -> Result<(Secret, Secret), RequestError> {
        self.passwords_of(&self.state())
    }

    /// Like `passwords`, with the given state of the log.
    pub fn passwords_of(&self, state: &ClusterState) -> Result<(Secret, Secret), RequestError> {
        let roles = self.current_config();
        let pick = |configured: Option<&Secret>, shared: Option<&String>| {
            configured.cloned().or_else(|| shared.map(Secret::new)).ok_or_else(|| {
                RequestError::Failed("the cluster's passwords have not been generated yet".into())
            })
        };
        let shared = state.secrets.as_ref();
        let replication =
            pick(roles.replication.password.as_ref(), shared.map(|s| &s.replication))?;
        let rewind = pick(roles.rewind.password.as_ref(), shared.map(|s| &s.rewind))?;
        Ok((replication, rewind))
    }

    /// Writes the password file, and returns its path.
    pub fn passfile(&self) -> Result<PathBuf, RequestError> {
        self.passfile_of(&self.state())
    }

    /// Like `passfile`, with the given state of the log.
    pub fn passfile_of(&self, state: &ClusterState) -> Result<PathBuf, RequestError> {
        let (replication, rewind) = self.passwords_of(state)?;
        let roles = self.current_config();
        let entries = [
            (roles.replication.username.as_str(), &replication),
            (&roles.rewind.username, &rewind),
        ];
        Ok(passfile::write(&self.data_dir(), &entries)?)
    }

    /// Creates the roles with which other members connect, or sets their passwords, unless this was
    /// already done in this epoch with the same passwords. The role for monitoring is set up, too;
    /// a failure of this is only reported as a problem. Called only on the leader.
    pub async fn set_roles(&self, state: &ClusterState, epoch: Epoch) -> Result<(), RequestError> {
        let (replication, rewind) = self.passwords_of(state)?;
        let names = self.current_config();
        let wanted = RolesSet { epoch, replication, rewind, monitoring: names.monitoring.clone() };
        // Locked until the roles are set: after a promotion, the job that prepares the primary and
        // the task in `passwords.rs` call this at the same time.
        let mut roles_set = self.roles_set.lock().await;
        if roles_set.as_ref().is_some_and(|(set, _)| *set == wanted) {
            return Ok(());
        }
        let session = self.session(ROLES_LIMIT).await?;
        if !session.is_superuser {
            return Err(RequestError::Refused("the superuser cannot log in".into()));
        }
        let login = |name, password| Login { name, password: Some(password) };
        let replication = login(&names.replication.username, &wanted.replication);
        let rewind = login(&names.rewind.username, &wanted.rewind);
        roles::ensure_roles(&session, self.install.major, &replication, &rewind).await?;
        // A failure here must not delay the admission of clients.
        let mut failed = None;
        if let Some(role) = &names.monitoring {
            let login = Login { name: &role.username, password: role.password.as_ref() };
            failed = roles::ensure_monitoring(&session, &login).await.err().map(|why| {
                Problem::MonitoringRole {
                    role: role.username.clone(),
                    cause: Diagnostic(why.to_string()),
                }
            });
        }
        self.problems.set(Detector::Monitoring, failed);
        *roles_set = Some((wanted, self.fingerprint_of_roles(&session).await?));
        Ok(())
    }

    async fn fingerprint_of_roles(&self, session: &Session) -> Result<Secret, SessionError> {
        let (replication, rewind) = (&self.config.replication, &self.config.rewind);
        roles::fingerprint(session, [&replication.username, &rewind.username]).await
    }

    /// Sets the roles again if someone else has changed them. Otherwise, standbys could not connect the next time.
    pub(crate) async fn restore_roles(&self, session: &Session) -> Result<(), RequestError> {
        let mut roles_set = self.roles_set.lock().await;
        let Some((set, fingerprint)) = roles_set.as_mut().filter(|_| session.is_superuser) else {
            return Ok(());
        };
        if *fingerprint != self.fingerprint_of_roles(session).await? {
            tracing::warn!(
                "the roles for replication and pg_rewind were changed outside Howdah; setting them again (to change \
                 their passwords, use `howdah rotate-passwords` or the configuration)"
            );
            let login = |name, password| Login { name, password: Some(password) };
            let replication = login(&self.config.replication.username, &set.replication);
            let rewind = login(&self.config.rewind.username, &set.rewind);
            roles::ensure_roles(session, self.install.major, &replication, &rewind).await?;
            *fingerprint = self.fingerprint_of_roles(session).await?;
        }
        Ok(())
    }

    /// Lets the leader set the roles again, because an operator may have corrected what made this fail.
    pub(super) async fn forget_roles(&self) {
        *self.roles_set.lock().await = None;
    }

    /// How to connect to a member's PostgreSQL as `user`.
    pub fn source(&self, member: &MemberName, user: &str) -> Result<Source, RequestError> {
        let state = self.state();
        let known = state.members.get(member);
        let address = known.map(|member| member.postgres_address.clone());
        let address =
            address.ok_or_else(|| RequestError::Failed(format!("unknown member {member}")))?;
        let (host, port) = address.rsplit_once(':').unwrap_or((&address, "5432"));
        let port =
            port.parse().map_err(|_| RequestError::Failed(format!("invalid address {address}")))?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let tls = self.server_tls().map(|paths| (paths, self.install.major));
        let last_address = lock(&self.addresses).unresolved.get(&host).copied();
        Ok(Source {
            host,
            last_address,
            port,
            user: user.to_owned(),
            passfile: Some(self.passfile()?),
            options: self.config.connection_options.clone(),
            tls,
        })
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
