//! The ballots that an election needs, and the position that its winner must have reached (rule S7).

use super::protection::Protection;
use super::{Tally, named_with_loss};
use crate::cluster::sync::Standby;
use crate::cluster::{LogPosition, Rejection, SyncRecord, Verdict};
use crate::ids::Position;
use crate::level::{V0_3_0, V0_5_0};
use crate::safety_rules::safety_rules;

/// The required position, and an error if ballots are missing.
type Required = (Option<LogPosition>, Result<(), Rejection>);

impl Tally<'_> {
    pub(super) fn required(&self) -> Required {
        let (by_ballots, has_ballots) = match self.protection {
            Protection::None => return (self.without_protection(), self.has_survivors()),
            Protection::LeaderOnly => self.by_last_leaders(),
            Protection::Quorum(sync) => self.by_quorum(sync),
        };
        let by_log = self.state.acknowledged.filter(|_| safety_rules().acknowledged);
        (by_ballots.max(by_log), has_ballots)
    }

    /// No commit was promised to be on other members, so only eligible ballots count. An operator who allows data loss
    /// and names a candidate has accepted only the loss of what this candidate lacks. The same applies to the candidates
    /// of a recovery.
    fn without_protection(&self) -> Option<LogPosition> {
        let is_named = |verdict: &&Verdict| {
            named_with_loss(self.state, self.election) == Some(&verdict.member)
                && self.state.feature_level >= V0_3_0
        };
        let has_survived = |verdict: &&Verdict| {
            self.state.is_recovery_candidate(&verdict.member)
                && !self.election.ballots[&verdict.member].unknown_origin
        };
        let named =
            self.verdicts.iter().filter(|verdict| is_named(verdict) || has_survived(verdict));
        self.eligible().chain(named).filter_map(|verdict| self.shared(verdict)).max()
    }

    /// The first election after a recovery needs the ballots of all its candidates.
    fn has_survivors(&self) -> Result<(), Rejection> {
        let candidates = self.state.recovery.iter().flat_map(|recovery| &recovery.candidates);
        let missing: Vec<_> =
            candidates.filter(|name| !self.election.ballots.contains_key(*name)).cloned().collect();
        if missing.is_empty() { Ok(()) } else { Err(Rejection::SurvivorsMissing(missing)) }
    }

    fn by_last_leaders(&self) -> Required {
        let leaders = self.state.last_leaders();
        let complete = self.verdicts.iter().filter(|verdict| {
            leaders.contains(&verdict.member)
                && verdict.reach >= self.state.held_by_last_leader(&verdict.member)
                && !self.election.ballots[&verdict.member].unknown_origin
        });
        let required = complete.filter_map(|verdict| verdict.reach).max();
        (required, required.map(drop).ok_or(Rejection::LeaderMissing(leaders)))
    }

    /// The recorded number of synchronous standbys must vote, or one complete member. Their ballots count whether they
    /// are eligible or not, because every acknowledged commit is on one of them.
    fn by_quorum(&self, sync: &SyncRecord) -> Required {
        // The data id matters: a member whose data was replaced may lack commits that it has acknowledged.
        let standby = |verdict: &Verdict| Standby {
            member: verdict.member.clone(),
            data_id: self.election.ballots[&verdict.member].data_id,
        };
        let is_voter = |verdict: &Verdict| sync.elections.voters.contains(&standby(verdict));
        let is_complete = |verdict: &Verdict| {
            sync.complete.contains(&standby(verdict))
                || self.has_followed_later_leader(sync, verdict)
        };
        let verdicts = || self.verdicts.iter();
        // A member gets its place in the quorum before it streams, so its data can be foreign, at any position. If the other
        // ballots are sufficient, the result is the same as if that member had not voted.
        let is_known = |verdict: &&Verdict| !self.election.ballots[&verdict.member].unknown_origin;
        let known = || verdicts().filter(is_known);
        let ignores_unknown = self.state.feature_level >= V0_5_0
            && (known().filter(|verdict| is_voter(verdict)).count() >= sync.elections.votes
                || known().any(is_complete));
        let highest = verdicts()
            .filter(|verdict| is_known(verdict) || !ignores_unknown)
            .filter(|verdict| is_voter(verdict) || is_complete(verdict))
            .filter(|one| one.ineligible.is_none() || safety_rules().required_position_first)
            .filter_map(|verdict| verdict.reach)
            .max();
        // A later leader began with all acknowledged commits, and has acknowledged none.
        let forks = || self.state.timelines.forks_after(sync.epoch);
        // If nothing was acknowledged in the epoch of the quorum, that leader can have begun on an earlier timeline.
        let earlier = || forks().min().filter(|_| self.state.feature_level >= V0_5_0);
        let limit = forks().filter(|fork| fork.epoch == sync.epoch).min().or_else(earlier);
        let limit = limit.filter(|_| self.gives_up_timelines());
        let required = highest.map(|highest| limit.map_or(highest, |limit| limit.min(highest)));
        let have = verdicts().filter(|verdict| is_voter(verdict)).count();
        if have >= sync.elections.votes || verdicts().any(is_complete) {
            return (required, Ok(()));
        }
        let has_voted = |voter: &Standby| verdicts().any(|verdict| standby(verdict) == *voter);
        let missing = sync.elections.voters.iter().filter(|voter| !has_voted(voter));
        let votes_missing = Rejection::VotesMissing {
            have,
            need: sync.elections.votes,
            missing: missing.map(|voter| voter.member.clone()).collect(),
            complete: sync.complete.iter().map(|one| one.member.clone()).collect(),
        };
        (required, Err(votes_missing))
    }

    /// Whether the data has all the WAL with which a leader after the epoch of the quorum began.
    fn has_followed_later_leader(&self, sync: &SyncRecord, verdict: &Verdict) -> bool {
        let Position { timeline, lsn } = verdict.position;
        let later =
            self.state.timelines.recorded.get(&timeline).filter(|record| record.epoch > sync.epoch);
        later.and_then(|record| record.parent).is_some_and(|fork| lsn >= fork.end)
            && !self.election.ballots[&verdict.member].unknown_origin
            && self.gives_up_timelines()
    }
}
