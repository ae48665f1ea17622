//! What a member learns over time from the status of the others: their clocks, its own absences, and the last hour of the
//! primary's clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use howdah_core::cluster::history::incident::Incident;
use howdah_core::status::{ClientHistory, ClusterView, FileFacts, clock_problem};
use howdah_core::{EventDetail, MemberName, Problem, WallTime};
use parking_lot::Mutex;

use crate::clock;

pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// A message that was delayed makes its sender's clock seem slow, so the highest of this many differences counts.
const CLOCK_SAMPLES: usize = 8;
/// A member flaps if the leader has lost contact with it this often within `FLAPPING_TIME`.
const FLAPPING_COUNT: usize = 3;
const FLAPPING_TIME: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub struct Observations {
    /// How far the clock of each member was ahead in its last messages, in milliseconds.
    clocks: Mutex<BTreeMap<MemberName, VecDeque<i64>>>,
    pub clients: Mutex<ClientHistory>,
    /// For the status.
    pub file: Mutex<Option<FileFacts>>,
    /// See `MemberFacts::tried_servers`.
    pub tried_servers: Mutex<BTreeMap<MemberName, Option<howdah_core::text::Diagnostic>>>,
    pub migrations: Mutex<BTreeMap<String, howdah_core::status::MigrationProgress>>,
    /// The roles that `apply_file` declares, while this member is in charge of it.
    pub declared_roles: Mutex<BTreeSet<String>>,
    pub proxies: Mutex<howdah_core::status::KnownProxies>,
    pub(crate) waits: crate::long_work::Waits,
    pub failback: Mutex<Option<howdah_core::status::Failback>>,
    /// The zone of its node in Kubernetes. It is empty if the node has none, and `None` while this is unknown.
    pub zone: Mutex<Option<String>>,
}

impl Observations {
    pub(crate) fn note_clock(&self, member: &MemberName, sent_at: WallTime) {
        let mut clocks = self.clocks.lock();
        let samples = clocks.entry(member.clone()).or_default();
        samples.truncate(CLOCK_SAMPLES - 1);
        samples.push_front(sent_at.0.wrapping_sub(clock::wall().0).cast_signed());
    }

    pub(crate) fn clock_problem(&self, view: &ClusterView<'_>) -> Option<Problem> {
        let mut clocks = self.clocks.lock();
        clocks.retain(|name, _| view.recent_status(name).is_some());
        let highest = |(name, samples): (&MemberName, &VecDeque<i64>)| {
            Some((name.clone(), *samples.iter().max()?))
        };
        clock_problem(&clocks.iter().filter_map(highest).collect::<Vec<_>>(), view.leader())
    }
}

/// Absences before the start of this agent do not count: an operator may have restarted it.
pub(crate) fn flapping(view: &ClusterView<'_>, started: WallTime) -> Option<Problem> {
    let since = started.max(clock::wall() - FLAPPING_TIME);
    let absence = EventDetail::Incident(Incident::Unreachable);
    let events = view.state.events.iter();
    let count = events
        .filter(|event| event.at > since && event.member == *view.me && event.detail == absence)
        .count();
    (count >= FLAPPING_COUNT)
        .then_some(Problem::Flapping { count, minutes: FLAPPING_TIME.as_secs() / 60 })
}
