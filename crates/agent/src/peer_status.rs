//! The latest status of this member and of the others.
//!
//! The control loop publishes this member's status, and `peers` records what the other members
//! send. The control loop itself, the proxy, gRPC and REST read both. The store is in memory only:
//! after a restart, it is empty until the other members send their status. Elections are decided by
//! the ballots in the replicated log, not by this store.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use howdah_core::view::{PeerData, PeerView};
use howdah_core::{
    BootInstant, DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, Position, Timeline,
};
use howdah_rpc::peer::Status;
use tokio::sync::watch;

/// Limits the memory that callers with invented names can occupy.
const MAX_SOURCES: usize = 1024;

/// The latest status of another member.
#[derive(Clone, Debug)]
pub struct ReceivedStatus {
    pub status: Arc<Status>,
    /// When it was received, on this member's clock.
    pub at: BootInstant,
}

/// The part of this member's status that concerns client connections during a change of leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyReport {
    /// The proxy has no sessions left with primaries of epochs before this one; 0 if
    /// `proxy_control` does not run on this member.
    pub epoch: Epoch,
    /// The proxy holds new connections, because the leader of this epoch hands over; 0 if it does
    /// not.
    pub hold_epoch: Epoch,
    /// This member is the leader, and is about to hand over.
    pub handing_over: bool,
}

/// How long this member may act as the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnLease {
    /// The epoch for which the guard has a deadline.
    pub armed: Option<Epoch>,
    pub deadline: Option<BootInstant>,
}

#[derive(Debug)]
pub struct PeerStatusStore {
    own: watch::Sender<Status>,
    proxy: Mutex<ProxyReport>,
    lease: watch::Sender<OwnLease>,
    peers: Mutex<BTreeMap<MemberName, ReceivedStatus>>,
    changed: watch::Sender<u64>,
    sources: watch::Sender<BTreeMap<MemberName, IpAddr>>,
}

impl ProxyReport {
    fn write_to(self, status: &mut Status) {
        status.doors_epoch = self.epoch.0;
        status.doors_hold_epoch = self.hold_epoch.0;
        status.closing = self.handing_over;
    }
}

impl Default for PeerStatusStore {
    fn default() -> Self {
        Self {
            own: watch::Sender::new(Status::default()),
            proxy: Mutex::default(),
            lease: watch::Sender::new(OwnLease::default()),
            peers: Mutex::default(),
            changed: watch::Sender::new(0),
            sources: watch::Sender::default(),
        }
    }
}

impl PeerStatusStore {
    /// Publishes this member's status. The other members receive it if it has changed.
    pub fn publish(&self, mut status: Status) {
        // The lock is held until the status is published. Otherwise, an older report of the proxy
        // could replace a newer one.
        let proxy = self.proxy.lock().unwrap_or_else(PoisonError::into_inner);
        proxy.write_to(&mut status);
        self.own.send_if_modified(|known| {
            let changed = *known != status;
            *known = status;
            changed
        });
    }

    /// Changes the report of the proxy, and publishes it immediately.
    pub fn update_proxy(&self, change: impl FnOnce(&mut ProxyReport)) {
        let mut proxy = self.proxy.lock().unwrap_or_else(PoisonError::into_inner);
        let before = *proxy;
        change(&mut proxy);
        if *proxy != before {
            self.own.send_modify(|status| proxy.write_to(status));
        }
    }

    /// Publishes the lease to this member's proxy.
    pub fn publish_lease(&self, lease: OwnLease) {
        self.lease.send_if_modified(|known| {
            let changed = *known != lease;
            *known = lease;
            changed
        });
    }

    pub fn lease(&self) -> watch::Receiver<OwnLease> {
        self.lease.subscribe()
    }

    /// This member's status.
    pub fn own(&self) -> watch::Receiver<Status> {
        self.own.subscribe()
    }

    /// Records the status of another member.
    pub fn record(&self, member: MemberName, status: Status, at: BootInstant) {
        let report = ReceivedStatus { status: status.into(), at };
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = peers.get(&member).is_none_or(|known| known.status != report.status);
        peers.insert(member, report);
        drop(peers);
        if changed {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// The latest status of each other member.
    pub fn all(&self) -> BTreeMap<MemberName, ReceivedStatus> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner).clone()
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

    /// Notifies when the status of another member changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// The part of a member's status that decisions use.
pub(crate) fn peer_view(status: &Status, age: Duration) -> PeerView {
    PeerView {
        age,
        incarnation: Incarnation(status.incarnation),
        data: match status.data_dir.as_str() {
            "empty" => Some(PeerData::Empty),
            "cluster" => Some(PeerData::Cluster(status.system_identifier)),
            "unusable" => Some(PeerData::Unusable),
            _ => None,
        },
        running: status.running,
        in_recovery: status.in_recovery,
        streaming_epoch: Epoch(status.streaming_epoch),
        position: Position { timeline: Timeline(status.timeline), lsn: Lsn(status.receive_lsn) },
        data_id: DataId(status.data_id),
        eligible: status.eligible,
        admits_clients: status.open_for_clients,
        checkpointed: status.checkpointed_since_promotion,
        stopping: status.stopping,
        oldest_wal: (status.oldest_wal_lsn > 0).then_some(Lsn(status.oldest_wal_lsn)),
        history: status
            .ancestors
            .iter()
            .map(|one| HistoryEntry { timeline: Timeline(one.timeline), end: Lsn(one.end_lsn) })
            .collect(),
        was_writable: status.was_writable,
    }
}
