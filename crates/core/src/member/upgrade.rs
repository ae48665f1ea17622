//! A member's work in a major upgrade: its requests to the host, and what it remembers of their results.

use super::Member;
use super::host::{Answer, HostRequest, PeerReport};
use super::identity::IdentityChange;
use super::task::TaskStep;
use crate::cluster::activity::job::Job;
use crate::cluster::upgrade::Bundle;
use crate::ids::{BootInstant, DataId, Epoch};
use crate::member::view::{ClusterData, DataView};
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

/// What a decision asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeAction {
    /// On the leader: stop PostgreSQL, and create the bundle.
    Convert,
    /// Stop PostgreSQL, and build the new data beside the old data.
    Link,
    /// On the keeper: add its files to the new data.
    AddFiles { as_links: bool },
    /// Put the new data in use. `epoch` is one in which it is the cluster's data.
    Swap { epoch: Epoch, keep_old: bool },
    /// On the keeper: check the old data. If that `is_in_use`, no swap follows, so the check must prove its origin.
    FindOld { is_in_use: bool },
    /// On the keeper: put the old data in use.
    SwapBack { epoch: Epoch },
}

/// What the host is asked for. Only `Swap` and `SwapBack` change the data that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeStep {
    /// Do everything that is possible while clients write.
    Prepare,
    /// Make the proxies hold new connections, and shut the primary down.
    Stop,
    /// Run `pg_upgrade` on a skeleton of the data, and complete the archive: `Answer::Bundle`.
    Convert,
    /// Read the control file: `Answer::Checkpoint`.
    FindCheckpoint,
    /// Fetch and unpack the bundle. Except on the keeper, add links to this member's files.
    Link,
    /// Add copies of this member's files, or links to them.
    AddFiles { as_links: bool },
    /// With `keep_old`, the old data remains for an undo. Otherwise, it shares files with the new data, and is deleted.
    Swap { keep_old: bool },
    /// Fail unless the old data is as it was at the upgrade.
    FindOld,
    /// The present data is kept for an operator.
    SwapBack,
}

/// This agent's part in the last attempt that has begun.
#[derive(Clone, Debug, Default)]
pub struct UpgradeWork {
    pub id: u64,
    /// When this agent saw the last of these: the request, the bundle, work of the keeper for an undo.
    pub since: BootInstant,
    pub is_prepared: bool,
    /// When the leader began to stop PostgreSQL.
    pub paused_at: Option<BootInstant>,
    pub bundle: Option<Bundle>,
    /// The id of the data from which the new data was built.
    pub linked: Option<DataId>,
    /// When this agent saw that enough members have built the new data.
    pub ready_at: Option<BootInstant>,
    pub has_files: bool,
    pub has_old_data: bool,
    /// A step has failed that is not repeated.
    pub failure: Option<Diagnostic>,
}

/// The job for an action in the attempt `id`, and its steps.
pub(super) fn job(
    id: u64,
    action: UpgradeAction,
    data_id: DataId,
    new_id: impl FnOnce() -> DataId,
) -> (Job, Vec<TaskStep>) {
    let ask = |step| TaskStep::Ask(HostRequest::Upgrade { id, step });
    // A start that was aborted can still take effect, until the guard has answered a later request. The promise
    // shows the next agent that the data belongs to a later state than it may have applied (rule U4).
    let swap = |epoch, changes: &[IdentityChange], step| {
        let first =
            [TaskStep::Record(IdentityChange::Promise(epoch)), TaskStep::Ask(HostRequest::Kill)];
        first
            .into_iter()
            .chain(changes.iter().copied().map(TaskStep::Record))
            .chain([ask(step)])
            .collect()
    };
    match action {
        UpgradeAction::Convert => {
            (Job::Convert, vec![ask(UpgradeStep::Stop), ask(UpgradeStep::Convert)])
        }
        UpgradeAction::Link => {
            let stop = [HostRequest::FindServer, HostRequest::ShutDown { is_urgent: true }]
                .map(TaskStep::Ask);
            (Job::Link, [stop, [UpgradeStep::FindCheckpoint, UpgradeStep::Link].map(ask)].concat())
        }
        UpgradeAction::AddFiles { as_links } => {
            (Job::AddFiles, vec![ask(UpgradeStep::AddFiles { as_links })])
        }
        // The data keeps its id, because the election quorum names it by that id (rule U3).
        UpgradeAction::Swap { epoch, keep_old } => (
            Job::Swap,
            swap(epoch, &[IdentityChange::NewData(data_id)], UpgradeStep::Swap { keep_old }),
        ),
        UpgradeAction::FindOld { is_in_use } => {
            let proof = is_in_use.then_some(TaskStep::Record(IdentityChange::SameWal));
            (Job::FindOld, [ask(UpgradeStep::FindOld)].into_iter().chain(proof).collect())
        }
        UpgradeAction::SwapBack { epoch } => (
            Job::Swap,
            swap(
                epoch,
                &[IdentityChange::NewData(new_id()), IdentityChange::SameWal],
                UpgradeStep::SwapBack,
            ),
        ),
    }
}

impl Member {
    /// Called before `next` replaces the applied state.
    pub(super) fn observe_upgrade(&mut self, next: &crate::cluster::ClusterState) {
        let has_bundle = |state: &crate::cluster::ClusterState| {
            state.upgrades.attempt.as_ref().is_some_and(|attempt| attempt.bundle.is_some())
        };
        if next.upgrades.begun != self.upgrade.id {
            self.upgrade =
                UpgradeWork { id: next.upgrades.begun, since: self.now, ..Default::default() };
        } else if has_bundle(next) && !has_bundle(&self.state) {
            self.upgrade.since = self.now;
        }
        match &next.upgrades.attempt {
            Some(attempt) if next.is_ready_for(attempt) => {
                self.upgrade.ready_at.get_or_insert(self.now);
            }
            Some(_) => {}
            None => self.abort(super::task::Purpose::Preparation),
        }
    }

    /// Called at the beginning of each step. A time limit for silence or for a fault begins when the work has ended.
    pub(super) fn note_upgrade_work(&mut self) {
        if self.keeps_server_stopped() {
            self.postgres.stays_stopped_until(self.now);
        }
        let works = |report: &PeerReport| {
            report.status.facts.prepares_undo
                && self.now.since(report.received_at) <= self.config.timings.status_recent
        };
        if self.prepares_undo() || self.peers.values().any(works) {
            self.upgrade.since = self.now;
        }
    }

    /// See `PeerFacts::prepares_undo`.
    pub(super) fn prepares_undo(&self) -> bool {
        let upgrades = &self.state.upgrades;
        upgrades.undoing.is_some()
            && upgrades.way_back().is_some_and(|(_, keeper)| *keeper == self.config.me)
            && matches!(self.job(), Some(Job::Stop | Job::FindOld))
    }

    /// Whether PostgreSQL is stopped because this member works on an upgrade, or waits for the others to do so. This takes as
    /// long as the data needs, and is no sign of a fault. An inspection between two jobs does not count, because it may hang.
    fn keeps_server_stopped(&self) -> bool {
        if self.postgres.pid().is_some() {
            return false;
        }
        match self.job() {
            Some(job) => job.is_of_upgrade(),
            None => {
                self.upgrade.paused_at.is_some()
                    && self.state.upgrades.attempt.is_some()
                    && self.postgres.data != DataView::Unknown
            }
        }
    }

    /// Processes the answer to a step of the attempt `id`. If this returns an error, the task ends.
    pub(super) fn upgrade_succeeded(
        &mut self,
        id: u64,
        step: UpgradeStep,
        answer: Answer,
    ) -> Result<(), Diagnostic> {
        let is_current = id == self.upgrade.id;
        match (step, answer) {
            (UpgradeStep::Stop, _) => self.postgres.exited(self.now),
            (UpgradeStep::FindCheckpoint, answer) => {
                return self
                    .check_checkpoint(id, &answer)
                    .inspect_err(|why| self.upgrade_failed(id, step, why));
            }
            // This result counts even if the id is not the current one: the files are added for the last upgrade, and an
            // undo that was cancelled has a later id.
            (UpgradeStep::AddFiles { .. }, _) => self.upgrade.has_files = true,
            _ if !is_current => {}
            (UpgradeStep::Prepare, _) => self.upgrade.is_prepared = true,
            (_, Answer::Bundle(bundle)) => self.upgrade.bundle = Some(*bundle),
            (UpgradeStep::Link, _) => self.upgrade.linked = Some(self.identity().data_id),
            (UpgradeStep::FindOld, _) => self.upgrade.has_old_data = true,
            _ => {}
        }
        Ok(())
    }

    /// Checks that the data has stopped cleanly at the leader's shutdown checkpoint. A standby that is behind would stream
    /// from the new leader without an error, and lack commits (rule U1).
    fn check_checkpoint(&self, id: u64, answer: &Answer) -> Result<(), Diagnostic> {
        let attempt = self.state.upgrades.attempt.as_ref().filter(|attempt| attempt.id == id);
        let Some(wanted) =
            attempt.and_then(|attempt| attempt.bundle.as_ref()).map(|bundle| bundle.checkpoint)
        else {
            return Err(Diagnostic("the upgrade has ended".to_owned()));
        };
        match answer {
            _ if !safety_rules().upgrade_checkpoint => Ok(()),
            Answer::Checkpoint(Some(found)) if *found == wanted => Ok(()),
            Answer::Checkpoint(Some(found)) => {
                Err(Diagnostic(format!("its last checkpoint is at {found}, not at {wanted}")))
            }
            _ => Err(Diagnostic("its PostgreSQL was not shut down cleanly".to_owned())),
        }
    }

    pub(super) fn upgrade_failed(&mut self, id: u64, step: UpgradeStep, why: &Diagnostic) {
        let is_repeated = matches!(
            step,
            UpgradeStep::AddFiles { .. } | UpgradeStep::Swap { .. } | UpgradeStep::SwapBack
        );
        if id == self.upgrade.id && !is_repeated {
            self.upgrade.failure = Some(why.clone());
        }
    }

    /// The data, if it belongs to another system than the applied state.
    pub(super) fn data_of_other_system(&self) -> Option<&ClusterData> {
        let system = self.state.system_identifier()?;
        self.postgres.cluster().filter(|data| data.system_identifier != system)
    }

    /// Whether the data is from before the last upgrade, and has nothing that the upgrade has not carried over.
    pub(super) fn is_superseded(&self, data: &ClusterData) -> bool {
        self.state.upgrades.in_force().zip(data.disk_end).is_some_and(|(last, end)| {
            data.system_identifier == last.previous.system_identifier
                && last.plan.keeper.as_ref() != Some(&self.config.me)
                && last.previous.timelines.foreign_from(end, &data.history).is_none()
                && end.lsn <= last.bundle.old_end
        })
    }
}
