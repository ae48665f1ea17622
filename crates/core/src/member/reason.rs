//! Why a member acts or waits. Every `Decision` has a reason; `message` turns it into text.

use serde::{Deserialize, Serialize};

use crate::cluster::activity::job::Job;
use crate::cluster::history::event::{AsyncReason, CancelReason, ReleaseReason};
use crate::cluster::history::incident::{CloneCause, CopyReason, Incident};
use crate::cluster::sync::{CommitQuorum, ElectionQuorum};
use crate::cluster::{OpenReason, Rejection};
use crate::ids::{Epoch, MemberName, Position, Timeline};
use crate::text::Diagnostic;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The state of the local PostgreSQL is not known yet.
    Probing,
    Busy(Job),
    /// A job failed, and is repeated after a pause.
    Retrying {
        job: Job,
        cause: Diagnostic,
    },
    /// PostgreSQL accepts writes, but not under a valid lease of this member.
    KillsWithoutLease,
    KillsUnresponsive,
    /// See `RunningPg::has_stuck_query`.
    KillsStuckQuery,
    EpochEndedByOperator(Epoch),
    StopsWithSwitchover(MemberName),
    StopsPostgres,
    StopsAndReleases(Epoch),
    Stopped,
    UnusableData(Diagnostic),
    OtherSystem {
        found: u64,
        expected: u64,
    },
    BootstrapAwaitsMembers {
        known: usize,
        expected: usize,
    },
    /// The contents of the member's data directory are not known yet, or cannot be used.
    BootstrapAwaitsReport(MemberName),
    /// See `DataView::InUse`.
    AwaitsOtherServer,
    /// See `AgentView::has_moved`.
    AwaitsNewAddress,
    /// This member is the only voter, and this other member may have continued without it.
    AwaitsPartner(MemberName),
    /// See `Reaction::Stop`.
    AwaitsChoiceOfSide,
    /// See `ClusterState::is_too_old`.
    AwaitsOutdatedMembers(Vec<MemberName>),
    /// These members have not returned, and the others have this version.
    RaisesLevel,
    /// See `AgentView::has_old_guard`.
    AwaitsNewGuard,
    /// This member has no PostgreSQL.
    Witness,
    /// This standby has the most WAL, and the tag `nofailover`.
    BootstrapNoFailover(MemberName),
    /// Members have data of different clusters, or data that has diverged.
    BootstrapConflict,
    BootstrapRequested,
    BootstrapByOther(MemberName),
    BootstrapRunsInitdb,
    BootstrapFinishes,
    /// A previous incarnation of this member's guard held the lease. Its PostgreSQL is proven to be
    /// stopped.
    ReleasesPreviousLease(Epoch),
    /// The member won the lease, and promises before PostgreSQL is promoted.
    LeaderPromises(Epoch),
    AwaitsRenewal(Epoch),
    Promotes(Epoch),
    /// PostgreSQL has stopped while the lease is valid. A restart loses nothing.
    RestartsInPlace(Epoch),
    GivesUpLease {
        epoch: Epoch,
        reason: ReleaseReason,
    },
    WrongTimeline {
        started: Timeline,
        reserved: Timeline,
    },
    RecordsTimeline(Timeline),
    SetsSynchronousStandbys(CommitQuorum),
    /// Invalidates earlier proposals that may still reach the log, or waits until this member applies its last one.
    InvalidatesSyncProposals,
    RecordsElectionQuorum(ElectionQuorum),
    /// The synchronous standbys lack WAL from before they became synchronous.
    AwaitsFlush(CommitQuorum),
    AwaitsStandbys,
    /// `synchronous_mode_strict` is set, and no synchronous standby is available.
    BlocksWrites,
    SwitchesToAsynchronous(AsyncReason),
    PassesBarrier(CommitQuorum),
    /// The member leads without synchronous standbys, although `synchronous_mode` is on.
    LeadsWithoutStandbys(Epoch),
    AdmitsClients,
    PreparesPrimary,
    SwitchesOver(MemberName),
    /// A checkpoint and the candidate's replay shorten the switchover to this member.
    PreparesSwitchover(MemberName),
    /// See `Checkpoints::is_needed_for_quorum`.
    QuorumAwaitsCheckpoint,
    SwitchoverCancelled {
        reason: CancelReason,
    },
    ReclaimsLease(MemberName),
    Leads(Epoch),
    OpensElection(OpenReason),
    Promises(Epoch),
    /// The former leader lets the other members vote first.
    DelaysBallot,
    Votes(Epoch),
    /// Starts PostgreSQL, so that the member can vote afterwards.
    StartsToVote,
    ClosesElection(MemberName),
    ElectionAwaits(MemberName),
    ElectionBlocked(Rejection),
    /// The election waits until a candidate, which can be this member, has fetched WAL.
    AwaitsWal {
        fetch: Box<crate::cluster::plans::fetch::Fetch>,
        need: super::fetch::Need,
    },
    Paused,
    /// The next renewal ends maintenance mode: an operator has ended it, or an operator's command needs a deadline.
    LeavesPause,
    RestartsOnRequest,
    /// See `Replay::NeedsRestart`.
    RestartsWithHigherLimits,
    /// PostgreSQL refuses all new sessions. This number of restarts in a row has not helped.
    RestartsForSessions {
        in_vain: u32,
    },
    Fenced,
    /// A restore of the cluster has fenced all members.
    Restoring,
    AwaitsLeader(Epoch),
    AwaitsPromotion(MemberName),
    ClonesEmpty(MemberName),
    /// See `DataView::Incomplete`.
    ClonesIncomplete(MemberName),
    ClonesOnRequest(MemberName),
    ClonesAfterFailure {
        from: MemberName,
        cause: CloneCause,
    },
    CloneAwaits(MemberName),
    /// The data should be copied, but this number of copies has not helped.
    CopiesDoNotHelp(usize),
    /// The local PostgreSQL was promoted without the lease.
    ClonesUnknownTimeline(Timeline),
    StopsToRewind(Position),
    Rewinds(Position),
    RewindAwaits(MemberName),
    /// This leader has just failed, or may be about to, and would interrupt the rewind or the copy.
    RepairAwaits(MemberName),
    /// The leader's WAL does not fit. A copy follows if the restart does not help.
    RestartsForWal,
    StartsStandby,
    Follows(MemberName),
    Streams(MemberName),
    AwaitsStream(MemberName),
    /// The member has the tag `replicatefrom`.
    StreamsFromStandby(MemberName),
    AwaitsStandbyStream(MemberName),
    /// The member has the tag `nostream`.
    RestoresFromArchive,
    /// See `Unloaded`.
    RestartsToLoadSlot,
    RestartsToLoadLibrary,
    /// The member waits for other members, or for the log, during a major upgrade.
    AwaitsUpgrade,
    /// Proposes that the cluster continue with this major version.
    CompletesUpgrade(u32),
    CancelsUpgrade(crate::cluster::upgrade::UpgradeFailure),
    /// The undo of an upgrade has fenced all members.
    UndoesUpgrade,
    AwaitsStandbyLeader,
    /// The standby leader copies the source, for this cause if it has data.
    CopiesSource(Option<CloneCause>),
    StreamsFromSource,
    AwaitsSource,
    SourceIsOtherSystem {
        found: u64,
        own: u64,
    },
    PreparesPromotion,
    RefusesPromotion(crate::cluster::standby_cluster::StandbyRefusal),
}

impl Incident {
    /// What is recorded if the job succeeds that begins for this reason, while `leader` leads.
    pub fn of_job(reason: &Reason, leader: &MemberName) -> Option<Self> {
        let (from, why) = match reason {
            Reason::Rewinds(fork) => return Some(Self::Rewound { fork: *fork }),
            Reason::ClonesEmpty(from) => (from, CopyReason::Empty),
            Reason::ClonesIncomplete(from) => (from, CopyReason::Incomplete),
            Reason::ClonesOnRequest(from) => (from, CopyReason::Requested),
            Reason::ClonesUnknownTimeline(_) => (leader, CopyReason::WrittenOutside),
            Reason::ClonesAfterFailure { from, cause } => {
                (from, CopyReason::Unusable(cause.clone()))
            }
            _ => return None,
        };
        Some(Self::Copied { from: from.clone(), why })
    }
}
