//! What a member states in its ballot.

use super::Member;
use super::task::Found;
use crate::cluster::rules::election::eligibility::backlog_steps;
use crate::cluster::{Ballot, Ineligible, Verdict};
use crate::ids::{Epoch, Position};
use crate::member::view::Replay;

impl Member {
    /// The ballot for the end of the WAL that a task has found.
    pub(super) fn ballot(
        &self,
        found: Found,
        ineligible: Option<Ineligible>,
        non_electable: bool,
    ) -> Ballot {
        let tags = self.state.members.get(&self.config.me).map(|known| &known.tags);
        let mut position = found.position;
        let mut history = found.history;
        // After a promotion by hand, the ballot states only the WAL from before it, because another member may
        // have been granted a timeline with the same number.
        while self.was_promoted_by_hand(position.timeline, &history)
            && let Some(fork) = history.pop()
        {
            position = Position { timeline: fork.timeline, lsn: fork.end };
        }
        let mut ballot = Ballot {
            incarnation: self.lease.incarnation,
            data_id: self.identity().data_id,
            position,
            history: self.state.timelines.new_part(history),
            ineligible,
            non_electable,
            priority: tags.map(|tags| tags.failover_priority).unwrap_or_default(),
            unknown_origin: !self.has_known_origin(),
            restarted: !self.evidence.has_caught_up,
            lacks_slot: self.server().is_some_and(|server| server.lacks_slot),
            lacks_room: self.state.feature_level >= crate::level::V0_7_0
                && self.server().is_some_and(|server| server.lacks_room),
            backlog: self.server().map_or(0, |server| {
                backlog_steps(
                    server.received.bytes_since(server.replayed),
                    server.replay == Replay::Blocked,
                )
            }),
            written_to: (position != found.position).then_some(found.position.lsn),
            ..Ballot::default()
        };
        ballot.state_fitness(&self.state, &self.config.me);
        ballot
    }

    /// The position that this member stated in its ballot for this epoch.
    pub(super) fn stated_in_ballot(&self, epoch: Epoch) -> Option<Position> {
        let change = self.state.changes.iter().find(|change| change.epoch == epoch)?;
        let mine = |verdict: &&Verdict| verdict.member == self.config.me;
        change.verdicts.iter().find(mine).map(|verdict| verdict.position)
    }
}
