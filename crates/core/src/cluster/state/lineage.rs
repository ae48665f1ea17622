//! The timelines in the replicated log: which epoch wrote each one, and where it leaves its parent.
//!
//! Elections use them to compare positions, and members to detect diverged data (docs/protocol.md,
//! "Promise and ballot" and "Rejoining"). The recorded timelines form one tree. The newest one, by epoch,
//! and its ancestors are the *chain*. Nothing outside the chain was acknowledged under the current leader.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, HistoryEntry, Lsn, Position, Timeline};
use crate::safety_rules::safety_rules;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TimelineRecord {
    /// The epoch whose holder wrote or recorded it; 0 if it is older than the cluster.
    pub epoch: Epoch,
    /// The parent timeline and the fork point; `None` for the first known timeline.
    pub parent: Option<HistoryEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timelines {
    pub recorded: BTreeMap<Timeline, TimelineRecord>,
    /// The numbers that grants have reserved, and those of promotions by hand that an operator has accepted. No grant
    /// reserves one of them again, whether or not the timeline was recorded.
    pub reserved: BTreeMap<Timeline, Epoch>,
    /// An election has chosen data that had left the chain on this timeline. Until the next timeline is recorded, the
    /// chain ends with this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub continued: Option<Timeline>,
}

/// A position that can be compared between members: by the epoch of its timeline first, then by the
/// LSN. The timeline's number is irrelevant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The epoch that wrote the timeline.
    pub epoch: Epoch,
    pub lsn: Lsn,
}

impl std::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of epoch {}", self.lsn, self.epoch)
    }
}

/// Why a history cannot be recorded. Each text is appended to "the timeline history contradicts the log: ".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HistoryConflict {
    #[error("timeline {child} begins at {given}, but the log has {recorded}")]
    OtherFork {
        child: Timeline,
        /// Its fork point in the history.
        given: Lsn,
        /// Its fork point in the log.
        recorded: Lsn,
    },
    /// The history contains a timeline that was neither recorded nor reserved.
    #[error("timeline {0} was never granted")]
    Unknown(Timeline),
    /// The history does not begin with a recorded timeline.
    #[error("timeline {0} does not descend from a recorded timeline")]
    Rootless(Timeline),
    /// The history leaves a recorded timeline after the position at which the cluster left it.
    #[error("it contains WAL of timeline {0} that the cluster has abandoned")]
    Abandoned(Timeline),
    /// The number of a timeline is not higher than its parent's, or the timeline ends before it begins.
    #[error("timeline {0} does not come after its parent")]
    Disorder(Timeline),
}

impl Timelines {
    /// The next number to reserve, which is above all reserved and recorded ones.
    pub fn next_free(&self) -> Timeline {
        let recorded = self.recorded.keys().next_back().copied().unwrap_or_default();
        let reserved = self.reserved.keys().next_back().copied().unwrap_or_default();
        let reserved =
            if safety_rules().unique_timeline_numbers { reserved } else { Timeline::default() };
        Timeline(recorded.max(reserved).0.saturating_add(1))
    }

    /// Reserves the timelines that promotions by hand have begun. The winner's data is on the last one, so its next
    /// timeline needs a higher number, and the log accepts the history of that timeline only if its ancestors are
    /// known.
    pub(crate) fn reserve_up_to(&mut self, last: Timeline, epoch: Epoch) {
        // There may be many numbers in between if a leftover history file made PostgreSQL skip them.
        const MOST: usize = 100;
        let begun = (self.next_free().0..last.0).take(MOST).chain([last.0]);
        self.reserved.extend(begun.map(|number| (Timeline(number), epoch)));
    }

    /// Whether the last possible number is in use.
    pub(crate) fn is_exhausted(&self) -> bool {
        let last = Timeline(u32::MAX);
        self.recorded.contains_key(&last) || self.reserved.contains_key(&last)
    }

    /// Whether a timeline was recorded or at least reserved. Data on any other timeline was promoted
    /// without the lease.
    pub fn is_known(&self, timeline: Timeline) -> bool {
        self.recorded.contains_key(&timeline) || self.reserved.contains_key(&timeline)
    }

    /// The last timeline of the chain.
    pub fn newest(&self) -> Option<Timeline> {
        self.continued.or_else(|| self.last_recorded())
    }

    /// The recorded timeline with the highest epoch.
    fn last_recorded(&self) -> Option<Timeline> {
        self.recorded.iter().max_by_key(|(number, t)| (t.epoch, **number)).map(|(n, _)| *n)
    }

    /// Makes the history of the data that has won an election the chain, if the data has diverged.
    pub(crate) fn continue_from(&mut self, position: Position, history: &[HistoryEntry]) {
        if self.diverges_at(position, history).is_some() {
            let mut own = history.iter().map(|entry| entry.timeline).chain([position.timeline]);
            self.continued = own.rfind(|timeline| self.recorded.contains_key(timeline));
        }
    }

    /// The positions at which the timelines of later epochs begin.
    pub(crate) fn forks_after(&self, epoch: Epoch) -> impl Iterator<Item = LogPosition> {
        let later = self.recorded.values().filter(move |record| record.epoch > epoch);
        later.filter_map(|record| {
            let HistoryEntry { timeline, end } = record.parent?;
            self.reach(Position { timeline, lsn: end }, &[])
        })
    }

    /// The first timeline that the holder of `epoch` has recorded. If its data was promoted by hand before, this is the
    /// timeline of that promotion.
    pub fn recorded_by(&self, epoch: Epoch) -> Option<Timeline> {
        self.recorded.iter().find(|(_, record)| record.epoch == epoch).map(|(number, _)| *number)
    }

    /// Whether the data's `timeline` only shares its number with the recorded one, because a promotion by hand began
    /// it at another position.
    pub(crate) fn differs_from_recorded(
        &self,
        timeline: Timeline,
        history: &[HistoryEntry],
    ) -> bool {
        let recorded = self.recorded.get(&timeline).and_then(|record| record.parent);
        let begins_at = history.iter().rfind(|entry| entry.timeline < timeline);
        recorded.zip(begins_at).is_some_and(|(recorded, begins_at)| recorded != *begins_at)
    }

    /// The timelines from the first to the newest one, each with the LSN at which the next one begins;
    /// `None` for the newest.
    pub fn chain(&self) -> Vec<(Timeline, Option<Lsn>)> {
        let mut chain = Vec::new();
        let mut next = self.newest().map(|newest| (newest, None));
        while let Some((number, end)) = next {
            chain.push((number, end));
            // Parents have lower numbers, so the loop ends even if the records are invalid.
            next = self
                .recorded
                .get(&number)
                .and_then(|record| record.parent)
                .filter(|parent| parent.timeline < number)
                .map(|parent| (parent.timeline, Some(parent.end)));
        }
        chain.reverse();
        chain
    }

    /// Makes a position comparable. On a recorded timeline, its LSN is kept. On any other timeline, the
    /// fork point on the newest recorded ancestor in `history` replaces it, because nothing beyond that
    /// was acknowledged. `None` if no ancestor is recorded.
    pub fn reach(&self, position: Position, history: &[HistoryEntry]) -> Option<LogPosition> {
        if let Some(record) = self.recorded.get(&position.timeline) {
            return Some(LogPosition { epoch: record.epoch, lsn: position.lsn });
        }
        history
            .iter()
            .filter_map(|entry| {
                let record = self.recorded.get(&entry.timeline)?;
                Some(LogPosition { epoch: record.epoch, lsn: entry.end.min(position.lsn) })
            })
            .max()
    }

    /// The last position that the data has in common with the chain, if the data has WAL beyond it.
    /// The LSN is 0 if they have no timeline in common.
    ///
    /// `None` if the data has not diverged. This includes data that was promoted by hand on the newest timeline: a
    /// caller must check separately that the data's timeline was granted.
    pub fn diverges_at(&self, position: Position, history: &[HistoryEntry]) -> Option<Position> {
        let chain = self.chain();
        let (newest, _) = chain.last()?;
        if self.continues_chain(*newest, position.timeline, history) {
            return None;
        }
        let shared = Self::shared_end(&chain, position, history);
        match shared {
            // The data ends on the chain, so it is at most behind.
            Some(end) if position.timeline == end.timeline && position.lsn <= end.lsn => None,
            Some(end) => Some(end),
            None => Some(Position { timeline: chain[0].0, lsn: Lsn(0) }),
        }
    }

    /// The last position of the data that belongs to the chain. Of two such positions, the higher one has more WAL.
    pub fn last_on_chain(&self, position: Position, history: &[HistoryEntry]) -> Option<Position> {
        Self::shared_end(&self.chain(), position, history)
    }

    /// The position after which the data's WAL is not part of the cluster's history, if there is such WAL. Unlike
    /// [`Self::diverges_at`], this includes a timeline that a promotion by hand has begun at the end of the chain.
    pub fn foreign_from(&self, position: Position, history: &[HistoryEntry]) -> Option<Position> {
        let foreign = !self.is_known(position.timeline)
            || self.differs_from_recorded(position.timeline, history);
        // The data's last timeline is not the cluster's, so only the WAL before its fork point can be on the chain.
        if foreign && let Some((fork, earlier)) = history.split_last() {
            let begins_at = Position { timeline: fork.timeline, lsn: fork.end };
            return Self::shared_end(&self.chain(), begins_at, earlier);
        }
        self.diverges_at(position, history)
    }

    /// Whether an unrecorded timeline continues the chain. If it was granted, it results from a promotion that
    /// failed before clients were admitted. There are two cases: it begins on the newest timeline; or it was
    /// granted after the newest timeline was recorded, and begins at an earlier point of the chain, because
    /// the winner was behind. In both cases, nothing was acknowledged elsewhere since the grant.
    fn continues_chain(
        &self,
        newest: Timeline,
        timeline: Timeline,
        history: &[HistoryEntry],
    ) -> bool {
        if self.recorded.contains_key(&timeline) {
            return false;
        }
        let begins_on = history.iter().rfind(|entry| self.recorded.contains_key(&entry.timeline));
        let begins_on_newest = begins_on.is_some_and(|entry| entry.timeline == newest);
        let granted = self.reserved.get(&timeline).copied();
        let last = self.last_recorded().and_then(|last| self.recorded.get(&last));
        let granted_later = granted > last.map(|record| record.epoch);
        let begins_on_chain = begins_on.is_some() && self.abandoned(history).is_none();
        begins_on_newest || (granted_later && begins_on_chain)
    }

    /// The last position that the chain and the data have in common. On the newest timeline, this is the
    /// data's own position.
    fn shared_end(
        chain: &[(Timeline, Option<Lsn>)],
        position: Position,
        history: &[HistoryEntry],
    ) -> Option<Position> {
        let mut own: Vec<(Timeline, Lsn)> =
            history.iter().map(|entry| (entry.timeline, entry.end)).collect();
        own.push((position.timeline, position.lsn));
        // On the newest common timeline, the two histories separate, or one of them ends.
        chain.iter().rev().find_map(|(number, chain_end)| {
            let (_, own_end) = own.iter().find(|(own_number, _)| own_number == number)?;
            let end = chain_end.map_or(*own_end, |chain_end| chain_end.min(*own_end));
            Some(Position { timeline: *number, lsn: end })
        })
    }

    /// The part of a history that the log does not contain yet, and the ancestor at which it begins. Commands contain
    /// only this part, because a history grows with each promotion, and a command has a maximum size.
    pub fn new_part(&self, mut history: Vec<HistoryEntry>) -> Vec<HistoryEntry> {
        let chain: BTreeSet<Timeline> =
            self.chain().into_iter().map(|(number, _)| number).collect();
        let known = history.iter().rposition(|entry| chain.contains(&entry.timeline));
        history.split_off(known.unwrap_or(0))
    }

    /// Records `timeline` with its `history` for `epoch`, together with those ancestors that were reserved
    /// but never recorded.
    ///
    /// # Errors
    /// A `HistoryConflict` if the history contradicts the recorded timelines; nothing is changed then.
    pub fn record(
        &mut self,
        epoch: Epoch,
        timeline: Timeline,
        history: &[HistoryEntry],
    ) -> Result<(), HistoryConflict> {
        let mut added = Vec::new();
        let rooted = history.first().is_some_and(|root| self.recorded.contains_key(&root.timeline));
        if !rooted && !self.recorded.is_empty() {
            return Err(HistoryConflict::Rootless(timeline));
        }
        in_order(history, timeline)?;
        if let Some(abandoned) = self.abandoned(history) {
            return Err(HistoryConflict::Abandoned(abandoned));
        }
        // Each timeline of the history must agree with its record. One without a record must be the new timeline, or a
        // reserved one, as after a promotion that failed before its timeline was recorded.
        let children = history.iter().skip(1).map(|entry| entry.timeline).chain([timeline]);
        for (parent, child) in history.iter().zip(children) {
            if let Some(known) = self.recorded.get(&child) {
                let recorded = known.parent.map_or(parent.end, |known| known.end);
                if recorded != parent.end {
                    return Err(HistoryConflict::OtherFork { child, given: parent.end, recorded });
                }
                continue;
            }
            let written_in =
                if child == timeline { Some(epoch) } else { self.reserved.get(&child).copied() };
            let epoch = written_in.ok_or(HistoryConflict::Unknown(child))?;
            added.push((child, TimelineRecord { epoch, parent: Some(*parent) }));
        }
        // A timeline without ancestors is the root of the tree. The loop above has not seen it.
        if history.is_empty() && !self.recorded.contains_key(&timeline) {
            added.push((timeline, TimelineRecord { epoch, parent: None }));
        }
        self.recorded.extend(added);
        self.continued = None;
        Ok(())
    }

    /// The newest recorded timeline in `history`, if the history follows it beyond the point at which the
    /// cluster's own history switched to another timeline.
    fn abandoned(&self, history: &[HistoryEntry]) -> Option<Timeline> {
        let known = |entry: &HistoryEntry| self.recorded.contains_key(&entry.timeline);
        let last = history.iter().rposition(known)?;
        let HistoryEntry { timeline, end } = history[last];
        let leaves_at = Position { timeline, lsn: end };
        self.diverges_at(leaves_at, &history[..last]).map(|_| timeline)
    }

    /// Records the timeline with which a cluster begins, and its ancestors in `history`.
    pub fn begin_with(&mut self, epoch: Epoch, timeline: Timeline, history: &[HistoryEntry]) {
        for (index, entry) in history.iter().enumerate() {
            let parent = index.checked_sub(1).map(|before| history[before]);
            self.recorded.insert(entry.timeline, TimelineRecord { epoch: Epoch(0), parent });
        }
        let parent = history.last().copied();
        self.recorded.insert(timeline, TimelineRecord { epoch, parent });
        self.reserved.insert(timeline, epoch);
    }
}

/// Checks that the timelines of a history increase up to `timeline`.
pub(crate) fn in_order(
    history: &[HistoryEntry],
    timeline: Timeline,
) -> Result<(), HistoryConflict> {
    out_of_order(history, timeline).map_or(Ok(()), |child| Err(HistoryConflict::Disorder(child)))
}

/// The first timeline whose number is not higher than its parent's. If there is none, the first timeline that
/// ends before it begins.
fn out_of_order(history: &[HistoryEntry], timeline: Timeline) -> Option<Timeline> {
    let children = history.iter().skip(1).map(|entry| entry.timeline).chain([timeline]);
    let wrong_number =
        history.iter().zip(children).find(|(parent, child)| parent.timeline >= *child);
    // A timeline begins where its parent ends.
    let wrong_end = history.windows(2).find(|pair| pair[0].end > pair[1].end);
    wrong_number.map(|(_, child)| child).or(wrong_end.map(|pair| pair[1].timeline))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(timeline: u32, end: u64) -> HistoryEntry {
        HistoryEntry { timeline: Timeline(timeline), end: Lsn(end) }
    }

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
    }

    /// Timeline 2 (epoch 2) leaves timeline 1 at 100, and timeline 3 (epoch 3) leaves it at 80. Timeline 2 was
    /// therefore abandoned.
    fn abandoned_branch() -> Timelines {
        let mut timelines = Timelines::default();
        timelines.begin_with(Epoch(1), Timeline(1), &[]);
        timelines.record(Epoch(2), Timeline(2), &[entry(1, 100)]).unwrap();
        timelines.record(Epoch(3), Timeline(3), &[entry(1, 80)]).unwrap();
        timelines
    }

    #[test]
    fn a_higher_lsn_on_an_older_branch_is_a_lower_position() {
        let timelines = abandoned_branch();
        let stale = timelines.reach(at(2, 5000), &[entry(1, 100)]).unwrap();
        let fresh = timelines.reach(at(3, 90), &[entry(1, 80)]).unwrap();
        assert!(fresh > stale);
    }

    #[test]
    fn another_timeline_with_the_same_number_is_recognized_by_its_beginning() {
        let timelines = abandoned_branch();
        assert!(!timelines.differs_from_recorded(Timeline(3), &[entry(1, 80)]));
        assert!(timelines.differs_from_recorded(Timeline(3), &[entry(1, 90)]));
        assert!(timelines.differs_from_recorded(Timeline(3), &[entry(1, 70), entry(2, 80)]));
        assert!(!timelines.differs_from_recorded(Timeline(4), &[entry(1, 90)]), "not recorded");
    }

    #[test]
    fn data_diverges_where_its_history_leaves_the_chain() {
        let timelines = abandoned_branch();
        assert_eq!(timelines.diverges_at(at(1, 80), &[]), None, "at the fork point");
        assert_eq!(timelines.diverges_at(at(1, 81), &[]), Some(at(1, 80)), "beyond the fork point");
        assert_eq!(timelines.diverges_at(at(2, 120), &[entry(1, 100)]), Some(at(1, 80)));
        assert_eq!(timelines.diverges_at(at(3, 999), &[entry(1, 80)]), None, "on the chain");
        assert_eq!(timelines.diverges_at(at(9, 5), &[]), Some(at(1, 0)), "nothing in common");
    }

    #[test]
    fn a_position_on_an_unrecorded_timeline_is_replaced_by_its_fork_point() {
        let timelines = abandoned_branch();
        let reach = timelines.reach(at(4, 500), &[entry(1, 80), entry(3, 90)]).unwrap();
        assert_eq!(reach, LogPosition { epoch: Epoch(3), lsn: Lsn(90) });
        assert_eq!(timelines.reach(at(9, 5), &[]), None);
    }

    #[test]
    fn an_unrecorded_ancestor_is_recorded_too_if_it_was_reserved() {
        let mut timelines = abandoned_branch();
        let history = [entry(1, 80), entry(3, 90), entry(4, 95)];
        let rejected = timelines.record(Epoch(6), Timeline(5), &history);
        assert_eq!(rejected, Err(HistoryConflict::Unknown(Timeline(4))));
        timelines.reserved.insert(Timeline(4), Epoch(5));
        timelines.record(Epoch(6), Timeline(5), &history).unwrap();
        let resurrected = [entry(1, 100), entry(2, 110)];
        let rejected = timelines.record(Epoch(7), Timeline(7), &resurrected);
        assert_eq!(rejected, Err(HistoryConflict::Abandoned(Timeline(2))));
        let past = timelines.record(Epoch(7), Timeline(7), &[entry(1, 81)]);
        assert_eq!(past, Err(HistoryConflict::Abandoned(Timeline(1))));
        assert_eq!(timelines.recorded[&Timeline(4)].epoch, Epoch(5));
        assert_eq!(timelines.newest(), Some(Timeline(5)));
    }

    #[test]
    fn wal_of_a_promotion_by_hand_is_foreign_from_the_promotion() {
        let timelines = abandoned_branch();
        let newest = timelines.newest().unwrap();
        let history = [entry(1, 80), entry(newest.0, 200)];
        assert_eq!(timelines.diverges_at(at(9, 300), &history), None);
        assert_eq!(timelines.foreign_from(at(9, 300), &history), Some(at(newest.0, 200)));
        let same_number = timelines.foreign_from(at(newest.0, 300), &[entry(1, 70)]);
        assert_eq!(same_number, Some(at(1, 70)), "a different timeline with a recorded number");
        assert_eq!(timelines.foreign_from(at(newest.0, 300), &[entry(1, 80)]), None);
    }

    #[test]
    fn data_of_a_failed_promotion_may_follow_if_it_was_granted_after_the_newest_timeline() {
        let mut timelines = abandoned_branch();
        let (end, behind) = (at(4, 75), [entry(1, 70)]);
        assert_eq!(timelines.diverges_at(end, &behind), Some(at(1, 70)), "never reserved");
        timelines.reserved.insert(Timeline(4), Epoch(2));
        assert_eq!(
            timelines.diverges_at(end, &behind),
            Some(at(1, 70)),
            "reserved earlier than timeline 3"
        );
        timelines.reserved.insert(Timeline(4), Epoch(4));
        assert_eq!(timelines.diverges_at(end, &behind), None);
        let abandoned = timelines.diverges_at(at(4, 95), &[entry(1, 90)]);
        assert_eq!(abandoned, Some(at(1, 80)), "begins in the abandoned part");
        timelines.record(Epoch(5), Timeline(5), &[entry(1, 70), entry(4, 75)]).unwrap();
        assert_eq!(timelines.chain().len(), 3, "1, 4 and 5");
    }

    // tier: gate
    #[test]
    fn the_new_part_of_a_history_is_short_and_leads_to_the_same_result() {
        let mut timelines = Timelines::default();
        timelines.begin_with(Epoch(1), Timeline(1), &[]);
        let history = |last: u32| (1..=last).map(|number| entry(number, u64::from(number) * 10));
        for number in 2..=5000 {
            let new = timelines.new_part(history(number - 1).collect());
            assert!(new.len() <= 2, "{number}: {}", new.len());
            timelines.record(Epoch(number.into()), Timeline(number), &new).unwrap();
        }
        // Other data: complete, behind, diverged on several timelines, and promoted without a grant.
        let mut histories: Vec<(Position, Vec<HistoryEntry>)> =
            [(5000, 60_000), (4990, 49_000), (4990, 49_901), (7, 70)]
                .map(|(number, lsn)| (at(number, lsn), history(number - 1).collect()))
                .into();
        histories.push((at(5001, 60_000), history(4000).collect()));
        histories.push((at(5002, 60_000), history(5000).chain([entry(5001, 59_000)]).collect()));
        for (position, complete) in histories {
            let new = timelines.new_part(complete.clone());
            assert!(new.len() <= 2, "{position}");
            assert_eq!(timelines.reach(position, &new), timelines.reach(position, &complete));
            let fork = timelines.diverges_at(position, &complete);
            assert_eq!(timelines.diverges_at(position, &new), fork, "{position}");
            let record = |history: &[HistoryEntry]| {
                timelines.clone().record(Epoch(6000), Timeline(6000), history).is_ok()
            };
            assert_eq!(record(&new), record(&complete), "{position}");
        }
    }

    #[test]
    fn a_timeline_that_an_election_has_given_up_is_diverged_with_its_descendants() {
        let mut timelines = abandoned_branch();
        timelines.continue_from(at(1, 120), &[]);
        assert_eq!(timelines.diverges_at(at(1, 120), &[]), None);
        assert_eq!(timelines.diverges_at(at(3, 90), &[entry(1, 80)]), Some(at(1, 80)));
        let failed_promotion = [entry(1, 80), entry(3, 90)];
        assert_eq!(timelines.diverges_at(at(4, 95), &failed_promotion), Some(at(1, 80)));
        timelines.record(Epoch(5), Timeline(5), &[entry(1, 120)]).unwrap();
        assert_eq!(timelines.chain(), [(Timeline(1), Some(Lsn(120))), (Timeline(5), None)]);
    }

    #[test]
    fn a_contradicting_fork_point_is_rejected() {
        let mut timelines = abandoned_branch();
        let rejected = timelines.record(Epoch(4), Timeline(4), &[entry(1, 79), entry(3, 90)]);
        assert!(matches!(rejected, Err(HistoryConflict::OtherFork { .. })));
    }
}
