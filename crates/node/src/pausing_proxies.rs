//! The separate proxies that pause a PgBouncer. The leader waits for them before it stops PostgreSQL.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use howdah_core::{BootInstant, Epoch};
use tokio::sync::watch;

use crate::clock;

/// A proxy asks for the routes at least once a second.
const RECENT: Duration = Duration::from_secs(2);
/// Limits the memory that callers with invented ids can occupy. Further proxies are not awaited.
const MAX_PROXIES: usize = 1024;

/// The last request of a proxy.
#[derive(Clone, Copy, Debug)]
pub struct ProxyCall {
    pub at: BootInstant,
    pub from: Option<SocketAddr>,
    /// The epoch for whose leader it has paused; 0 if it has not.
    pub hold_epoch: Epoch,
}

#[derive(Debug, Default)]
pub struct PausingProxies(watch::Sender<BTreeMap<u64, ProxyCall>>);

impl PausingProxies {
    pub fn record(&self, id: u64, call: ProxyCall) {
        self.0.send_modify(|calls| {
            if calls.remove(&id).is_none() {
                calls.retain(|_, old| call.at.since(old.at) < RECENT);
            }
            if calls.len() < MAX_PROXIES {
                calls.insert(id, call);
            }
        });
    }

    /// Waits for the proxies that have called recently. After `limit`, returns one that has not paused.
    pub async fn until_paused(&self, epoch: Epoch, limit: Duration) -> Option<ProxyCall> {
        let (began, mut calls) = (clock::boot(), self.0.subscribe());
        let is_awaited =
            |call: &ProxyCall| began.since(call.at) < RECENT && call.hold_epoch != epoch;
        let _ =
            tokio::time::timeout(limit, calls.wait_for(|calls| !calls.values().any(is_awaited)))
                .await;
        self.0.borrow().values().copied().find(is_awaited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_proxies_is_limited_and_silent_ones_make_room() {
        let proxies = PausingProxies::default();
        let call = ProxyCall { at: BootInstant(0), from: None, hold_epoch: Epoch(0) };
        (1..=10_000).for_each(|id| proxies.record(id, call));
        proxies.record(7, ProxyCall { hold_epoch: Epoch(3), ..call });
        assert_eq!(proxies.0.borrow().len(), MAX_PROXIES);
        assert_eq!(proxies.0.borrow()[&7].hold_epoch, Epoch(3));
        proxies.record(10_001, ProxyCall { at: call.at + RECENT, ..call });
        assert_eq!(proxies.0.borrow().len(), 1);
    }
}
