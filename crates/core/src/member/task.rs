//! Tasks: sequences of requests to the host.
//!
//! A task makes one request at a time. It ends if a promise or a new data id cannot be saved. Therefore, both are on
//! disk before anything relies on them.

use std::collections::VecDeque;

use super::host::{HostRequest, Start, Upstream};
use super::identity::IdentityChange;
use crate::cluster::activity::job::Job;
use crate::cluster::command::ProposalKind;
use crate::cluster::{Ballot, Ineligible};
use crate::ids::{BootInstant, DataId, Epoch, HistoryEntry, Lsn, MemberName, Position, Timeline};
use crate::member::action::Action;
use crate::member::view::DataView;
use crate::text::Diagnostic;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Only one job runs at a time.
    Job(Job),
    /// Only one proposal of each kind is pending.
    Proposal(ProposalKind),
    Renewal,
    /// Setting or removing the guard's deadline.
    Deadline,
    Inspection,
    /// Saving the identity, for all tasks that wait for it.
    Record,
    /// Recording the position that the disk has reached.
    Floor,
    /// Recording the Raft group to which the member belongs.
    Group,
    /// Reloading an adopted server, with this process id: it may not have read the last configuration files yet.
    Adoption(i32),
    /// A checkpoint of the server with this process id.
    Checkpoint(i32),
    /// Ending the queries that hold back the replay.
    Unblock,
    /// Getting WAL from another member during an election.
    Fetch,
    /// Preparing a major upgrade.
    Preparation,
    /// Examining the source of a standby cluster.
    Examination,
    /// Removing the data that a copy has replaced.
    Cleanup,
    /// Replacing the data by that of a restore.
    Restore,
}

impl ProposalKind {
    /// Whether this member sends no renewals while the proposal is pending. A release ends its lease; a reclaim gives
    /// it a new one.
    pub(super) fn withholds_renewals(self) -> bool {
        matches!(self, Self::Release | Self::Reclaim)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TaskStep {
    Ask(HostRequest),
    /// Make a change of the identity durable.
    Record(IdentityChange),
    /// Propose a ballot with the position that was found.
    CastBallot {
        epoch: Epoch,
        ineligible: Option<Ineligible>,
        non_electable: bool,
    },
    /// Propose the history that was found.
    RecordTimeline {
        epoch: Epoch,
        timeline: Timeline,
    },
    /// Promote the server, if its WAL still reaches the position that the ballot stated.
    Promote {
        epoch: Epoch,
        timeline: Timeline,
    },
    /// Compare the WAL with the source's, unless the data is known to descend from the cluster's.
    CheckOrigin {
        source: MemberName,
        fork: Option<Position>,
    },
    /// Fail if this member, the source of a rewind, has just failed.
    CheckSource(MemberName),
    /// Replace the data with the copy, and give it this id.
    UseCopy {
        data_id: DataId,
        /// The present data is of another version, and may have commits that exist nowhere else.
        keep_old: bool,
    },
    /// Propose the transfer of the lease.
    Transfer {
        epoch: Epoch,
        to: MemberName,
    },
}

/// What the requests of a task have found.
#[derive(Clone, Debug, Default)]
pub(super) struct Found {
    pub position: Position,
    pub history: Vec<HistoryEntry>,
    pub data: Option<DataView>,
    pub source: Option<Box<super::source::SourceReport>>,
    /// All WAL that only this member has was saved.
    pub wal_saved: bool,
    /// See `Answer::Restored`.
    pub is_restored: bool,
    /// The copy began in a standby cluster.
    pub is_of_source: bool,
    /// The end of the shutdown checkpoint, and the target's ballot.
    pub handed_over: Option<(Lsn, Ballot)>,
}

#[derive(Clone, Debug)]
pub(super) struct Task {
    pub purpose: Purpose,
    pub steps: VecDeque<TaskStep>,
    /// The request that the host is carrying out.
    pub asked: Option<HostRequest>,
    /// The next step is taken at this time at the earliest.
    pub not_before: BootInstant,
    pub found: Found,
    /// Number of failed proposals to transfer the lease.
    pub failures: u32,
    /// The task fails with this error when its remaining steps are done.
    pub failed: Option<Diagnostic>,
}

impl Task {
    pub fn new(purpose: Purpose, steps: impl Into<VecDeque<TaskStep>>) -> Self {
        Self {
            purpose,
            steps: steps.into(),
            asked: None,
            not_before: BootInstant::default(),
            found: Found::default(),
            failures: 0,
            failed: None,
        }
    }
}

/// The job that carries out an action, and its steps; `None` if the action is independent of jobs.
pub(super) fn job(
    action: &Action,
    data_id: DataId,
    new_id: impl FnOnce() -> DataId,
) -> Option<(Job, Vec<TaskStep>)> {
    use TaskStep::{Ask, Record};
    let stop = [Ask(HostRequest::FindServer), Ask(HostRequest::ShutDown { is_urgent: true })];
    let start =
        |primary_epoch| Ask(HostRequest::Start(Start { primary_epoch, ..Start::default() }));
    let promise = |epoch| Record(IdentityChange::Promise(epoch));
    let primary = Record(IdentityChange::Primary);
    Some(match action.clone() {
        Action::Kill => (Job::Kill, vec![Ask(HostRequest::Kill)]),
        Action::Stop => (Job::Stop, stop.into()),
        Action::StopToRestart => (Job::Restart, stop.into()),
        Action::AddWal(fetch) => {
            (Job::AddWal, [&stop[..], &[Ask(HostRequest::AddWal(fetch))]].concat())
        }
        Action::StartIsolated => (Job::Start, vec![Ask(HostRequest::FindMissingWal), start(None)]),
        Action::StartInPlace { epoch } => (Job::StartInPlace, vec![primary, start(Some(epoch))]),
        Action::Initdb { .. } => {
            (Job::Initdb, vec![Record(IdentityChange::NewData(new_id())), Ask(HostRequest::Initdb)])
        }
        Action::Promise { epoch } => (Job::Promise, proven_promise(epoch)),
        Action::FindLastRecord { epoch } => {
            (Job::Promise, [proven_promise(epoch), vec![Ask(HostRequest::FindEnd)]].concat())
        }
        Action::Promote { epoch, timeline } => {
            let promote = TaskStep::Promote { epoch, timeline };
            (Job::Promote, vec![Ask(HostRequest::BlockClients), primary, promote])
        }
        Action::Follow { leader, epoch, source } => {
            let check = TaskStep::CheckOrigin { source: leader.clone(), fork: None };
            let upstream = Upstream { leader, epoch, source, data_id };
            (Job::Follow, vec![promise(epoch), check, Ask(HostRequest::Follow(upstream))])
        }
        Action::Rewind { source, epoch, fork } => {
            (Job::Rewind, rewind(source, epoch, fork, new_id()))
        }
        Action::Clone { source, epoch } => {
            let copy = [
                Ask(HostRequest::Copy { source, epoch }),
                TaskStep::UseCopy { data_id: new_id(), keep_old: false },
            ];
            (Job::Clone, stop.into_iter().chain(copy).collect())
        }
        Action::PreparePrimary { epoch } => {
            (Job::Prepare, vec![Ask(HostRequest::PreparePrimary { epoch })])
        }
        Action::SetSynchronousStandbys { epoch, commits } => {
            (Job::Sync, vec![Ask(HostRequest::SetCommitQuorum { epoch, commits })])
        }
        Action::AdmitClients { .. } => (Job::AdmitClients, vec![Ask(HostRequest::AdmitClients)]),
        Action::SwitchOver { epoch, to } => {
            let transfer = TaskStep::Transfer { epoch, to: to.clone() };
            let hand_over = HostRequest::HandOver { epoch, to, must_stop: false };
            (Job::SwitchOver, vec![Ask(hand_over), transfer])
        }
        Action::Upgrade { id, action } => super::upgrade::job(id, action, data_id, new_id),
        Action::Renew { .. }
        | Action::Propose(_)
        | Action::Vote { .. }
        | Action::RecordTimeline { .. }
        | Action::Checkpoint
        | Action::UnblockReplay
        | Action::FetchWal(_)
        | Action::ExamineSource(_)
        | Action::PrepareUpgrade { .. }
        | Action::End => return None,
    })
}

/// The promise is on disk before the WAL receiver ends, so that no later agent connects to the old leader again.
fn proven_promise(epoch: Epoch) -> Vec<TaskStep> {
    vec![
        TaskStep::Record(IdentityChange::Promise(epoch)),
        TaskStep::Ask(HostRequest::FindServer),
        TaskStep::Ask(HostRequest::EndWalReceiver { epoch }),
    ]
}

/// The data gets its new id before the rewind changes it, so that earlier acknowledgements never count for the result.
fn rewind(source: MemberName, epoch: Epoch, fork: Position, new_id: DataId) -> Vec<TaskStep> {
    vec![
        TaskStep::CheckOrigin { source: source.clone(), fork: Some(fork) },
        TaskStep::Ask(HostRequest::PrepareRewind { source: source.clone(), epoch, fork }),
        TaskStep::CheckSource(source.clone()),
        TaskStep::Record(IdentityChange::NewData(new_id)),
        TaskStep::Ask(HostRequest::Rewind { source, fork }),
    ]
}
