//! Data of unknown [`Origin`](super::Origin): it is compared with the leader's WAL before it is used, and is kept
//! when a copy replaces it (rule S10).

use super::Member;
use super::answers::AfterStep;
use super::host::{HostRequest, TaskId};
use super::identity::IdentityChange;
use super::task::{Found, Purpose, TaskStep};
use crate::ids::{ClusterId, DataId, Epoch, MemberName, Position};
use crate::member::view::DataView;
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

impl Member {
    pub(super) fn group_of_data(&self) -> ClusterId {
        self.state.group_of_data(&self.config.me, self.identity().group)
    }

    /// Whether the data is known to descend from the cluster's, so that its WAL need not be compared with the leader's.
    pub(super) fn has_data_of_cluster(&self) -> bool {
        let descends = self.identity().descends_from(self.group_of_data());
        descends && self.unrecorded_foreign_data().is_none() || !safety_rules().origin
    }

    /// Whether the position of the data means anything in an election.
    pub(super) fn has_known_origin(&self) -> bool {
        let is_known = self.identity().has_known_origin(self.group_of_data());
        is_known && self.unrecorded_foreign_data().is_none() || !safety_rules().known_origin
    }

    /// The epoch in which the cluster has continued with foreign data, unless the identity takes this into account.
    pub(super) fn unrecorded_foreign_data(&self) -> Option<Epoch> {
        let recorded = self.identity().foreign_data_since;
        self.state.foreign_data_since.filter(|epoch| Some(*epoch) > recorded)
    }

    pub(super) fn check_origin(&self, source: MemberName, fork: Option<Position>) -> AfterStep {
        // A standby cluster has no primary to compare with. That is done after its promotion.
        if self.has_data_of_cluster() || self.state.is_standby_cluster() {
            return AfterStep::Done;
        }
        AfterStep::Ask(HostRequest::CompareWal { source, fork })
    }

    /// Records the result of a comparison. If the WAL differs, the task fails, and the next decision is to copy.
    pub(super) fn compared(
        &mut self,
        id: TaskId,
        source: &MemberName,
        fork: Option<Position>,
        same: Option<bool>,
    ) -> Result<(), Diagnostic> {
        match same {
            Some(true) => self.push_front(id, TaskStep::Record(IdentityChange::SameWal)),
            Some(false) => {
                let timeline = fork.unwrap_or(self.status().position).timeline;
                let why = format!("the WAL on timeline {timeline} differs from that of {source}");
                self.fail_after(
                    id,
                    TaskStep::Record(IdentityChange::OtherWal(timeline)),
                    Diagnostic(why),
                );
            }
            // The data has diverged, and its origin cannot be checked. A rewind would overwrite it, so it is replaced by a
            // copy instead, which keeps the old data.
            None if fork.is_some() => {
                self.postgres.cannot_rewind = true;
                return Err(Diagnostic(format!(
                    "the WAL before the fork point cannot be compared with that of {source}"
                )));
            }
            // The data has not diverged, so it may follow the leader, although the comparison was not possible.
            None => {}
        }
        Ok(())
    }

    /// Puts the data in use that a restore has prepared. The data counts as unknown meanwhile, so that no job begins.
    pub(super) fn use_restored_data(&mut self, keep_old: bool) {
        let is_idle = self.job().is_none() && self.postgres.pid().is_none();
        let is_decided =
            self.state.backups.restoring.as_ref().is_some_and(|restoring| restoring.is_decided);
        if is_idle && is_decided && !self.runs(Purpose::Restore) {
            self.abort(Purpose::Inspection);
            self.postgres.data = DataView::Unknown;
            let new_id = TaskStep::Record(IdentityChange::OtherData(DataId(self.random.draw())));
            let new_id = safety_rules().restore_id.then_some(new_id);
            // A start that was aborted can still take effect, until the guard has answered a later request.
            let mut steps = vec![TaskStep::Ask(HostRequest::Kill)];
            steps.extend(
                new_id.into_iter().chain([TaskStep::Ask(HostRequest::UseCopy { keep_old })]),
            );
            self.begin(Purpose::Restore, steps);
        }
    }

    /// Adds the steps that replace the data. The origin is read first, because the new id resets it.
    pub(super) fn use_copy(
        &mut self,
        id: TaskId,
        data_id: DataId,
        keep_old: bool,
        found: &Found,
    ) -> AfterStep {
        let keep_old = keep_old || !found.wal_saved || !self.has_data_of_cluster();
        // A copy of a member is known to descend from the cluster's data. Data that a user's command has created is not, and
        // neither is a copy in a standby cluster: another copy of the source may follow that differs from it.
        if !found.is_restored && !found.is_of_source {
            self.push_front(id, TaskStep::Record(IdentityChange::SameWal));
        }
        // The steps are added at the front, so they run in reverse order: the new id is saved before the data is replaced.
        self.push_front(id, TaskStep::Ask(HostRequest::UseCopy { keep_old }));
        self.push_front(id, TaskStep::Record(IdentityChange::OtherData(data_id)));
        AfterStep::Done
    }
}
