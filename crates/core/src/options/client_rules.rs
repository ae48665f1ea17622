//! Whether a client would get in more easily through a proxy than directly.
//!
//! PostgreSQL takes the proxy's address for the client's. A proxy cannot see the role and the database of an encrypted session,
//! so it compares the first matching line for the two addresses for *each* login that the lines can tell apart. Whatever is
//! uncertain, such as the members of a group, counts against the client.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::proxy::{Network, permits};

/// The lines of a server's `pg_hba` for TCP. They contain no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientRules {
    pub rules: Vec<Rule>,
    /// The roles with which members connect to each other. Their lines must admit the address of a member's proxy.
    pub members_roles: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rule {
    /// The line up to its method.
    pub beginning: String,
    pub transports: Vec<Transport>,
    pub databases: Vec<Name>,
    pub users: Vec<Name>,
    pub networks: Vec<Network>,
    /// False for a host name, which PostgreSQL also looks up by the address. It may not match a client in these networks.
    pub is_certain: bool,
    pub method: Method,
    /// Lines of one server have the same number if they have the same options; 0 if they have none.
    pub options: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Transport {
    Plain,
    Tls,
    Gss,
}

/// Some databases, or some roles.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Name {
    All,
    /// Physical replication, which `All` does not include.
    Replication,
    Exact(String),
    /// A group, a regular expression, or a keyword such as `sameuser`.
    Pattern(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Method {
    Reject,
    Trust,
    Password(PasswordForm),
    /// It asks the client's machine, which is then the proxy's.
    Ident,
    Other(String),
}

/// Each one accepts fewer passwords than the one before it, or reveals less of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PasswordForm {
    Clear,
    Md5,
    Scram,
}

/// What a client asks for at the beginning of a session that is not encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainLogin {
    pub user: String,
    pub database: String,
    pub may_replicate: bool,
}

/// The lines that decide about one login.
#[derive(Clone, Copy, Debug)]
pub struct Gain<'a> {
    pub by_proxy: &'a Rule,
    /// `None` if no line matches.
    pub directly: Option<&'a Rule>,
}

impl Name {
    fn may_overlap(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Replication, _) | (_, Self::Replication) | (Self::Exact(_), Self::Exact(_)) => {
                self == other
            }
            _ => true,
        }
    }

    fn includes(&self, other: &Self) -> bool {
        self == other || *self == Self::All && *other != Self::Replication
    }
}

/// The logins whose database, and whose role, match all of these names.
#[derive(Clone)]
struct Logins<'a> {
    transport: Transport,
    databases: Vec<&'a Name>,
    users: Vec<&'a Name>,
}

impl Rule {
    fn may_match(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(address))
    }

    fn matches(&self, address: IpAddr) -> bool {
        self.is_certain && self.may_match(address)
    }

    fn applies_to_all(&self, logins: &Logins<'_>) -> bool {
        let includes = |own: &[Name], names: &[&Name]| {
            own.iter().any(|own| names.iter().any(|name| own.includes(name)))
        };
        self.transports.contains(&logins.transport)
            && includes(&self.users, &logins.users)
            && includes(&self.databases, &logins.databases)
    }

    /// The parts of these logins to which this line may apply.
    fn parts_of<'a>(&'a self, logins: &Logins<'a>) -> Vec<Logins<'a>> {
        let mut parts = Vec::new();
        if !self.transports.contains(&logins.transport) {
            return parts;
        }
        let overlaps = |own: &Name, names: &[&Name]| names.iter().all(|name| own.may_overlap(name));
        for user in self.users.iter().filter(|own| overlaps(own, &logins.users)) {
            for database in self.databases.iter().filter(|own| overlaps(own, &logins.databases)) {
                let mut part = logins.clone();
                part.users.push(user);
                part.databases.push(database);
                parts.push(part);
            }
        }
        parts
    }

    /// Whether each client that `other` admits also passes this line.
    fn asks_no_more_than(&self, other: &Self) -> bool {
        let is_method_weaker = match (&self.method, &other.method) {
            (Method::Trust, _) => true,
            (Method::Password(own), Method::Password(of_other)) => own <= of_other,
            (Method::Other(own), Method::Other(of_other)) => {
                own == of_other && self.options == other.options
            }
            _ => false,
        };
        is_method_weaker && (self.options == 0 || self.options == other.options)
    }
}

impl ClientRules {
    /// What an application at `client` would gain by a proxy whose connections come from `source`.
    pub fn gain(&self, client: IpAddr, source: IpAddr) -> Option<Gain<'_>> {
        let mut all = Vec::new();
        for transport in [Transport::Tls, Transport::Plain, Transport::Gss] {
            for database in [&Name::All, &Name::Replication] {
                all.push(Logins { transport, databases: vec![database], users: vec![&Name::All] });
            }
        }
        let is_of_members =
            |name: &&Name| matches!(name, Name::Exact(role) if self.members_roles.contains(role));
        Comparison::new(self, client, source)
            .gain(&all, |part| !part.users.iter().any(is_of_members))
    }

    /// Whether this client would gain by logging in with one of the members' roles, which [`Self::gain`] does not consider.
    pub fn lends_members_role(&self, client: IpAddr, source: IpAddr, login: &PlainLogin) -> bool {
        if !self.members_roles.contains(&login.user) {
            return false;
        }
        let user = Name::Exact(login.user.clone());
        let mut databases = vec![Name::Exact(login.database.clone())];
        databases.extend(login.may_replicate.then_some(Name::Replication));
        let logins = |database| Logins {
            transport: Transport::Plain,
            databases: vec![database],
            users: vec![&user],
        };
        let all: Vec<_> = databases.iter().map(logins).collect();
        Comparison::new(self, client, source).gain(&all, |_| true).is_some()
    }

    /// The gain of any client on another machine that `allowlist` permits. An empty list stands for the addresses of the
    /// same version of IP as `source`.
    pub fn any_gain(&self, source: IpAddr, allowlist: &[Network]) -> Option<Gain<'_>> {
        self.samples(source, allowlist).into_iter().find_map(|client| self.gain(client, source))
    }

    /// The gain for which a proxy without an allowlist rejects a client that the lines admit directly.
    pub fn gain_of_admitted(&self, source: IpAddr) -> Option<Gain<'_>> {
        let is_for_members =
            |name: &Name| matches!(name, Name::Exact(role) if self.members_roles.contains(role));
        let admitting = self
            .rules
            .iter()
            .filter(|rule| rule.method != Method::Reject && !rule.users.iter().all(is_for_members));
        let is_banned = |client: IpAddr, rule: &Rule| {
            let mut earlier = self.rules.iter().take_while(|other| !std::ptr::eq(*other, rule));
            earlier.any(|other| {
                other.matches(client)
                    && other.users.contains(&Name::All)
                    && other.databases.contains(&Name::All)
                    && other.method == Method::Reject
            })
        };
        let mut clients = self.samples(source, &[]);
        clients.retain(|client| {
            admitting.clone().any(|rule| rule.may_match(*client) && !is_banned(*client, rule))
        });
        clients.into_iter().find_map(|client| self.gain(client, source))
    }

    /// An address from each range that the lines treat alike.
    fn samples(&self, source: IpAddr, allowlist: &[Network]) -> Vec<IpAddr> {
        let named = self.rules.iter().flat_map(|rule| &rule.networks).chain(allowlist);
        let mut clients: Vec<IpAddr> =
            named.chain(&Network::EVERYWHERE).flat_map(|network| network.edges()).collect();
        clients.sort_unstable();
        clients.dedup();
        clients.retain(|client| {
            let is_in_use = !allowlist.is_empty() || client.is_ipv6() == source.is_ipv6();
            is_in_use && !client.is_loopback() && permits(allowlist, *client)
        });
        clients
    }
}

/// A line that may match one of the two addresses.
#[derive(Clone, Copy)]
struct Line<'a> {
    rule: &'a Rule,
    may_match_source: bool,
    matches_source: bool,
    may_match_client: bool,
    matches_client: bool,
}

struct Comparison<'a> {
    lines: Vec<Line<'a>>,
}

impl<'a> Comparison<'a> {
    fn new(rules: &'a ClientRules, client: IpAddr, source: IpAddr) -> Self {
        let line = |rule: &'a Rule| Line {
            rule,
            may_match_source: rule.may_match(source),
            matches_source: rule.matches(source),
            may_match_client: rule.may_match(client),
            matches_client: rule.matches(client),
        };
        let mut lines: Vec<Line<'a>> = rules.rules.iter().map(line).collect();
        lines.retain(|line| client != source && (line.may_match_source || line.may_match_client));
        Self { lines }
    }

    fn gain<'l>(&self, all: &[Logins<'l>], counts: impl Fn(&Logins<'l>) -> bool) -> Option<Gain<'a>>
    where
        'a: 'l,
    {
        // The earlier lines that can take a login from the client, but not from the proxy.
        let mut of_client_only = Vec::new();
        let of_client: Vec<usize> =
            (0..self.lines.len()).filter(|at| self.lines[*at].may_match_client).collect();
        for (at, line) in self.lines.iter().enumerate() {
            let is_common =
                line.matches_source && line.matches_client && line.rule.method != Method::Ident;
            let rivals = if is_common { &of_client_only } else { &of_client };
            let may_admit = line.may_match_source && line.rule.method != Method::Reject;
            if may_admit && !(is_common && rivals.is_empty()) {
                let parts = all.iter().flat_map(|logins| line.rule.parts_of(logins));
                for part in parts.filter(&counts) {
                    if let Some(gain) = self.gain_by(at, &part, rivals, &counts) {
                        return Some(gain);
                    }
                }
            }
            if line.may_match_client && !line.matches_source {
                of_client_only.push(at);
            }
        }
        None
    }

    /// The line `at` may admit these logins of the proxy. `rivals` are the lines that may decide about them for the client.
    fn gain_by<'l>(
        &self,
        at: usize,
        logins: &Logins<'l>,
        rivals: &[usize],
        counts: impl Fn(&Logins<'l>) -> bool,
    ) -> Option<Gain<'a>>
    where
        'a: 'l,
    {
        let Line { rule: by_proxy, matches_client, .. } = self.lines[at];
        let reaches_line = |part: &Logins<'_>| {
            !self.lines[..at]
                .iter()
                .any(|line| line.matches_source && line.rule.applies_to_all(part))
        };
        for &index in rivals {
            let rival = self.lines[index];
            let reaches_rival = |part: &Logins<'_>| {
                let mut earlier = self.lines[..index].iter();
                !earlier.any(|line| line.matches_client && line.rule.applies_to_all(part))
            };
            let differs =
                |part: &Logins<'l>| counts(part) && reaches_line(part) && reaches_rival(part);
            if !rival.rule.asks_no_more_than(by_proxy)
                && rival.rule.parts_of(logins).iter().any(differs)
            {
                return Some(Gain { by_proxy, directly: Some(rival.rule) });
            }
            if rival.matches_client && rival.rule.applies_to_all(logins) {
                return None;
            }
        }
        (!matches_client && reaches_line(logins)).then_some(Gain { by_proxy, directly: None })
    }
}
