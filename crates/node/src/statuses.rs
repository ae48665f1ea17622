//! The latest status of this member and of the others.
//!
//! The control loop publishes this member's status, and `peers` records what the other members send. The store is in
//! memory only: after a restart, it is empty until the other members send their status. Elections are decided by the
//! ballots in the replicated log, not by this store.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use howdah_core::status::{Authorities, MemberStatus, ProxyReport, ReceivedStatus};
use howdah_core::{BootInstant, Epoch, MemberName};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Limits the memory that callers with invented names can occupy.
const MAX_SOURCES: usize = 1024;

/// What this member's guard knows of the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnLease {
    /// The epoch for which the guard has a deadline.
    pub armed: Option<Epoch>,
    pub deadline: Option<BootInstant>,
    /// If another member leads: until when this member's guard has given it grace.
    pub promised_until: BootInstant,
}

#[derive(Debug, Default)]
pub struct StatusStore {
    pub separate_proxies: crate::separate_proxies::SeparateProxies,
    pub proxy_reports: crate::proxy_reports::ProxyReports,
    /// The lines of this member's `pg_hba`. They can be long, so they are not a part of its status.
    pub client_rules: watch::Sender<Option<howdah_core::options::client_rules::ClientRules>>,
    own: watch::Sender<Arc<MemberStatus>>,
    is_silent: watch::Sender<bool>,
    lease: watch::Sender<OwnLease>,
    peers: Mutex<BTreeMap<MemberName, ReceivedStatus>>,
    peer_changed: watch::Sender<()>,
    refusals: Mutex<BTreeMap<MemberName, String>>,
    sources: watch::Sender<BTreeMap<MemberName, IpAddr>>,
}

impl StatusStore {
    /// Publishes this member's status, except for the report of the proxy and the CAs. The other members receive it if it has
    /// changed.
    pub fn publish(&self, status: MemberStatus) {
        self.own.send_if_modified(|known| {
            let status = MemberStatus {
                proxy: known.proxy,
                authorities: known.authorities.clone(),
                ..status
            };
            let has_changed = **known != status;
            if has_changed {
                *known = Arc::new(status);
            }
            has_changed
        });
    }

    /// Changes the report of the proxy, and publishes it immediately.
    pub fn update_proxy(&self, change: impl FnOnce(&mut ProxyReport)) {
        self.own.send_if_modified(|known| {
            let mut proxy = known.proxy;
            change(&mut proxy);
            let has_changed = proxy != known.proxy;
            if has_changed {
                Arc::make_mut(known).proxy = proxy;
            }
            has_changed
        });
    }

    pub fn publish_authorities(&self, authorities: Authorities) {
        self.own.send_if_modified(|known| {
            let has_changed = known.authorities.as_ref() != Some(&authorities);
            if has_changed {
                Arc::make_mut(known).authorities = Some(authorities);
            }
            has_changed
        });
    }

    /// During a failover drill, the leader sends no status.
    pub fn set_silent(&self, is_silent: bool) {
        self.is_silent.send_replace(is_silent);
    }

    pub fn silence(&self) -> watch::Receiver<bool> {
        self.is_silent.subscribe()
    }

    pub async fn wait_while_silent(&self) {
        // Fails only if the sender is gone.
        let _ = self.is_silent.subscribe().wait_for(|is_silent| !is_silent).await;
    }

    /// Publishes the lease to this member's proxy.
    pub fn publish_lease(&self, lease: OwnLease) {
        self.lease.send_if_modified(|known| std::mem::replace(known, lease) != lease);
    }

    pub fn lease(&self) -> watch::Receiver<OwnLease> {
        self.lease.subscribe()
    }

    /// This member's status.
    pub fn own(&self) -> Arc<MemberStatus> {
        self.own.borrow().clone()
    }

    pub fn own_changes(&self) -> watch::Receiver<Arc<MemberStatus>> {
        self.own.subscribe()
    }

    /// Records the status of another member. Unless `awaits_positions`, new WAL positions alone cause no notification.
    pub(crate) fn record(
        &self,
        status: Arc<MemberStatus>,
        at: BootInstant,
        awaits_positions: bool,
    ) {
        let received = ReceivedStatus { status: status.clone(), at };
        let previous = self.peers.lock().insert(status.member.clone(), received);
        let is_news = |old: Arc<MemberStatus>| {
            let moved = || {
                let MemberStatus { position, replay_lsn, replay_lag_ms, .. } = *status;
                let mut moved =
                    MemberStatus { position, replay_lsn, replay_lag_ms, ..(*old).clone() };
                moved.facts.load = status.facts.load;
                moved.facts.clients.clone_from(&status.facts.clients);
                moved.facts.long_work.clone_from(&status.facts.long_work);
                moved
            };
            old != status && (awaits_positions || moved() != *status)
        };
        if previous.is_none_or(|previous| is_news(previous.status)) {
            self.peer_changed.send_replace(());
        }
    }

    /// Records why a certificate was refused in the last attempt to reach a member, if one was.
    pub(crate) fn note_handshake(&self, member: &MemberName, refusal: Option<String>) {
        match refusal {
            Some(cause) => self.refusals.lock().insert(member.clone(), cause),
            None => self.refusals.lock().remove(member),
        };
    }

    pub(crate) fn refused_handshakes(&self) -> BTreeMap<MemberName, String> {
        self.refusals.lock().clone()
    }

    /// The latest status of each other member.
    pub fn peers(&self) -> BTreeMap<MemberName, ReceivedStatus> {
        self.peers.lock().clone()
    }

    /// The latest status of another member, however old it is.
    pub fn peer(&self, name: &MemberName) -> Option<Arc<MemberStatus>> {
        self.peers.lock().get(name).map(|received| received.status.clone())
    }

    /// Notifies when the status of another member changes.
    pub fn peer_changes(&self) -> watch::Receiver<()> {
        self.peer_changed.subscribe()
    }

    /// Records the address from which the agent of a member has connected.
    pub fn record_source(&self, member: MemberName, from: IpAddr) {
        self.sources.send_if_modified(|sources| {
            (sources.len() < MAX_SOURCES || sources.contains_key(&member))
                && sources.insert(member, from) != Some(from)
        });
    }

    pub fn sources(&self) -> watch::Receiver<BTreeMap<MemberName, IpAddr>> {
        self.sources.subscribe()
    }
}
