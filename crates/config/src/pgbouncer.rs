//! The section `pgbouncer`.

use std::path::Path;
use std::time::Duration;

use super::addresses::{check_host, host_port};
use super::postgresql::read_role;
use super::reader::Section;
use super::{Role, units};

/// PgBouncers that this member pauses during a switchover.
#[derive(Clone, Debug)]
pub struct PgbouncerConfig {
    /// HOST:PORT, or the directory of a socket and its port.
    pub addresses: Vec<String>,
    /// One of PgBouncer's `admin_users`.
    pub role: Role,
    /// How long to wait for open transactions.
    pub pause_timeout: Duration,
}

pub(super) fn read(top: &Section<'_>) -> PgbouncerConfig {
    let role = Role { username: "pgbouncer".to_owned(), password: None };
    let pause_timeout = Duration::from_millis(1500);
    let mut config = PgbouncerConfig { addresses: Vec::new(), role, pause_timeout };
    let Some(section) = top.section("pgbouncer") else { return config };
    for (address, place) in section.list("addresses").unwrap_or_default() {
        if let Some((host, _)) = parse_address(&address) {
            if !host.starts_with('/') {
                check_host(&section, &place, "addresses", &host);
            }
            config.addresses.push(address);
        } else {
            let path = section.path("addresses");
            let what = format!("invalid PgBouncer address `{address}`");
            let remedy = "write HOST:PORT, or the directory of the socket and its port, for example \
                          /var/run/postgresql:6432";
            section.report.error(&place, &path, what, remedy);
        }
    }
    if let Some(limit) = section.duration("pause_timeout") {
        if limit.is_zero() || limit > Duration::from_secs(60) {
            section.error("pause_timeout", "is out of range", "write more than 0 and at most 60s");
        }
        config.pause_timeout = limit;
    }
    config.role = read_role(section, "pgbouncer");
    config
}

/// Splits an address into the host, or the directory of the socket, and the port.
pub fn parse_address(address: &str) -> Option<(String, u16)> {
    if !address.starts_with('/') {
        return host_port(address).map(|at| (at.host, at.port));
    }
    let (directory, port) = address.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    Path::new(directory).is_absolute().then(|| (directory.to_owned(), port))
}

/// Returns the effective value of a key.
pub(super) fn value(config: &PgbouncerConfig, key: &str) -> Option<String> {
    Some(match key {
        "addresses" => config.addresses.join(", "),
        "username" => config.role.username.clone(),
        "pause_timeout" => units::written(config.pause_timeout),
        _ => return None,
    })
}
