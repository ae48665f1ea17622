//! The section `pgbouncer`.

use std::path::Path;
use std::time::Duration;

use super::postgresql::read_role;
use crate::schema::addresses::{check_host, host_port};
use crate::schema::reader::Section;
use crate::sections::postgresql::Role;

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

pub(crate) fn read(top: &Section<'_>) -> PgbouncerConfig {
    let section = top.section("pgbouncer");
    let mut addresses = Vec::new();
    for (address, place) in section.list("addresses") {
        match parse_address(&address) {
            Some((directory, _)) if directory.starts_with('/') => {}
            Some((host, _)) => check_host(&section, &place, "addresses", &host),
            None => {
                let what = format!("invalid PgBouncer address `{address}`");
                let remedy = "write HOST:PORT, or the directory of the socket and its port, for example \
                              /var/run/postgresql:6432";
                section.report.error(&place, &section.path("addresses"), what, remedy);
            }
        }
        addresses.push(address);
    }
    let pause_timeout = section.value("pause_timeout");
    PgbouncerConfig { addresses, role: read_role(&section), pause_timeout }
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
