//! The section `vip`: the virtual address.

use std::net::IpAddr;

use howdah_core::options::vip::Vip;

use crate::schema::addresses::host_port;
use crate::schema::reader::Section;
use crate::sections::RaftConfig;
use crate::sections::postgresql::PostgresqlConfig;

/// Maximum length of an interface name: IFNAMSIZ in linux/if.h, without the terminating zero.
const MAX_INTERFACE_NAME: usize = 15;

pub(super) fn read(top: &Section<'_>, raft: &RaftConfig, pg: &PostgresqlConfig) -> Option<Vip> {
    let section = top.section("vip");
    let address = section.text("address").map(|text| parse_address(&text));
    if address == Some(None) {
        let remedy = "write ADDRESS/BITS, for example 10.0.0.100/24";
        section.error("address", "is not a valid virtual address", remedy);
    }
    let interface = section.text("interface");
    if interface.as_deref().is_some_and(|name| !is_interface_name(name)) {
        let remedy = "write the network interface for the address, for example eth0";
        section.error("interface", "is not a valid interface name", remedy);
    }
    let (address, prefix) = address??;
    let interface = interface?;
    section.resolved("address", format!("{address}/{prefix}"));
    // Members connect to each other at their own addresses, which must not move.
    let own = [raft.self_addr.as_str(), &pg.connect_address.to_string()]
        .into_iter()
        .filter_map(|text| host_port(text)?.host.parse::<IpAddr>().ok())
        .any(|own| own == address);
    if own {
        let what = "is this member's own address";
        section.error("address", what, "choose an unused address of the same network");
    }
    Some(Vip { address, prefix, interface })
}

/// Parses ADDRESS/BITS. Without BITS, the network consists of this address only.
fn parse_address(text: &str) -> Option<(IpAddr, u8)> {
    let (address, bits) = match text.split_once('/') {
        None => (text, None),
        Some((address, bits)) => (address, Some(bits)),
    };
    let address: IpAddr = address.parse().ok()?;
    let max_bits = if address.is_ipv4() { 32 } else { 128 };
    let bits = bits.map_or(Some(max_bits), |bits| bits.parse().ok())?;
    let is_host = !address.is_unspecified() && !address.is_multicast() && !address.is_loopback();
    (is_host && (1..=max_bits).contains(&bits)).then_some((address, bits))
}

fn is_interface_name(name: &str) -> bool {
    let forbidden = |c: char| c.is_whitespace() || c.is_control() || c == '/' || c == ':';
    !name.is_empty()
        && name.len() <= MAX_INTERFACE_NAME
        && !name.contains(forbidden)
        && name != "."
        && name != ".."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_prefix_is_a_single_address() {
        let v4 = |text: &str| Some((text.parse().unwrap(), 32));
        assert_eq!(parse_address("10.0.0.9"), v4("10.0.0.9"));
        assert_eq!(parse_address("10.0.0.9/24"), Some(("10.0.0.9".parse().unwrap(), 24)));
        assert_eq!(parse_address("fd00::9/64"), Some(("fd00::9".parse().unwrap(), 64)));
        for bad in [
            "",
            "x",
            "10.0.0.9/33",
            "10.0.0.9/0",
            "0.0.0.0/8",
            "127.0.0.1",
            "224.0.0.1/4",
            "::1",
            "1.2.3.4/a",
        ] {
            assert_eq!(parse_address(bad), None, "{bad}");
        }
        assert!(is_interface_name("eth0.12") && is_interface_name("br-1"));
        for bad in ["", "a b", "a/b", "0123456789abcdef", "..", "eth0:1"] {
            assert!(!is_interface_name(bad), "{bad}");
        }
    }
}
