//! The section `postgresql`. Also reads password files and searches for PostgreSQL's programs.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use howdah_postgres::settings::max_socket_dir;

use super::addresses::{self, HostList, host_port, parse_connect_address};
use super::reader::Section;
use super::{
    Authentication, HostPort, PostgresqlConfig, RaftConfig, Role, Secret, hba, parameters, paths,
};

const PORT: u16 = 5432;

pub(super) fn read(top: &Section<'_>, raft: &RaftConfig) -> PostgresqlConfig {
    let Some(section) = top.section("postgresql") else {
        top.error("postgresql", "is missing", "add `postgresql:` with data_dir");
        return placeholder();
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
    }
}

/// The result if the section is missing, which has been reported as an error.
fn placeholder() -> PostgresqlConfig {
    let role = || Role { username: String::new(), password: None };
    PostgresqlConfig {
        listen_hosts: Vec::new(),
        port: 0,
        connect_address: HostPort { host: String::new(), port: 0 },
        data_dir: PathBuf::new(),
        bin_dir: PathBuf::new(),
        authentication: Authentication {
            superuser: role(),
            replication: role(),
            rewind: role(),
            monitoring: None,
        },
        parameters: Default::default(),
        pg_hba: Vec::new(),
        pg_ident: Vec::new(),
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
    let role = |key, default: &str| match auth.as_ref().and_then(|auth| auth.section(key)) {
        Some(section) => read_role(section, default),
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
    let inline = section.secret("password");
    let file = section.text("password_file");
    if inline.is_some() && file.is_some() {
        section.error("password_file", "cannot be combined with `password`", "remove one of them");
    }
    if inline.is_some() && section.report.readable_by_all(&section.place("password")) {
        let what = "is in a file that all users can read";
        section.error("password", what, "run `chmod o-r` on the file, or use `password_file`");
    }
    let password = match (inline, file) {
        (Some(text), _) => Some(text),
        (None, Some(path)) => read_password_file(&section, Path::new(&path)),
        (None, None) => None,
    };
    if password.as_deref().is_some_and(|text| !is_password(text)) {
        section.error("password", "is empty or contains a line break", "choose another password");
    }
    section.finish();
    Role { username, password: password.map(Secret::new) }
}

fn is_password(text: &str) -> bool {
    !text.is_empty() && !text.contains(['\0', '\n', '\r'])
}

fn read_password_file(section: &Section<'_>, path: &Path) -> Option<String> {
    if path.is_relative() {
        // It can be the password itself.
        section.error("password_file", "is not an absolute path", "write the path of a file");
        return None;
    }
    // Only regular files: reading from a pipe could block.
    let read = std::fs::metadata(path).and_then(|meta| match meta.is_file() {
        true => Ok((meta, read_limited(path)?)),
        false => Err(std::io::Error::other("not a regular file")),
    });
    let (meta, bytes) = match read {
        Ok(read) => read,
        Err(error) => {
            let what = format!("{} cannot be read ({error})", path.display());
            section.error(
                "password_file",
                what,
                "create the file, readable by the user that runs howdah",
            );
            return None;
        }
    };
    if meta.permissions().mode() & 0o007 != 0 {
        let what = format!("all users can access {}", path.display());
        section.error("password_file", what, &format!("run `chmod 600 {}`", path.display()));
    }
    let text = howdah_pki::text::decode(&bytes);
    let (what, remedy) = match text.as_deref().map(|text| text.trim_end_matches(['\n', '\r'])) {
        Ok(password) if is_password(password) => return Some(password.to_owned()),
        Ok("") => ("is empty", "write the password into it"),
        Ok(_) => ("contains more than one line of text", "write only the password into it"),
        Err(_) => ("is not valid UTF-8", "save it as UTF-8"),
    };
    section.error("password_file", format!("{} {what}", path.display()), remedy);
    None
}

/// Maximum size of a password file, in bytes.
const MAX_PASSWORD: u64 = 64 << 10;

fn read_limited(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_PASSWORD + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_PASSWORD {
        let why = format!("larger than {MAX_PASSWORD} bytes");
        return Err(std::io::Error::other(why));
    }
    Ok(bytes)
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
