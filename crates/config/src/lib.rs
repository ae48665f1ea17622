//! The configuration of a member: YAML with Patroni's names. Every key is checked.
//!
//! `sources` merges the files and the environment variables into one tree. The readers in `sections` convert the tree with
//! the keys in [`schema`], and report all errors at once, each with its position. `check` checks this machine, and changes
//! nothing.
//!
//! A [`Config`] is always valid: it has passed the checks of the readers, including those of its timers
//! ([`Timings::for_profile`]), and it names certificates unless it contains `insecure: true`. The cluster-wide values
//! in `bootstrap.dcs` are only used for a new cluster; afterwards, those in the replicated log apply ([`cluster`]).

mod check;
pub mod cluster;
pub mod common;
pub mod desired;
mod explain;
pub mod patroni;
mod reload;
pub mod schema;
pub mod sections;
mod separate_proxy;
mod sources;
mod store_change;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use howdah_core::Timings;
use howdah_pgdata::data::SideFile;
use howdah_pki::{Access, CaError, CertificateRequest, Identity, Renewal, TlsStore, TlsStoreError};

pub use explain::{Explanation, Layer};
pub use schema::addresses::{HostList, HostPort, is_host};
pub use schema::error::{ConfigError, Finding, FindingKind, Warning};
pub use schema::parameters::has_parameter;
pub use schema::secret::{Secret, is_public_parameter, public_value, shown_change};
pub use schema::units::{DURATION_HINT, bytes as parse_size, duration as parse_duration};
pub use schema::value::Place;
pub use schema::values::Values;
pub use sections::bootstrap::BootstrapConfig;
pub use sections::hba::client_rules::client_rules;
pub use sections::log::{LogConfig, LogFiles};
pub use sections::monitoring::{Webhook, WebhookFormat};
pub use sections::pgbouncer::{PgbouncerConfig, parse_address as parse_pgbouncer_address};
pub use sections::postgresql::{Authentication, PostgresqlConfig, Role};
pub use sections::proxy::ProxyConfig;
pub use sections::rest::{Allowed, Allowlist, Anonymous, BasicAuth, PATRONI_VERSION, RestConfig};
pub use sections::tags::{KNOWN_TAGS, Tags};
pub use sections::{Config, RaftConfig};
pub use separate_proxy::SeparateProxyConfig;
use sources::Replacement;
pub use sources::image::secrets::create_secrets;
pub use sources::{DEFAULT_PATH, SourceFile, Sources, default_path};
pub use store_change::{StoreError, StoreTrial};

impl Config {
    /// The problem if `raft.password` can be guessed, unless `insecure` is set. Such a password founds no cluster.
    pub fn weak_password(&self) -> Option<howdah_core::Problem> {
        let password = self.raft.password.as_ref().filter(|_| !self.insecure)?;
        sections::weakness(password).map(|_| howdah_core::Problem::WeakPassword)
    }

    /// Reads a file, or the `*.yml` files of a directory, and the `HOWDAH_*` variables and password files.
    ///
    /// # Errors
    /// `ConfigError` with all errors if the configuration is invalid.
    pub fn load(path: &Path) -> Result<(Config, Vec<Warning>), ConfigError> {
        Self::from_sources(&Sources::for_listening(path)?)
    }

    /// Reads a configuration from a string. `file` is used in messages. `mode` is needed to check whether other users
    /// can read passwords.
    ///
    /// # Errors
    /// See [`Config::load`].
    pub fn from_text(
        file: &Path,
        text: &str,
        mode: u32,
        variables: &BTreeMap<String, String>,
    ) -> Result<(Config, Vec<Warning>), ConfigError> {
        Self::from_sources(&Sources {
            named: file.to_owned(),
            files: vec![SourceFile { path: file.to_owned(), text: text.to_owned(), mode }],
            variables: variables.clone(),
            ..Sources::default()
        })
    }

    /// Reads a configuration from its sources.
    ///
    /// # Errors
    /// See [`Config::load`].
    pub fn from_sources(sources: &Sources) -> Result<(Config, Vec<Warning>), ConfigError> {
        Self::read(sources).map(|(config, warnings, _)| (config, warnings))
    }

    /// Like [`Config::from_sources`], but also returns the merged tree, in which [`Config::explain`] finds the position
    /// of a value.
    fn read(sources: &Sources) -> Result<(Config, Vec<Warning>, schema::value::Node), ConfigError> {
        let read_with = |server_parameters, dynamic: Option<&Replacement>| {
            let mut report = sources.report();
            report.server_parameters = server_parameters;
            let root = sources.complete_tree(dynamic, &report)?;
            let config = sections::read(&sources.named, &root, &report);
            Ok::<_, ConfigError>((config, report, root))
        };
        let (mut config, mut report, mut root) = read_with(None, None)?;
        // Only now is it known where the data and the server are.
        if sources.ask_postgres
            && sources.stored_backup.is_none()
            && let Some(file) = sources::stored_backup::read(&config.postgresql.data_dir)?
        {
            return Self::read(&Sources { stored_backup: Some(file), ..sources.clone() });
        }
        // A file that was written or converted for Howdah keeps its own cluster-wide settings.
        let is_outdated =
            report.origin.get() == schema::reader::Origin::Patroni || !config.bootstrap.has_dcs;
        let dynamic = is_outdated.then(|| sources.settings_of_patroni(&config.postgresql.data_dir));
        let mut dynamic = dynamic.transpose()?.flatten().map(Replacement::OfPatroni);
        if dynamic.is_some() {
            (config, report, root) = read_with(None, dynamic.as_ref())?;
        } else if sources.ask_postgres && !config.bootstrap.has_dcs {
            // A mistake in that file must not stop a member whose cluster has its settings already.
            let is_new = sections::is_new_member(&config);
            let settings = sources::settings_to_apply(config.apply_file.as_deref());
            let settings = settings.or_else(|why| if is_new { Err(why) } else { Ok(None) })?;
            if let Some(settings) = settings.map(Replacement::OfFile) {
                let tried = read_with(None, Some(&settings))?;
                if is_new || tried.1.errors.borrow().is_empty() {
                    ((config, report, root), dynamic) = (tried, Some(settings));
                }
            }
        }
        // Minor releases and forks of PostgreSQL add parameters.
        if sources.ask_postgres
            && report.has_unknown_parameter.get()
            && let Some(names) = howdah_pgdata::conf::judge::parameter_names(
                &config.postgresql.bin_dir,
                &config.user,
            )
        {
            (config, report, root) = read_with(Some(names), dynamic.as_ref())?;
        }
        if sources.ask_postgres {
            sections::refuse_boolean_names(&root, &config, &report);
        }
        if matches!(dynamic, Some(Replacement::OfFile(_))) {
            // Unlike `bootstrap.dcs`, these settings do have an effect on an existing cluster.
            config.bootstrap.dcs_keys.clear();
        }
        config.missing_secrets = report.missing_secrets.take();
        config.files = sources.files.iter().map(|file| file.path.clone()).collect();
        Ok((config, report.into_warnings()?, root))
    }

    /// Determines the value of a key, and where it is set.
    ///
    /// # Errors
    /// See [`Config::load`]. Returns `Ok(None)` if the key does not exist.
    pub fn explain(sources: &Sources, key: &str) -> Result<Option<Explanation>, ConfigError> {
        let (config, _, root) = Self::read(sources)?;
        Ok(explain::explain(&config, &root, key))
    }

    /// The time limits that follow from this configuration. In an existing cluster, those of its settings apply, except
    /// the one for a switchover.
    pub fn timings(&self) -> Timings {
        let settings = &self.bootstrap.settings;
        let timings = Timings::for_profile(settings.profile, settings.ttl())
            .expect("checked when the configuration was read");
        Timings { switchover: self.handover_timeout, ..timings }
    }

    /// Loads this member's certificates.
    ///
    /// # Errors
    /// If they are invalid, or do not belong to this member.
    pub fn access(&self) -> Result<Access, TlsStoreError> {
        let Some(paths) = &self.tls else { return Ok(Access::Insecure) };
        let tls_store = TlsStore::load(paths.clone(), Some(&self.scope))?;
        let found = tls_store.current().identity.clone();
        if found.role != howdah_pki::Role::Member || found.name != self.name.0 {
            let wanted = format!("member {} of {}", self.name, self.scope);
            return Err(TlsStoreError::WrongIdentity { path: paths.cert.clone(), found, wanted });
        }
        let host = &self.postgresql.connect_address.host;
        if !tls_store.current().cert.covers(host) {
            let path = paths.cert.clone();
            let key = "postgresql.connect_address";
            return Err(TlsStoreError::Host { path, host: host.clone(), key });
        }
        Ok(Access::Tls(tls_store))
    }

    /// With `raft.password`: creates the CA and this member's certificate, unless they exist and fit the configuration.
    ///
    /// # Errors
    /// If a host is invalid, or if the files cannot be written.
    pub fn derive_certificates(&self) -> Result<(), CaError> {
        let (Some(password), Some(renewal)) = (&self.raft.password, self.renewal()) else {
            return Ok(());
        };
        let named = [&self.raft.self_addr, &self.restapi.connect_address];
        let named = named.into_iter().filter_map(|address| HostPort::parse(address));
        let hosts = named.chain([self.postgresql.connect_address.clone()]).map(|at| at.host);
        let request = CertificateRequest {
            identity: Identity::new(&self.scope, howdah_pki::Role::Member, &self.name.0)?,
            hosts: hosts
                .chain(self.extra_hosts.clone())
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect(),
            lifetime: howdah_pki::ca::LIFETIME,
        };
        howdah_pki::derived::ensure(&self.scope, password.reveal(), &request, &renewal)
    }

    /// Returns how to renew the certificate, if this member does so itself.
    pub fn renewal(&self) -> Option<Renewal> {
        Some(Renewal { paths: self.tls.clone()?, ca_key: self.ca_key.clone()? })
    }

    /// Whether the passwords for replication or rewinding are in the configuration instead of the replicated log.
    pub fn has_configured_passwords(&self) -> bool {
        let roles = &self.postgresql.authentication;
        roles.replication.password.is_some() || roles.rewind.password.is_some()
    }

    /// This configuration with the programs for the data, whose version may have changed since the file was read.
    #[must_use]
    pub fn for_present_data(&self) -> Self {
        let mut config = self.clone();
        let major = howdah_pgdata::install::data_major(&self.postgresql.data_dir);
        if let Some(install) = major.and_then(|major| self.postgresql.programs.find(major).ok()) {
            config.postgresql.bin_dir = install.bin_dir;
        }
        config
    }

    /// Whether the member asks Kubernetes for the zone of its node.
    pub fn finds_zone(&self) -> bool {
        self.labels_pods && self.tags.all.contains_key(howdah_core::cluster::tags::NODE)
    }

    /// The names of the roles that Howdah manages.
    pub fn own_roles(&self) -> Vec<&str> {
        let roles = &self.postgresql.authentication;
        let all = [&roles.superuser, &roles.replication, &roles.rewind].into_iter();
        all.chain(&roles.monitoring).map(|role| role.username.as_str()).collect()
    }

    /// The socket through which root and howdah's own user connect to the agent on this machine.
    pub fn control_socket(&self) -> PathBuf {
        // Not beside the data directory: an open socket there would prevent an operator from unmounting the volume of
        // the data for a repair. The volume of the Raft directory is in use anyway.
        self.raft.data_dir.join(howdah_core::options::raft::SOCKET)
    }

    /// The identity file of the data, and its copy.
    pub fn identity_files(&self) -> [PathBuf; 2] {
        use howdah_pgdata::data::identity;
        [identity::path(&self.postgresql.data_dir), self.raft.data_dir.join(identity::COPY)]
    }

    /// The file in which the machine remembers the members. A witness has none.
    pub fn members_file(&self) -> Option<PathBuf> {
        (!self.is_witness).then(|| SideFile::Members.path(&self.postgresql.data_dir))
    }

    /// The directory of PostgreSQL's socket. Other users cannot enter it.
    pub fn socket_dir(&self) -> PathBuf {
        SideFile::Sockets.path(&self.postgresql.data_dir)
    }

    /// The gRPC addresses of all members. This member's is the first.
    pub fn control_addresses(&self) -> Vec<String> {
        let own = std::iter::once(self.raft.self_addr.clone());
        own.chain(self.raft.partner_addrs.iter().cloned()).collect()
    }
}

#[cfg(test)]
mod tests;
