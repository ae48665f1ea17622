//! The virtual address.

use std::net::IpAddr;

/// An address that moves with the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    pub address: IpAddr,
    /// Length of the network prefix in bits.
    pub prefix: u8,
    pub interface: String,
}
