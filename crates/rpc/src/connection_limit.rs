//! Limits the number of connections, in total and for each address, so that one client cannot lock out the others.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The address under which a client is counted. All IPv6 addresses with the same /64 prefix count
/// as one, because a single client usually controls the whole prefix.
fn network(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
        address => address,
    }
}

pub(crate) struct ConnectionLimiter {
    /// Number of connections by address.
    open: Mutex<HashMap<IpAddr, usize>>,
    max_total: usize,
    max_per_address: usize,
}

/// Permission for one connection, which is counted until the permit is dropped.
pub(crate) struct Permit(Arc<ConnectionLimiter>, IpAddr);

impl ConnectionLimiter {
    pub(crate) fn new(max_total: usize, max_per_address: usize) -> Arc<Self> {
        Arc::new(Self { open: Mutex::default(), max_total, max_per_address })
    }

    /// Returns `None` if a limit is reached.
    pub(crate) fn acquire(limiter: &Arc<Self>, from: IpAddr) -> Option<Permit> {
        let from = network(from);
        let mut open = limiter.open.lock();
        let total: usize = open.values().sum();
        let own = open.get(&from).copied().unwrap_or_default();
        if total >= limiter.max_total || own >= limiter.max_per_address {
            return None;
        }
        open.insert(from, own + 1);
        Some(Permit(limiter.clone(), from))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.0.open.lock();
        if let Some(own) = open.get_mut(&self.1) {
            *own -= 1;
            if *own == 0 {
                open.remove(&self.1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_addresses_are_counted_by_network() {
        let (a, b): (IpAddr, IpAddr) = ("fd00::1".parse().unwrap(), "fd00::2".parse().unwrap());
        assert_eq!(network(a), network(b));
        assert_ne!(network(a), network("fd00:0:0:1::1".parse().unwrap()));
        let mapped = "::ffff:10.0.0.1".parse().unwrap();
        assert_eq!(network(mapped), IpAddr::from([10, 0, 0, 1]));
    }

    #[test]
    fn limits_apply_in_total_and_per_address_and_permits_are_released() {
        let limiter = ConnectionLimiter::new(3, 2);
        let (a, b) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let held =
            [ConnectionLimiter::acquire(&limiter, a), ConnectionLimiter::acquire(&limiter, a)];
        assert!(
            held.iter().all(Option::is_some) && ConnectionLimiter::acquire(&limiter, a).is_none()
        );
        let other = ConnectionLimiter::acquire(&limiter, b);
        assert!(
            other.is_some() && ConnectionLimiter::acquire(&limiter, b).is_none(),
            "the limit is three in total"
        );
        drop(held);
        assert!(ConnectionLimiter::acquire(&limiter, a).is_some());
        drop(other);
        assert!(limiter.open.lock().is_empty(), "an address remains");
    }
}
