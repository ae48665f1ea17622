//! Whether a standby starts isolated, which is usual, or connected to the leader.

use super::Member;
use super::host::{Request, Start, TaskId, Upstream};
use super::identity::Change;
use super::task::Step;
use crate::cascade::WalSource;
use crate::ids::Lsn;
use crate::reason::Diagnostic;
use crate::view::Job;

impl Member {
    /// Makes the task start the server as a standby of the leader, if the server needs the leader's WAL. `missing` is
    /// the end of the WAL that recovery needs, if a part of it is not on disk.
    pub(super) fn choose_start(
        &mut self,
        id: TaskId,
        missing: Option<Lsn>,
    ) -> Result<(), Diagnostic> {
        let leader = self.state.followable().filter(|record| {
            record.holder != self.config.me
                && record.epoch >= self.identity().promise
                && !self.config.is_stopped_side
        });
        let (leader, epoch) = match (leader, missing) {
            (Some(record), _) if missing.is_some() || self.may_profit_from_new_wal() => {
                (record.holder.clone(), record.epoch)
            }
            (None, Some(end)) => {
                let why = format!("PostgreSQL needs WAL up to {end}, which only a leader can send");
                return Err(Diagnostic(why));
            }
            _ => return Ok(()),
        };
        let (source, data_id) = (WalSource::Leader, self.identity().data_id);
        let upstream = Some(Upstream { leader, epoch, source, data_id });
        let start = Request::Start(Start { upstream, ..Start::default() });
        if let Some(task) = self.tasks.get_mut(&id) {
            task.steps = [Step::Record(Change::Promise(epoch)), Step::Ask(start)].into();
        }
        Ok(())
    }

    /// Whether the last start has failed, and the data may follow the leader. Newer WAL can remove the cause: it may
    /// contain an operator's repair of a role, or the list of transactions that a hot standby needs.
    fn may_profit_from_new_wal(&self) -> bool {
        let end = self.postgres.cluster().and_then(|data| data.disk_end);
        self.postgres.failed().is_some_and(|failed| failed.job == Job::Start)
            && end.is_some_and(|end| self.state.timelines.is_known(end.timeline))
            && self.has_data_of_cluster()
            && self.local().promoted_by_hand.is_none()
            && !self.has_diverged()
    }
}
