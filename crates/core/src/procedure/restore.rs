//! The runner's part in a restore of the whole cluster (docs/protocol.md, "Backups").
//!
//! The runner recovers the backup beside its present data. Until `DecideRestore` is applied, an operator can cancel the
//! restore, and the members then continue with their present data. After it, the runner replaces its data, and becomes
//! the leader with `FinishRestore`.

use super::{Memory, Next, Procedure};
use crate::cluster::backup::{BackupCommand, Run, StoreTask};
use crate::ids::{HistoryEntry, Timeline, WallTime};
use crate::safety_rules::safety_rules;
use crate::status::{ClusterView, MemberState};
use crate::text::Diagnostic;

/// The restore with this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreAction {
    /// Archives the last WAL, and recovers the backup beside the present data, as this timeline.
    Recover(Timeline),
    /// Tells the member's state machine to use the recovered data. `keep_old` keeps the present data beside it.
    Replace { keep_old: bool },
    /// Reads where this timeline leaves its parent.
    ReadFork(Timeline),
}

#[derive(Clone, Copy, Debug)]
pub enum RestoreAnswer {
    /// The answer to `Recover` and to `Replace`.
    Recovered {
        keep_old: bool,
    },
    Fork(HistoryEntry),
}

impl<'a> ClusterView<'a> {
    /// The task of the backups that this member must run. Without a majority, it runs none, because the leader may have
    /// assigned the task to another member.
    pub fn own_backup_task(&self) -> Option<&'a Run> {
        let may_run = self.own.is_known() && self.voters().has_quorum;
        self.state.backups.running.as_ref().filter(|run| run.runner == *self.me && may_run)
    }
}

impl Restore {
    /// The restore that this member must run.
    pub fn due(view: &ClusterView<'_>) -> Option<Self> {
        let run = view.own_backup_task()?;
        matches!(run.task, StoreTask::Restore(_)).then_some(Self(run.id))
    }
}

impl Procedure for Restore {
    type Action = RestoreAction;
    type Answer = Result<RestoreAnswer, Diagnostic>;

    fn next(&self, view: &ClusterView<'_>, memory: &Memory<Self>) -> Option<Next<Self>> {
        let id = self.0;
        let own = view.own;
        let at = WallTime::default();
        let restoring = view.state.backups.restoring.as_ref()?;
        // This is also true if a previous agent has replaced the data.
        let is_replaced = own.position.timeline == restoring.timeline;
        Some(match &memory.answer {
            Some(Err(cause)) => {
                let result = Err(cause.clone());
                Next::propose(BackupCommand::End { id, result, recoverable_since: None, at })
            }
            None if !is_stopped(view) => return None,
            None if !is_replaced => Next::Perform(RestoreAction::Recover(restoring.timeline)),
            _ if !restoring.is_decided => Next::propose(BackupCommand::DecideRestore { id }),
            Some(Ok(RestoreAnswer::Recovered { keep_old })) if !is_replaced => {
                Next::Perform(RestoreAction::Replace { keep_old: *keep_old })
            }
            None | Some(Ok(RestoreAnswer::Recovered { .. })) => {
                Next::Perform(RestoreAction::ReadFork(restoring.timeline))
            }
            Some(Ok(RestoreAnswer::Fork(_))) if !is_replaced => return None,
            Some(Ok(RestoreAnswer::Fork(parent))) => {
                let incarnation = own.incarnation;
                let parent = *parent;
                let end = own.position.lsn;
                Next::propose(BackupCommand::FinishRestore { id, incarnation, parent, end, at })
            }
        })
    }
}

/// Whether the leader and this member have stopped PostgreSQL, so that no more WAL is written.
fn is_stopped(view: &ClusterView<'_>) -> bool {
    let is_released = view.state.held().is_none() || !safety_rules().restore_after_release;
    is_released && view.own.state == MemberState::Stopped && view.own.data.is_some()
}
