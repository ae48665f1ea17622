//! Checks ports and addresses for `howdah config check`.
//!
//! Listens on each of the member's ports for a moment, and connects to the other members. A failed connection causes
//! only a warning, because the other member may not have been started yet.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::schema::addresses::host_port;
use crate::schema::error::{Finding, Warning};
use crate::sections::Config;
use howdah_core::text::shell_word;

/// Time limit for a connection to another member.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);

pub(super) fn check(config: &Config, running: bool) -> (Vec<Finding>, Vec<Warning>) {
    let mut network = Network { config, errors: Vec::new(), warnings: Vec::new() };
    if !running {
        network.port("raft.bind_addr", config.raft.bind_addr);
        network.port("restapi.listen", config.restapi.listen);
        for (kind, address) in &config.proxy.listen {
            network.port(&format!("proxy.{}", kind.name()), *address);
        }
        if let Some(address) = config.proxy.agent_check {
            network.port("proxy.agent_check", address);
        }
        network.postgresql();
    }
    network.own_addresses();
    network.families();
    network.aliases();
    network.partners();
    (network.errors, network.warnings)
}

/// The remedy if one of the clusters that Debian's packages create has this port.
fn debian_cluster(port: u16) -> Option<String> {
    let lock = std::fs::read_to_string(format!("/var/run/postgresql/.s.PGSQL.{port}.lock")).ok()?;
    let data_dir = lock.lines().nth(1)?;
    let (version, name) = data_dir.strip_prefix("/var/lib/postgresql/")?.split_once('/')?;
    let start =
        std::fs::read_to_string(format!("/etc/postgresql/{version}/{name}/start.conf")).ok()?;
    let is_of_member =
        std::path::Path::new(data_dir).join(howdah_pgdata::conf::hba::HBA_FILE).exists();
    (start.trim() != "disabled" && !is_of_member).then(|| {
        format!(
            "Debian's cluster {version}/{name} has this port: stop it with `systemctl disable --now postgresql`; to use \
             its data, also give `howdah init` the option `--data-dir {data_dir}`; to delete it with all its data, run \
             `pg_dropcluster --stop {version} {name}`",
            data_dir = shell_word(data_dir),
            name = shell_word(name)
        )
    })
}

struct Network<'a> {
    config: &'a Config,
    errors: Vec<Finding>,
    warnings: Vec<Warning>,
}

impl Network<'_> {
    fn error(&mut self, key: &str, what: String, remedy: String) {
        self.errors.push(self.config.finding(key, what, remedy));
    }

    fn warn(&mut self, key: &str, what: String, remedy: &str) {
        self.warnings.push(Finding {
            fails_check: false,
            ..self.config.finding(key, what, remedy.to_owned())
        });
    }

    fn postgresql(&mut self) {
        const KEY: &str = "postgresql.listen";
        let port = self.config.postgresql.port;
        for host in self.config.postgresql.listen_hosts.clone() {
            if host == "*" {
                self.port(KEY, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
                continue;
            }
            match (host.as_str(), port).to_socket_addrs() {
                // If a name has several addresses, PostgreSQL needs only one of them.
                Ok(mut addresses) => {
                    if let Some(address) = addresses.next() {
                        self.port(KEY, address);
                    }
                }
                Err(error) => {
                    let what = format!("cannot resolve `{host}` ({error})");
                    self.error(KEY, what, "write an IP address, or * for all".to_owned());
                }
            }
        }
    }

    fn port(&mut self, key: &str, address: SocketAddr) {
        let Err(error) = TcpListener::bind(address) else { return };
        match error.kind() {
            ErrorKind::AddrInUse => {
                let what = format!("{address} is already in use");
                let remedy = format!(
                    "find the program with `ss -ltnp 'sport = :{}'`, and stop it or use another port; \
                     if this member is running, use --running",
                    address.port()
                );
                self.error(key, what, debian_cluster(address.port()).unwrap_or(remedy));
            }
            ErrorKind::AddrNotAvailable => {
                let what = format!("{} is not an address of this machine", address.ip());
                self.error(
                    key,
                    what,
                    "write an address that `ip address` shows, or 0.0.0.0".to_owned(),
                );
            }
            ErrorKind::PermissionDenied => {
                let what = format!("this user is not permitted to listen on {address}");
                self.error(key, what, "use port 1024 or higher".to_owned());
            }
            _ => {
                let what = format!("cannot listen on {address} ({error})");
                self.error(key, what, "write another address".to_owned());
            }
        }
    }

    /// The addresses at which others connect should be addresses of this machine, unless they are translated.
    fn own_addresses(&mut self) {
        for (key, text) in [
            ("raft.self_addr", self.config.raft.self_addr.clone()),
            ("postgresql.connect_address", self.config.postgresql.connect_address.to_string()),
            ("restapi.connect_address", self.config.restapi.connect_address.clone()),
        ] {
            match resolve(&text) {
                Err(why) => {
                    self.warn(key, why, "correct the name, or make this machine resolve it")
                }
                Ok(addresses) if !addresses.iter().any(|address| is_own(address.ip())) => {
                    let what = format!("`{text}` is not an address of this machine");
                    self.warn(key, what, "correct it, unless network address translation is used");
                }
                Ok(_) => {}
            }
        }
    }

    /// `0.0.0.0` does not include the addresses of IPv6.
    fn families(&mut self) {
        let Config { raft, postgresql, restapi, proxy, .. } = self.config;
        let is_ipv4 = |at: &SocketAddr| at.ip() == Ipv4Addr::UNSPECIFIED;
        let of_postgres = postgresql.connect_address.to_string();
        let mut ports = vec![
            ("raft.bind_addr".to_owned(), is_ipv4(&raft.bind_addr), &raft.self_addr),
            (
                "restapi.listen".to_owned(),
                is_ipv4(&restapi.listen) && restapi.listen_name.is_none(),
                &restapi.connect_address,
            ),
            ("postgresql.listen".to_owned(), postgresql.listen_hosts == ["0.0.0.0"], &of_postgres),
        ];
        let of_proxy = proxy.listen.iter();
        ports.extend(
            of_proxy
                .map(|(kind, at)| (format!("proxy.{}", kind.name()), is_ipv4(at), &of_postgres)),
        );
        for (key, _, address) in ports.into_iter().filter(|(_, is_ipv4, _)| *is_ipv4) {
            if resolve(address).is_ok_and(|found| found.iter().all(SocketAddr::is_ipv6)) {
                let what = format!(
                    "listens only with IPv4, but the host of `{address}` has no such address"
                );
                let remedy = "write `*` instead of `0.0.0.0`, in quotes".to_owned();
                // Clients can use another name than the members do.
                let is_for_members =
                    ["raft.bind_addr", "postgresql.listen"].contains(&key.as_str());
                if is_for_members {
                    self.error(&key, what, remedy)
                } else {
                    self.warn(&key, what, &remedy)
                }
            }
        }
    }

    /// A new cluster waits for as many members as the list has entries.
    fn aliases(&mut self) {
        let raft = &self.config.raft;
        let mut known = vec![(&raft.self_addr, resolve(&raft.self_addr).unwrap_or_default())];
        for partner in &raft.partner_addrs {
            let addresses = resolve(partner).unwrap_or_default();
            let is_served = |address: &SocketAddr| {
                raft.bind_addr.ip().is_unspecified()
                    && address.port() == raft.bind_addr.port()
                    && is_of_interface(address.ip())
            };
            let same = known
                .iter()
                .find(|(_, others)| others.iter().any(|address| addresses.contains(address)));
            if let Some((same, _)) =
                same.or(known.first().filter(|_| addresses.iter().any(is_served)))
            {
                let what = format!(
                    "`{partner}` is the same member as `{same}`, so a new cluster would wait forever"
                );
                self.error("raft.partner_addrs", what, "list each other member once".to_owned());
            }
            known.push((partner, addresses));
        }
    }

    fn partners(&mut self) {
        const KEY: &str = "raft.partner_addrs";
        let partners = &self.config.raft.partner_addrs;
        let results: Vec<Result<(), String>> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                partners.iter().map(|partner| scope.spawn(|| connect(partner))).collect();
            let panicked = |_| Err("cannot check the other members".to_owned());
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect()
        });
        for why in results.into_iter().filter_map(Result::err) {
            self.warn(
                KEY,
                why,
                "this is expected until that member is started; otherwise, check the address and the firewall",
            );
        }
    }
}

pub(crate) fn resolve(text: &str) -> Result<Vec<SocketAddr>, String> {
    let at = host_port(text).ok_or_else(|| format!("invalid address `{text}`"))?;
    let addresses = (at.host.as_str(), at.port).to_socket_addrs();
    let addresses = addresses.map_err(|error| format!("cannot resolve `{}` ({error})", at.host))?;
    Ok(addresses.collect())
}

/// Whether this machine has the address. Only then can a program listen on it.
fn is_own(ip: IpAddr) -> bool {
    TcpListener::bind(SocketAddr::new(ip, 0)).is_ok()
}

/// Unlike [`is_own`], this is false for all of 127.0.0.0/8 but one address, and does not depend on `ip_nonlocal_bind`.
pub(crate) fn is_of_interface(ip: IpAddr) -> bool {
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address).any(
        |address| {
            address.as_sockaddr_in().is_some_and(|ipv4| ipv4.ip() == ip)
                || address.as_sockaddr_in6().is_some_and(|ipv6| ipv6.ip() == ip)
        },
    )
}

fn connect(partner: &str) -> Result<(), String> {
    let mut last_error = format!("cannot resolve `{partner}`");
    for address in resolve(partner)? {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => last_error = format!("cannot connect to `{partner}` ({error})"),
        }
    }
    Err(last_error)
}
