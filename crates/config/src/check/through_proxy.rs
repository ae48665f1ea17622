//! Finds a line of `pg_hba` that gives clients of the proxy more access than they have directly.
//!
//! PostgreSQL takes such a client for the member. The check compares the first matching line for the member's address with
//! that for other addresses, at the edges of all networks that the lines and `proxy.allowlist` name.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use howdah_core::Problem;
use howdah_core::options::proxy::{Network, permits};
use howdah_core::text::Diagnostic;

use super::network;
use crate::schema::error::{Finding, Warning};
use crate::sections::Config;
use crate::sections::hba::tokens::{Field, fields, joined};

/// Stands for the databases and roles that no line names.
const ALL: &str = "all";

impl Config {
    /// The warning of `howdah config check`. With `resolves`, the member's name is looked up.
    pub fn check_proxy_access(&self, resolves: bool) -> Option<Warning> {
        let own = &self.postgresql.pg_hba;
        let of_cluster = &self.bootstrap.settings.pg_hba;
        let lines = if own.is_empty() { of_cluster } else { own }.iter().map(String::as_str);
        let line = Diagnostic(self.line_that_proxy_widens(lines, resolves)?);
        let (what, remedy) = Problem::ProxyWidensAccess(line).texts();
        Some(Finding { fails_check: false, ..self.finding("proxy", what, remedy) })
    }

    /// The beginning of the first such line. The rest can contain a password.
    pub fn line_that_proxy_widens<'a>(
        &self,
        lines: impl Iterator<Item = &'a str>,
        resolves: bool,
    ) -> Option<String> {
        // Programs on the member's machine can connect from its address anyway.
        let open: Vec<IpAddr> =
            self.proxy.listen.values().map(|at| at.ip()).filter(|ip| !ip.is_loopback()).collect();
        if open.is_empty() || self.is_witness {
            return None;
        }
        let at = &self.postgresql.connect_address;
        let resolved = || Some(network::resolve(&at.to_string()).ok()?.first()?.ip());
        let member: IpAddr = at.host.parse().ok().or_else(|| resolves.then(resolved)?)?;
        let proxy = Proxy {
            member: if member.is_ipv4() && member.is_loopback() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                member
            },
            allowlist: &self.proxy.allowlist,
            // Users of `0.0.0.0/0` mean all clients, so IPv6 counts only where it is certainly in use.
            has_ipv6: member.is_ipv6()
                || open.iter().any(|ip| ip.is_ipv6() && !ip.is_unspecified()),
        };
        // Howdah's own lines for these roles come first.
        let roles = &self.postgresql.authentication;
        let is_own =
            |user: &String| [&roles.replication.username, &roles.rewind.username].contains(&user);
        let rules: Vec<Rule> =
            lines.filter_map(Rule::parse).filter(|rule| !rule.users.iter().all(is_own)).collect();
        proxy.widened(&rules).map(|rule| rule.beginning.clone())
    }
}

/// A line for TCP connections. Groups, files and regular expressions are compared like names.
struct Rule {
    beginning: String,
    /// `None`: with or without TLS.
    needs_tls: Option<bool>,
    databases: Vec<String>,
    users: Vec<String>,
    clients: Clients,
    method: String,
}

enum Clients {
    All,
    Network(Network),
    /// A host name, `samehost` or `samenet`.
    Named,
}

impl Rule {
    fn parse(line: &str) -> Option<Self> {
        let fields = fields(line).ok()?;
        let words: Vec<String> = fields.iter().map(|field| joined(field)).collect();
        let [kind, _, _, address, rest @ ..] = words.as_slice() else { return None };
        let needs_tls = match kind.as_str() {
            "host" | "hostnogssenc" => None,
            "hostssl" => Some(true),
            "hostnossl" => Some(false),
            _ => return None,
        };
        let mask = rest.first()?.parse::<IpAddr>().ok();
        let network = match mask {
            Some(IpAddr::V4(mask)) => format!("{address}/{}", mask.to_bits().leading_ones()),
            Some(IpAddr::V6(mask)) => format!("{address}/{}", mask.to_bits().leading_ones()),
            None => address.clone(),
        };
        let named = if address == ALL { Clients::All } else { Clients::Named };
        let (method, options) = rest[usize::from(mask.is_some())..].split_first()?;
        let is_password = ["md5", "password", "scram-sha-256"].contains(&method.as_str());
        let names = |field: &Field| field.iter().map(|token| token.text.clone()).collect();
        Some(Self {
            beginning: words[..4].join(" "),
            needs_tls,
            databases: names(&fields[1]),
            users: names(&fields[2]),
            clients: Network::parse(&network).map_or(named, Clients::Network),
            method: format!(
                "{}{}",
                if is_password { "password" } else { method },
                options.concat()
            ),
        })
    }

    fn applies_to(&self, (database, user): (&str, &str), has_tls: bool) -> bool {
        self.needs_tls.is_none_or(|needs_tls| needs_tls == has_tls)
            && self
                .databases
                .iter()
                .any(|named| named == database || named == ALL && database != "replication")
            && self.users.iter().any(|named| named == user || named == ALL)
    }

    fn rejects(&self) -> bool {
        self.method == "reject"
    }
}

struct Proxy<'a> {
    /// The address from which its connections come.
    member: IpAddr,
    allowlist: &'a [Network],
    has_ipv6: bool,
}

impl Proxy<'_> {
    fn widened<'r>(&self, rules: &'r [Rule]) -> Option<&'r Rule> {
        let requests = logins(rules).into_iter().flat_map(|login| [(login, true), (login, false)]);
        requests.into_iter().find_map(|(login, has_tls)| {
            let rules: Vec<&Rule> =
                rules.iter().filter(|rule| rule.applies_to(login, has_tls)).collect();
            let of_member = *rules.iter().find(|rule| self.matches(rule, self.member))?;
            let is_stricter = |client| match rules.iter().find(|rule| self.matches(rule, client)) {
                Some(direct) => direct.method != of_member.method && direct.method != "trust",
                None => true,
            };
            (!of_member.rejects() && self.clients(&rules).any(is_stricter)).then_some(of_member)
        })
    }

    /// The addresses of a name are unknown. The operator is trusted to have put them in the list, if there is one.
    fn matches(&self, rule: &Rule, client: IpAddr) -> bool {
        match &rule.clients {
            Clients::All => true,
            Clients::Network(network) => network.contains(client),
            Clients::Named if rule.rejects() => client != self.member && self.allowlist.is_empty(),
            Clients::Named => client == self.member || !self.allowlist.is_empty(),
        }
    }

    /// An address from each range of permitted clients that these rules treat alike.
    fn clients(&self, rules: &[&Rule]) -> impl Iterator<Item = IpAddr> {
        let named = rules.iter().filter_map(|rule| match rule.clients {
            Clients::Network(network) => Some(network),
            Clients::All | Clients::Named => None,
        });
        let any = [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()];
        let edges = named.chain(self.allowlist.iter().copied()).flat_map(edges).chain(any);
        edges.filter(|ip| {
            let is_in_use = !self.allowlist.is_empty() || ip.is_ipv6() == self.has_ipv6;
            is_in_use && !ip.is_loopback() && permits(self.allowlist, *ip)
        })
    }
}

/// The first address of a network, and the first one after it.
fn edges(Network { address, bits }: Network) -> [IpAddr; 2] {
    match address {
        IpAddr::V4(address) => {
            let all = address.to_bits();
            let hosts = u32::MAX.checked_shr(bits).unwrap_or(0);
            [all & !hosts, (all | hosts).wrapping_add(1)].map(|bits| Ipv4Addr::from(bits).into())
        }
        IpAddr::V6(address) => {
            let all = address.to_bits();
            let hosts = u128::MAX.checked_shr(bits).unwrap_or(0);
            [all & !hosts, (all | hosts).wrapping_add(1)].map(|bits| Ipv6Addr::from(bits).into())
        }
    }
}

/// The pairs of a database and a role that the rules can tell apart.
fn logins(rules: &[Rule]) -> BTreeSet<(&str, &str)> {
    fn pairs(rule: &Rule) -> impl Iterator<Item = (&str, &str)> {
        rule.databases
            .iter()
            .flat_map(|database| rule.users.iter().map(move |user| (&**database, &**user)))
    }
    let named: BTreeSet<_> = rules.iter().flat_map(pairs).collect();
    let users: Vec<_> = named.iter().filter(|(database, _)| *database == ALL).collect();
    let databases = named.iter().filter(|(_, user)| *user == ALL);
    let combined =
        databases.flat_map(|(database, _)| users.iter().map(|(_, user)| (*database, *user)));
    combined.chain(named.iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_reported_only_if_a_permitted_client_gains_by_it() {
        let (members, app) =
            ("host all app 10.0.0.0/28 md5", "host all app 10.1.0.0/16 scram-sha-256");
        for (lines, allowlist, expected) in [
            (&["hostssl all all all scram-sha-256", "local all all peer"][..], "", None),
            (&["host all all 127.0.0.1/32 trust", "host all all 0.0.0.0/0 md5"], "", None),
            (&["host all all 127.0.0.1/32 md5", app], "", None),
            (&[members], "", Some(0)),
            (&[members], "10.0.0.0/28", None),
            (&[members], "10.0.0.0/27", Some(0)),
            (&[members, app], "10.1.2.0/24", None),
            (&[members, app], "10.1.0.0/15", Some(0)),
            (&[members, app, "host all admin 10.0.0.0 255.0.0.0 md5"], "10.1.0.0/16", None),
            (&[members, app, "host all admin 10.0.0.0/28 md5"], "10.1.0.0/16", Some(2)),
            (&["host all all 10.0.0.1/32 trust", "host all all all md5"], "", Some(0)),
            (&["host all all 10.9.0.0/16 reject", "host all all all md5"], "", Some(1)),
            (&["host all all 10.9.0.0/16 reject", "host all all all md5"], "10.1.0.0/16", None),
            (&["host all bob 10.9.0.7/32 reject", "host shop all all md5"], "", Some(1)),
            (&["hostssl all all 10.9.0.0/16 cert", "host all all all md5"], "", Some(1)),
            (&[members, "hostssl all app all md5"], "", Some(0)),
            (&["host replication cdc 10.0.0.0/8 md5", "host all all all md5"], "", Some(0)),
            (&["host all all samenet md5"], "", Some(0)),
            (&["host all all samenet md5"], "10.0.0.0/24", None),
            (&["host all all 0.0.0.0/0 md5"], "fd00::/64", Some(0)),
        ] {
            let networks: Vec<_> = allowlist.split(' ').filter_map(Network::parse).collect();
            let proxy =
                Proxy { member: [10, 0, 0, 1].into(), allowlist: &networks, has_ipv6: false };
            let rules: Vec<Rule> = lines.iter().copied().filter_map(Rule::parse).collect();
            let found = proxy.widened(&rules).map(|rule| &rule.beginning);
            assert_eq!(
                found,
                expected.map(|index: usize| &rules[index].beginning),
                "{lines:?} {allowlist}"
            );
        }
    }
}
