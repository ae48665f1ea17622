//! Which members are known to have all acknowledged commits, so that an election can rely on their ballots.

use crate::cluster::earlier::Earlier;
use crate::cluster::sync::Mode;
use crate::cluster::{Change, ClusterState, LogPosition, SyncRecord};
use crate::ids::{MemberName, Position};
use crate::safety_rules::safety_rules;

/// What keeps an election from losing acknowledged commits (rule S7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection<'a> {
    /// Nothing: replication is asynchronous.
    None,
    /// `synchronous_mode` is on, but no standby is recorded as synchronous. An election needs the ballot of one of
    /// [`ClusterState::last_leaders`].
    LeaderOnly,
    /// An election needs the ballots that the record requires.
    Quorum(&'a SyncRecord),
}

impl ClusterState {
    /// What an election must do to keep the acknowledged commits (rule S7).
    ///
    /// The settings count even before a quorum is recorded, so that there is no moment without protection after a bootstrap, a
    /// restore, or a change of `synchronous_mode`. If the mode is switched off during an election, the protection remains,
    /// because the commits were acknowledged under the old mode.
    pub fn protection(&self) -> Protection<'_> {
        let was_wanted = self.election.as_ref().is_some_and(|open| open.was_synchronous);
        let is_wanted = (self.settings.synchronous_mode != Mode::Off || was_wanted)
            && safety_rules().leader_only
            && !self.replays(Earlier::ProtectsOnlyWithQuorum);
        match self.sync.record() {
            Some(sync) => Protection::Quorum(sync),
            None if is_wanted => Protection::LeaderOnly,
            None => Protection::None,
        }
    }

    /// The last leader that may have accepted writes, and the leaders since then, which began with all of its WAL.
    /// Leaders from before an accepted loss are omitted.
    pub fn last_leaders(&self) -> Vec<MemberName> {
        let mut leaders = Vec::new();
        for change in self.since_last_writer() {
            if !leaders.contains(&change.to) {
                leaders.push(change.to.clone());
            }
        }
        leaders
    }

    /// The last leader that may have accepted writes.
    pub fn last_writer(&self) -> Option<&MemberName> {
        self.since_last_writer().last().map(|change| &change.to)
    }

    /// The WAL that one of the last leaders is known to have had: that with which it won, and the start of its timeline.
    /// A member with this name and less WAL has other data, for example on a machine that had been replaced.
    pub fn held_by_last_leader(&self, leader: &MemberName) -> Option<LogPosition> {
        if self.replays(Earlier::TrustsNameOfLeader) {
            return None;
        }
        let held = |change: &Change| {
            let won_with = change
                .verdicts
                .iter()
                .find(|verdict| verdict.chosen)
                .and_then(|verdict| verdict.reach);
            let start = change.timeline.map(|(timeline, lsn)| Position { timeline, lsn });
            start.and_then(|start| self.timelines.reach(start, &[])).or(won_with)
        };
        let changes = self.since_last_writer().filter(|change| change.to == *leader);
        changes.filter_map(held).max()
    }

    /// The changes of leader, newest first, back to the last one that began a timeline or accepted a loss.
    fn since_last_writer(&self) -> impl Iterator<Item = &Change> {
        let last = self
            .changes
            .iter()
            .rposition(|change| change.timeline.is_some() || change.allow_data_loss);
        self.changes.iter().skip(last.unwrap_or(0)).rev()
    }
}
