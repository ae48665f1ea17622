//! The configuration of a member: YAML with Patroni's names. Every key is checked.
//!
//! [`source`] merges the files into one tree, and `env` adds the environment variables. The readers of the sections
//! convert the tree with the schema in [`keys`], and report all errors at once, each with its position. `check` and
//! `network` check this machine, and change nothing.
//!
//! A [`Config`] is always valid: it has passed the checks of the readers, including those of its timers
//! ([`Timings::for_profile`]), and it names certificates unless it contains `insecure: true`. The cluster-wide values
//! in `bootstrap.dcs` are only used for a new cluster; afterwards, those in the replicated log apply ([`cluster`]).

mod addresses;
pub mod backup;
mod bootstrap;
mod check;
pub mod cluster;
pub mod common;
pub mod conf_syntax;
pub mod desired;
mod env;
mod error;
mod explain;
mod hba;
mod hooks;
mod image;
pub mod import;
pub mod keys;
mod log;
mod monitoring;
mod network;
mod options;
mod parameters;
mod password;
mod paths;
mod pgbouncer;
mod postgresql;
mod proxy;
mod reader;
mod rest;
mod secret;
mod sections;
mod separate_proxy;
mod shared;
mod slots;
mod source;
pub mod standby_cluster;
mod tags;
mod takeover;
pub mod time;
mod tls;
mod translate;
mod units;
mod value;
mod vip;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::options::vip::Vip;
use howdah_core::{MemberName, Profile, Settings, Timings};
use howdah_pgdata::create::initdb::FirstContents;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::hooks::Hooks;
use howdah_pki::{
    Access, CaError, CertificateRequest, Container, Identity, Paths, Renewal, TlsStore,
    TlsStoreError,
};

pub use addresses::{HostList, is_host};
pub use error::{ConfigError, Finding, Warning};
pub use explain::{Explanation, Layer, Values};
pub use image::secrets::create_secrets;
pub use log::{LogConfig, LogFiles};
pub use monitoring::{Webhook, WebhookFormat};
pub use parameters::has_parameter;
pub use pgbouncer::{PgbouncerConfig, parse_address as parse_pgbouncer_address};
pub use proxy::ProxyConfig;
pub use rest::{Allowed, Allowlist, Anonymous, BasicAuth, PATRONI_VERSION, RestConfig};
pub use secret::{Secret, is_public_parameter, shown_change};
pub use separate_proxy::SeparateProxyConfig;
use source::Replacement;
pub use source::{SourceFile, Sources, default_path};
pub use tags::{KNOWN_TAGS, Tags};
pub use units::duration as parse_duration;
pub use value::Place;

/// The default path of the configuration.
pub const DEFAULT_PATH: &str = "/etc/howdah/howdah.yml";

/// The configuration of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file or directory, as specified by the user.
    pub file: PathBuf,
    /// The files that were read.
    pub files: Vec<PathBuf>,
    pub scope: String,
    pub name: MemberName,
    /// The files of the secrets that [`create_secrets`] has yet to generate. Until then, these have random values.
    pub missing_secrets: Vec<PathBuf>,
    /// The member has no PostgreSQL. Of `postgresql`, only `data_dir` is used, for the files beside it.
    pub is_witness: bool,
    /// As the leader, this member labels the pods in Kubernetes.
    pub labels_pods: bool,
    /// The file for `howdah apply` that the leader keeps in force.
    pub apply_file: Option<PathBuf>,
    /// The timers of Raft, and the default `ttl` of a new cluster.
    pub profile: Profile,
    pub log: LogConfig,
    pub raft: RaftConfig,
    pub restapi: RestConfig,
    pub proxy: ProxyConfig,
    /// PgBouncers that this member pauses during a switchover.
    pub pgbouncer: PgbouncerConfig,
    /// The files with the certificates. `None` is possible only with `insecure`.
    pub tls: Option<Paths>,
    /// The file with the key of a CA in `tls.ca`. With this key, the member renews its certificate itself.
    pub ca_key: Option<PathBuf>,
    /// Further hosts for a certificate that is derived from `raft.password`.
    pub extra_hosts: Vec<String>,
    /// The virtual address, which only the primary's machine has.
    pub vip: Option<Vip>,
    pub postgresql: PostgresqlConfig,
    pub backup: Option<backup::BackupConfig>,
    pub webhook: Option<Webhook>,
    pub drills: Vec<(howdah_core::cluster::journal::DrillKind, backup::Schedule)>,
    pub bootstrap: BootstrapConfig,
    pub tags: Tags,
    /// If root has started howdah, the agent and PostgreSQL run as this OS user.
    pub user: String,
    /// REST needs no authentication, and neither does gRPC if `tls` is `None`.
    pub insecure: bool,
    /// Time limit for an orderly stop of PostgreSQL, except in a switchover.
    pub stop_timeout: Duration,
    /// When Howdah stops on the leader, it can begin a switchover only within this time. The guard's time limit for an
    /// orderly stop includes it.
    pub handover_timeout: Duration,
    pub container: Container,
    pub values: Values,
}

#[derive(Clone, Debug)]
pub struct RaftConfig {
    pub data_dir: PathBuf,
    /// HOST:PORT at which the other members reach this member.
    pub self_addr: String,
    pub bind_addr: SocketAddr,
    /// HOST:PORT of the other members, in the order of the configuration.
    pub partner_addrs: Vec<String>,
    /// The secret from which the members derive their CA; `None` if `tls` names the certificates.
    pub password: Option<Secret>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPort {
    /// A name or an address. An IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Parses HOST:PORT. An IPv6 address must be in brackets.
    pub fn parse(text: &str) -> Option<Self> {
        addresses::host_port(text)
    }
}

impl std::fmt::Display for HostPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", addresses::bracketed(&self.host), self.port)
    }
}

#[derive(Clone, Debug, Default)]
pub struct PostgresqlConfig {
    /// The hosts in `listen_addresses`; `*` means all.
    pub listen_hosts: Vec<String>,
    pub port: u16,
    /// The address at which clients and the other members connect.
    pub connect_address: HostPort,
    pub data_dir: PathBuf,
    /// The directory of `postgres`, `initdb` and the other programs.
    pub bin_dir: PathBuf,
    /// Where those of other versions are. The version of the data can change while the member runs.
    pub programs: howdah_pgdata::install::Search,
    pub authentication: Authentication,
    /// Parameters of this member. The names are in lower case.
    pub parameters: BTreeMap<String, String>,
    /// Lines for this member's HBA file, in the format of pg_hba.conf.
    pub pg_hba: Vec<String>,
    /// Lines for this member's ident file, in the format of pg_ident.conf.
    pub pg_ident: Vec<String>,
    /// The directory from which the configuration of existing data is taken over.
    pub config_dir: Option<PathBuf>,
    /// The directory from which existing data is moved to `data_dir`.
    pub adopt_from: Option<PathBuf>,
    /// PostgreSQL also has a socket where psql looks for it.
    pub has_system_socket: bool,
    /// Further arguments for pg_basebackup, for example `--max-rate=100M`.
    pub basebackup: Vec<String>,
    /// Where new data gets its `pg_wal`, if not in the data directory.
    pub wal_dir: Option<PathBuf>,
    pub hooks: Hooks,
}

/// PostgreSQL roles that howdah uses.
#[derive(Clone, Debug, Default)]
pub struct Authentication {
    /// The superuser, which logs in through the local socket.
    pub superuser: Role,
    /// For streaming and base backups.
    pub replication: Role,
    /// For pg_rewind.
    pub rewind: Role,
    /// For programs that monitor PostgreSQL.
    pub monitoring: Option<Role>,
    /// libpq's options for connections to other members, such as `sslmode`, if Howdah's certificates are not used.
    pub connection_options: Vec<(&'static str, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub username: String,
    pub password: Option<Secret>,
}

/// Settings for a new cluster.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    pub settings: Settings,
    /// Arguments for initdb, for example `--encoding=UTF8`.
    pub initdb: Vec<String>,
    pub first_contents: FirstContents,
    /// The HBA lines in `settings` are from `bootstrap.dcs`, so they also apply to existing data.
    pub has_dcs_hba: bool,
    /// The section `bootstrap.dcs` exists. A member that joins a cluster does not need it.
    pub has_dcs: bool,
    /// The keys of `bootstrap.dcs` that the configuration sets.
    pub dcs_keys: BTreeSet<String>,
}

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
    fn read(sources: &Sources) -> Result<(Config, Vec<Warning>, value::Node), ConfigError> {
        let read_with = |server_parameters, dynamic: Option<&Replacement>| {
            let mut report = sources.report();
            report.server_parameters = server_parameters;
            let root = sources.complete_tree(dynamic, &report)?;
            let config = sections::read(&sources.named, &root, &report);
            Ok::<_, ConfigError>((config, report, root))
        };
        let (mut config, mut report, mut root) = read_with(None, None)?;
        // Only now is it known where the data and the server are.
        // A file that was written or converted for Howdah keeps its own cluster-wide settings.
        let is_outdated =
            report.origin.get() == reader::Origin::Patroni || !config.bootstrap.has_dcs;
        let dynamic = is_outdated.then(|| sources.settings_of_patroni(&config.postgresql.data_dir));
        let mut dynamic = dynamic.transpose()?.flatten().map(Replacement::OfPatroni);
        if dynamic.is_some() {
            (config, report, root) = read_with(None, dynamic.as_ref())?;
        } else if sources.ask_postgres && !config.bootstrap.has_dcs {
            // A mistake in that file must not stop a member whose cluster has its settings already.
            let is_new = sections::is_new_member(&config);
            let settings = source::settings_to_apply(config.apply_file.as_deref());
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
            let (path, key) = (paths.cert.clone(), "postgresql.connect_address");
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
