//! The cluster-wide settings, and the time limits that make a lease safe (docs/protocol.md, "The lease").
//!
//! `Settings` is part of the replicated state. Each member calculates its `Timings` from the profile and the `ttl` in
//! it, so that they satisfy rules S2 and S3. Only until it knows this state, it uses its own configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sync::choose::{Mode, SyncPolicy};

pub const TTL_MIN: Duration = Duration::from_secs(2);
/// The parameters that must not be lower on a standby than on the primary that wrote its WAL.
pub const STANDBY_LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// The lease tolerates clocks whose rates deviate by up to this much from the real time.
pub const CLOCK_RATE_ERROR_PERCENT: u32 = 1;

/// The intended speed of failovers. It determines the timers of Raft and the default `ttl`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// `ttl` is 5 s.
    #[default]
    Default,
    /// `ttl` is 2 s. For members in one data center, on machines that are not overloaded.
    Fast,
}

impl Profile {
    pub fn ttl(self) -> Duration {
        match self {
            Profile::Default => Duration::from_secs(5),
            Profile::Fast => TTL_MIN,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub ttl_ms: u64,
    pub profile: Profile,
    /// With asynchronous replication, a standby that is further behind does not become the leader automatically.
    pub maximum_lag_on_failover_bytes: u64,
    /// How long the leader tries to restart a crashed PostgreSQL before it releases the lease. If another member can
    /// take over, the leader releases the lease earlier.
    pub primary_start_timeout_ms: u64,
    /// If true, diverged data is rewound where possible; if false, it is always replaced by a copy.
    pub use_pg_rewind: bool,
    /// Each member has a replication slot.
    pub use_slots: bool,
    pub parameters: BTreeMap<String, String>,
    /// HBA lines that follow those of Howdah.
    pub pg_hba: Vec<String>,
    pub synchronous_mode: Mode,
    /// What happens while no synchronous standby is available: if true, commits wait; if false, replication becomes
    /// asynchronous, and this is reported.
    pub synchronous_mode_strict: bool,
    /// How many standbys a commit waits for; at least 1.
    pub synchronous_node_count: u32,
    /// Commits do not wait for standbys that are further behind; `None` means no limit.
    pub maximum_lag_on_syncnode_bytes: Option<u64>,
    /// Replication slots for other programs, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slots: BTreeMap<String, PermanentSlot>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermanentSlot {
    Physical,
    Logical { database: String, plugin: String },
}

/// The default of `primary_start_timeout`.
const START_TIMEOUT_MS: u64 = 300_000;

impl Default for Settings {
    fn default() -> Self {
        Self {
            ttl_ms: 5000,
            profile: Profile::Default,
            maximum_lag_on_failover_bytes: 1024 * 1024,
            primary_start_timeout_ms: START_TIMEOUT_MS,
            use_pg_rewind: true,
            use_slots: true,
            parameters: BTreeMap::new(),
            pg_hba: Vec::new(),
            synchronous_mode: Mode::Off,
            synchronous_mode_strict: false,
            synchronous_node_count: 1,
            maximum_lag_on_syncnode_bytes: None,
            slots: BTreeMap::new(),
        }
    }
}

impl Settings {
    /// Whether each member has a replication slot. Without slots, PostgreSQL could count a reconnecting
    /// standby twice, so they are always used if commits wait for several standbys.
    pub fn has_slots(&self) -> bool {
        let several = self.synchronous_mode != Mode::Off && self.synchronous_node_count > 1;
        self.use_slots || several
    }

    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// How long a start of PostgreSQL may take. A short `primary_start_timeout` asks for an early failover, so it does not
    /// shorten the starts of standbys. With 0, the primary is started only if no other member can take over.
    pub fn start_limit(&self, as_primary: bool) -> Duration {
        let configured = self.primary_start_timeout_ms;
        let applies = as_primary && configured > 0;
        Duration::from_millis(if applies { configured } else { configured.max(START_TIMEOUT_MS) })
    }

    /// The rule for `maximum_lag_on_failover`: whether a standby that lacks this much WAL may lead.
    pub fn permits_lag(&self, bytes: u64) -> bool {
        bytes <= self.maximum_lag_on_failover_bytes
    }

    pub fn sync_policy(&self) -> SyncPolicy {
        SyncPolicy {
            mode: self.synchronous_mode,
            count: usize::try_from(self.synchronous_node_count).unwrap_or(usize::MAX).max(1),
            max_lag: self.maximum_lag_on_syncnode_bytes,
        }
    }
}

/// The reason why a `ttl` is rejected: it is below the minimum, or a single Raft election could cost a healthy leader
/// its lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    #[error("ttl {} ms is below the minimum of {} ms; increase ttl", ttl.as_millis(), TTL_MIN.as_millis())]
    TooShort { ttl: Duration },
    /// The lease can expire during a change of the Raft leader.
    #[error(
        "ttl {} ms is too short: a renewal can take {} ms (ttl/5 + 4 x Raft election time-out + 2 x RPC \
         time-out), but the leader may write for only {} ms after it has sent one; increase ttl or use `profile: fast`",
        ttl.as_millis(), needed.as_millis(), available.as_millis()
    )]
    TooTight {
        ttl: Duration,
        /// The longest time that a renewal can take.
        needed: Duration,
        /// How long the holder may write after it has sent a renewal.
        available: Duration,
    },
}

/// The part of `ttl` that the holder may use: when the fastest tolerated clock shows that `ttl` has passed,
/// the slowest one shows this time. By then, all processes of the old primary must have ended (rule S2).
pub fn holder_share(ttl: Duration, rate_error_percent: u32) -> Duration {
    ttl * (100 - rate_error_percent) / (100 + rate_error_percent)
}

/// The time that the guard needs to kill PostgreSQL, and the inaccuracy of timers.
fn kill_and_jitter(profile: Profile) -> Duration {
    Duration::from_millis(match profile {
        Profile::Default => 500 + 200,
        Profile::Fast => 300 + 100,
    })
}

/// How long the holder may write, counted from the moment before it sends a renewal (rule S2).
pub fn holder_limit(profile: Profile, ttl: Duration) -> Duration {
    holder_share(ttl, CLOCK_RATE_ERROR_PERCENT).saturating_sub(kill_and_jitter(profile))
}

/// The time limits that follow from the `ttl` and the profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// How long a challenger waits after the last renewal that it has applied.
    pub ttl: Duration,
    /// See [`holder_limit`].
    pub holder: Duration,
    /// The interval between renewals.
    pub renew_every: Duration,
    /// How long an election waits for the ballots of reachable members.
    pub window: Duration,
    /// The interval of Raft heartbeats.
    pub heartbeat: Duration,
    /// The shortest Raft election timeout.
    pub election_min: Duration,
    /// The longest Raft election timeout.
    pub election_max: Duration,
    /// The time limit of an RPC between members.
    pub rpc_timeout: Duration,
    /// The time limit for a connection to another member.
    pub connect_timeout: Duration,
    /// PostgreSQL is considered to hang if a new connection gets no answer for this time.
    pub probe_timeout: Duration,
    /// The time limit of a switchover.
    pub switchover: Duration,
}

impl Timings {
    /// # Errors
    /// A `TimingError` if `ttl` is too short.
    pub fn for_profile(profile: Profile, ttl: Duration) -> Result<Timings, TimingError> {
        let ms = Duration::from_millis;
        let (heartbeat, election_min, election_max, rpc_timeout, connect_timeout) = match profile {
            Profile::Default => (ms(250), ms(400), ms(600), ms(250), ms(150)),
            Profile::Fast => (ms(50), ms(120), ms(200), ms(80), ms(50)),
        };
        if ttl < TTL_MIN {
            return Err(TimingError::TooShort { ttl });
        }
        let holder = holder_limit(profile, ttl);
        let needed = ttl / 5 + election_max * 4 + rpc_timeout * 2;
        if needed >= holder {
            return Err(TimingError::TooTight { ttl, needed, available: holder });
        }
        Ok(Timings {
            ttl,
            holder,
            renew_every: ttl / 5,
            window: ttl / 5,
            heartbeat,
            election_min,
            election_max,
            rpc_timeout,
            connect_timeout,
            probe_timeout: (ttl / 2).max(ms(1000)),
            switchover: ttl * 2,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_ttl_of_each_profile_is_valid() {
        for profile in [Profile::Default, Profile::Fast] {
            let timings = Timings::for_profile(profile, profile.ttl()).unwrap();
            assert!(
                timings.holder < timings.ttl,
                "the holder must stop before another member takes over"
            );
        }
    }

    #[test]
    fn slots_are_always_used_if_commits_wait_for_several_standbys() {
        let settings = |synchronous_mode, synchronous_node_count| Settings {
            use_slots: false,
            synchronous_mode,
            synchronous_node_count,
            ..Settings::default()
        };
        assert!(!settings(Mode::Off, 2).has_slots());
        assert!(!settings(Mode::Quorum, 1).has_slots());
        assert!(settings(Mode::Quorum, 2).has_slots());
    }

    #[test]
    fn a_ttl_that_is_too_short_is_rejected() {
        assert!(matches!(
            Timings::for_profile(Profile::Fast, Duration::from_millis(1999)),
            Err(TimingError::TooShort { .. })
        ));
        assert!(matches!(
            Timings::for_profile(Profile::Default, Duration::from_secs(3)),
            Err(TimingError::TooTight { .. })
        ));
    }

    #[test]
    fn short_primary_start_timeout_does_not_prevent_starts() {
        for (configured_s, primary_s, standby_s) in [(0, 300, 300), (5, 5, 300), (900, 900, 900)] {
            let settings =
                Settings { primary_start_timeout_ms: configured_s * 1000, ..Settings::default() };
            assert_eq!(settings.start_limit(true).as_secs(), primary_s);
            assert_eq!(settings.start_limit(false).as_secs(), standby_s);
        }
    }
}
