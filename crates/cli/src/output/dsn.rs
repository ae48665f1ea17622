//! Connection strings with all members, in the formats of several drivers.

pub mod advice;
#[cfg(test)]
mod tests;

use howdah_core::text::encoded;
use std::time::Duration;

use howdah_config::HostPort;
use howdah_core::{Profile, Timings};

use crate::args::{DsnFormat, Role};

/// The parameters of a connection string.
#[derive(Clone, Debug)]
pub struct Target {
    /// Host and port of each server.
    pub hosts: Vec<(String, String)>,
    pub route: Route,
    /// The role of the server to connect to.
    pub role: Role,
    pub dbname: String,
    /// If empty, the driver's default applies.
    pub username: String,
    pub verification: Option<Verification>,
    pub limits: Limits,
    /// A session also ends if its data is not acknowledged in time. Linux cannot tell that from a server that stops
    /// reading a large load, for example while it waits for a lock.
    pub limits_sending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    Proxy,
    /// A proxy on the client's machine cannot fall silent, and ends the sessions with a server that does.
    LocalProxy,
}

/// A client waits for a proxy on its own machine for longer than the default of `proxy.hold_timeout`.
const LOCAL_CONNECT_S: u64 = 35;

impl Target {
    fn connect_s(&self) -> u64 {
        if self.route == Route::LocalProxy { LOCAL_CONNECT_S } else { self.limits.connect_s }
    }

    /// Whether each host is as good as the first. A failed machine then affects only a part of a pool's connections.
    fn can_be_spread(&self) -> bool {
        self.hosts.len() > 1 && self.route == Route::Proxy
    }

    /// The hosts and the ports, each separated by commas.
    fn lists(&self) -> (String, String) {
        let (hosts, ports): (Vec<&str>, Vec<&str>) =
            self.hosts.iter().map(|(host, port)| (host.as_str(), port.as_str())).unzip();
        (hosts.join(","), ports.join(","))
    }

    /// libpq's parameters after those for hosts, database and role.
    fn libpq_options(&self) -> Vec<(&'static str, String)> {
        let mut options = Vec::new();
        options.extend(
            session_attrs(self.role).map(|attrs| ("target_session_attrs", attrs.to_owned())),
        );
        if let Some(it) = &self.verification {
            options.extend([
                ("sslmode", it.sslmode().to_owned()),
                ("sslrootcert", it.ca_file.clone()),
            ]);
        }
        let mut limits = vec![("connect_timeout", self.connect_s())];
        if self.route != Route::LocalProxy {
            let Limits { keepalive_s, keepalive_count, .. } = self.limits;
            limits.extend([
                ("keepalives_idle", keepalive_s),
                ("keepalives_interval", keepalive_s),
                ("keepalives_count", keepalive_count),
            ]);
            limits.extend(
                self.limits_sending.then(|| ("tcp_user_timeout", self.limits.user_timeout_ms())),
            );
        }
        options.extend(limits.into_iter().map(|(name, value)| (name, value.to_string())));
        options
    }
}

/// When the client gives up a machine that has disappeared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    connect_s: u64,
    /// The time before the first keep-alive message, and between two of them.
    keepalive_s: u64,
    keepalive_count: u64,
}

impl Limits {
    /// Clients wait about as long as the cluster does, which is less with synchronous replication. The drivers count whole
    /// seconds, and a connection must survive the loss of one packet.
    pub fn of(ttl_ms: u64, is_synchronous: bool) -> Self {
        let (connect_s, keepalive_count) = if is_synchronous { (2, 2) } else { (3, 4) };
        let timings = Timings::new(Profile::default(), Duration::from_millis(ttl_ms));
        Self { connect_s, keepalive_s: timings.client_keepalive.as_secs(), keepalive_count }
    }

    /// With `tcp_user_timeout`, Linux ignores the count, and gives up at the first keep-alive message that is due after that
    /// time. This value lets it send as many as without.
    fn user_timeout_ms(self) -> u64 {
        self.keepalive_s * self.keepalive_count * 1000 + 100
    }

    /// After this time, libpq has given up a machine, and has passed over it with a new connection.
    fn recovery_s(self) -> u64 {
        self.keepalive_s * (self.keepalive_count + 1) + self.connect_s
    }
}

/// How the client verifies the server's certificate.
#[derive(Clone, Debug)]
pub struct Verification {
    /// The path of the CA's certificate on the client's machine.
    pub ca_file: String,
    pub checks_host: bool,
}

impl Verification {
    fn sslmode(&self) -> &'static str {
        if self.checks_host { "verify-full" } else { "verify-ca" }
    }

    fn uri_parameters(&self) -> String {
        format!("&sslmode={}&sslrootcert={}", self.sslmode(), encoded(&self.ca_file))
    }
}

/// Splits the address of a member's PostgreSQL.
pub fn host_and_port(address: &str) -> (String, String) {
    let (host, port) =
        HostPort::parse(address).map_or((address.to_owned(), 5432), |at| (at.host, at.port));
    (host, port.to_string())
}

pub fn render(format: DsnFormat, target: &Target) -> String {
    match format {
        DsnFormat::Libpq => libpq(target),
        DsnFormat::Ruby => ruby(target),
        DsnFormat::Uri => uri(
            target,
            &encoded(&target.dbname),
            &format!("&connect_timeout={}", target.connect_s()),
        ),
        // It would pass `connect_timeout` to the server, which rejects it.
        DsnFormat::Asyncpg => uri(target, &encoded(&target.dbname), ""),
        DsnFormat::Node => node(target),
        DsnFormat::Sqlalchemy => sqlalchemy(target),
        DsnFormat::Jdbc => jdbc(target),
        DsnFormat::Npgsql => npgsql(target),
    }
}

/// The value of libpq's parameter `target_session_attrs`. `None`: the default, `any`.
fn session_attrs(role: Role) -> Option<&'static str> {
    match role {
        Role::Primary => Some("read-write"),
        Role::Replica => Some("prefer-standby"),
        Role::Any => None,
    }
}

/// Quotes a value as libpq requires, unless it consists of plain characters.
fn quoted(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-.:/,%".contains(c);
    if !value.is_empty() && value.chars().all(plain) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

fn libpq(target: &Target) -> String {
    let (hosts, ports) = target.lists();
    let mut text =
        format!("host={} port={ports} dbname={}", quoted(&hosts), quoted(&target.dbname));
    if !target.username.is_empty() {
        text += &format!(" user={}", quoted(&target.username));
    }
    text.extend(
        target.libpq_options().iter().map(|(name, value)| format!(" {name}={}", quoted(value))),
    );
    text
}

/// SQLAlchemy accepts several hosts only as parameters. Before version 2.1, it does not decode the path, so the database is a
/// parameter, too.
fn sqlalchemy(target: &Target) -> String {
    let (hosts, ports) = target.lists();
    let mut text = format!(
        "postgresql+psycopg://?host={}&port={ports}&dbname={}",
        hosts.replace('%', "%25"),
        encoded(&target.dbname)
    );
    if !target.username.is_empty() {
        text += &format!("&user={}", encoded(&target.username));
    }
    text.extend(
        target.libpq_options().iter().map(|(name, value)| format!("&{name}={}", encoded(value))),
    );
    text
}

fn with_port((host, port): &(String, String)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Before version 1.6, this driver gives up all hosts at `connect_timeout`. It tries the next host only if TCP gives up first.
fn ruby(target: &Target) -> String {
    let connect_s = target.limits.user_timeout_ms().div_ceil(1000) + 1;
    libpq(&Target { limits: Limits { connect_s, ..target.limits }, ..target.clone() })
}

fn node(target: &Target) -> String {
    // The driver does not decode these characters in the path.
    let in_path =
        |c: char| if ";/:@&=+$,".contains(c) { c.to_string() } else { encoded(&c.to_string()) };
    // Without this parameter, and in old versions, it takes `verify-ca` for `verify-full`.
    uri(target, &target.dbname.chars().map(in_path).collect::<String>(), "&uselibpqcompat=true")
}

/// `parameters` are those for one driver, each after an ampersand. Drivers without libpq would pass its keep-alive parameters to
/// the server, which rejects them.
fn uri(target: &Target, path: &str, parameters: &str) -> String {
    // In a URI, the `%` before the zone of an IPv6 address must be encoded.
    let hosts: Vec<String> =
        target.hosts.iter().map(|host| with_port(host).replace('%', "%25")).collect();
    let user = match target.username.as_str() {
        "" => String::new(),
        name => format!("{}@", encoded(name)),
    };
    let mut text = parameters.to_owned();
    if let Some(attrs) = session_attrs(target.role) {
        text += &format!("&target_session_attrs={attrs}");
    }
    text.extend(target.verification.iter().map(Verification::uri_parameters));
    format!("postgresql://{user}{}/{path}{}", hosts.join(","), text.replacen('&', "?", 1))
}

fn jdbc(target: &Target) -> String {
    let hosts: Vec<String> = target.hosts.iter().map(with_port).collect();
    let server = match target.role {
        Role::Primary => "primary",
        Role::Replica => "preferSecondary",
        Role::Any => "any",
    };
    let mut text = format!(
        "jdbc:postgresql://{}/{}?targetServerType={server}&connectTimeout={}&tcpKeepAlive=true",
        hosts.join(","),
        encoded(&target.dbname),
        target.connect_s()
    );
    // `connectTimeout` does not apply to a suspended server, or to a proxy that holds the connection.
    text += &format!("&sslResponseTimeout={}", target.connect_s() * 1000);
    if target.can_be_spread() {
        text += "&loadBalanceHosts=true";
    }
    if !target.username.is_empty() {
        text += &format!("&user={}", encoded(&target.username));
    }
    text.extend(target.verification.iter().map(Verification::uri_parameters));
    text
}

fn npgsql(target: &Target) -> String {
    let hosts: Vec<String> = target.hosts.iter().map(with_port).collect();
    let session = match target.role {
        Role::Primary => "Primary",
        Role::Replica => "PreferStandby",
        Role::Any => "Any",
    };
    let quote = |value: &str| {
        // .NET removes white space at both ends of a value without quotes.
        if value.contains([';', '"', '=', '\''])
            || value.contains(char::is_control)
            || value.trim() != value
        {
            format!("\"{}\"", value.replace('"', "\"\""))
        } else {
            value.to_owned()
        }
    };
    let mut text = format!("Host={};Database={}", hosts.join(","), quote(&target.dbname));
    if !target.username.is_empty() {
        text += &format!(";Username={}", quote(&target.username));
    }
    // Npgsql rejects this attribute with a single host.
    if hosts.len() > 1 {
        text += &format!(";Target Session Attributes={session}");
    }
    if let Some(it) = &target.verification {
        let mode = if it.checks_host { "VerifyFull" } else { "VerifyCA" };
        text += &format!(";SSL Mode={mode};Root Certificate={}", quote(&it.ca_file));
    }
    if target.can_be_spread() {
        text += ";Load Balance Hosts=true";
    }
    text += &format!(";Timeout={}", target.connect_s());
    if target.route != Route::LocalProxy {
        let seconds = target.limits.keepalive_s;
        text += &format!(
            ";TCP Keepalive=true;TCP Keepalive Time={seconds};TCP Keepalive Interval={seconds}"
        );
    }
    text
}
