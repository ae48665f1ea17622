//! The section `postgresql`. Also searches for PostgreSQL's programs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use howdah_core::cluster::settings::STANDBY_LIMITS;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::hooks::Hooks;
use howdah_pgdata::install::{Search, data_major, search};
use howdah_pgdata::sockets::max_socket_dir;
use howdah_pgdata::versions::{NEWEST, OLDEST};

use super::{hba, hooks, options};
use crate::schema::addresses::{self, HostList, HostPort, host_port, parse_connect_address};
use crate::schema::reader::{Origin, Section};
use crate::schema::secret::Secret;
use crate::schema::{keys, parameters, password};
use crate::sections::{Config, RaftConfig};

const PORT: u16 = 5432;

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

pub(super) fn read(top: &Section<'_>, raft: &RaftConfig) -> PostgresqlConfig {
    if top.value("witness") {
        return of_witness(&top.section("postgresql"), raft);
    }
    if !top.has("postgresql") {
        top.error("postgresql", "is missing", "add `postgresql:` with data_dir");
    }
    let section = top.section("postgresql");
    let data_dir: PathBuf = section.value("data_dir");
    let (listen_hosts, port) = parse_listen_address(&section);
    let programs = Search::of(section.get("bin_dir"));
    let major = data_major(&data_dir);
    let installed = || search(major).or_else(|_| search(None)).ok();
    let bin_dir =
        programs.configured_dir(major).or_else(installed).unwrap_or_else(|| {
            let remedy = &format!("install one of the versions {OLDEST} to {NEWEST}, or write the directory that contains `postgres`");
            section.error("bin_dir", "cannot find PostgreSQL on this machine", remedy);
            PathBuf::new()
        });
    section.resolved("bin_dir", bin_dir.display());
    let (basebackup, wal_dir) = options::basebackup(&section);
    PostgresqlConfig {
        listen_hosts,
        port,
        connect_address: section.resolved("connect_address", connect_address(&section, raft, port)),
        bin_dir,
        programs,
        authentication: authentication(&section),
        parameters: parameters::read(&section.section("parameters")),
        pg_hba: hba::lines(&section, "pg_hba"),
        pg_ident: hba::ident_lines(&section, "pg_ident"),
        config_dir: section.get("config_dir").filter(|dir| *dir != data_dir),
        adopt_from: section.get("adopt_from").filter(|dir| *dir != data_dir),
        has_system_socket: section.value("system_socket"),
        data_dir,
        basebackup,
        wal_dir,
        hooks: hooks::read(&section, &top.section("bootstrap")),
    }
}

/// A witness can share its configuration with the other members, so the section is ignored rather than refused.
fn of_witness(section: &Section<'_>, raft: &RaftConfig) -> PostgresqlConfig {
    let beside_log = || raft.data_dir.with_file_name("witness");
    PostgresqlConfig {
        data_dir: if section.has("data_dir") { section.value("data_dir") } else { beside_log() },
        connect_address: host_port(&raft.self_addr).unwrap_or_default(),
        ..PostgresqlConfig::default()
    }
}

/// Checks the rules that concern several keys.
pub(super) fn check(section: &Section<'_>, config: &Config) {
    let pg = &config.postgresql;
    let cluster = &config.bootstrap.settings;
    let length = pg.data_dir.as_os_str().len();
    let limit = max_socket_dir(pg.port) - SideFile::Sockets.suffix().len();
    if length > limit {
        let what =
            format!("is {length} bytes long; the paths of the sockets beside it would be too long");
        section.error("data_dir", what, &format!("choose a path of at most {limit} bytes"));
    }
    if pg.config_dir.is_some() {
        let what = "the files there are read only once, when existing data is taken over";
        section.warn("config_dir", what, "afterwards, edit postgresql.conf in the data directory");
    }
    if !pg.pg_hba.is_empty() && !cluster.pg_hba.is_empty() {
        let remedy = "write all lines that this member needs into one of the lists";
        section.warn("pg_hba", "replaces the cluster's list on this member", remedy);
    }
    for name in STANDBY_LIMITS.into_iter().filter(|name| pg.parameters.contains_key(*name)) {
        let what =
            "applies only to this member, although a standby needs at least its primary's value";
        let remedy = format!("set it for all members, with `howdah edit-config -p {name}=VALUE`");
        section.section("parameters").warn(name, what, &remedy);
    }
    if section.report.origin.get() == Origin::Patroni {
        check_for_patroni(section, config);
    }
    let all = cluster.parameters.iter().chain(&pg.parameters);
    if let Err((what, remedy)) = parameters::check_reserved(&all.collect()) {
        let key = section.path("parameters.max_connections");
        section.report.error(&section.place("parameters"), &key, what, &remedy);
    }
    for (name, _) in
        pg.authentication.connection_options.iter().filter(|_| config.postgres_tls().is_some())
    {
        let key = section.path(&format!("authentication.replication.{name}"));
        let what = "has no effect while the members use howdah's certificates for replication";
        let remedy = "remove it, unless `ssl_cert_file` names a certificate of your own";
        section.report.not_needed(&section.place("authentication"), &key, what, remedy);
    }
}

/// Warns where the same file has another effect than in Patroni.
fn check_for_patroni(section: &Section<'_>, config: &Config) {
    let own = &config.postgresql.parameters;
    let common = &config.bootstrap.settings.parameters;
    for name in
        keys::patroni::ONLY_CLUSTER_WIDE.into_iter().filter(|name| !STANDBY_LIMITS.contains(name))
    {
        if let Some((own, common)) = own.get(name).zip(common.get(name))
            && !parameters::is_same(name, own, common)
        {
            let what = format!(
                "overrides the cluster's value `{common}`, although Patroni ignores it here"
            );
            section.section("parameters").warn(name, what, "remove it");
        }
    }
    if !section.has("system_socket") && !config.parameters().contains_key("unix_socket_directories")
    {
        let what = "is not set, so PostgreSQL has no socket in /var/run/postgresql, where psql looks for it";
        section.warn(
            "system_socket",
            what,
            "set it to true, or to false if no program needs this socket",
        );
    }
}

/// Reads `HOST,HOST:PORT`, as in Patroni. The port is optional.
fn parse_listen_address(section: &Section<'_>) -> (Vec<String>, u16) {
    let text = section.value::<String>("listen");
    let Some(HostList { hosts, port }) = HostList::parse(&text) else {
        let remedy = "write HOST:PORT or HOST,HOST:PORT; `*` means all addresses";
        let what = format!("invalid listen address `{text}`");
        section.error("listen", what, addresses::remedy(&text, remedy));
        return (Vec::new(), PORT);
    };
    let port = port.unwrap_or(PORT);
    for host in &hosts {
        addresses::check_host(section, &section.place("listen"), "listen", host);
    }
    let last = text.rsplit(',').next().unwrap_or_default().trim();
    if addresses::is_ambiguous(last) {
        let what = format!("the end of `{last}` is read as port {port}");
        section.warn("listen", what, "write the IPv6 address in brackets");
    }
    let written: Vec<String> = hosts.iter().map(|host| addresses::bracketed(host)).collect();
    section.resolved("listen", format!("{}:{port}", written.join(",")));
    (hosts, port)
}

fn connect_address(section: &Section<'_>, raft: &RaftConfig, port: u16) -> HostPort {
    let host = host_port(&raft.self_addr).map(|own| own.host).unwrap_or_default();
    let default = HostPort { host, port };
    let Some(text) = section.text("connect_address") else { return default };
    let with_port = match addresses::split_port(&text) {
        (_, Some(_)) => text.clone(),
        (host, None) if host.starts_with('[') => format!("{host}:{port}"),
        (host, None) => HostPort { host: host.to_owned(), port }.to_string(),
    };
    let parsed = parse_connect_address(section, "connect_address", &with_port);
    if let Some(at) = &parsed
        && at.port != port
    {
        let what = format!("has port {}, but PostgreSQL listens on {port}", at.port);
        section.warn(
            "connect_address",
            what,
            "the other members replicate through this address, so it must lead to this PostgreSQL server",
        );
    }
    parsed.unwrap_or(default)
}

fn authentication(section: &Section<'_>) -> Authentication {
    let auth = section.section("authentication");
    let role = |key| read_role(&auth.section(key));
    // All other keys of this role are options of libpq.
    let mut options = keys::children(&auth.path("replication"));
    options.retain(|name| *name != "username" && !name.starts_with("password"));
    let option = |name| Some((name, auth.section("replication").text(name)?));
    let roles = Authentication {
        superuser: role("superuser"),
        replication: role("replication"),
        rewind: role("rewind"),
        monitoring: auth.has("monitoring").then(|| role("monitoring")),
        connection_options: options.into_iter().filter_map(option).collect(),
    };
    if roles.superuser.username.contains(['\'', '$', '\\']) {
        let what = "initdb does not accept a name that contains ', $ or \\";
        auth.section("superuser").fail_check("username", what, "choose another name");
    }
    if let Some(monitoring) = &roles.monitoring {
        let others = [&roles.superuser, &roles.replication, &roles.rewind];
        if others.iter().any(|other| other.username == monitoring.username) {
            let what = format!(
                "monitoring uses the role `{}`, which has another purpose",
                monitoring.username
            );
            section.error("authentication", what, "use a separate role");
        }
    }
    let replication = &roles.replication;
    let rewind = &roles.rewind;
    if replication.username == rewind.username && replication.password != rewind.password {
        let what = format!(
            "replication and rewind use the role `{}` with different passwords",
            rewind.username
        );
        section.error("authentication", what, "use one password, or two roles");
    }
    roles
}

/// Reads a section with `username`, and with `password` or `password_file`.
pub(super) fn read_role(section: &Section<'_>) -> Role {
    let username: String = section.value("username");
    // These characters have a special meaning in pg_hba.conf.
    let has_special_characters =
        username.starts_with(['+', '/', '@']) || username.contains(['"', ',', '\0', '\n', '\r']);
    if username.is_empty() {
        section.error("username", "is missing", "write a name");
    } else if username.len() > 63 || has_special_characters {
        let remedy = "use 1 to 63 bytes without quotes and commas, not beginning with + / @";
        section.error("username", format!("invalid user name `{username}`"), remedy);
    }
    if username.starts_with("pg_") {
        let remedy = "names that begin with pg_ are reserved for PostgreSQL; choose another";
        section.error("username", format!("invalid user name `{username}`"), remedy);
    }
    Role { username, password: password::read(section) }
}
