//! The cluster-wide settings, which are part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::standby_cluster::StandbyCluster;
use crate::cluster::sync::{Mode, SyncPolicy};
use crate::timings::{FAILOVER_AFTER_MIN, Profile, Timings};

/// The parameters that must not be lower on a standby than on the primary that wrote its WAL.
pub const STANDBY_LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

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
    /// No other member takes over automatically until the leader has failed for this long.
    #[serde(skip_serializing_if = "FailoverDelay::is_none")]
    pub failover_delay: FailoverDelay,
    /// As it was configured; [`Settings::failover_after`] is the time that applies.
    #[serde(skip_serializing_if = "FailoverAfter::is_default")]
    pub failover_after: FailoverAfter,
    #[serde(skip_serializing_if = "FailbackAfter::is_off")]
    pub failback_after: FailbackAfter,
    /// If true, diverged data is rewound where possible; if false, it is always replaced by a copy.
    pub use_pg_rewind: bool,
    /// Each member has a replication slot.
    pub use_slots: bool,
    pub parameters: BTreeMap<String, String>,
    /// HBA lines that follow those of Howdah.
    pub pg_hba: Vec<String>,
    pub synchronous_mode: Mode,
    /// A user has written `synchronous_mode: off`. Before 0.7.0, a missing key was stored as the same mode.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_off_written: bool,
    /// What happens while no synchronous standby is available: if true, commits wait; if false, `not_strict` decides.
    /// [`ClusterState::is_strict`](crate::ClusterState::is_strict) has the result.
    pub synchronous_mode_strict: bool,
    #[serde(skip_serializing_if = "NotStrict::is_inherited")]
    pub not_strict: NotStrict,
    /// How many standbys a commit waits for; at least 1.
    pub synchronous_node_count: u32,
    /// Commits do not wait for standbys that are further behind; `None` means no limit.
    pub maximum_lag_on_syncnode_bytes: Option<u64>,
    /// The subscriptions that need not wait for standbys. `None` in settings from before 0.7.0, until the leader has looked at
    /// its subscriptions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asynchronous_subscriptions: Option<BTreeSet<String>>,
    /// These are the subscriptions that did not wait before 0.7.0, and no user has confirmed the list.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inherits_subscriptions: bool,
    /// Replication slots for other programs, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slots: BTreeMap<String, PermanentSlot>,
    #[serde(skip_serializing_if = "BackupSettings::is_empty")]
    pub backup: BackupSettings,
    /// Only a promotion removes it, and no change of the settings adds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby_cluster: Option<StandbyCluster>,
}

/// Why `synchronous_mode_strict` is not true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotStrict {
    /// A release before 0.7.0 has stored `false`, which was also its default.
    #[default]
    Inherited,
    /// A user has written `false`.
    Written,
    /// The key is missing, so the members decide.
    Unset,
}

impl NotStrict {
    fn is_inherited(&self) -> bool {
        *self == Self::Inherited
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverDelay {
    pub ms: u64,
}

impl FailoverDelay {
    pub fn is_none(&self) -> bool {
        self.ms == 0
    }

    pub fn duration(self) -> Duration {
        Duration::from_millis(self.ms)
    }
}

/// For how long the leader may be silent until an early election opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverAfter {
    /// `None` is the default, and 0 means never.
    pub ms: Option<u64>,
}

impl FailoverAfter {
    pub fn is_default(&self) -> bool {
        self.ms.is_none()
    }
}

/// For how long a member with a higher priority must have been ready until the leader switches over to it; 0 means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailbackAfter {
    pub ms: u64,
}

impl FailbackAfter {
    pub fn is_off(&self) -> bool {
        self.ms == 0
    }
}

/// Schedules and retention, by their keys in the section `backup`. They override the members' files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings(pub BTreeMap<String, String>);

impl BackupSettings {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermanentSlot {
    Physical,
    Logical { database: String, plugin: String },
}

impl PermanentSlot {
    pub fn is_logical(&self) -> bool {
        *self != Self::Physical
    }
}

/// The default of `primary_start_timeout`.
const START_TIMEOUT_MS: u64 = 300_000;

/// What a stored record means by a missing field. The defaults of a configuration are in `howdah-config`.
impl Default for Settings {
    fn default() -> Self {
        Self {
            ttl_ms: 5000,
            profile: Profile::Default,
            maximum_lag_on_failover_bytes: 1024 * 1024,
            primary_start_timeout_ms: START_TIMEOUT_MS,
            failover_delay: FailoverDelay::default(),
            failover_after: FailoverAfter::default(),
            failback_after: FailbackAfter::default(),
            use_pg_rewind: true,
            use_slots: true,
            parameters: BTreeMap::new(),
            pg_hba: Vec::new(),
            synchronous_mode: Mode::Off,
            is_off_written: false,
            synchronous_mode_strict: false,
            not_strict: NotStrict::Inherited,
            synchronous_node_count: 1,
            maximum_lag_on_syncnode_bytes: None,
            asynchronous_subscriptions: None,
            inherits_subscriptions: false,
            slots: BTreeMap::new(),
            backup: BackupSettings::default(),
            standby_cluster: None,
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

    pub fn has_logical_slots(&self) -> bool {
        self.slots.values().any(PermanentSlot::is_logical)
    }

    /// Whether `synchronous_mode` is `off`, although perhaps no user has chosen that.
    pub fn inherits_off(&self) -> bool {
        self.synchronous_mode == Mode::Off && !self.is_off_written
    }

    /// Whether `synchronous_mode_strict` is `false`, although perhaps no user has chosen that.
    pub fn inherits_not_strict(&self) -> bool {
        !self.synchronous_mode_strict && self.not_strict == NotStrict::Inherited
    }

    /// Whether `synchronous_mode_strict` is missing, so that it follows the members.
    pub fn is_strict_unset(&self) -> bool {
        !self.synchronous_mode_strict && self.not_strict == NotStrict::Unset
    }

    /// Whether `synchronous_mode_strict` is true, and has an effect.
    pub fn is_always_strict(&self) -> bool {
        self.synchronous_mode_strict && self.synchronous_mode != Mode::Off
    }

    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// How long a renewal is valid. A longer `failover_delay` extends the lease itself: a delay after the lease would only
    /// prolong the outage, because the guard has killed PostgreSQL by then.
    pub fn lease_ms(&self) -> u64 {
        self.ttl_ms.max(self.failover_delay.ms)
    }

    /// For how long the leader may be silent until an early election opens; `None` if elections wait for the lease. Waiting
    /// is the default with asynchronous replication, where a needless failover loses commits.
    pub fn failover_after(&self) -> Option<Duration> {
        if !self.failover_delay.is_none() {
            return None;
        }
        let time = match self.failover_after.ms {
            Some(ms) => Duration::from_millis(ms),
            None if self.synchronous_mode == Mode::Off => return None,
            None => self.timings().failover_after,
        };
        // A time below the minimum, such as 0, switches early elections off. So does one that is not shorter than `ttl`.
        (FAILOVER_AFTER_MIN..self.ttl()).contains(&time).then_some(time)
    }

    /// The time limits that follow from these settings. A lease can still have another `ttl`; see
    /// `ClusterState::timings`.
    pub fn timings(&self) -> Timings {
        Timings::new(self.profile, self.ttl())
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

#[cfg(test)]
mod tests {
    use super::*;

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
    fn early_elections_are_the_default_only_with_synchronous_replication() {
        for (synchronous_mode, ttl_ms, ms, delay_ms, expected_ms) in [
            (Mode::Quorum, 5000, None, 0, Some(714)),
            (Mode::On, 2000, None, 0, Some(500)),
            (Mode::Off, 5000, None, 0, None),
            (Mode::Off, 5000, Some(900), 0, Some(900)),
            (Mode::Quorum, 5000, Some(0), 0, None),
            (Mode::Quorum, 5000, Some(5000), 0, None),
            (Mode::Quorum, 5000, None, 1000, None),
        ] {
            let (failover_after, failover_delay) =
                (FailoverAfter { ms }, FailoverDelay { ms: delay_ms });
            let settings = Settings {
                synchronous_mode,
                ttl_ms,
                failover_after,
                failover_delay,
                ..Settings::default()
            };
            assert_eq!(
                settings.failover_after().map(|delay| delay.as_millis()),
                expected_ms,
                "{settings:?}"
            );
        }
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
