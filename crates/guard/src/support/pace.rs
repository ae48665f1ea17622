//! When beats are sent, and when their absence is reported (rules F7 and F8). This prevents needless failovers, but is not
//! needed for safety.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::cluster::support::{Guards, Terms};
use howdah_core::{BootInstant, Epoch, Incarnation, MemberName};
use serde::{Deserialize, Serialize};

use super::promise::Beat;

/// A beat without an answer is repeated at this interval. A supporter listens for a silent leader at the same.
const REPEAT: Duration = Duration::from_millis(25);
/// A guard is steady when it has answered each beat in time for this long.
const STEADY_AFTER: Duration = Duration::from_secs(2);
/// The same for a guard that has answered all beats of a new leader.
const STEADY_FROM_THE_START: Duration = Duration::from_millis(750);
/// For this time after a needless suspension, or after a second early election, promises are twice as long.
const CAUTION: Duration = Duration::from_secs(600);
/// A supporter must have listened this often without a stall of its own, before it takes the leader for silent.
const CHECKS: u32 = 4;
const STALL: Duration = Duration::from_millis(50);

/// The leader's time limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// `failover_after`.
    pub promise: Duration,
    pub longest_promise: Duration,
    /// A guard that is silent for this time is forgotten.
    pub forget_after: Duration,
}

#[derive(Clone, Debug)]
struct Peer {
    incarnation: Incarnation,
    /// When the newest beat that it has answered was sent.
    answered: BootInstant,
    /// `None` while an answer is overdue.
    in_time_since: Option<BootInstant>,
    /// When the first beat since its last answer was sent.
    awaited_since: Option<BootInstant>,
}

/// The leader's side. Each round sends a beat to all peers, and repeats it until they answer.
#[derive(Clone, Debug, Default)]
pub(super) struct Rounds {
    pub pace: Pace,
    pub names: BTreeSet<MemberName>,
    peers: BTreeMap<MemberName, Peer>,
    began: BootInstant,
    /// When this member sent its first beat as the leader.
    first_began: Option<BootInstant>,
    /// The promise of this round's first beat.
    promised: Duration,
    repeated: BootInstant,
    /// The longer promise after a needless suspension, and until when it applies.
    caution: (Duration, BootInstant),
    /// The last epoch whose leader fell silent, and when.
    silent_leader: Option<(Epoch, BootInstant)>,
}

impl Rounds {
    pub fn promise(&self, now: BootInstant) -> Duration {
        let longer = if now < self.caution.1 { self.caution.0 } else { Duration::ZERO };
        longer.min(self.pace.longest_promise).max(self.pace.promise)
    }

    pub fn be_cautious(&mut self, now: BootInstant) {
        self.caution = (self.promise(now) * 2, now + CAUTION);
    }

    /// Called for a withdrawal or a suspension. If two leaders fall silent within minutes, the machines probably stall.
    pub fn note_silent_leader(&mut self, epoch: Epoch, now: BootInstant) {
        let earlier = self.silent_leader.replace((epoch, now));
        if earlier.is_some_and(|(of, at)| of != epoch && now.since(at) < CAUTION) {
            self.be_cautious(now);
        }
    }

    /// Called while this member does not lead.
    pub fn forget(&mut self) {
        self.peers.clear();
        self.first_began = None;
    }

    /// A longer promise counts only from the round that asks for it, because the previous one runs out until then.
    fn next_round(&self, now: BootInstant) -> BootInstant {
        self.began + self.promise(now).min(self.promised) * 2 / 7
    }

    fn awaited(&self) -> impl Iterator<Item = &MemberName> {
        self.peers.iter().filter(|(_, peer)| peer.answered < self.began).map(|(name, _)| name)
    }

    /// The members that get a beat now.
    pub fn due(&mut self, now: BootInstant) -> Vec<MemberName> {
        let began = self.began;
        let is_overdue = now >= self.began + self.promise(now) / 7;
        self.peers.retain(|name, peer| {
            self.names.contains(name) && now.since(peer.answered) < self.pace.forget_after
        });
        for peer in self.peers.values_mut().filter(|peer| is_overdue && peer.answered < began) {
            peer.in_time_since = None;
        }
        if now >= self.next_round(now) {
            (self.began, self.repeated, self.promised) = (now, now, self.promise(now));
            self.first_began.get_or_insert(now);
            return self.names.iter().cloned().collect();
        }
        if now < self.repeated + REPEAT {
            return Vec::new();
        }
        self.repeated = now;
        self.awaited().cloned().collect()
    }

    /// The promise to ask of this member in a beat that is sent now. It ends no later than that of the first unanswered beat.
    /// Otherwise, a leader that receives nothing would keep its supporters from withdrawing.
    pub fn ask(&mut self, name: &MemberName, now: BootInstant) -> Duration {
        let since = self.peers.get_mut(name).map(|peer| *peer.awaited_since.get_or_insert(now));
        self.promise(now).saturating_sub(now.since(since.unwrap_or(now)))
    }

    pub fn wake_at(&self, now: BootInstant) -> BootInstant {
        let repetition = self.awaited().next().map(|_| self.repeated + REPEAT);
        repetition.map_or(self.next_round(now), |at| at.min(self.next_round(now)))
    }

    pub fn answered(
        &mut self,
        by: &MemberName,
        incarnation: Incarnation,
        beat: &Beat,
        now: BootInstant,
    ) {
        // The answer to a shortened beat counts like that to the earlier beat with the same end.
        let sent = beat.sent.min(now) - self.promise(now).saturating_sub(beat.promise);
        let new = Peer { incarnation, answered: sent, in_time_since: None, awaited_since: None };
        let peer = self.peers.entry(by.clone()).or_insert_with(|| new.clone());
        if peer.incarnation != incarnation {
            *peer = new;
        }
        (peer.answered, peer.awaited_since) = (peer.answered.max(sent), None);
        if sent >= self.began {
            peer.in_time_since.get_or_insert(now);
        }
    }

    pub fn answering(&self) -> Guards {
        self.peers.iter().map(|(name, peer)| (name.clone(), peer.incarnation)).collect()
    }

    pub fn steady(&self, now: BootInstant) -> BTreeSet<MemberName> {
        let first_was_due = self.first_began.map(|began| began + self.pace.promise / 7);
        let needed =
            |since| if Some(since) <= first_was_due { STEADY_FROM_THE_START } else { STEADY_AFTER };
        let is_steady =
            |peer: &Peer| peer.in_time_since.is_some_and(|time| now.since(time) >= needed(time));
        self.peers
            .iter()
            .filter(|(_, peer)| is_steady(peer))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Whether too few supporters answer in time.
    pub fn is_late(&self, terms: &Terms) -> bool {
        let in_time = self.peers.iter().filter(|(name, peer)| {
            peer.in_time_since.is_some() && terms.names(name, peer.incarnation)
        });
        in_time.count() < terms.answers_needed()
    }
}

/// The supporter's side. If its own machine stalls, the leader may have had no chance to reach it.
#[derive(Clone, Debug, Default)]
pub(super) struct Listener {
    /// The newest epoch of a beat.
    pub epoch: Option<Epoch>,
    next_check: BootInstant,
    checks: u32,
    is_silent: bool,
}

impl Listener {
    pub fn heard(&mut self, epoch: Epoch, promised_until: BootInstant) {
        let next_check = promised_until - REPEAT * (CHECKS - 1);
        *self = Self { epoch: Some(epoch), next_check, checks: 0, is_silent: false };
    }

    /// Called when no beat is waiting to be read.
    pub fn check(&mut self, promised_until: BootInstant, now: BootInstant) {
        if self.wake_at().is_some_and(|due| now >= due) {
            self.checks = if now.since(self.next_check) > STALL { 0 } else { self.checks + 1 };
            self.next_check = now + REPEAT;
            self.is_silent = self.checks >= CHECKS && now >= promised_until;
        }
    }

    pub fn wake_at(&self) -> Option<BootInstant> {
        self.epoch.filter(|_| !self.is_silent).map(|_| self.next_check)
    }

    pub fn silent_epoch(&self) -> Option<Epoch> {
        self.epoch.filter(|_| self.is_silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    #[test]
    fn a_supporter_that_has_stalled_listens_again_before_it_withdraws() {
        for (resumes, expected) in [(0, 1700), (1800, 1900)] {
            let mut listener = Listener::default();
            listener.heard(Epoch(2), at(1700));
            let silent = (resumes..3000).find(|ms| {
                listener.check(at(1700), at(*ms));
                listener.silent_epoch().is_some()
            });
            assert_eq!(silent, Some(expected));
        }
    }

    #[test]
    fn a_guard_that_answers_from_the_first_beat_is_steady_sooner() {
        let [promise, longest_promise, forget_after] = [700, 2500, 5000].map(Duration::from_millis);
        let pace = Pace { promise, longest_promise, forget_after };
        for (answers_from, expected) in [(1000, 1750), (1200, 3200)] {
            let mut rounds = Rounds { pace, names: ["b".into()].into(), ..Rounds::default() };
            let steady_at = (1000..4000).find(|&ms| {
                for name in rounds.due(at(ms)).into_iter().filter(|_| ms >= answers_from) {
                    let beat = Beat { epoch: Epoch(1), renewals: 1, sent: at(ms), promise };
                    rounds.answered(&name, Incarnation(1), &beat, at(ms));
                }
                !rounds.steady(at(ms)).is_empty()
            });
            assert_eq!(steady_at, Some(expected));
        }
    }

    #[test]
    fn a_beat_is_repeated_until_it_is_answered_or_late() {
        let [promise, longest_promise, forget_after] = [700, 2500, 5000].map(Duration::from_millis);
        let (name, guard) = (MemberName::from("b"), Incarnation(1));
        let terms = Terms { supporters: [(name.clone(), guard)].into(), withdrawals: 1 };
        let mut rounds = Rounds {
            pace: Pace { promise, longest_promise, forget_after },
            names: [name.clone()].into(),
            ..Rounds::default()
        };
        let mut sent = Vec::new();
        for ms in 1000..3500 {
            if !rounds.due(at(ms)).is_empty() {
                sent.push(ms);
                if ms < 3400 {
                    let beat = Beat { epoch: Epoch(1), renewals: 1, sent: at(ms), promise };
                    rounds.answered(&name, guard, &beat, at(ms));
                }
            }
        }
        assert_eq!(sent[11..], [3200, 3400, 3425, 3450, 3475]);
        assert!(!rounds.is_late(&terms) && rounds.steady(at(3499)).contains(&name));
        rounds.due(at(3500));
        assert!(rounds.is_late(&terms) && rounds.steady(at(3500)).is_empty());

        for expected in [1400, 2500, 2500] {
            rounds.be_cautious(at(4000));
            assert_eq!(rounds.promise(at(4000)).as_millis(), expected);
        }
        assert_eq!(rounds.promise(at(604_000)), promise);

        for (epoch, seconds, expected) in
            [(1, 700, 700), (1, 710, 700), (2, 1400, 700), (3, 1500, 1400)]
        {
            rounds.note_silent_leader(Epoch(epoch), at(seconds * 1000));
            assert_eq!(rounds.promise(at(seconds * 1000)).as_millis(), expected);
        }
    }
}
