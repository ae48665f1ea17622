//! Makes the cluster equal to a file, in the stages of [`Stage::ORDER`]. [`Changes::work`] says what a stage still requires.
//!
//! For `howdah apply`, the log stores the stage, and each stage waits for the one before. The Raft leader carries them out,
//! because the settings must also change while the cluster has no leader. `apply_file` asks for the work of all stages in each round.

use std::time::Duration;

use super::{Memory, Next, Procedure};
use crate::cluster::activity::applying::{Applying, Changes, Stage};
use crate::cluster::activity::sequence::Sequence;
use crate::cluster::command::{AdvanceApply, BeginRemoval};
use crate::cluster::operation::{OperationError, WaitingFor};
use crate::cluster::rules::activity::ActivityRequest;
use crate::forecast::first_unmet;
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

/// What a stage requires now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    Done,
    /// The obstacle will pass, or is reported elsewhere.
    Wait,
    AwaitJoin(MemberName),
    AwaitRemoval(MemberName),
    Blocked(OperationError),
    Provision(Objects),
    Remove(MemberName),
    Restart(Box<Sequence>),
}

impl Changes {
    /// `backup_host` is the member that has the directory of the backups.
    pub fn work(
        &self,
        stage: &Stage,
        view: &ClusterView<'_>,
        backup_host: Option<&MemberName>,
    ) -> Work {
        match stage {
            Stage::Join => {
                let is_ready = |name: &&MemberName| {
                    view.recent_status(name)
                        .is_some_and(|status| status.readiness == Some(Readiness::Ready))
                };
                self.added
                    .iter()
                    .find(|name| !is_ready(name))
                    .cloned()
                    .map_or(Work::Done, Work::AwaitJoin)
            }
            Stage::Settings if view.awaits_settings() => Work::Wait,
            Stage::Objects | Stage::Extensions => provision(view, stage.part_of(&self.objects)),
            Stage::Removal => self.removal(view, backup_host),
            Stage::Restart if !self.restart => Work::Done,
            Stage::Restart if !view.state.permits(ActivityRequest::Restart) => Work::Wait,
            Stage::Restart => {
                Sequence::for_pending_restarts(view).map(Box::new).map_or(Work::Done, Work::Restart)
            }
            Stage::Restarting(id) => {
                match view.state.sequence.as_ref().filter(|sequence| sequence.id == *id) {
                    Some(sequence) if sequence.position().is_some() => Work::Wait,
                    ended => {
                        ended.and_then(Sequence::failure).cloned().map_or(Work::Done, Work::Blocked)
                    }
                }
            }
            Stage::Settings | Stage::Ended(_) => Work::Done,
        }
    }

    /// Members that are unreachable go first, and the leader goes last, so that it hands over only once.
    fn removal(&self, view: &ClusterView<'_>, backup_host: Option<&MemberName>) -> Work {
        let nodes = view.raft.voters.iter().chain(&view.raft.learners);
        let is_leaving = |name: &&MemberName| {
            let is_removed = view.state.any_member(name).is_none();
            view.state.is_leaving(name)
                || is_removed && nodes.clone().any(|node| node.member == name.0)
        };
        if let Some(name) = self.removed.iter().find(is_leaving) {
            return Work::AwaitRemoval(name.clone());
        }
        let remaining = self.removed.iter().filter(|name| view.state.any_member(name).is_some());
        let rank =
            |name: &&MemberName| (view.recent_status(name).is_some(), view.leader() == Some(name));
        let Some(name) = remaining.min_by_key(rank) else { return Work::Done };
        first_unmet(&view.removal_checks(name, backup_host))
            .map_or_else(|| Work::Remove(name.clone()), Work::Blocked)
    }
}

fn provision(view: &ClusterView<'_>, objects: Objects) -> Work {
    match view.why_not_serving() {
        // Until its promotion, a standby cluster has the roles and databases of its source.
        _ if objects.is_empty() || !view.state.permits(ActivityRequest::Provision) => Work::Done,
        Some(_) => Work::Wait,
        None => Work::Provision(objects),
    }
}

impl Applying {
    fn advance(&self, next: Stage, sequence: Option<Box<Sequence>>) -> Next<Self> {
        let id = self.audit.id;
        let seen = self.stage.clone();
        let at = WallTime::default();
        Next::propose(AdvanceApply { id, seen, next, sequence, at })
    }

    /// For how long the present stage may make no progress.
    fn limit(&self) -> Duration {
        match self.stage {
            Stage::Join => Duration::from_millis(self.changes.wait_ms),
            Stage::Settings => IN_FORCE_LIMIT,
            Stage::Objects | Stage::Extensions => PATIENCE,
            Stage::Removal => PATIENCE
                .saturating_mul(u32::try_from(self.changes.removed.len()).unwrap_or(u32::MAX)),
            // Each step of a sequence has its own limit.
            Stage::Restart | Stage::Restarting(_) | Stage::Ended(_) => Duration::MAX,
        }
    }
}

impl Procedure for Applying {
    type Action = Provision;
    type Answer = Result<(), OperationError>;

    fn is_progressing(&self, view: &ClusterView<'_>) -> bool {
        matches!(self.stage, Stage::Objects | Stage::Removal | Stage::Extensions)
            && view.works_on(&WaitingFor::NewLeader)
    }

    fn next(&self, view: &ClusterView<'_>, memory: &Memory<Self>) -> Option<Next<Self>> {
        if view.raft.leader_name.as_ref() != Some(&view.me.0) || !view.voters().has_quorum {
            return None;
        }
        let stage = &self.stage;
        let limit = self.limit();
        // A new agent has no status of the others yet, and would overlook the restarts that they need.
        let lacks_status = view.awaits_settings()
            || view.state.members.keys().any(|name| view.status_of(name).is_none());
        if *stage == Stage::Restart
            && self.changes.restart
            && lacks_status
            && view.now.since(memory.since) < IN_FORCE_LIMIT
        {
            return None;
        }
        let is_late = view.now.since(memory.progressed) > limit;
        let proceed = || self.advance(stage.successor(), None);
        let fail = |why| self.advance(Stage::Ended(Err(why)), None);
        let time_out =
            |waiting_for| fail(OperationError::TimedOut { waiting_for, seconds: limit.as_secs() });
        // If a former leader has failed, the present one gets the request.
        let is_final = |why: &OperationError| matches!(why, OperationError::FailedOn { member, .. } if view.leader() == Some(member));
        Some(match (self.changes.work(stage, view, None), &memory.answer) {
            (Work::Done, _) | (_, Some(Ok(()))) => proceed(),
            (Work::Provision(_), Some(Err(why))) if is_late || is_final(why) => fail(why.clone()),
            (Work::Provision(objects), _) => Next::Perform(Provision(objects)),
            (Work::Restart(sequence), _) => {
                self.advance(Stage::Restarting(sequence.id), Some(sequence))
            }
            (Work::Remove(member), _) if !is_late => {
                Next::propose(BeginRemoval { member, at: WallTime::default() })
            }
            (Work::Blocked(why), _) if matches!(stage, Stage::Restarting(_)) => fail(why),
            _ if !is_late => return None,
            (Work::Blocked(why), _) => fail(why),
            (Work::Wait, _) if *stage == Stage::Settings => proceed(),
            (Work::Wait, _) => fail(OperationError::NoLeader),
            (Work::AwaitJoin(member), _) => time_out(WaitingFor::Join { member }),
            (Work::Remove(member) | Work::AwaitRemoval(member), _) => {
                time_out(WaitingFor::Removal { member })
            }
        })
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
