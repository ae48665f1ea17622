use std::fmt::{Display, Formatter, Result};

use crate::cluster::history::incident::CloneCause;
use crate::member::reason::Reason;
use crate::text::Diagnostic;

impl Display for Diagnostic {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(&self.0)
    }
}

impl Display for CloneCause {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Damaged(cause) => write!(f, "the local data is damaged ({cause})"),
            Self::UnreadableWal => f.write_str("the end of the WAL on disk cannot be read"),
            Self::CannotRewind { fork } => {
                write!(f, "the data has diverged at {fork}, and pg_rewind cannot be used")
            }
            Self::LeaderIsFull => f.write_str(
                "the leader's commits wait for a standby, and its clients leave no connection for the rewind role",
            ),
            Self::OtherVersion => f.write_str("the local data belongs to another major version than the cluster"),
            Self::AbandonedBySource => f.write_str("the source has failed over without a part of the local WAL"),
            Self::PromotedByHand => f.write_str("the local data was made writable outside Howdah"),
            Self::WalRemoved { from } => write!(f, "the leader no longer has the WAL from {from}"),
            Self::WalDoesNotFit(cause) => {
                write!(f, "the leader's WAL does not continue the local data ({cause})")
            }
        }
    }
}

/// Continues "MEMBER: ", as in `howdah list`.
impl Display for Reason {
    #[expect(clippy::too_many_lines, reason = "one line per reason, so that none is forgotten")]
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Probing
            | Self::Busy(_)
            | Self::Retrying { .. }
            | Self::KillsWithoutLease
            | Self::KillsUnresponsive
            | Self::KillsStuckQuery
            | Self::StopsWithSwitchover(_)
            | Self::StopsPostgres
            | Self::StopsAndReleases(_)
            | Self::Stopped
            | Self::UnusableData(_)
            | Self::AwaitsOtherServer
            | Self::AwaitsNewAddress
            | Self::AwaitsPartner(_)
            | Self::AwaitsChoiceOfSide
            | Self::AwaitsOutdatedMembers(_)
            | Self::RaisesLevel
            | Self::AwaitsNewGuard
            | Self::Witness
            | Self::OtherSystem { .. }
            | Self::Paused
            | Self::LeavesPause
            | Self::RestartsOnRequest
            | Self::RestartsWithHigherLimits
            | Self::RestartsForSessions { .. }
            | Self::Restoring
            | Self::AwaitsUpgrade
            | Self::CompletesUpgrade(_)
            | Self::CancelsUpgrade(_)
            | Self::UndoesUpgrade
            | Self::Fenced => local(self, f),
            Self::BootstrapAwaitsMembers { .. }
            | Self::BootstrapAwaitsReport(_)
            | Self::BootstrapConflict
            | Self::BootstrapNoFailover(_)
            | Self::BootstrapRequested
            | Self::BootstrapByOther(_)
            | Self::BootstrapRunsInitdb
            | Self::BootstrapFinishes => bootstrap(self, f),
            Self::AwaitsStandbyLeader
            | Self::CopiesSource(_)
            | Self::StreamsFromSource
            | Self::AwaitsSource
            | Self::SourceIsOtherSystem { .. }
            | Self::PreparesPromotion
            | Self::RefusesPromotion(_) => super::standby_cluster::reason(self, f),
            Self::OpensElection(_)
            | Self::Promises(_)
            | Self::DelaysBallot
            | Self::Votes(_)
            | Self::StartsToVote
            | Self::ClosesElection(_)
            | Self::ElectionAwaits(_)
            | Self::AwaitsWal { .. }
            | Self::ElectionBlocked(_) => election(self, f),
            Self::AwaitsLeader(_)
            | Self::AwaitsPromotion(_)
            | Self::ClonesEmpty(_)
            | Self::ClonesIncomplete(_)
            | Self::ClonesOnRequest(_)
            | Self::ClonesAfterFailure { .. }
            | Self::CloneAwaits(_)
            | Self::CopiesDoNotHelp(_)
            | Self::ClonesUnknownTimeline(_)
            | Self::StopsToRewind(_)
            | Self::Rewinds(_)
            | Self::RewindAwaits(_)
            | Self::RepairAwaits(_)
            | Self::RestartsForWal
            | Self::StartsStandby
            | Self::Follows(_)
            | Self::Streams(_)
            | Self::StreamsFromStandby(_)
            | Self::AwaitsStandbyStream(_)
            | Self::RestoresFromArchive
            | Self::RestartsToLoadSlot
            | Self::RestartsToLoadLibrary
            | Self::AwaitsStream(_) => standby(self, f),
            Self::SetsSynchronousStandbys(_)
            | Self::InvalidatesSyncProposals
            | Self::RecordsElectionQuorum(_)
            | Self::AwaitsFlush(_)
            | Self::AwaitsStandbys
            | Self::QuorumAwaitsCheckpoint
            | Self::BlocksWrites
            | Self::SwitchesToAsynchronous(_)
            | Self::PassesBarrier(_)
            | Self::LeadsWithoutStandbys(_) => synchronous(self, f),
            Self::EpochEndedByOperator(_)
            | Self::ReleasesPreviousLease(_)
            | Self::LeaderPromises(_)
            | Self::AwaitsRenewal(_)
            | Self::Promotes(_)
            | Self::RestartsInPlace(_)
            | Self::GivesUpLease { .. }
            | Self::WrongTimeline { .. }
            | Self::RecordsTimeline(_)
            | Self::AdmitsClients
            | Self::PreparesPrimary
            | Self::SwitchesOver(_)
            | Self::PreparesSwitchover(_)
            | Self::SwitchoverCancelled { .. }
            | Self::ReclaimsLease(_)
            | Self::Leads(_) => leader(self, f),
        }
    }
}

fn local(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::Busy(job) => job.fmt(f),
        Reason::Retrying { job, cause } => write!(f, "{job} failed and will be repeated: {cause}"),
        Reason::KillsWithoutLease => {
            f.write_str("killing PostgreSQL: it accepts writes, but this member has no lease")
        }
        Reason::KillsUnresponsive => f.write_str("killing PostgreSQL: it does not respond"),
Reason::KillsStuckQuery => f.write_str("killing PostgreSQL: writes wait for its replay, and the query that holds it back does not end"),
        Reason::StopsWithSwitchover(to) => write!(f, "stopping: switching over to {to}"),
        Reason::StopsPostgres => f.write_str("stopping PostgreSQL"),
        Reason::StopsAndReleases(_) => f.write_str("stopping: stepping down as the leader"),
        Reason::Stopped => f.write_str("stopped"),
        Reason::AwaitsOtherServer => {
            f.write_str("waiting to take over the data: stop the PostgreSQL server that uses it, with `pg_ctl stop`")
        }
        Reason::AwaitsPartner(partner) => write!(
            f,
            "waiting for {partner}, which may have taken over; start Howdah there or, if `howdah recover` was not run \
             there, run `howdah failover`"
        ),
        Reason::AwaitsChoiceOfSide => {
            f.write_str("keeping the data unchanged until an operator has chosen a side; see `howdah doctor`")
        }
        Reason::AwaitsOutdatedMembers(members) => write!(
            f,
            "leaving PostgreSQL alone, because Howdah on {} is older than 0.6.0; see `howdah doctor`",
            crate::text::list(members)
        ),
        Reason::RaisesLevel => f.write_str("continuing without the older members, which do not respond"),
        Reason::AwaitsNewGuard => {
            f.write_str("leaving PostgreSQL alone, because the guard is of version 0.1.0; restart the service")
        }
        Reason::Witness => f.write_str("storing the replicated log as a witness"),
        Reason::AwaitsNewAddress => {
            f.write_str("waiting until the cluster has accepted this member's new address")
        }
        Reason::UnusableData(cause) => write!(f, "the data directory cannot be used: {cause}"),
        Reason::OtherSystem { found, expected } => write!(
            f,
            "the data directory belongs to system {found}, but the cluster is system {expected}"
        ),
        Reason::Paused => f.write_str("maintenance mode: automatic actions are off"),
        Reason::LeavesPause => {
            f.write_str("leaving maintenance mode to carry out an operator's command")
        }
        Reason::RestartsOnRequest => {
            f.write_str("restarting PostgreSQL, as requested by an operator")
        }
        Reason::RestartsForSessions { .. } => {
            f.write_str("restarting PostgreSQL: it does not serve its clients")
        }
        Reason::RestartsWithHigherLimits => f.write_str(
            "restarting PostgreSQL: the primary has raised max_connections or a similar limit",
        ),
        Reason::Restoring => f.write_str("PostgreSQL stays stopped while the cluster is restored"),
        Reason::AwaitsUpgrade => f.write_str("waiting until the upgrade of PostgreSQL is complete"),
Reason::CompletesUpgrade(major) => write!(f, "changing the cluster to PostgreSQL {major}"),
Reason::CancelsUpgrade(cause) => write!(f, "cancelling the change of version: {cause}"),
Reason::UndoesUpgrade => f.write_str("PostgreSQL stays stopped while the upgrade is undone"),
Reason::Fenced => f.write_str("fenced by an operator: PostgreSQL stays stopped"),
        _ => f.write_str("checking the local PostgreSQL"),
    }
}

fn bootstrap(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::BootstrapAwaitsMembers { known, expected } => {
            write!(f, "waiting for the members of the new cluster: {known} of {expected} joined")
        }
        Reason::BootstrapAwaitsReport(member) => {
            write!(f, "waiting until {member} reports an empty or usable data directory")
        }
        Reason::BootstrapConflict => f.write_str(
            "members have data of different clusters, or data that may have diverged: move away all data directories but one",
        ),
        Reason::BootstrapNoFailover(member) => write!(
            f,
            "the standby {member} has the newest data, but also the tag nofailover: remove the tag, or move away its data directory"
        ),
        Reason::BootstrapByOther(member) => {
            write!(f, "waiting for {member} to initialize the cluster")
        }
        Reason::BootstrapRunsInitdb => f.write_str("initializing the cluster"),
        Reason::BootstrapFinishes => {
            f.write_str("beginning the cluster with this member's data")
        }
        _ => f.write_str("offering to initialize the cluster"),
    }
}

fn election(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::OpensElection(why) => write!(f, "opening an election: {why}"),
        Reason::Promises(_) => f.write_str("disconnecting from the former leader"),
        Reason::DelaysBallot => {
            f.write_str("an election is open; as the former leader, this member votes last")
        }
        Reason::Votes(_) => f.write_str("voting in the election"),
        Reason::StartsToVote => f.write_str("starting PostgreSQL without a leader, to vote"),
        Reason::ClosesElection(winner) => write!(f, "closing the election: {winner} wins"),
        Reason::ElectionAwaits(member) => {
            write!(f, "an election is open: waiting for the vote of {member}")
        }
        Reason::AwaitsWal { fetch, .. } => write!(f, "an election is open: {fetch}"),
        Reason::ElectionBlocked(why) => write!(f, "the election cannot be closed: {why}"),
        _ => Ok(()),
    }
}

impl std::fmt::Display for crate::cluster::plans::fetch::Fetch {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let Self { candidate, from, donor, to, .. } = self;
        let Some(donor) = donor else {
            return write!(f, "{candidate} fetches the WAL that only the archive has");
        };
        let size = super::size(to.lsn.bytes_since(from.lsn));
        write!(f, "{candidate} fetches {size} of WAL from {}", donor.name)
    }
}

fn standby(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::AwaitsLeader(_) => f.write_str("waiting for the new leader"),
        Reason::AwaitsPromotion(leader) => {
            write!(f, "waiting for the promotion of {leader} before starting PostgreSQL")
        }
        Reason::ClonesEmpty(from) => {
            write!(f, "copying the data of {from}: the data directory is empty")
        }
        Reason::ClonesIncomplete(from) => {
            write!(f, "copying the data of {from}: the local data is incomplete")
        }
        Reason::ClonesOnRequest(from) => {
            write!(f, "copying the data of {from}, as requested by an operator")
        }
        Reason::ClonesAfterFailure { from, cause } => {
            write!(f, "copying the data of {from}: {cause}")
        }
        Reason::CloneAwaits(from) => write!(f, "waiting until data can be copied from {from}"),
        Reason::CopiesDoNotHelp(copies) => write!(
            f,
            "{copies} copies of the data have not helped, so the next one waits for an hour: repair what `howdah logs` names, \
             then run `howdah reinit`"
        ),
        Reason::ClonesUnknownTimeline(timeline) => write!(
            f,
            "replacing the local data: PostgreSQL was made writable outside Howdah (timeline {timeline})"
        ),
        Reason::StopsToRewind(fork) => {
            write!(f, "stopping PostgreSQL: its WAL continues past the fork point {fork}")
        }
        Reason::Rewinds(fork) => write!(f, "rewinding to {fork}, where the data has diverged"),
        Reason::RewindAwaits(from) => {
            write!(f, "waiting for a checkpoint on {from} before rewinding")
        }
        Reason::RepairAwaits(leader) => write!(
            f,
            "keeping its diverged data until {leader} has run for a while without a fault"
        ),
        Reason::RestartsForWal => {
            f.write_str("restarting PostgreSQL: it cannot continue with the leader's WAL")
        }
        Reason::StartsStandby => f.write_str("starting PostgreSQL as a standby"),
        Reason::Follows(leader) => write!(f, "connecting to the leader {leader}"),
        Reason::Streams(leader) => write!(f, "streaming from the leader {leader}"),
        Reason::StreamsFromStandby(name) => write!(f, "streaming from the standby {name}"),
        Reason::AwaitsStandbyStream(name) => write!(f, "waiting for WAL from the standby {name}"),
        Reason::RestoresFromArchive => f.write_str("restoring WAL from the archive (nostream)"),
        Reason::RestartsToLoadSlot => {
            f.write_str("restarting PostgreSQL to load the copy of a logical slot")
        }
        Reason::RestartsToLoadLibrary => {
            f.write_str("restarting PostgreSQL to load Howdah's library")
        }
        Reason::AwaitsStream(leader) => write!(f, "waiting for WAL from the leader {leader}"),
        _ => Ok(()),
    }
}

fn synchronous(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::SetsSynchronousStandbys(commits) if commits.acks == 0 => {
            f.write_str("making replication asynchronous")
        }
        Reason::SetsSynchronousStandbys(commits) if commits.is_blocked() => {
            f.write_str("blocking commits until a synchronous standby is connected")
        }
        Reason::SetsSynchronousStandbys(commits) => {
            write!(f, "setting the synchronous standbys: {commits}")
        }
        Reason::InvalidatesSyncProposals => {
            f.write_str("invalidating earlier changes of the synchronous standbys")
        }
        Reason::RecordsElectionQuorum(elections) => {
            write!(f, "recording the election quorum: {elections}")
        }
        Reason::AwaitsFlush(commits) => {
            write!(f, "waiting for {commits} to flush all earlier WAL")
        }
        Reason::QuorumAwaitsCheckpoint => f.write_str(
            "completing a checkpoint, after which commits wait for the synchronous standbys",
        ),
        Reason::AwaitsStandbys => f.write_str("waiting for a standby to stream"),
        Reason::BlocksWrites => write!(
            f,
            "writes are blocked until a standby is synchronous; {}",
            super::WITHOUT_STANDBY
        ),
        Reason::SwitchesToAsynchronous(why) => {
            write!(f, "switching to asynchronous replication: {why}")
        }
        Reason::PassesBarrier(commits) => {
            write!(f, "recording that all WAL from before the promotion is on {commits}")
        }
        Reason::LeadsWithoutStandbys(_) => {
            f.write_str("running as the primary, without a synchronous standby")
        }
        _ => Ok(()),
    }
}

fn leader(reason: &Reason, f: &mut Formatter<'_>) -> Result {
    match reason {
        Reason::EpochEndedByOperator(_) => {
            f.write_str("stepping down: an operator requested a failover")
        }
        Reason::ReleasesPreviousLease(_) => f.write_str(
            "stepping down: PostgreSQL ended, because the lease expired or Howdah was restarted",
        ),
        Reason::LeaderPromises(_) => f.write_str("taking over as the leader"),
        Reason::AwaitsRenewal(_) => {
            f.write_str("waiting until the majority has confirmed the lease")
        }
        Reason::Promotes(_) => f.write_str("promoting PostgreSQL"),
        Reason::RestartsInPlace(_) => f.write_str("starting PostgreSQL as the primary"),
        Reason::GivesUpLease { reason, .. } => write!(f, "stepping down: {reason}"),
        Reason::WrongTimeline { started, reserved } => write!(
            f,
            "killing PostgreSQL: it started timeline {started} instead of timeline {reserved}"
        ),
        Reason::RecordsTimeline(timeline) => write!(f, "recording timeline {timeline}"),
        Reason::AdmitsClients => f.write_str("admitting clients"),
        Reason::PreparesPrimary => f.write_str("creating roles and replication slots"),
        Reason::PreparesSwitchover(to) => {
            write!(f, "preparing the switchover: completing a checkpoint, which {to} must replay")
        }
        Reason::SwitchesOver(to) => write!(f, "switching over to {to}"),
        Reason::SwitchoverCancelled { reason } => write!(f, "cancelling the switchover: {reason}"),
        Reason::ReclaimsLease(from) => {
            write!(f, "reclaiming the lease: {from} has not started to lead")
        }
        Reason::Leads(_) => f.write_str("running as the primary"),
        _ => Ok(()),
    }
}
