//! The roles and passwords of Howdah, and how this member connects to the servers of others.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use howdah_config::Role;
use howdah_core::status::Detector;
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, Epoch, MemberName, Problem, WallTime};
use howdah_pgdata::conf::passfile::{self, Secret};
use howdah_pgdata::create::clone::Source;
use howdah_pgdata::roles::{self, Login};
use howdah_pgdata::session::{Session, SessionError};

use crate::configuration::Configuration;
use crate::context::Context;
use crate::error::RequestError;
use crate::sessions::Sessions;

const ROLES_LIMIT: Duration = Duration::from_secs(10);

/// The roles as they were last set on the local primary.
#[derive(PartialEq, Eq)]
struct RolesSet {
    epoch: Epoch,
    replication: Secret,
    rewind: Secret,
    monitoring: Option<Role>,
}

fn login<'a>(role: &'a Role, password: &'a Secret) -> Login<'a> {
    Login { name: &role.username, password: Some(password), is_generated: role.password.is_none() }
}

pub struct Roles {
    context: Arc<Context>,
    sessions: Arc<Sessions>,
    configuration: Arc<Configuration>,
    /// The roles as they were last set on the local primary, if known, and their fingerprint.
    roles_set: tokio::sync::Mutex<Option<(RolesSet, Secret)>>,
    /// Version of the cluster's passwords that the roles of the local primary have.
    secrets_version: AtomicU64,
}

impl Roles {
    pub(super) fn new(
        context: &Arc<Context>,
        sessions: &Arc<Sessions>,
        configuration: &Arc<Configuration>,
    ) -> Self {
        let context = context.clone();
        let sessions = sessions.clone();
        let configuration = configuration.clone();
        let (roles_set, secrets_version) = Default::default();
        Self { context, sessions, configuration, roles_set, secrets_version }
    }

    /// Passwords of the replication role and of the rewind role. Configured passwords take
    /// precedence over the generated ones in the log.
    pub fn passwords(&self) -> Result<(Secret, Secret), RequestError> {
        self.passwords_of(&self.context.state())
    }

    /// Like `passwords`, with the given state of the log.
    pub fn passwords_of(&self, state: &ClusterState) -> Result<(Secret, Secret), RequestError> {
        let config = self.context.current_config();
        let roles = &config.postgresql.authentication;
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
        self.passfile_of(&self.context.state())
    }

    /// Like `passfile`, with the given state of the log.
    pub fn passfile_of(&self, state: &ClusterState) -> Result<PathBuf, RequestError> {
        let (replication, rewind) = self.passwords_of(state)?;
        let config = self.context.current_config();
        let roles = &config.postgresql.authentication;
        let entries = [
            (roles.replication.username.as_str(), &replication),
            (&roles.rewind.username, &rewind),
        ];
        Ok(passfile::write(&self.context.data_dir(), &entries)?)
    }

    /// Creates the roles with which other members connect, or sets their passwords, unless this was
    /// already done in this epoch with the same passwords. The role for monitoring is set up, too;
    /// a failure of this is only reported as a problem. Called only on the leader.
    pub async fn set_roles(&self, state: &ClusterState, epoch: Epoch) -> Result<(), RequestError> {
        let (replication, rewind) = self.passwords_of(state)?;
        let config = self.context.current_config();
        let names = &config.postgresql.authentication;
        let wanted = RolesSet { epoch, replication, rewind, monitoring: names.monitoring.clone() };
        // Locked until the roles are set: after a promotion, the job that prepares the primary and
        // the task in `passwords.rs` call this at the same time.
        let mut roles_set = self.roles_set.lock().await;
        if roles_set.as_ref().is_some_and(|(set, _)| *set == wanted) {
            return Ok(());
        }
        let session = self.sessions.session(ROLES_LIMIT).await?;
        if !session.is_superuser {
            return Err(RequestError::Refused("the superuser cannot log in".into()));
        }
        let replication = login(&names.replication, &wanted.replication);
        let rewind = login(&names.rewind, &wanted.rewind);
        roles::ensure_roles(&session, self.context.install().major, &replication, &rewind).await?;
        // A failure here must not delay the admission of clients.
        let mut failed = None;
        if let Some(role) = &names.monitoring {
            let login = Login {
                name: &role.username,
                password: role.password.as_ref(),
                is_generated: false,
            };
            failed = roles::ensure_monitoring(&session, &login).await.err().map(|why| {
                Problem::MonitoringRole {
                    role: role.username.clone(),
                    cause: Diagnostic(why.to_string()),
                }
            });
        }
        self.context.problems.set(Detector::Monitoring, failed);
        *roles_set = Some((wanted, self.fingerprint_of_roles(&session).await?.0));
        Ok(())
    }

    async fn fingerprint_of_roles(
        &self,
        session: &Session,
    ) -> Result<(Secret, bool), SessionError> {
        let replication = &self.context.config.postgresql.authentication.replication;
        let rewind = &self.context.config.postgresql.authentication.rewind;
        roles::fingerprint(session, [&replication.username, &rewind.username]).await
    }

    /// Sets the roles again if someone else has changed them. Otherwise, standbys could not connect the next time.
    pub(crate) async fn restore_roles(&self, session: &Session) -> Result<(), RequestError> {
        let mut roles_set = self.roles_set.lock().await;
        let Some((set, fingerprint)) = roles_set.as_mut().filter(|_| session.is_superuser) else {
            return Ok(());
        };
        let (found, has_rights) = self.fingerprint_of_roles(session).await?;
        if *fingerprint != found {
            tracing::warn!(
                "the roles for replication and pg_rewind were changed outside Howdah; setting them again (to change \
                 their passwords, use `howdah rotate-passwords` or the configuration)"
            );
        } else if has_rights {
            return Ok(());
        } else {
            tracing::info!(
                "granting the roles for replication and pg_rewind their rights in {}",
                session.database
            );
        }
        let config = self.context.current_config();
        let names = &config.postgresql.authentication;
        let replication = login(&names.replication, &set.replication);
        let rewind = login(&names.rewind, &set.rewind);
        roles::ensure_roles(session, self.context.install().major, &replication, &rewind).await?;
        *fingerprint = self.fingerprint_of_roles(session).await?.0;
        Ok(())
    }

    /// Lets the leader set the roles again, because an operator may have corrected what made this fail.
    pub(super) async fn forget_roles(&self) {
        *self.roles_set.lock().await = None;
    }

    /// Called when the roles of the local primary have the passwords of this version.
    pub fn set_secrets_version(&self, version: u64) {
        if self.secrets_version.swap(version, Ordering::Relaxed) != version {
            // A probe publishes the new version, which a command may be waiting for.
            self.context.probe_now.notify_one();
        }
    }

    /// Version of the cluster's passwords that the roles of the local primary have.
    pub fn secrets_version(&self) -> u64 {
        self.secrets_version.load(Ordering::Relaxed)
    }

    /// How to connect to a member's PostgreSQL as `user`.
    pub fn source(&self, member: &MemberName, user: &str) -> Result<Source, RequestError> {
        let state = self.context.state();
        let known = state.members.get(member);
        let address = known.map(|member| member.postgres_address.clone());
        let address =
            address.ok_or_else(|| RequestError::Failed(format!("unknown member {member}")))?;
        let (host, port) = address.rsplit_once(':').unwrap_or((&address, "5432"));
        let port =
            port.parse().map_err(|_| RequestError::Failed(format!("invalid address {address}")))?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let tls =
            self.configuration.server_tls().map(|paths| (paths, self.context.install().major));
        let last_address = self.configuration.addresses.lock().unresolved.get(&host).copied();
        Ok(Source {
            host,
            last_address,
            port,
            user: user.to_owned(),
            passfile: Some(self.passfile()?),
            options: self.context.config.postgresql.authentication.connection_options.clone(),
            tls,
        })
    }

    /// Opens a TCP connection to the server of a member. PostgreSQL logs no error if it is closed without a message.
    pub async fn try_port(&self, member: &MemberName, limit: Duration) -> Result<(), String> {
        let source = self.source(member, "").map_err(|why| why.to_string())?;
        let host = source.last_address.map_or(source.host, |address| address.to_string());
        match tokio::time::timeout(limit, tokio::net::TcpStream::connect((host, source.port))).await
        {
            Ok(connected) => connected.map(drop).map_err(|why| why.to_string()),
            Err(_) => Err(format!("no answer within {} s", limit.as_secs())),
        }
    }

    /// Logs in to the server of a member, which was started at this time. Fails only if a certificate is refused, or if
    /// another server answers. Other errors, such as a lack of connections, would not keep standbys out for long.
    pub async fn try_login(
        &self,
        member: &MemberName,
        started_at: WallTime,
        limit: Duration,
    ) -> Result<(), String> {
        let asking = async {
            let session = self.client_session(member, limit).await?;
            let row = session
                .row("SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8")
                .await?;
            Ok::<u64, RequestError>(row.value(0, "the start time")?)
        };
        match asking.await {
            // The member's probe rounds the time in the same way. The servers of a cluster often start within one second.
            Ok(ms) if ms != started_at.0 => Err("another server answers there".to_owned()),
            // libpq, which standbys and clients use, has curves that the agent lacks.
            Err(RequestError::Unknown(why))
                if (why.contains("certificate") || why.contains("alert"))
                    && !why.contains("HandshakeFailure") =>
            {
                Err(why)
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// A session over TCP with the server of a member, whose commits wait for synchronous standbys as those of a client do.
    pub async fn client_session(
        &self,
        member: &MemberName,
        limit: Duration,
    ) -> Result<Session, RequestError> {
        let source =
            self.source(member, &self.context.config.postgresql.authentication.rewind.username)?;
        let (_, password) = self.passwords()?;
        let session = howdah_pgdata::create::rewind::connect(&source, &password, limit).await?;
        session.execute("SET synchronous_commit = on").await?;
        Ok(session)
    }
}
