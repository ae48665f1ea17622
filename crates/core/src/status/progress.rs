//! Measures in seconds how far standbys and slots are behind. A stream that hangs reports no error, so only the age of the
//! WAL that is waiting shows it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ClusterView;
use crate::ids::{BootInstant, Lsn, MemberName};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// An age can be too low by its own length divided by this. In return, a year needs only a few hundred samples.
const PRECISION: u32 = 16;
/// A shorter delay can be due to the age of the probes, and is not published.
const MIN_DELAY_S: u64 = 2;
/// A standby that is behind, and whose position has not moved for this time, gets no WAL.
const STALLED_S: u64 = 15;
const PAGE_BYTES: u64 = 8192;
/// Nearly all WAL records are shorter.
const RECORD_BYTES: u64 = 8 * PAGE_BYTES;

/// Remembers when the WAL of this server reached each position.
#[derive(Clone, Debug, Default)]
pub struct WalClock {
    /// Both values increase.
    samples: Vec<(BootInstant, Lsn)>,
}

impl WalClock {
    pub fn observe(&mut self, now: BootInstant, end: Lsn) {
        match self.samples.last() {
            // The data was rewound or restored.
            Some((_, known)) if end < *known => self.samples.clear(),
            Some((at, known)) if end == *known || now.since(*at) < SAMPLE_INTERVAL => return,
            _ => {}
        }
        self.samples.push((now, end));
        let is_needless = |three: &[(BootInstant, Lsn)]| {
            three[2].0.since(three[0].0) <= now.since(three[2].0) / PRECISION
        };
        if let Some(first) = self.samples.windows(3).position(is_needless) {
            self.samples.remove(first + 1);
        }
    }

    /// How much WAL the server has got in the last `period` before it reached `end`, at least.
    pub fn bytes_before(&self, end: Lsn, period: Duration) -> u64 {
        let earlier = &self.samples[..self.samples.partition_point(|(_, reached)| *reached <= end)];
        let Some((last, _)) = earlier.last() else { return 0 };
        let first = earlier.iter().rfind(|(at, _)| last.since(*at) >= period).or(earlier.first());
        first.map_or(0, |(_, reached)| end.bytes_since(*reached))
    }

    /// For how long this server has had WAL after `position`, at least.
    pub fn age(&self, position: Lsn, now: BootInstant) -> Duration {
        let first = self.samples.partition_point(|(_, end)| *end <= position);
        self.samples.get(first).map_or(Duration::ZERO, |(at, _)| now.since(*at))
    }
}

/// How far a standby is behind, as the leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delay {
    /// The age of the oldest WAL that it has not received.
    pub receive_s: u64,
    /// The age of the oldest WAL that it has not replayed.
    pub replay_s: u64,
    /// For how long it has received nothing, although WAL was waiting.
    pub stalled_s: u64,
    /// The leader has a WAL sender for it.
    pub is_connected: bool,
}

impl Delay {
    pub fn is_stalled(self) -> bool {
        self.stalled_s >= STALLED_S
    }
}

/// The last position of each standby, and when it was reached.
#[derive(Clone, Debug, Default)]
pub struct DelayWatch(BTreeMap<MemberName, (Lsn, BootInstant)>);

impl DelayWatch {
    /// The standbys that are behind; `None` unless this member is the primary.
    pub fn observe(
        &mut self,
        view: &ClusterView<'_>,
        clock: &WalClock,
    ) -> Option<BTreeMap<MemberName, Delay>> {
        let mut known = std::mem::take(&mut self.0);
        if view.leader() != Some(view.me) || !view.own.is_primary() {
            return None;
        }
        let mut delays = BTreeMap::new();
        for name in view.state.members.keys() {
            let Some(status) = view.recent_status(name).filter(|status| status.is_standby()) else {
                continue;
            };
            let seen = view.now - view.status_of(name).map_or(Duration::ZERO, |(_, age)| age);
            let replayed = replayed(status.position.lsn, status.replay_lsn);
            let replay_s = clock.age(replayed, seen).as_secs();
            if replay_s < MIN_DELAY_S {
                continue;
            }
            // The standby's own position is out of date if its agent gets no session.
            let standby = status.peer_view(Duration::ZERO).standby(name);
            let sender = view.own.wal_senders.iter().find(|sender| sender.serves(&standby));
            let received = status
                .position
                .lsn
                .max(sender.and_then(|sender| sender.flushed).unwrap_or_default());
            let unmoved = known.remove(name).filter(|(position, _)| *position == received);
            let (_, moved) =
                *self.0.entry(name.clone()).or_insert(unmoved.unwrap_or((received, seen)));
            let receive_s = clock.age(received, seen).as_secs();
            let stalled_s = receive_s.min(seen.since(moved).as_secs());
            delays.insert(
                name.clone(),
                Delay { receive_s, replay_s, stalled_s, is_connected: sender.is_some() },
            );
        }
        Some(delays)
    }
}

/// While no transaction commits, the primary sends only full pages. The last record is then usually incomplete, and cannot
/// be replayed.
fn replayed(received: Lsn, replayed: Option<Lsn>) -> Lsn {
    let awaits_rest = |replayed: &Lsn| {
        received.0.is_multiple_of(PAGE_BYTES) && received.bytes_since(*replayed) < RECORD_BYTES
    };
    replayed.filter(|lsn| !awaits_rest(lsn)).unwrap_or(received)
}

impl ClusterView<'_> {
    /// `None` if the leader has not measured it.
    pub fn delay_of(&self, standby: &MemberName) -> Option<Delay> {
        let leader = self.leader().filter(|leader| *leader != standby)?;
        self.recent_status(standby).filter(|status| status.is_standby())?;
        let delays = self.recent_status(leader)?.facts.delays.as_ref()?;
        Some(delays.get(standby).copied().unwrap_or_default())
    }

    /// Whether the standby reports a stream on which no WAL arrives.
    pub fn has_stalled_stream(&self, standby: &MemberName) -> bool {
        self.recent_status(standby).is_some_and(|status| status.streaming_epoch.is_some())
            && self.delay_of(standby).is_some_and(Delay::is_stalled)
    }

    /// Whether this member streams, according to itself and to the leader.
    pub fn streams(&self) -> bool {
        self.own.is_streaming() && !self.has_stalled_stream(self.me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> BootInstant {
        BootInstant(number * 1_000_000_000)
    }

    #[test]
    fn ages_stay_precise_with_few_samples() {
        let (mut clock, end) = (WalClock::default(), 200_000);
        (1..=end).for_each(|nth| clock.observe(second(nth), Lsn(nth)));
        assert!(clock.samples.len() < 400, "{}", clock.samples.len());
        for age in [0, 1, 30, 3600, 150_000] {
            let measured = clock.age(Lsn(end - age - 1), second(end)).as_secs();
            assert!((age - age / 15..=age).contains(&measured), "{age}: {measured}");
        }
    }

    #[test]
    fn a_pause_in_the_writes_is_no_delay_and_a_rewind_is_a_new_beginning() {
        let mut clock = WalClock::default();
        for (at, end) in [(1, 10), (500, 10), (600, 20)] {
            clock.observe(second(at), Lsn(end));
        }
        assert_eq!([10, 20].map(|lsn| clock.age(Lsn(lsn), second(603)).as_secs()), [3, 0]);
        clock.observe(second(700), Lsn(15));
        assert_eq!(clock.age(Lsn(0), second(701)).as_secs(), 1);
    }

    #[test]
    fn an_incomplete_record_is_not_waiting_for_the_replay() {
        for (received, done, expected) in
            [(81_920, 81_768, 81_920), (81_928, 81_768, 81_768), (81_920, 8, 8)]
        {
            assert_eq!(replayed(Lsn(received), Some(Lsn(done))), Lsn(expected));
        }
    }
}
