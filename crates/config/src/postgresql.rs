//! The section `postgresql`. Also searches for PostgreSQL's programs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use howdah_core::settings::STANDBY_LIMITS;
use howdah_postgres::settings::max_socket_dir;

use super::addresses::{self, HostList, host_port, parse_connect_address};
use super::reader::{Origin, Section};
use super::{
    Authentication, HostPort, PostgresqlConfig, RaftConfig, Role, hba, hooks, options, parameters,
    password, paths,
};

const PORT: u16 = 5432;
/// The options of libpq that the role for replication can have.
const CONNECTION_OPTIONS: [&str; 9] = [
    "sslmode",
    "sslcert",
    "sslkey",
    "sslrootcert",
    "sslcrl",
    "sslcrldir",
    "sslnegotiation",
    "gssencmode",
    "channel_binding",
];

pub(super) fn read(top: &Section<'_>, raft: &RaftConfig) -> PostgresqlConfig {
    let Some(section) = top.section("postgresql") else {
        top.error("postgresql", "is missing", "add `postgresql:` with data_dir");
        return PostgresqlConfig::default();
    };
    let data_dir =
        paths::required(&section, "data_dir", "write the path of PostgreSQL's data directory");
    let (listen_hosts, port) = parse_listen_address(&section);
    // PostgreSQL's socket is in `<data_dir>.sock`.
    let (length, limit) = (data_dir.as_os_str().len(), max_socket_dir(port) - ".sock".len());
    if length > limit {
        let what =
            format!("is {length} bytes long; the paths of the sockets beside it would be too long");
        section.error("data_dir", what, &format!("choose a path of at most {limit} bytes"));
    }
    let connect_address = connect_address(&section, raft, port);
    let bin_dir = match section.text("bin_dir") {
        Some(text) => paths::absolute(&section, "bin_dir", text),
        None => find_bin_dir().unwrap_or_else(|| {
            let what = "cannot find PostgreSQL on this machine";
            section.error(
                "bin_dir",
                what,
                "install it, or write the directory that contains `postgres`",
            );
            PathBuf::new()
        }),
    };
    let authentication = authentication(&section);
    let parameters = parameters::read(section.section("parameters"));
    let pg_hba = hba::lines(&section, "pg_hba");
    let pg_ident = hba::ident_lines(&section, "pg_ident");
    let config_dir =
        section.text("config_dir").map(|text| paths::absolute(&section, "config_dir", text));
    let config_dir = config_dir.filter(|dir| *dir != data_dir);
    if config_dir.is_some() {
        let what = "the files there are read only once, when existing data is taken over";
        section.warn("config_dir", what, "afterwards, edit postgresql.conf in the data directory");
    }
    let (basebackup, wal_dir) = options::basebackup(&section);
    let mut hooks = hooks::read(&section);
    hooks.replica_methods = crate::methods::for_replicas(&section);
    warn_about_limits(&section, &parameters);
    section.finish();
    PostgresqlConfig {
        listen_hosts,
        port,
        connect_address,
        data_dir,
        bin_dir,
        authentication,
        parameters,
        pg_hba,
        pg_ident,
        config_dir,
        basebackup,
        wal_dir,
        hooks,
    }
}

fn warn_about_limits(section: &Section<'_>, parameters: &BTreeMap<String, String>) {
    let is_set = |name: &&str| parameters.contains_key(*name);
    let for_patroni = section.report.origin.get() == Origin::Patroni;
    for name in STANDBY_LIMITS.into_iter().filter(is_set).filter(|_| for_patroni) {
        let what = "Patroni ignores this value, but howdah uses it instead of the cluster's";
        let path = section.path(&format!("parameters.{name}"));
        let remedy = "move it to `bootstrap.dcs.postgresql.parameters`";
        section.report.warn(&section.place_of("parameters", name), &path, what, remedy);
    }
}

/// Reports libpq's options if Howdah's certificates replace them.
pub(super) fn check_connection_options(top: &Section<'_>, pg: &PostgresqlConfig, has_tls: bool) {
    for (name, _) in pg.authentication.connection_options.iter().filter(|_| has_tls) {
        let path = format!("postgresql.authentication.replication.{name}");
        let what = "has no effect while the members use howdah's certificates for replication";
        let remedy = "remove it, unless `ssl_cert_file` names a certificate of your own";
        top.report.not_needed(&top.place_of("postgresql", "authentication"), &path, what, remedy);
    }
}

/// Reads `HOST,HOST:PORT`, as in Patroni. The port is optional.
fn parse_listen_address(section: &Section<'_>) -> (Vec<String>, u16) {
    let text = section.text("listen").unwrap_or_else(|| format!("127.0.0.1:{PORT}"));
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
    let mut connection_options = Vec::new();
    let mut role = |key, default: &str| match auth.as_ref().and_then(|auth| auth.section(key)) {
        Some(section) => {
            let names = CONNECTION_OPTIONS.into_iter().filter(|_| key == "replication");
            connection_options.extend(names.filter_map(|name| Some((name, section.text(name)?))));
            read_role(section, default)
        }
        None => Role { username: default.to_owned(), password: None },
    };
    let roles = Authentication {
        superuser: role("superuser", "postgres"),
        replication: role("replication", "replicator"),
        rewind: role("rewind", "rewinder"),
        monitoring: auth
            .as_ref()
            .and_then(|auth| auth.section("monitoring"))
            .map(|section| read_role(section, "monitoring")),
        connection_options,
    };
    if roles.superuser.username.contains(['\'', '$', '\\'])
        && let Some(auth) = &auth
    {
        let (place, key) =
            (auth.place_of("superuser", "username"), auth.path("superuser.username"));
        let what = "initdb does not accept a name that contains ', $ or \\";
        section.report.fail_check(&place, &key, what, "choose another name");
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
    if let Some(auth) = auth {
        auth.finish();
    }
    let (replication, rewind) = (&roles.replication, &roles.rewind);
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
pub(super) fn read_role(section: Section<'_>, default_name: &str) -> Role {
    let username = section.text("username").unwrap_or_else(|| default_name.to_owned());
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
    let password = password::read(&section);
    section.finish();
    Role { username, password }
}

/// Finds the newest PostgreSQL in the directories of Debian and Red Hat, or else in PATH.
fn find_bin_dir() -> Option<PathBuf> {
    let versioned = [("/usr/lib/postgresql", ""), ("/usr", "pgsql-")];
    let mut found: Vec<(u32, PathBuf)> = Vec::new();
    for (parent, prefix) in versioned {
        let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
        for entry in entries {
            let name = entry.file_name();
            let version = name.to_str().and_then(|name| name.strip_prefix(prefix)?.parse().ok());
            let bin = entry.path().join("bin");
            if let Some(version) = version
                && bin.join("postgres").is_file()
            {
                found.push((version, bin));
            }
        }
    }
    if let Some((_, bin)) = found.into_iter().max() {
        return Some(bin);
    }
    let search = std::env::var_os("PATH")?;
    std::env::split_paths(&search).find(|dir| dir.is_absolute() && dir.join("postgres").is_file())
}
