//! Outages and drills, which are kept longer than events; the members that are known to be absent; and the problems that the
//! webhook knows of.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::event::{Event, ReleaseReason};
use crate::cluster::OperationError;
use crate::ids::{Epoch, MemberName, WallTime};

/// Outages and drills are kept for at least this time.
const KEPT_MS: u64 = 90 * 86_400_000;
/// This many of each are kept even if they are older.
const KEPT_AT_LEAST: usize = 100;
/// This limits the size of the state if a cluster fails again and again.
pub const KEPT_AT_MOST: usize = 2000;
/// Older outages lose their steps, so that the history fits into a message.
const KEPT_WITH_STEPS: usize = 500;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entries {
    /// Oldest first.
    pub outages: VecDeque<Outage>,
    /// Oldest first.
    pub drills: VecDeque<Drill>,
    /// The members of which the last event says that they are unreachable.
    pub absent: BTreeSet<MemberName>,
    /// The problems whose beginning was sent to the webhook, but not their end, by their keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub notified: BTreeMap<String, NotifiedProblem>,
}

/// What a notification has said about a problem. The notification of its end repeats this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedProblem {
    pub code: String,
    pub member: Option<MemberName>,
    pub severity: Severity,
    pub text: String,
    pub remedy: String,
    pub at: WallTime,
}

/// The entries of the journal. Each renewal of the lease copies the state, so the copies share the entries until one changes
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal(Arc<Entries>);

impl Journal {
    pub fn is_empty(&self) -> bool {
        *self.0 == Entries::default()
    }

    pub(crate) fn edit(&mut self) -> &mut Entries {
        Arc::make_mut(&mut self.0)
    }
}

impl std::ops::Deref for Journal {
    type Target = Entries;

    fn deref(&self) -> &Entries {
        &self.0
    }
}

impl Serialize for Journal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Entries::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Journal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Entries::deserialize(deserializer).map(|entries| Self(Arc::new(entries)))
    }
}

/// Adds an entry, and removes those that need not be kept.
pub(crate) fn append<T>(entries: &mut VecDeque<T>, entry: T, time: fn(&T) -> WallTime) {
    let oldest = WallTime(time(&entry).0.saturating_sub(KEPT_MS));
    entries.push_back(entry);
    while entries.len() > KEPT_AT_MOST
        || entries.len() > KEPT_AT_LEAST
            && entries.front().is_some_and(|entry| time(entry) < oldest)
    {
        entries.pop_front();
    }
}

impl Entries {
    /// Adds an outage. If the journal is full, the shortest outage without a change of leader is removed first, so that a
    /// standby that stalls again and again displaces no failover.
    pub(crate) fn add_outage(&mut self, outage: Outage) {
        let outages = &mut self.outages;
        let weight = |outage: &Outage| (outage.from != outage.to, outage.duration_ms);
        if outages.len() >= KEPT_AT_MOST {
            let least = outages.iter().enumerate().min_by_key(|(_, outage)| weight(outage));
            outages.remove(least.map_or(0, |(position, _)| position));
        }
        append(outages, outage, Outage::ended);
        if let Some(old) = outages.iter_mut().nth_back(KEPT_WITH_STEPS) {
            old.steps = Vec::new();
        }
    }
}

/// A leader and its epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub leader: MemberName,
    pub epoch: Epoch,
}

/// The time from the last moment at which a write could succeed to the first at which it could again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Index of the log entry.
    pub index: u64,
    pub began: WallTime,
    pub duration_ms: u64,
    /// No member has seen it begin, so it can have been shorter.
    pub is_estimate: bool,
    pub cause: OutageCause,
    pub from: Term,
    pub to: Term,
    pub steps: Vec<Event>,
    pub loss: OutageLoss,
}

impl Outage {
    /// Whether the leader of this epoch got its lease during the outage.
    pub fn includes_start_of(&self, epoch: Epoch) -> bool {
        self.from.epoch < epoch && epoch <= self.to.epoch
    }

    pub fn ended(&self) -> WallTime {
        WallTime(self.began.0.saturating_add(self.duration_ms))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutageCause {
    /// The leader's machine, network or agent has failed.
    LeaderSilent,
    NoMajority,
    /// No member was running when the outage began, or all have restarted since.
    AllStopped,
    ServerEnded,
    /// Howdah has shut PostgreSQL down.
    ServerStopped,
    ServerHung,
    VolumeStalled,
    /// These synchronous standbys were not streaming.
    StandbysMissing(Vec<MemberName>),
    /// These synchronous standbys were connected, but confirmed no WAL.
    StandbysSilent(Vec<MemberName>),
    Refused(WriteRefusal),
    Released(ReleaseReason),
    Switchover,
    FailoverRequested,
    Restore,
    /// The guard has suspended PostgreSQL, because the leader lacked support.
    Suspended,
    /// A major upgrade of PostgreSQL, or an attempt that was cancelled.
    Upgrade,
    UpgradeUndo,
    /// PostgreSQL was running, but new sessions or commits failed.
    ChecksFailed,
}

/// Why a primary that admits clients refuses their writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteRefusal {
    Wraparound,
    ReadOnlyDefault,
    VolumeFull,
    VolumeReadOnly,
}

/// The acknowledged writes that an outage may have lost, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OutageLoss {
    Nothing,
    /// Only commits that did not wait for a standby.
    NoSynchronousCommit,
    /// The last writes. This much of the WAL is known to be missing.
    LastWrites {
        bytes: u64,
    },
    AfterRestoreTarget,
    /// The commits since a major upgrade that an operator has undone.
    SinceUpgrade,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillKind {
    Switchover,
    Failover,
}

impl DrillKind {
    pub const ALL: [Self; 2] = [Self::Switchover, Self::Failover];

    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }
}

/// A change of leader that was caused in order to measure it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    pub kind: DrillKind,
    pub began: WallTime,
    pub from: Term,
    /// `None` if no other leader has accepted a write.
    pub to: Option<Term>,
    /// The longest time between two commits of the drill's client.
    pub outage_ms: u64,
    /// The number of its commits that were acknowledged.
    pub commits: u64,
    /// The number of those that the new leader does not have.
    pub lost: u64,
    /// How long after the beginning the former leader streamed again.
    pub rejoin_ms: Option<u64>,
    /// `None` if the drill has passed.
    pub failure: Option<OperationError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_90_days_are_kept_up_to_a_limit() {
        let kept = |every_ms: u64, count: u64| {
            let mut entries = VecDeque::new();
            (0..count).for_each(|nth| append(&mut entries, WallTime(nth * every_ms), |time| *time));
            entries.len()
        };
        let day_ms = 86_400_000;
        assert_eq!(kept(day_ms / 10, 5000), 901);
        assert_eq!(kept(day_ms * 10, 5000), KEPT_AT_LEAST);
        assert_eq!(kept(1000, 5000), KEPT_AT_MOST);
    }
}
