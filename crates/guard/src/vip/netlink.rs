//! Adds, finds and removes an address of an interface.

use std::io;
use std::time::Duration;

use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE, NLM_F_REQUEST,
    NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{Socket, SocketAddr};

use super::Vip;

/// Whether an interface has the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Absent,
    /// With a lifetime, as this module adds it.
    Temporary,
    /// Without a lifetime, as administrators configure it.
    Permanent,
}

/// A netlink connection to the kernel.
pub(super) struct Addresses {
    socket: Socket,
    sequence: u32,
}

impl Addresses {
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(libc::NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

    /// Adds the address, or changes its lifetime, which is rounded up to full seconds, the kernel's
    /// unit.
    pub fn set(&mut self, vip: &Vip, index: u32, lifetime: Duration) -> io::Result<()> {
        let mut message = message(vip, index);
        let seconds = lifetime.as_nanos().div_ceil(1_000_000_000);
        let mut life = AddressCacheInfo::default();
        life.ifa_valid = u32::try_from(seconds).unwrap_or(FOREVER).clamp(1, FOREVER);
        // An IPv6 address that is not preferred is not used as the source of connections.
        life.ifa_preferred = if vip.address.is_ipv4() { life.ifa_valid } else { 0 };
        message.attributes.push(AddressAttribute::CacheInfo(life));
        if vip.address.is_ipv6() {
            // No other machine has the address, so the check for duplicates would only cost a
            // second.
            message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
        }
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        self.request(RouteNetlinkMessage::NewAddress(message), flags)
    }

    /// Removes the address, if it exists.
    pub fn remove(&mut self, vip: &Vip, index: u32) -> io::Result<()> {
        match self.request(RouteNetlinkMessage::DelAddress(message(vip, index)), 0) {
            Err(why) if why.raw_os_error() == Some(libc::EADDRNOTAVAIL) => Ok(()),
            other => other,
        }
    }

    pub fn find(&mut self, vip: &Vip, index: u32) -> io::Result<Found> {
        self.send(RouteNetlinkMessage::GetAddress(AddressMessage::default()), NLM_F_DUMP)?;
        let mut found = Found::Absent;
        loop {
            for message in self.receive()? {
                match message {
                    NetlinkPayload::Done(_) => return Ok(found),
                    NetlinkPayload::Error(error) => return Err(error.to_io()),
                    NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(one))
                        if one.header.index == index && is_vip(&one, vip) =>
                    {
                        let permanent = one.header.flags.contains(AddressHeaderFlags::Permanent);
                        found = if permanent { Found::Permanent } else { Found::Temporary };
                    }
                    _ => {}
                }
            }
        }
    }

    fn request(&mut self, what: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.send(what, flags | NLM_F_ACK)?;
        for reply in self.receive()? {
            if let NetlinkPayload::Error(error) = reply {
                return if error.is_ack() { Ok(()) } else { Err(error.to_io()) };
            }
        }
        Err(io::Error::other("no answer from the kernel"))
    }

    fn send(&mut self, what: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        self.socket.send(&datagram(what, flags, self.sequence)?, 0).map(drop)
    }

    /// Reads one datagram, and returns the messages that answer the last request.
    fn receive(&mut self) -> io::Result<Vec<NetlinkPayload<RouteNetlinkMessage>>> {
        let (bytes, _) = self.socket.recv_from_full()?;
        replies(&bytes, self.sequence)
    }
}

pub(crate) fn datagram(
    what: RouteNetlinkMessage,
    flags: u16,
    sequence: u32,
) -> io::Result<Vec<u8>> {
    let mut message = NetlinkMessage::from(what);
    message.header.flags = NLM_F_REQUEST | flags;
    message.header.sequence_number = sequence;
    let mut bytes = Vec::new();
    message.emit(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// The messages of a datagram that answer the request with this sequence number.
pub(crate) fn replies(
    bytes: &[u8],
    sequence: u32,
) -> io::Result<Vec<NetlinkPayload<RouteNetlinkMessage>>> {
    let mut rest = bytes;
    let mut messages = Vec::new();
    while !rest.is_empty() {
        let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest);
        let message = message.map_err(io::Error::other)?;
        let length = (message.header.length as usize).next_multiple_of(4);
        rest = rest.get(length.max(4)..).unwrap_or_default();
        if message.header.sequence_number == sequence {
            messages.push(message.payload);
        }
    }
    Ok(messages)
}

/// Fifty years: practically unlimited, but still a lifetime, which an address that an administrator
/// has configured does not have.
const FOREVER: u32 = 50 * 365 * 24 * 3600;
/// The lifetime of an address that is held without a deadline.
pub(super) const NO_END: Duration = Duration::from_secs(FOREVER as u64);

pub(crate) fn message(vip: &Vip, index: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family =
        if vip.address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = vip.prefix;
    message.header.index = index;
    message.attributes =
        vec![AddressAttribute::Local(vip.address), AddressAttribute::Address(vip.address)];
    message
}

pub(crate) fn is_vip(message: &AddressMessage, vip: &Vip) -> bool {
    // The interface's own address is in `Local` with IPv4, and in `Address` with IPv6.
    let local = message.attributes.iter().find_map(|one| match one {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    let address = message.attributes.iter().find_map(|one| match one {
        AddressAttribute::Address(address) => Some(*address),
        _ => None,
    });
    local.or(address) == Some(vip.address)
}
