//! Arguments of the commands that configure HAProxy and PgBouncer.

use clap::{Args, Subcommand};
use howdah_config::{HostList, HostPort, is_host};

#[derive(Debug, Subcommand)]
pub enum HaproxyCommand {
    /// Print a haproxy.cfg for the current members
    #[command(
        after_long_help = "Examples:\n  howdah haproxy config > /etc/haproxy/haproxy.cfg\n  howdah haproxy config --agent-port 8009"
    )]
    Config(HaproxyArgs),
}

#[derive(Debug, Args)]
pub struct HaproxyArgs {
    /// Address for connections that write
    #[arg(long, value_name = "ADDRESS", default_value = "*:5000", value_parser = bind_addresses)]
    pub write: String,
    /// Address for connections that only read
    #[arg(long, value_name = "ADDRESS", default_value = "*:5001", value_parser = bind_addresses)]
    pub read: String,
    /// Maximum number of connections to each server
    #[arg(long, default_value_t = 100)]
    pub max_connections: u32,
    /// Port of the members' agent check (`proxy.agent_check` in their configurations)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub agent_port: Option<u16>,
}

#[derive(Debug, Subcommand)]
pub enum PgbouncerCommand {
    /// Print a pgbouncer.ini that connects to the read-write port of Howdah's proxy
    #[command(
        after_long_help = "Examples:\n  howdah pgbouncer config > /etc/pgbouncer/pgbouncer.ini\n  howdah pgbouncer config --proxy 10.0.0.1:5000 --listen 0.0.0.0:6432"
    )]
    Config(PgbouncerArgs),
}

#[derive(Debug, Args)]
pub struct PgbouncerArgs {
    /// Read-write port of Howdah's proxy (`proxy.read_write` in the configuration)
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5000")]
    #[arg(value_parser = proxy_addresses)]
    pub proxy: (String, u16),
    /// Address on which PgBouncer listens
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6432", value_parser = hosts_and_port)]
    pub listen: (String, u16),
    /// Directory of PgBouncer's socket
    #[arg(long, value_name = "DIR", default_value = "/var/run/postgresql", value_parser = ini_value)]
    pub socket_dir: String,
    /// PgBouncer's file of users and passwords
    #[arg(long, value_name = "FILE", default_value = "/etc/pgbouncer/userlist.txt", value_parser = ini_value)]
    pub auth_file: String,
    /// Role that may use PgBouncer's admin console
    #[arg(long, value_name = "ROLE", default_value = "pgbouncer", value_parser = ini_value)]
    pub admin: String,
}

/// Checks the argument of HAProxy's `bind`: addresses with ports or paths of sockets, separated by commas.
fn bind_addresses(text: &str) -> Result<String, String> {
    let is_address = |item: &str| {
        // A prefix such as `ipv6@` selects the family.
        let (family, address) = item.split_once('@').unwrap_or(("", item));
        let is_plain = |c: char| c.is_alphanumeric() || "/._-".contains(c);
        if !["", "ipv4", "ipv6", "unix"].contains(&family) {
            return false;
        }
        if address.starts_with('/') {
            return address.chars().all(is_plain);
        }
        // HAProxy accepts an empty host, and an IPv6 address without brackets.
        let Some((host, port)) = address.rsplit_once(':') else { return false };
        let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        (host.is_empty() || is_host(host)) && HostPort::parse(&format!("*:{port}")).is_some()
    };
    match text.split(',').all(is_address) {
        true => Ok(text.to_owned()),
        false => Err("write HOST:PORT, for example *:5000".to_owned()),
    }
}

/// Returns the hosts, separated by commas, and the port. PgBouncer has one port for all hosts of a list.
fn hosts_and_port(text: &str) -> Result<(String, u16), String> {
    match HostList::parse(text) {
        Some(HostList { hosts, port: Some(port) }) if hosts.iter().all(|host| is_host(host)) => {
            Ok((hosts.join(","), port))
        }
        _ => Err("write HOST:PORT, with an IPv6 address in brackets; several hosts must have the same port".to_owned()),
    }
}

fn proxy_addresses(text: &str) -> Result<(String, u16), String> {
    match text.contains('*') {
        true => Err("PgBouncer cannot connect to `*`; write HOST:PORT".to_owned()),
        false => hosts_and_port(text),
    }
}

/// pgbouncer.ini has no quotes: a value is the rest of its line, without white space at its ends.
fn ini_value(text: &str) -> Result<String, String> {
    match text.contains(char::is_control) || text.trim() != text {
        true => Err("remove control characters, and white space at both ends".to_owned()),
        false => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_for_haproxy_are_checked() {
        for valid in
            ["*:5000", ":5000", ":::5000", "[::]:5000", "a:1,10.0.0.1:2", "ipv6@:1", "/run/a.sock"]
        {
            assert_eq!(bind_addresses(valid).as_deref(), Ok(valid));
        }
        for invalid in
            ["", "a b", "a", "a:0", "a:1,", "a:1\n bind b:2", "/a b", "x@a:1", "10.0.0.256:1"]
        {
            assert!(bind_addresses(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn addresses_for_pgbouncer_need_hosts_and_one_port() {
        for (text, hosts) in [
            ("10.0.0.1:5000", Some("10.0.0.1")),
            ("[fd00::1]:5000", Some("fd00::1")),
            ("a:5000,[::1]:5000,c:5000", Some("a,::1,c")),
            ("a,b:5000", Some("a,b")),
            ("a:5001,b:5000", None),
            ("5000", None),
            ("10.0.0.1", None),
            ("fd00::1", None),
            ("127.0.0.1:abc", None),
            ("a dbname=b:5000", None),
            ("*:5000", None),
        ] {
            assert_eq!(
                proxy_addresses(text).ok(),
                hosts.map(|hosts| (hosts.to_owned(), 5000)),
                "{text}"
            );
        }
    }

    #[test]
    fn values_cannot_add_lines_to_pgbouncer_ini() {
        for invalid in ["/x\nstats_users = other", "/x\r", "/x "] {
            assert!(ini_value(invalid).is_err(), "{invalid:?}");
        }
    }
}
