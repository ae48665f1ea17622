//! The ballots that an election needs, and the position that its winner must have reached (rule S7).

use super::protection::Protection;
use super::{Tally, named_with_loss};
use crate::cluster::earlier::Earlier;
use crate::cluster::sync::Standby;
use crate::cluster::{LogPosition, Rejection, SyncRecord, Verdict};
use crate::ids::Position;
use crate::safety_rules::safety_rules;

pub(super) struct Required {
    /// The winner must have the WAL up to here.
    pub position: Option<LogPosition>,
    /// An error if ballots are missing.
    pub has_ballots: Result<(), Rejection>,
}

impl Tally<'_> {
    pub(super) fn required(&self) -> Required {
        let mut required = match self.protection {
            Protection::None => {
                return Required {
                    position: self.without_protection(),
                    has_ballots: self.has_survivors(),
                };
            }
            Protection::LeaderOnly => self.by_last_leaders(),
            Protection::Quorum(sync) => self.by_quorum(sync),
        };
        // A voter can have lost WAL without knowing it, for example on a machine that was restored from a snapshot. The log
        // remembers how far commits were acknowledged.
        if safety_rules().acknowledged {
            required.position = required.position.max(self.state.acknowledged);
        }
        required
    }

    /// The required position if replication is asynchronous, or if data loss is allowed. No commit must then be preserved,
    /// so in general only eligible ballots count. However, an operator who allows data loss and names a candidate has
    /// accepted only the loss of what this candidate lacks, so its ballot counts even if it is ineligible. The same applies
    /// to the candidates of a recovery.
    fn without_protection(&self) -> Option<LogPosition> {
        let is_named = |verdict: &&Verdict| {
            named_with_loss(self.state, self.election) == Some(&verdict.member)
                && !self.state.replays(Earlier::IgnoresNamedCandidate)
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

    /// No quorum is recorded, so only the last leaders are known to have the acknowledged commits. One of them must vote.
    fn by_last_leaders(&self) -> Required {
        let leaders = self.state.last_leaders();
        // A ballot with the name of such a leader can come from other data, as on a replaced machine that has returned. It
        // counts only if the data is of known origin, and has the WAL that this leader is known to have had.
        let complete = self.verdicts.iter().filter(|verdict| {
            leaders.contains(&verdict.member)
                && verdict.reach >= self.state.held_by_last_leader(&verdict.member)
                && !self.ballot(verdict).unknown_origin
        });
        let position = complete.filter_map(|verdict| verdict.reach).max();
        let has_ballots = match position {
            Some(_) => Ok(()),
            None => Err(Rejection::LeaderMissing(leaders)),
        };
        Required { position, has_ballots }
    }

    /// The recorded number of synchronous standbys must vote, or one complete member. Their ballots count whether they
    /// are eligible or not, because every acknowledged commit is on one of them.
    fn by_quorum(&self, sync: &SyncRecord) -> Required {
        let mut position = self.highest_in_quorum(sync);
        if let Some(limit) = self.start_of_later_leader(sync) {
            position = position.map(|highest| highest.min(limit));
        }
        let all: Vec<&Verdict> = self.verdicts.iter().collect();
        let has_ballots =
            if self.meet_quorum(sync, &all) { Ok(()) } else { Err(self.votes_missing(sync)) };
        Required { position, has_ballots }
    }

    /// The member of this verdict with the data id of its ballot. The data id matters, because a member whose data was
    /// replaced may lack commits that it has acknowledged.
    fn standby(&self, verdict: &Verdict) -> Standby {
        Standby { member: verdict.member.clone(), data_id: self.ballot(verdict).data_id }
    }

    fn is_voter(&self, sync: &SyncRecord, verdict: &Verdict) -> bool {
        sync.elections.voters.contains(&self.standby(verdict))
    }

    /// Whether this member alone is known to have every acknowledged commit.
    fn is_complete(&self, sync: &SyncRecord, verdict: &Verdict) -> bool {
        sync.complete.contains(&self.standby(verdict))
            || self.has_followed_later_leader(sync, verdict)
    }

    /// Whether every acknowledged commit is on at least one of these members.
    fn meet_quorum(&self, sync: &SyncRecord, verdicts: &[&Verdict]) -> bool {
        let votes = verdicts.iter().filter(|verdict| self.is_voter(sync, verdict)).count();
        votes >= sync.elections.votes
            || verdicts.iter().any(|verdict| self.is_complete(sync, verdict))
    }

    /// The highest position among the ballots of the synchronous standbys and the complete members, eligible or not
    /// (rule S7).
    fn highest_in_quorum(&self, sync: &SyncRecord) -> Option<LogPosition> {
        let mut counted: Vec<&Verdict> = self.verdicts.iter().collect();

        // A member gets its place in the quorum before it streams, so its data can be foreign, at any position. If the other
        // ballots are sufficient, the result is the same as if that member had not voted.
        let mut known = counted.clone();
        known.retain(|verdict| !self.ballot(verdict).unknown_origin);
        if self.meet_quorum(sync, &known) && !self.state.replays(Earlier::CountsUnknownOrigin) {
            counted = known;
        }

        counted.retain(|verdict| self.is_voter(sync, verdict) || self.is_complete(sync, verdict));
        if !safety_rules().required_position_first {
            counted.retain(|verdict| verdict.ineligible.is_none());
        }
        counted.iter().filter_map(|verdict| verdict.reach).max()
    }

    /// The upper limit of the required position, if a leader after the epoch of the quorum has begun a timeline. That leader
    /// began with all acknowledged commits, and has acknowledged none itself, so no WAL after its fork point is required.
    fn start_of_later_leader(&self, sync: &SyncRecord) -> Option<LogPosition> {
        if !self.gives_up_timelines() {
            return None;
        }
        let forks = || self.state.timelines.forks_after(sync.epoch);
        if let Some(fork) = forks().filter(|fork| fork.epoch == sync.epoch).min() {
            return Some(fork);
        }
        if self.state.replays(Earlier::IgnoresEarlierForks) {
            return None;
        }
        // If nothing was acknowledged in the epoch of the quorum, that leader can have begun on an earlier timeline.
        forks().min()
    }

    fn votes_missing(&self, sync: &SyncRecord) -> Rejection {
        let voted: Vec<Standby> =
            self.verdicts.iter().map(|verdict| self.standby(verdict)).collect();
        let voters = &sync.elections.voters;
        // A member that has voted with other data is running already.
        let absent = |standby: &Standby| {
            voted.iter().all(|voter| voter.member != standby.member).then(|| standby.member.clone())
        };
        Rejection::VotesMissing {
            have: voted.iter().filter(|standby| voters.contains(standby)).count(),
            need: sync.elections.votes,
            missing: voters.iter().filter_map(absent).collect(),
            complete: sync.complete.iter().filter_map(absent).collect(),
        }
    }

    /// Whether the data has all the WAL with which a leader after the epoch of the quorum began.
    fn has_followed_later_leader(&self, sync: &SyncRecord, verdict: &Verdict) -> bool {
        if self.ballot(verdict).unknown_origin || !self.gives_up_timelines() {
            return false;
        }
        let Position { timeline, lsn } = verdict.position;
        let Some(record) = self.state.timelines.recorded.get(&timeline) else { return false };
        record.epoch > sync.epoch && record.parent.is_some_and(|fork| lsn >= fork.end)
    }
}
