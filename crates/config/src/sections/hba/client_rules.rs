//! Converts lines of `pg_hba` to the form in which a proxy compares them.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};

use howdah_core::options::client_rules::{
    ClientRules, Method, Name, PasswordForm, Rule, Transport,
};
use howdah_core::options::proxy::Network;
use nix::sys::socket::SockaddrStorage;

use super::tokens::{Token, fields, joined};

/// With `is_of_this_machine`, host names, `samehost` and `samenet` are looked up. Otherwise, they may match any client.
pub fn client_rules<'a>(
    lines: impl IntoIterator<Item = &'a str>,
    members_roles: Vec<String>,
    is_of_this_machine: bool,
) -> ClientRules {
    let mut options = BTreeMap::from([(Vec::new(), 0)]);
    let rules = lines.into_iter().filter_map(|line| rule(line, &mut options, is_of_this_machine));
    ClientRules { rules: rules.collect(), members_roles }
}

/// `None` unless the line is one for TCP. `known_options` numbers the options, which can contain a password.
fn rule(
    line: &str,
    known_options: &mut BTreeMap<Vec<String>, usize>,
    is_of_this_machine: bool,
) -> Option<Rule> {
    use Transport::{Gss, Plain, Tls};
    let fields = fields(line).ok()?;
    let words: Vec<String> = fields.iter().map(|field| joined(field)).collect();
    let [kind, _, _, address, rest @ ..] = words.as_slice() else { return None };
    let transports = match kind.as_str() {
        "host" => vec![Plain, Tls, Gss],
        "hostssl" => vec![Tls],
        "hostnossl" => vec![Plain, Gss],
        "hostgssenc" => vec![Gss],
        "hostnogssenc" => vec![Plain, Tls],
        _ => return None,
    };
    let mask = rest.first()?.parse::<IpAddr>().ok();
    let (method, options) = rest[usize::from(mask.is_some())..].split_first()?;
    let is_keyword = !fields[3][0].quoted;
    let everywhere = || Network::EVERYWHERE.to_vec();
    let networks = match (address.as_str(), mask) {
        (_, Some(mask)) => {
            address.parse().ok().and_then(|ip| Network::with_mask(ip, mask)).map(|one| vec![one])
        }
        ("all", _) if is_keyword => Some(everywhere()),
        ("samehost" | "samenet", _) if is_keyword && is_of_this_machine => {
            own_networks(address == "samenet")
        }
        _ => Network::parse(address).map(|one| vec![one]),
    };
    let is_certain = networks.is_some();
    let of_name =
        || if is_of_this_machine && mask.is_none() { addresses_of(address) } else { None };
    let next_number = known_options.len();
    Some(Rule {
        beginning: words[..words.len() - options.len()].join(" "),
        transports,
        databases: fields[1].iter().map(database).collect(),
        users: fields[2].iter().map(user).collect(),
        networks: networks.or_else(of_name).unwrap_or_else(everywhere),
        is_certain,
        method: match method.as_str() {
            "reject" => Method::Reject,
            "trust" => Method::Trust,
            "password" => Method::Password(PasswordForm::Clear),
            "md5" => Method::Password(PasswordForm::Md5),
            "scram-sha-256" => Method::Password(PasswordForm::Scram),
            "ident" => Method::Ident,
            other => Method::Other(other.to_owned()),
        },
        options: *known_options.entry(options.to_vec()).or_insert(next_number),
    })
}

fn database(token: &Token) -> Name {
    match token.text.as_str() {
        "replication" if !token.quoted => Name::Replication,
        "sameuser" | "samerole" | "samegroup" if !token.quoted => Name::Pattern(token.text.clone()),
        _ => name(token),
    }
}

fn user(token: &Token) -> Name {
    if token.text.starts_with('+') && !token.quoted {
        return Name::Pattern(token.text.clone());
    }
    name(token)
}

fn name(token: &Token) -> Name {
    let text = token.text.clone();
    if text == "all" && !token.quoted {
        Name::All
    } else if text.starts_with('/') || text.starts_with('@') && !token.quoted {
        Name::Pattern(text)
    } else {
        Name::Exact(text)
    }
}

fn own_networks(with_neighbors: bool) -> Option<Vec<Network>> {
    let ip = |address: Option<SockaddrStorage>| {
        let address = address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let networks = interfaces.filter_map(|interface| {
        let address = ip(interface.address)?;
        match ip(interface.netmask) {
            // PostgreSQL ignores an empty mask.
            Some(mask) if with_neighbors && !mask.is_unspecified() => {
                Network::with_mask(address, mask)
            }
            _ => Some(Network::of_host(address)),
        }
    });
    Some(networks.collect())
}

fn addresses_of(name: &str) -> Option<Vec<Network>> {
    let mut addresses: Vec<IpAddr> = (name, 0).to_socket_addrs().ok()?.map(|at| at.ip()).collect();
    // A name server changes the order.
    addresses.sort_unstable();
    Some(addresses.into_iter().map(Network::of_host).collect())
}

#[cfg(test)]
mod tests {
    use howdah_core::options::client_rules::PlainLogin;

    use super::*;

    const MEMBERS: &str = "host all app 10.0.0.0/28 md5";
    const APP: &str = "host all app 10.1.0.0/16 md5";
    const ALL: &str = "host all all all md5";
    const SOURCE: [u8; 4] = [10, 0, 0, 1];

    fn parsed(lines: &[&str]) -> ClientRules {
        client_rules(lines.iter().copied(), vec!["replicator".to_owned()], false)
    }

    #[test]
    fn a_line_is_found_only_if_a_permitted_client_gains_by_it() {
        for (lines, allowlist, expected) in [
            (&["hostssl all all all scram-sha-256", "local all all peer"][..], "", None),
            (&["host all all 127.0.0.1/32 trust", "host all all 0.0.0.0/0 md5"], "", None),
            (&["host all all 127.0.0.1/32 md5", APP], "", None),
            (&[MEMBERS], "", Some(0)),
            (&[MEMBERS], "10.0.0.0/28", None),
            (&[MEMBERS], "10.0.0.0/27", Some(0)),
            (&[MEMBERS, APP], "10.1.2.0/24", None),
            (&[MEMBERS, APP], "10.1.0.0/15", Some(0)),
            (&[MEMBERS, APP, "host all admin 10.0.0.0 255.0.0.0 md5"], "10.1.0.0/16", None),
            (&[MEMBERS, APP, "host all admin 10.0.0.0/28 md5"], "10.1.0.0/16", Some(2)),
            (&[MEMBERS, "host all all all scram-sha-256"], "", Some(0)),
            (&["host all app 10.0.0.0/28 scram-sha-256", ALL], "", None),
            (&["host all all 10.0.0.1/32 trust", ALL], "", Some(0)),
            (&["host all all 10.9.0.0/16 reject", ALL], "", Some(1)),
            (&["host all all 10.9.0.0/16 reject", ALL], "10.1.0.0/16", None),
            (&["host all bob 10.9.0.7/32 reject", "host shop all all md5"], "", Some(1)),
            (
                &[
                    "host all bob all reject",
                    "host all bob,ann 10.0.0.0/28 md5",
                    "host all ann all md5",
                ],
                "",
                None,
            ),
            (&["host all +staff 10.9.0.0/16 reject", "host all bob all md5"], "", Some(1)),
            (&["host all +staff 10.0.0.0/28 md5", "host all +staff all md5"], "", None),
            (&["hostssl all all 10.9.0.0/16 cert", ALL], "", Some(1)),
            (&["hostgssenc all all 10.0.0.0/28 trust", ALL], "", Some(0)),
            (&[MEMBERS, "hostssl all app all md5"], "", Some(0)),
            (&["host replication cdc 10.0.0.0/8 md5", ALL], "", Some(0)),
            (&["host replication replicator 10.0.0.0/8 md5", ALL], "", None),
            (&["host all all samenet md5"], "", Some(0)),
            (&["host all all all ident"], "", Some(0)),
            (
                &[
                    "host all all 10.0.0.0/28 ldap ldapserver=a",
                    "host all all all ldap ldapserver=b",
                ],
                "",
                Some(0),
            ),
            (&["host all all 0.0.0.0/0 md5"], "fd00::/64", Some(0)),
        ] {
            let networks: Vec<_> = allowlist.split(' ').filter_map(Network::parse).collect();
            let rules = parsed(lines);
            assert_eq!(
                rules.any_gain(SOURCE.into(), &networks).map(|gain| gain.by_proxy),
                expected.map(|index: usize| &rules.rules[index]),
                "{lines:?} {allowlist}"
            );
        }
    }

    #[test]
    fn a_plain_session_does_not_get_the_lines_of_the_members() {
        let rules = parsed(&["host replication replicator 10.0.0.0/28 trust", ALL]);
        for may_replicate in [true, false] {
            let (user, database) = ("replicator".to_owned(), "shop".to_owned());
            let login = PlainLogin { user, database, may_replicate };
            let lends = rules.lends_members_role([10, 9, 0, 1].into(), SOURCE.into(), &login);
            assert_eq!(lends, may_replicate);
        }
    }

    #[test]
    fn only_the_rejection_of_an_admitted_client_is_reported() {
        for (lines, is_reported) in [
            (&[MEMBERS][..], false),
            (&["host all all 10.9.0.0/16 reject", ALL], false),
            (&["host replication all 10.0.0.1/32 md5", ALL], true),
        ] {
            assert_eq!(
                parsed(lines).gain_of_admitted(SOURCE.into()).is_some(),
                is_reported,
                "{lines:?}"
            );
        }
    }

    #[test]
    fn no_option_is_passed_on() {
        let rules = parsed(&["host all all all ldap ldapbindpasswd=hunter2"]);
        assert!(!format!("{rules:?}").contains("hunter2"));
    }
}
