//! Parses and checks addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::reader::Section;
use super::value::Place;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPort {
    /// A name or an address. An IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Parses HOST:PORT. An IPv6 address must be in brackets.
    pub fn parse(text: &str) -> Option<Self> {
        host_port(text)
    }
}

impl std::fmt::Display for HostPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", bracketed(&self.host), self.port)
    }
}

/// Parses HOST:PORT. An IPv6 address must be in brackets.
pub(crate) fn host_port(text: &str) -> Option<HostPort> {
    let (host, port) = text.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    let port = parse_port(port)?;
    has_only_host_characters(host).then(|| HostPort { host: host.to_owned(), port })
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0 && !text.starts_with('+'))
}

fn has_only_host_characters(host: &str) -> bool {
    let plain =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '%' | '*');
    !host.is_empty() && host.chars().all(plain)
}

fn is_ipv6(text: &str) -> bool {
    let without_zone = text.split_once('%').map_or(text, |(address, _)| address);
    without_zone.parse::<Ipv6Addr>().is_ok()
}

/// Whether this is an IP address, `*`, or can be a host name.
pub fn is_host(host: &str) -> bool {
    if host == "*" || host.parse::<Ipv4Addr>().is_ok() || is_ipv6(host) {
        return has_only_host_characters(host);
    }
    // No top-level domain consists of digits, so such a name is a mistyped IP address, or a port.
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let is_number = last.chars().all(|c| c.is_ascii_digit());
    has_only_host_characters(host) && !host.contains([':', '%', '*']) && !is_number
}

/// Whether two addresses differ only in their spelling.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    let (Some(one), Some(other)) = (host_port(one), host_port(other)) else { return false };
    let same_host = match (one.host.parse::<IpAddr>(), other.host.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one == other,
        _ => one.host.eq_ignore_ascii_case(&other.host),
    };
    same_host && one.port == other.port
}

/// Whether this is an IPv6 address, but also one with a port, such as `fd00::1:5432`. Patroni and version 0.1.0 read
/// the end as a port. Only root could listen on a port below 1024, so such a number belongs to the address.
pub(crate) fn is_ambiguous(text: &str) -> bool {
    let has_port =
        |(host, port)| is_ipv6(host) && parse_port(port).is_some_and(|port| port >= 1024);
    is_ipv6(text) && text.rsplit_once(':').is_some_and(has_port)
}

/// Splits `HOST[:PORT]`. The host keeps its brackets.
pub(crate) fn split_port(text: &str) -> (&str, Option<&str>) {
    let is_whole_address = text.ends_with(']') || (is_ipv6(text) && !is_ambiguous(text));
    match text.rsplit_once(':').filter(|_| !is_whole_address) {
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    }
}

/// Several hosts with one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostList {
    /// At least one. IPv6 addresses have no brackets.
    pub hosts: Vec<String>,
    pub port: Option<u16>,
}

impl HostList {
    /// Parses `HOST,HOST[:PORT]`, as in Patroni. The port can be repeated after each host. Use [`is_host`] to check
    /// the hosts.
    pub fn parse(text: &str) -> Option<Self> {
        let items: Vec<&str> = text.split(',').map(str::trim).collect();
        let (_, port) = split_port(items.last()?);
        let host = |item: &&str| {
            let (host, own_port) = split_port(item);
            let host = if own_port == port { host } else { item };
            let host = host.trim().trim_start_matches('[').trim_end_matches(']');
            has_only_host_characters(host).then(|| host.to_owned())
        };
        let hosts = items.iter().map(host).collect::<Option<_>>()?;
        let port = match port {
            Some(port) => Some(port.trim().parse().ok().filter(|port| *port != 0)?),
            None => None,
        };
        Some(Self { hosts, port })
    }
}

/// Puts an IPv6 address in brackets.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// Reports a host that is neither an IP address nor a name.
pub(crate) fn check_host(section: &Section<'_>, place: &Place, key: &str, host: &str) {
    if !is_host(host) {
        let what = format!("`{host}` is neither an IP address nor a host name");
        section.report.fail_check(place, &section.path(key), what, "correct it");
    }
}

/// The remedy for an invalid address. It mentions brackets if the user may have meant an IPv6 address.
pub(crate) fn remedy(text: &str, usual: &'static str) -> &'static str {
    match text.contains("::") || text.matches(':').count() > 6 {
        true => "write an IPv6 address in brackets, as in [fd00::1]:PORT",
        false => usual,
    }
}

/// The IP address of a host on which a server listens; `None` for a name that must be resolved.
pub(crate) fn listen_ip(host: &str) -> Option<IpAddr> {
    match host {
        "*" => Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        _ if host.eq_ignore_ascii_case("localhost") => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        _ => host.parse().ok(),
    }
}

/// An IPv4 address with fewer than four parts, such as `127.1`, as the C library reads it.
pub(crate) fn short_ipv4(host: &str) -> Option<IpAddr> {
    let parts: Vec<u8> = host.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    match parts[..] {
        [d] => Some([0, 0, 0, d].into()),
        [a, d] => Some([a, 0, 0, d].into()),
        [a, b, d] => Some([a, b, 0, d].into()),
        _ => None,
    }
}

/// Parses an address to which others connect, and reports an invalid one. An empty address is not reported here: if it
/// is required, [`Section::text`] has reported it; otherwise, the default applies.
pub(crate) fn parse_connect_address(
    section: &Section<'_>,
    key: &str,
    text: &str,
) -> Option<HostPort> {
    if text.is_empty() {
        return None;
    }
    let parsed = host_port(text);
    match &parsed {
        None => {
            section.error(key, format!("invalid address `{text}`"), remedy(text, "write HOST:PORT"))
        }
        Some(at) if matches!(at.host.as_str(), "*" | "0.0.0.0" | "::") => {
            let what = format!("other machines cannot connect to `{text}`");
            section.error(key, what, "write the address of this machine");
        }
        Some(at) => check_host(section, &section.place(key), key, &at.host),
    }
    parsed
}

/// Parses an address to listen on, and reports an invalid one.
pub(crate) fn listen_address(section: &Section<'_>, key: &str, text: &str) -> Option<SocketAddr> {
    let ip = |host: &str| if host == "*" { Some(all_addresses(section)) } else { listen_ip(host) };
    let address = host_port(text).and_then(|at| Some(SocketAddr::new(ip(&at.host)?, at.port)));
    if address.is_none() {
        let what = format!("invalid listen address `{text}`");
        section.error(key, what, remedy(text, "write IP:PORT; `*` means all addresses"));
    }
    address
}

/// The default address to listen on, for a member with this address.
pub(crate) fn bind_for(section: &Section<'_>, own: &HostPort) -> SocketAddr {
    SocketAddr::new(listen_ip(&own.host).unwrap_or(all_addresses(section)), own.port)
}

fn all_addresses(section: &Section<'_>) -> IpAddr {
    match section.report.has_both_families {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        assert_eq!(host_port("n1:7432"), Some(HostPort { host: "n1".into(), port: 7432 }));
        assert_eq!(host_port("[::1]:7432"), Some(HostPort { host: "::1".into(), port: 7432 }));
        for bad in [
            "",
            "n1",
            "n1:",
            ":7432",
            "n1:0",
            "n1:+1",
            "n1:99999",
            "::1:7432",
            "http://n1:1",
            "a b:1",
        ] {
            assert_eq!(host_port(bad), None, "{bad:?}");
        }
        let shown = HostPort { host: "::1".into(), port: 5 }.to_string();
        assert_eq!(host_port(&shown), Some(HostPort { host: "::1".into(), port: 5 }));
    }
}
