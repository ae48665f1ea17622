//! The separate proxies. The leader waits for them before it stops PostgreSQL.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use howdah_core::{BootInstant, Epoch, Timings};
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
    /// The epoch for whose leader it holds new connections; 0 if it does not.
    pub hold_epoch: Epoch,
    pub awaits_logins: bool,
    pub has_pgbouncer: bool,
}

impl ProxyCall {
    /// How long the leader waits for this proxy.
    fn limit(&self, timings: &Timings) -> Duration {
        if self.awaits_logins && clock::boot().since(self.at) < RECENT {
            timings.logins
        } else if self.has_pgbouncer {
            timings.proxies_hold
        } else {
            timings.separate_proxy_holds
        }
    }
}

#[derive(Debug, Default)]
pub struct SeparateProxies(watch::Sender<BTreeMap<u64, ProxyCall>>);

impl SeparateProxies {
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

    /// Waits for the proxies that have called recently. Returns one that does not hold new connections after its time limit.
    pub async fn until_holding(&self, epoch: Epoch, timings: &Timings) -> Option<ProxyCall> {
        let began = clock::boot();
        let mut calls = self.0.subscribe();
        let is_awaited =
            |call: &ProxyCall| began.since(call.at) < RECENT && call.hold_epoch != epoch;
        loop {
            let slowest = (calls.borrow_and_update().values().copied())
                .filter(is_awaited)
                .max_by_key(|call| call.limit(timings))?;
            let left = slowest.limit(timings).saturating_sub(clock::boot().since(began));
            if left.is_zero() {
                return Some(slowest);
            }
            let _ = tokio::time::timeout(left.min(RECENT), calls.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call_at(at: BootInstant) -> ProxyCall {
        ProxyCall {
            at,
            from: None,
            hold_epoch: Epoch(0),
            awaits_logins: false,
            has_pgbouncer: false,
        }
    }

    #[test]
    fn logins_extend_the_wait_only_while_their_proxy_calls() {
        let timings = howdah_core::Settings::default().timings();
        let in_an_hour = clock::boot() + Duration::from_secs(3600);
        let call = ProxyCall { awaits_logins: true, ..call_at(in_an_hour) };
        assert_eq!(call.limit(&timings), timings.logins);
        let silent = ProxyCall { at: BootInstant(0), ..call };
        assert_eq!(silent.limit(&timings), timings.separate_proxy_holds);
        let with_pgbouncer = ProxyCall { has_pgbouncer: true, ..silent };
        assert_eq!(with_pgbouncer.limit(&timings), timings.proxies_hold);
    }

    #[test]
    fn the_number_of_proxies_is_limited_and_silent_ones_make_room() {
        let proxies = SeparateProxies::default();
        let call = call_at(BootInstant(0));
        (1..=10_000).for_each(|id| proxies.record(id, call));
        proxies.record(7, ProxyCall { hold_epoch: Epoch(3), ..call });
        assert_eq!(proxies.0.borrow().len(), MAX_PROXIES);
        assert_eq!(proxies.0.borrow()[&7].hold_epoch, Epoch(3));
        proxies.record(10_001, ProxyCall { at: call.at + RECENT, ..call });
        assert_eq!(proxies.0.borrow().len(), 1);
    }
}
