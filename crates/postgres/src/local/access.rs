//! PostgreSQL's settings, roles and passwords, and how this member connects to the servers of
//! others.

use std::path::PathBuf;
use std::time::Duration;

use howdah_core::reason::Diagnostic;
use howdah_core::sync::choose::Mode;
use howdah_core::{ClusterState, Epoch, MemberName, Problem};
use howdah_pki::Paths;

use super::{LocalPostgres, RequestError, Role};
use crate::adopted_hba;
use crate::clone::Source;
use crate::passfile::{self, Secret};
use crate::problems::ProblemKind;
use crate::roles::{self, Login};
use crate::settings::{PgSettings, RoleNames, replaces_tls};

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
    /// The settings for PostgreSQL, from the configuration and the replicated log.
    pub fn settings(&self) -> PgSettings {
        let (state, config) = (self.state(), self.current_config());
        let pg = &*config;
        let mut parameters = state.settings.parameters.clone();
        parameters.extend(pg.parameters.clone());
        // Certificates of the user replace Howdah's, but do not switch TLS off.
        if self.install.has_tls && parameters.iter().any(|(name, value)| replaces_tls(name, value))
        {
            parameters.entry("ssl".to_owned()).or_insert_with(|| "on".to_owned());
        }
        let host = |address: &str| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            host.trim_matches(['[', ']']).to_owned()
        };
        let mut members: Vec<String> =
            state.members.values().map(|member| host(&member.postgres_address)).collect();
        members.sort();
        members.dedup();
        PgSettings {
            data_dir: pg.data_dir.clone(),
            listen: pg.listen.clone(),
            port: pg.port,
            socket_dir: self.socket_dir(),
            cluster_name: self.config.scope.clone(),
            major: self.install.major,
            parameters,
            hba: hba_lines(&state, &pg.pg_hba),
            ident: pg.pg_ident.clone(),
            members,
            roles: RoleNames {
                superuser: pg.superuser.clone(),
                replication: pg.replication.username.clone(),
                rewind: pg.rewind.username.clone(),
            },
            os_user: self.os_user.clone(),
            tls: self.server_tls(),
            synchronous: state.settings.synchronous_mode != Mode::Off,
        }
    }

    /// The lines of the data's own `pg_hba.conf`, if they apply instead of those in [`Self::settings`].
    /// Called before the HBA file is written.
    pub(super) fn adopted_hba(&self) -> Result<Option<Vec<String>>, RequestError> {
        let config = self.current_config();
        let Some(bootstrap_hba) = &config.bootstrap_hba else { return Ok(None) };
        // If the cluster has other lines, they can be from `bootstrap.dcs` of another member.
        if self.state().settings.pg_hba == *bootstrap_hba {
            adopted_hba::mark_if_new(&self.data_dir())?;
        }
        let lines = adopted_hba::lines(&self.data_dir())?;
        Ok(lines.filter(|_| config.pg_hba.is_empty()))
    }

    /// The member's certificates, unless PostgreSQL was built without TLS, or the user's parameters
    /// name other certificates or switch TLS off.
    fn server_tls(&self) -> Option<Paths> {
        let (state, config) = (self.state(), self.current_config());
        let mut configured = state.settings.parameters.iter().chain(config.parameters.iter());
        let replaced = configured.any(|(name, value)| replaces_tls(name, value));
        config.tls.clone().filter(|_| self.install.has_tls && !replaced)
    }

    pub fn socket_dir(&self) -> PathBuf {
        self.config.socket_dir.clone()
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
        if roles_set.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let session = self.session(ROLES_LIMIT).await?;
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
        self.problems.set(ProblemKind::Monitoring, failed);
        *roles_set = Some(wanted);
        Ok(())
    }

    /// Lets the leader set the roles again, because an operator may have corrected what made this fail.
    pub async fn forget_roles(&self) {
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
        Ok(Source { host, port, user: user.to_owned(), passfile: Some(self.passfile()?), tls })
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
