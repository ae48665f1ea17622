//! The addresses from which REST accepts commands.

use std::net::IpAddr;

use howdah_core::options::proxy::Network;

use crate::schema::addresses::is_host;
use crate::schema::reader::Section;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowlist {
    pub entries: Vec<Allowed>,
    pub includes_members: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    Network(Network),
    Name(String),
}

impl Allowed {
    fn parse(text: &str) -> Option<Self> {
        let name = || (is_host(text) && text != "*").then(|| Self::Name(text.to_owned()));
        Network::parse(text).map(Self::Network).or_else(name)
    }

    /// Whether this is a network that contains the client.
    pub fn contains(&self, client: IpAddr) -> bool {
        matches!(self, Self::Network(network) if network.contains(client))
    }
}

pub(super) fn read(section: &Section<'_>) -> Option<Allowlist> {
    let includes_members = section.value("allowlist_include_members");
    let mut entries = Vec::new();
    for (text, place) in section.list("allowlist") {
        match Allowed::parse(&text) {
            Some(entry) => entries.push(entry),
            None => {
                let what = format!("invalid entry `{text}`");
                let remedy = "write an address, a network or a name";
                section.report.error(&place, &section.path("allowlist"), what, remedy);
            }
        }
    }
    (includes_members || !entries.is_empty()).then_some(Allowlist { entries, includes_members })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_their_addresses() {
        for (entry, client, expected) in [
            ("10.0.0.0/24", "10.0.0.255", true),
            ("10.0.0.0/24", "10.0.1.0", false),
            ("10.0.0.1", "::ffff:10.0.0.1", true),
            ("10.0.0.1", "10.0.0.0", false),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("0.0.0.0/0", "fd00::1", false),
            ("fd00::/64", "fd00::1", true),
        ] {
            let found = Allowed::parse(entry).unwrap().contains(client.parse().unwrap());
            assert_eq!(found, expected, "{entry} {client}");
        }
        assert_eq!(["10.0.0.0/33", "a/8", "*", ""].map(Allowed::parse), [None, None, None, None]);
    }
}
