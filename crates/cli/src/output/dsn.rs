//! Connection strings with all members, in the formats of several drivers.

use std::time::Duration;

use howdah_config::HostPort;
use howdah_core::{Profile, Timings};

use crate::args::{DsnFormat, Role};

/// The parameters of a connection string.
#[derive(Clone, Debug)]
pub struct Target {
    /// Host and port of each server.
    pub hosts: Vec<(String, String)>,
    /// The role of the server to connect to.
    pub role: Role,
    pub dbname: String,
    /// If empty, the driver's default applies.
    pub username: String,
    pub verification: Option<Verification>,
    pub limits: Limits,
}

/// When the client gives up a machine that has disappeared. `tcp_user_timeout` is not among these limits, because it would
/// also end a load that waits for a lock.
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
        DsnFormat::Uri => uri(target),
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
    let (hosts, ports): (Vec<&str>, Vec<&str>) =
        target.hosts.iter().map(|(host, port)| (host.as_str(), port.as_str())).unzip();
    let mut text = format!(
        "host={} port={} dbname={}",
        quoted(&hosts.join(",")),
        ports.join(","),
        quoted(&target.dbname)
    );
    if !target.username.is_empty() {
        text += &format!(" user={}", quoted(&target.username));
    }
    if let Some(attrs) = session_attrs(target.role) {
        text += &format!(" target_session_attrs={attrs}");
    }
    if let Some(it) = &target.verification {
        text += &format!(" sslmode={} sslrootcert={}", it.sslmode(), quoted(&it.ca_file));
    }
    let Limits { connect_s, keepalive_s, keepalive_count } = target.limits;
    format!(
        "{text} connect_timeout={connect_s} keepalives_idle={keepalive_s} keepalives_interval={keepalive_s} \
         keepalives_count={keepalive_count}"
    )
}

/// Percent-encodes characters that are special in a URI.
pub fn encoded(value: &str) -> String {
    let mut text = String::new();
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            text.push(char::from(byte));
        } else {
            text += &format!("%{byte:02X}");
        }
    }
    text
}

fn with_port((host, port): &(String, String)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn uri(target: &Target) -> String {
    // In a URI, the `%` before the zone of an IPv6 address must be encoded.
    let hosts: Vec<String> =
        target.hosts.iter().map(|host| with_port(host).replace('%', "%25")).collect();
    let user = match target.username.as_str() {
        "" => String::new(),
        name => format!("{}@", encoded(name)),
    };
    let mut text = format!("postgresql://{user}{}/{}", hosts.join(","), encoded(&target.dbname));
    // Drivers without libpq would pass its keep-alive parameters to the server, which rejects them.
    text += &format!("?connect_timeout={}", target.limits.connect_s);
    if let Some(attrs) = session_attrs(target.role) {
        text += &format!("&target_session_attrs={attrs}");
    }
    text.extend(target.verification.iter().map(Verification::uri_parameters));
    text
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
        target.limits.connect_s
    );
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
    let Limits { connect_s, keepalive_s, .. } = target.limits;
    format!(
        "{text};Timeout={connect_s};TCP Keepalive=true;TCP Keepalive Time={keepalive_s};TCP Keepalive Interval={keepalive_s}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(role: Role) -> Target {
        let hosts = ["10.0.0.1:5432", "[fe80::2]:5433"].map(host_and_port).to_vec();
        let limits = Limits::of(5000, true);
        Target {
            hosts,
            role,
            dbname: "a b".into(),
            username: "o'x".into(),
            verification: None,
            limits,
        }
    }

    #[test]
    fn clients_of_a_patient_cluster_are_patient() {
        let target = Target { limits: Limits::of(30_000, false), ..target(Role::Any) };
        let expected =
            "connect_timeout=3 keepalives_idle=6 keepalives_interval=6 keepalives_count=4";
        assert!(render(DsnFormat::Libpq, &target).ends_with(expected));
    }

    #[test]
    fn each_format_names_the_ca() {
        let verification = Some(Verification { ca_file: "/a b;.crt".into(), checks_host: true });
        let target = Target { verification, ..target(Role::Any) };
        for (format, expected) in [
            (DsnFormat::Libpq, " sslmode=verify-full sslrootcert='/a b;.crt' "),
            (DsnFormat::Uri, "&sslmode=verify-full&sslrootcert=%2Fa%20b%3B.crt"),
            (DsnFormat::Jdbc, "&sslmode=verify-full&sslrootcert=%2Fa%20b%3B.crt"),
            (DsnFormat::Npgsql, ";SSL Mode=VerifyFull;Root Certificate=\"/a b;.crt\";"),
        ] {
            assert!(render(format, &target).contains(expected), "{}", render(format, &target));
        }
    }

    #[test]
    fn each_format_quotes_special_characters() {
        let cases = [
            (
                DsnFormat::Libpq,
                "host=10.0.0.1,fe80::2 port=5432,5433 dbname='a b' user='o\\'x' \
                 target_session_attrs=read-write connect_timeout=2 keepalives_idle=1 \
                 keepalives_interval=1 keepalives_count=2",
            ),
            (
                DsnFormat::Uri,
                "postgresql://o%27x@10.0.0.1:5432,[fe80::2]:5433/a%20b?connect_timeout=2\
                 &target_session_attrs=read-write",
            ),
            (
                DsnFormat::Jdbc,
                "jdbc:postgresql://10.0.0.1:5432,[fe80::2]:5433/a%20b?targetServerType=primary\
                 &connectTimeout=2&tcpKeepAlive=true&user=o%27x",
            ),
            (
                DsnFormat::Npgsql,
                "Host=10.0.0.1:5432,[fe80::2]:5433;Database=a b;Username=\"o'x\";\
                 Target Session Attributes=Primary;Timeout=2;TCP Keepalive=true;TCP Keepalive Time=1;\
                 TCP Keepalive Interval=1",
            ),
        ];
        for (format, wanted) in cases {
            assert_eq!(render(format, &target(Role::Primary)), wanted);
        }
    }

    #[test]
    fn npgsql_gets_no_role_for_a_single_host_and_quotes_for_outer_spaces() {
        let hosts = vec![host_and_port("[::1]:5433")];
        let target = Target {
            hosts,
            role: Role::Primary,
            dbname: " a".into(),
            username: "b ".into(),
            ..target(Role::Any)
        };
        let wanted = "Host=[::1]:5433;Database=\" a\";Username=\"b \";Timeout=";
        assert!(render(DsnFormat::Npgsql, &target).starts_with(wanted));
    }

    #[test]
    fn the_zone_of_an_address_is_encoded_in_a_uri() {
        let target =
            Target { hosts: vec![host_and_port("[fe80::1%eth0]:5432")], ..target(Role::Any) };
        assert!(render(DsnFormat::Uri, &target).contains("@[fe80::1%25eth0]:5432/"));
    }

    #[test]
    fn any_role_needs_no_session_attribute() {
        assert!(!render(DsnFormat::Libpq, &target(Role::Any)).contains("target_session"));
        assert!(render(DsnFormat::Uri, &target(Role::Replica)).contains("prefer-standby"));
    }
}
