//! Access for `fuzz/properties` to parsers that are otherwise private. Not a stable interface.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use howdah_core::options::vip::Vip;
use netlink_packet_core::NetlinkPayload;
use netlink_packet_route::RouteNetlinkMessage;

use crate::cgroup;
use crate::run::link;
use crate::vip::netlink;
use crate::wire::Request;

/// The id of a request, and the request or the reason why it is invalid. An error means that the
/// connection can no longer be used.
pub fn request(body: &serde_json::Value) -> Result<(u64, Result<Request, String>), String> {
    link::parse_request(body)
}

/// The number of messages in the kernel's datagram that answer request `number`, and how many of
/// them contain `address`.
pub fn count_netlink_replies(
    bytes: &[u8],
    number: u32,
    address: IpAddr,
) -> io::Result<(usize, usize)> {
    let vip = Vip { address, prefix: 24, interface: String::new() };
    let messages = netlink::replies(bytes, number)?;
    let there = messages.iter().filter(|message| {
        matches!(message, NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(one))
            if netlink::is_vip(one, &vip))
    });
    Ok((messages.len(), there.count()))
}

/// A datagram of the kernel which reports that an interface has `address`.
pub fn address_datagram(number: u32, address: IpAddr) -> Vec<u8> {
    let vip = Vip { address, prefix: 24, interface: String::new() };
    let inner = RouteNetlinkMessage::NewAddress(netlink::message(&vip, 2));
    netlink::datagram(inner, 0, number).expect("one address fits into a message")
}

/// The directory of the process's own control group, from `mountinfo` and `cgroup` in `/proc/self`.
pub fn control_group(mounts: &str, groups: &str) -> Option<PathBuf> {
    cgroup::locate(mounts, groups)
}
