//! `howdah apply`: new members join, the settings change, then the roles and databases; members leave, and servers restart.
//!
//! The Raft leader carries out the stages, because the settings must also change while the cluster has no leader.

use std::time::Duration;

use super::{Memory, Next, Procedure};
use crate::cluster::ClusterState;
use crate::cluster::applying::{Applying, Stage};
use crate::cluster::command::{AdvanceApply, BeginRemoval};
use crate::cluster::operation::{OperationError, WaitingFor};
use crate::cluster::sequence::Sequence;
use crate::forecast::Removal;
use crate::ids::{MemberName, WallTime};
use crate::provision::Objects;
use crate::status::{ClusterView, Readiness};

/// How long a stage waits for a cluster that makes no progress. For removals, this applies to each member.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long the members that are reachable get to put new settings in force.
const IN_FORCE_LIMIT: Duration = Duration::from_secs(10);

/// Lets the leader create and change these roles and databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provision(pub Objects);

impl Applying {
    fn advance(&self, next: Stage, sequence: Option<Sequence>) -> Next<Self> {
        let (id, seen, at) = (self.audit.id, self.stage.clone(), WallTime::default());
        Next::propose(AdvanceApply { id, seen, next, sequence: sequence.map(Box::new), at })
    }

    fn proceed(&self, next: Stage) -> Option<Next<Self>> {
        Some(self.advance(next, None))
    }

    fn fail_if(&self, is_late: bool, why: OperationError) -> Option<Next<Self>> {
        is_late.then(|| self.advance(Stage::Ended(Err(why)), None))
    }

    fn join(&self, view: &ClusterView<'_>, waited: Duration) -> Option<Next<Self>> {
        let is_ready = |name: &&MemberName| {
            view.recent_status(name).is_some_and(|it| it.readiness == Some(Readiness::Ready))
        };
        let Some(member) = self.changes.added.iter().find(|name| !is_ready(name)).cloned() else {
            return self.proceed(Stage::Settings);
        };
        let limit = Duration::from_millis(self.changes.wait_ms);
        self.fail_if(waited > limit, timed_out(WaitingFor::Join { member }, limit))
    }

    fn provision(
        &self,
        view: &ClusterView<'_>,
        waited: Duration,
        answer: Option<&Result<(), OperationError>>,
    ) -> Option<Next<Self>> {
        match answer {
            _ if self.changes.objects.is_empty() => self.proceed(Stage::Removal),
            Some(Ok(())) => self.proceed(Stage::Removal),
            _ if view.why_not_serving().is_some() => {
                self.fail_if(waited > PATIENCE, OperationError::NoLeader)
            }
            // After a failover, the next leader gets the request.
            Some(Err(why @ OperationError::FailedOn { member, .. }))
                if view.leader() == Some(member) =>
            {
                self.fail_if(true, why.clone())
            }
            Some(Err(why)) if waited > PATIENCE => self.fail_if(true, why.clone()),
            _ => Some(Next::Perform(Provision(self.changes.objects.clone()))),
        }
    }

    fn remove(&self, view: &ClusterView<'_>, waited: Duration) -> Option<Next<Self>> {
        let count = u32::try_from(self.changes.removed.len()).unwrap_or(u32::MAX);
        let limit = PATIENCE.saturating_mul(count);
        match view.next_removal(&self.changes.removed, None) {
            Removal::Done => self.proceed(Stage::Restart),
            Removal::Blocked(why) => self.fail_if(waited > limit, why),
            Removal::Begin(member) | Removal::Leaving(member) if waited > limit => {
                self.fail_if(true, timed_out(WaitingFor::Removal { member }, limit))
            }
            Removal::Begin(member) => {
                Some(Next::propose(BeginRemoval { member, at: WallTime::default() }))
            }
            Removal::Leaving(_) => None,
        }
    }

    fn restart(&self, view: &ClusterView<'_>) -> Option<Next<Self>> {
        if !self.changes.restart {
            return self.proceed(Stage::Ended(Ok(())));
        }
        // Each step of that sequence has a time limit.
        if view.state.running_sequence().is_some() {
            return None;
        }
        match Sequence::for_pending_restarts(view) {
            Some(sequence) => Some(self.advance(Stage::Restarting(sequence.id), Some(sequence))),
            None => self.proceed(Stage::Ended(Ok(()))),
        }
    }

    fn follow_restarts(&self, state: &ClusterState, id: u64) -> Option<Next<Self>> {
        let sequence = state.sequence.as_ref().filter(|sequence| sequence.id == id);
        if sequence.is_some_and(|sequence| sequence.position().is_some()) {
            return None;
        }
        self.proceed(Stage::Ended(
            sequence.and_then(Sequence::failure).cloned().map_or(Ok(()), Err),
        ))
    }
}

fn timed_out(waiting_for: WaitingFor, limit: Duration) -> OperationError {
    OperationError::TimedOut { waiting_for, seconds: limit.as_secs() }
}

impl Procedure for Applying {
    type Action = Provision;
    type Answer = Result<(), OperationError>;

    fn is_progressing(&self, view: &ClusterView<'_>) -> bool {
        matches!(self.stage, Stage::Objects | Stage::Removal)
            && view.works_on(&WaitingFor::NewLeader)
    }

    fn next(&self, view: &ClusterView<'_>, memory: &Memory<Self>) -> Option<Next<Self>> {
        if view.raft.leader_name.as_ref() != Some(&view.me.0) || !view.voters().has_quorum {
            return None;
        }
        let waited = view.now.since(memory.progressed);
        match &self.stage {
            Stage::Join => self.join(view, waited),
            Stage::Settings if view.awaits_settings() && waited < IN_FORCE_LIMIT => None,
            Stage::Settings => self.proceed(Stage::Objects),
            Stage::Objects => self.provision(view, waited, memory.answer.as_ref()),
            Stage::Removal => self.remove(view, waited),
            Stage::Restart => self.restart(view),
            Stage::Restarting(id) => self.follow_restarts(view.state, *id),
            Stage::Ended(_) => None,
        }
    }
}

impl ClusterView<'_> {
    /// Whether a reachable member has not put the present settings in force yet.
    pub fn awaits_settings(&self) -> bool {
        let version = self.state.settings_history.version();
        let mut statuses = self.state.members.keys().filter_map(|name| self.recent_status(name));
        statuses.any(|status| status.facts.settings_version < version)
    }
}
