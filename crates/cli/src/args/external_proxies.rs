//! Arguments of the commands that configure HAProxy and PgBouncer.

use clap::{Args, Subcommand};
use howdah_agent::config::{HostList, HostPort, is_host};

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
    #[arg(long, alias = "door", value_name = "HOST:PORT", default_value = "127.0.0.1:5000")]
    pub proxy: String,
    /// Address on which PgBouncer listens
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6432")]
    pub listen: String,
    /// Directory of PgBouncer's socket
    #[arg(long, value_name = "DIR", default_value = "/var/run/postgresql")]
    pub socket_dir: String,
    /// PgBouncer's file of users and passwords
    #[arg(long, value_name = "FILE", default_value = "/etc/pgbouncer/userlist.txt")]
    pub auth_file: String,
    /// Role that may use PgBouncer's admin console
    #[arg(long, value_name = "ROLE", default_value = "pgbouncer")]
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
