//! Counts events since the start of the agent, for `/metrics`, and records when the control loop
//! last ran, for `/liveness`. The counters are in memory only; Prometheus handles counters that
//! start at zero again.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use howdah_core::{BootInstant, ChangeKind, ClusterState, Epoch, WallTime};
use howdah_proxy::{ListenerStatus, Proxy, SessionStatus};
use parking_lot::Mutex;

const KINDS: [ChangeKind; 7] = {
    use ChangeKind::{Bootstrap, Election, Reclaim, Restore, Switchover, Upgrade, UpgradeUndo};
    [Bootstrap, Election, Switchover, Reclaim, Restore, Upgrade, UpgradeUndo]
};
/// In milliseconds.
const BUCKET_BOUNDS_MS: [u64; 12] =
    [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 60_000];

#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKET_BOUNDS_MS.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    pub fn observe(&self, duration: Duration) {
        let ms = duration.as_millis();
        let bucket = BUCKET_BOUNDS_MS.iter().position(|bound| ms <= u128::from(*bound));
        self.buckets[bucket.unwrap_or(BUCKET_BOUNDS_MS.len())].fetch_add(1, Ordering::Relaxed);
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Returns the cumulative buckets with their upper bounds in seconds, the sum in seconds, and
    /// the count.
    pub fn read(&self) -> (Vec<(String, u64)>, f64, u64) {
        let mut below = 0;
        let mut buckets = Vec::new();
        for (index, bucket) in self.buckets.iter().enumerate() {
            below += bucket.load(Ordering::Relaxed);
            let bound =
                BUCKET_BOUNDS_MS.get(index).map(|ms| Duration::from_millis(*ms).as_secs_f64());
            buckets.push((bound.map_or("+Inf".to_owned(), |bound| bound.to_string()), below));
        }
        let sum = Duration::from_micros(self.sum_us.load(Ordering::Relaxed)).as_secs_f64();
        (buckets, sum, below)
    }
}

#[derive(Debug, Default)]
pub struct Metrics {
    /// From sending a renewal until it was applied.
    pub renewals: Histogram,
    /// From the start of an election until its end.
    pub elections: Histogram,
    /// How long writes were impossible.
    pub outages: Histogram,
    changes: [AtomicU64; KINDS.len()],
    rewinds: AtomicU64,
    suspensions: AtomicU64,
    is_suspended: std::sync::atomic::AtomicBool,
    clones: AtomicU64,
    /// The guard's deadline. This field and the next two are times of the boot clock in
    /// nanoseconds; 0 means none.
    deadline: AtomicU64,
    /// The last iteration of the control loop.
    turned: AtomicU64,
    /// The start of the open election.
    opened: AtomicU64,
    /// The index of the last outage that is counted, and the start of this agent.
    counted_outages: Mutex<(u64, WallTime)>,
    seen_epoch: AtomicU64,
    proxy: OnceLock<Arc<Proxy>>,
    vip: AtomicBool,
    /// Expiry of this member's certificate and of the first CA to expire, in seconds since 1970; 0:
    /// no certificates.
    certificate_expiry: [AtomicU64; 2],
    local: Mutex<LocalFacts>,
}

/// What only this member's REST API shows. It changes all the time, so it is not in the status that
/// the members exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalFacts {
    pub replay_paused: bool,
    /// The time of the last replayed commit, by the primary's clock.
    pub last_replayed: Option<WallTime>,
    /// When this member last reached a majority of the Raft group.
    pub quorum_seen: Option<WallTime>,
}

impl Metrics {
    /// If `quorum_seen` is `None`, the previous time is kept.
    pub fn observe(&self, facts: LocalFacts) {
        let mut local = self.local.lock();
        *local = LocalFacts { quorum_seen: facts.quorum_seen.or(local.quorum_seen), ..facts };
    }

    pub fn local(&self) -> LocalFacts {
        *self.local.lock()
    }

    pub fn set_proxy(&self, proxy: Arc<Proxy>) {
        // Called only once.
        let _ = self.proxy.set(proxy);
    }

    pub fn vip_held(&self, held: bool) {
        self.vip.store(held, Ordering::Relaxed);
    }

    /// Whether this machine holds the virtual address.
    pub fn has_vip(&self) -> bool {
        self.vip.load(Ordering::Relaxed)
    }

    /// `ca` is the expiry of the first CA to expire.
    pub fn set_certificate_expiry(&self, cert: SystemTime, ca: SystemTime) {
        for (known, at) in self.certificate_expiry.iter().zip([cert, ca]) {
            let since = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            known.store(since.as_secs(), Ordering::Relaxed);
        }
    }

    /// In seconds since 1970, by file; `None` without certificates.
    pub fn certificate_expiry(&self) -> Option<[(&'static str, u64); 2]> {
        let [cert, ca] = self.certificate_expiry.each_ref().map(|at| at.load(Ordering::Relaxed));
        (cert != 0).then_some([("cert", cert), ("ca", ca)])
    }

    pub fn proxy_ports(&self) -> Vec<ListenerStatus> {
        self.proxy.get().map(|proxy| proxy.status()).unwrap_or_default()
    }

    pub fn proxy_sessions(&self) -> Vec<SessionStatus> {
        self.proxy.get().map(|proxy| proxy.sessions()).unwrap_or_default()
    }

    /// The number of changes of each kind.
    pub fn leader_changes(&self) -> impl Iterator<Item = (ChangeKind, u64)> {
        KINDS
            .into_iter()
            .zip(&self.changes)
            .map(|(kind, count)| (kind, count.load(Ordering::Relaxed)))
    }

    /// The number of rewinds, and of copies.
    pub fn rewinds_and_clones(&self) -> (u64, u64) {
        (self.rewinds.load(Ordering::Relaxed), self.clones.load(Ordering::Relaxed))
    }

    pub fn set_suspended(&self, is_suspended: bool) {
        let begins = !self.is_suspended.swap(is_suspended, Ordering::Relaxed) && is_suspended;
        self.suspensions.fetch_add(u64::from(begins), Ordering::Relaxed);
    }

    pub fn suspensions(&self) -> u64 {
        self.suspensions.load(Ordering::Relaxed)
    }

    pub fn rewound(&self) {
        self.rewinds.fetch_add(1, Ordering::Relaxed);
    }

    pub fn cloned(&self) {
        self.clones.fetch_add(1, Ordering::Relaxed);
    }

    /// Called at each iteration of the control loop, with the guard's deadline.
    pub fn turn(&self, now: BootInstant, deadline: Option<BootInstant>) {
        self.turned.store(now.0, Ordering::Relaxed);
        self.deadline.store(deadline.map_or(0, |deadline| deadline.0), Ordering::Relaxed);
    }

    /// Called at the start. A member also counts the outages that have ended while it was away, except a new member, whose
    /// log is empty.
    pub fn count_outages_after(&self, last_log: u64, started: WallTime) {
        *self.counted_outages.lock() =
            (last_log, if last_log == 0 { started } else { WallTime(0) });
    }

    fn count_outages(&self, state: &ClusterState) {
        let mut counted = self.counted_outages.lock();
        let (index, since) = *counted;
        for outage in state.journal.outages.iter().rev().take_while(|outage| outage.index > index) {
            counted.0 = counted.0.max(outage.index);
            if outage.ended() >= since {
                self.outages.observe(Duration::from_millis(outage.duration_ms));
            }
        }
    }

    /// Counts the new changes of leader and outages in the applied state, and measures how long elections take.
    pub fn applied(&self, state: &ClusterState, now: BootInstant) {
        self.count_outages(state);
        let epoch = Epoch(self.seen_epoch.swap(state.epoch().0, Ordering::Relaxed));
        // Changes from before the start of this agent are not counted.
        if epoch != Epoch(0) {
            for change in state.changes.iter().filter(|change| change.epoch > epoch) {
                for (_, count) in
                    KINDS.iter().zip(&self.changes).filter(|(kind, _)| **kind == change.kind)
                {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        let opened = BootInstant(self.opened.load(Ordering::Relaxed));
        match (&state.election, opened.0) {
            (Some(_), 0) => self.opened.store(now.0, Ordering::Relaxed),
            (None, since) if since != 0 => {
                self.elections.observe(now.since(opened));
                self.opened.store(0, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// The time since the last iteration of the control loop.
    pub fn loop_age(&self, now: BootInstant) -> Duration {
        now.since(BootInstant(self.turned.load(Ordering::Relaxed)))
    }

    /// The time until the guard would kill PostgreSQL; `None` if it has no deadline.
    pub fn fence_margin_ms(&self, now: BootInstant) -> Option<u128> {
        let deadline = BootInstant(self.deadline.load(Ordering::Relaxed));
        (deadline.0 != 0).then(|| deadline.since(now).as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let histogram = Histogram::default();
        for ms in [1, 5, 6, 70_000] {
            histogram.observe(Duration::from_millis(ms));
        }
        let (buckets, sum, count) = histogram.read();
        assert_eq!((buckets[0].1, buckets[1].1, count), (2, 3, 4));
        assert_eq!(buckets.last(), Some(&("+Inf".to_owned(), 4)));
        assert!((sum - 70.012).abs() < 0.001, "{sum}");
    }

    #[test]
    fn each_new_outage_in_the_log_is_counted_once() {
        use howdah_core::cluster::command::RecordOutage;
        use howdah_core::cluster::history::journal::{OutageCause, Term};
        let mut state = ClusterState::default();
        for index in [5, 8] {
            let (began, cause, to) =
                (WallTime(index * 10_000), OutageCause::ServerEnded, Term::default());
            let from = Some(to.clone());
            state.apply(
                index,
                RecordOutage {
                    began,
                    duration_ms: index * 100,
                    is_estimate: false,
                    cause,
                    from,
                    to,
                }
                .into(),
            );
        }
        for (last_log, started, expected) in
            [(4, 99_000, (1.3, 2)), (5, 0, (0.8, 1)), (0, 99_000, (0.0, 0))]
        {
            let metrics = Metrics::default();
            metrics.count_outages_after(last_log, WallTime(started));
            (0..2).for_each(|_| metrics.applied(&state, BootInstant(1)));
            let (_, sum, count) = metrics.outages.read();
            assert_eq!((sum, count), expected);
        }
    }
}
