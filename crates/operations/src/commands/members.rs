//! Removes a member, or lets it return.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::command::{AdmitMember, BeginRemoval};
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::forecast::{Check, first_unmet};
use howdah_core::status::ClusterView;
use howdah_node::{NodeHandle, Seen, clock};

use super::leader_change::EventReporter;
use crate::runner::{Outcome, Perform, Run};

/// A removal continues after this time without progress, but the command ends.
const REMOVAL_LIMIT: Duration = Duration::from_secs(60);

pub struct Add(pub MemberName);

impl Perform for Add {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::AddMember { member: self.0.0.clone() })
    }

    async fn perform(self, run: &Run) -> Outcome {
        run.apply(AdmitMember { member: self.0.clone(), at: clock::wall() }).await?;
        Ok(Success::MemberAdmitted { member: self.0 })
    }
}

/// The member that has the only store of the backups.
pub fn backup_host(node: &NodeHandle) -> Option<MemberName> {
    // With a second store, the cluster can do without that member.
    node.configured().backup.as_ref().filter(|backup| backup.second.is_none())?.host().cloned()
}

pub struct Remove {
    member: MemberName,
    backup_host: Option<MemberName>,
}

impl Remove {
    pub fn new(node: &NodeHandle, member: &str) -> Self {
        Self { member: member.into(), backup_host: backup_host(node) }
    }

    pub fn checks(&self, view: &ClusterView<'_>) -> Vec<Check> {
        view.removal_checks(&self.member, self.backup_host.as_ref())
    }
}

impl Perform for Remove {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::RemoveMember { member: self.member.0.clone() })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        first_unmet(&self.checks(view)).map_or(Ok(()), Err)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let member = self.member;
        let mut events = EventReporter::new(run);
        run.apply(BeginRemoval { member: member.clone(), at: clock::wall() }).await?;
        let look = |view: &ClusterView<'_>| {
            let has_progressed = events.report(view);
            // The next removal must find the group without this node.
            let mut nodes = view.raft.voters.iter().chain(&view.raft.learners);
            let is_in_group = nodes.any(|node| node.member == member.0) && member != *view.me;
            if view.state.any_member(&member).is_none() && !is_in_group {
                Seen::Result(Ok(Success::MemberRemoved { member: member.clone() }))
            } else if has_progressed {
                Seen::Progress
            } else {
                Seen::Nothing
            }
        };
        run.follow(WaitingFor::Removal { member: member.clone() }, REMOVAL_LIMIT, look).await
    }
}
