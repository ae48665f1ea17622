//! What a member knows of its WAL and tells the others, so that an election does not depend on one disk alone.

use super::Member;
use crate::cluster::activity::job::Job;
use crate::ids::{Epoch, Lsn};
use crate::member::view::{DataView, LocalView, PgView, Stopping};

#[derive(Clone, Debug, Default)]
pub(super) struct OwnEvidence {
    /// See `Ballot::restarted`.
    pub has_caught_up: bool,
    /// The last attempt to save the identity has failed, so the member cannot make a promise.
    pub save_failure: Option<crate::text::Diagnostic>,
    /// The epoch of the two positions.
    epoch: Epoch,
    /// The end of a record that the commit quorum has not flushed yet.
    awaited: Option<Lsn>,
    /// The end of a record that it has flushed.
    acknowledged: Option<Lsn>,
}

impl OwnEvidence {
    /// The position for a renewal in this epoch.
    pub fn acknowledged_in(&self, epoch: Epoch) -> Option<Lsn> {
        if self.epoch == epoch { self.acknowledged } else { None }
    }
}

impl Member {
    /// Called after each probe.
    pub(super) fn collect_evidence(&mut self) {
        self.evidence.has_caught_up |= self.has_all_wal_of_leader();
        self.note_acknowledged();
    }

    /// Whether this member is the primary, or streams in the leader's epoch and has received all WAL that the leader has
    /// last reported.
    fn has_all_wal_of_leader(&self) -> bool {
        let Some((status, record)) = self.server().zip(self.state.followable()) else {
            return false;
        };
        if record.holder == self.config.me {
            return !status.in_recovery;
        }
        let leader = self.peers.get(&record.holder).map(|report| &report.status);
        self.postgres.streaming_epoch() == record.epoch
            && leader.is_some_and(|peer| !peer.in_recovery && peer.position.lsn <= status.received)
    }

    /// Notes how far the synchronous standbys have acknowledged the WAL. The next renewal records this in the log (rule S7).
    fn note_acknowledged(&mut self) {
        let Some(sync) = self.state.sync.record() else { return };
        let Some(status) = self.postgres.status() else { return };
        let Some(commits) = &status.commit_quorum else { return };
        let leads = self
            .state
            .held()
            .is_some_and(|record| record.holder == self.config.me && record.epoch == sync.epoch);
        // Acknowledgements count only on the primary that has recorded the election quorum, and only under a commit quorum
        // that this election quorum covers (rule S8).
        if !leads
            || status.in_recovery
            || !commits.is_meaningful()
            || !sync.elections.covers(commits)
        {
            return;
        }
        let evidence = &mut self.evidence;
        if evidence.epoch != sync.epoch {
            evidence.epoch = sync.epoch;
            evidence.awaited = None;
            evidence.acknowledged = None;
        }

        // A standby can have flushed a part of a record, which its ballot does not include. Therefore, the leader notes the
        // end of a record, and waits until the standbys have passed it.
        let flushed = || status.standbys.iter().map(|(standby, lsn)| (standby, *lsn));
        let is_flushed = |end: &Lsn| commits.is_flushed(*end, flushed());
        let passed = evidence.awaited.take_if(|end| is_flushed(end));
        let newest = Some(status.replayed).filter(is_flushed);
        evidence.acknowledged = evidence.acknowledged.max(passed).max(newest);
        evidence.awaited.get_or_insert(status.replayed);
    }

    /// Whether the cluster's leaders have written all WAL of this member.
    pub(super) fn has_wal_of_cluster(&self, local: &LocalView) -> bool {
        matches!(local.data, DataView::Cluster(_) | DataView::Unknown)
            && local.has_known_origin
            && self.data_of_other_system().is_none()
            && local.promoted_by_hand.is_none()
    }

    /// See `PeerFacts::candidacy`. Fences and tags are omitted, because the receiver may know newer ones.
    pub(super) fn candidacy(&self, local: &LocalView) -> Option<Epoch> {
        let has_given_up =
            local.gives_up.as_ref().is_some_and(|(epoch, _)| *epoch == self.state.epoch());
        let cannot_vote = self.stopping != Stopping::No
            || self.evidence.save_failure.is_some()
            || local.guard_hangs
            || local
                .failed
                .as_ref()
                .is_some_and(|failure| matches!(failure.job, Job::Start | Job::Promise))
            || local.pg == PgView::Hung
            || self.refuses_sessions()
            || matches!(&local.pg, PgView::Running(pg) if pg.stalled);
        let has_valid_data = self.has_wal_of_cluster(local) && !self.has_diverged();
        let known = self.state.election.as_ref().map_or(self.state.epoch(), |open| open.epoch);
        (has_valid_data && !has_given_up && !cannot_vote).then_some(known)
    }
}
