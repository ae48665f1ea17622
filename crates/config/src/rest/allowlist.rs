//! The addresses from which REST accepts commands.

use std::net::IpAddr;

use crate::addresses::is_host;
use crate::reader::Section;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowlist {
    pub entries: Vec<Allowed>,
    pub includes_members: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    /// An address, and the number of its leading bits that count.
    Network(IpAddr, u32),
    Name(String),
}

impl Allowed {
    fn parse(text: &str) -> Option<Self> {
        let (host, bits) =
            text.split_once('/').map_or((text, None), |(host, bits)| (host, Some(bits)));
        let Ok(address) = host.parse::<IpAddr>() else {
            return (is_host(text) && text != "*").then(|| Self::Name(text.to_owned()));
        };
        let all = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Some(all), |bits| bits.parse().ok()).filter(|bits| *bits <= all)?;
        Some(Self::Network(address, bits))
    }

    /// Whether this is a network that contains the client.
    pub fn contains(&self, client: IpAddr) -> bool {
        let Self::Network(address, bits) = self else { return false };
        match (address, client.to_canonical()) {
            (IpAddr::V4(one), IpAddr::V4(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros() >= *bits
            }
            (IpAddr::V6(one), IpAddr::V6(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros() >= *bits
            }
            _ => false,
        }
    }
}

pub(super) fn read(section: &Section<'_>) -> Option<Allowlist> {
    let includes_members = section.value("allowlist_include_members");
    let mut entries = Vec::new();
    for (text, place) in section.list("allowlist") {
        match Allowed::parse(&text) {
            Some(entry) => entries.push(entry),
            None => {
                let (what, remedy) =
                    (format!("invalid entry `{text}`"), "write an address, a network or a name");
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
