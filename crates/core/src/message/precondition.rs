use std::fmt::{Display, Formatter, Result};

use super::list;
use crate::cluster::rules::election::eligibility::Requirement;
use crate::forecast::{Check, CheckDetail, PossibleLoss, Precondition};

impl Display for Precondition {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::HasMajority => "a majority of members is reachable",
            Self::HasLeader => "the cluster has a leader",
            Self::LeaderMatches => "the leader is the given member",
            Self::NoSwitchoverPending => "no switchover is pending",
            Self::HasCandidate => "a member can take over",
            Self::MemberExists => "the member exists",
            Self::ServerRemains => "another member with PostgreSQL remains",
            Self::MajorityRemains => "a majority of the remaining voters is reachable",
            Self::StandbysRemain => "enough standbys remain for strict mode",
            Self::NotInMaintenanceMode => "maintenance mode is off",
            Self::BackupsRemain => "the member does not have the directory of the backups",
            Self::AcceptsWrites => "the cluster accepts writes",
            Self::NoBackupTask => "no backup or restore is running",
            Self::NothingConflicts => "no other activity excludes it",
            Self::AllMembersStream => "all other members are running",
            Self::NoCommitAtRisk => "commits wait for a standby, or their loss is allowed",
            Self::SiteIsReady => "the site can take over",
            Self::NewVersionInstalled => "all members have the new version",
            Self::ParametersAccepted => "the new version accepts all parameters",
            Self::AllIsCarriedOver => "pg_upgrade carries everything over",
            Self::SchemaUpgrades => "a copy of the schema can be upgraded",
            Self::PauseWithinLimit => "the pause is within the limit",
            Self::WayBack => "the way back",
            Self::Discarded => "what is discarded",
            Self::CatchUp => "the candidate catches up while clients still write",
            Self::Pause => "expected pause",
            Self::RunningWork => "work in progress",
            Self::LongWork => "work of clients",
            Self::PossibleLoss => "possible loss of data",
            Self::LogicalSlots => "logical slots",
            Self::SlotCopies => "copies of logical slots",
            Self::PhysicalSlots => "physical slots",
            Self::UnloggedTables => "unlogged tables",
            Self::Fitness => "fitness to lead",
            Self::SameSettings => "settings",
            Self::Failback => "failback",
            Self::Candidate(requirement) => match requirement {
                Requirement::IsMember => "the candidate is a member",
                Requirement::IsNotLeader => "the candidate is not the leader",
                Requirement::TagAllowsFailover => "the candidate has no tag nofailover",
                Requirement::IsNotFenced => "the candidate is not fenced",
                Requirement::IsReachable => "the candidate is reachable",
                Requirement::HasData => "the candidate has data",
                Requirement::IsReady | Requirement::PassesOwnChecks => {
                    "the candidate's PostgreSQL is ready"
                }
                Requirement::IsStandby | Requirement::StreamsFromLeader => {
                    "the candidate follows the leader"
                }
                Requirement::LeaderPassedBarrier => {
                    "the standbys have all WAL from before the last promotion"
                }
                Requirement::IsSynchronous => "the candidate is a synchronous standby",
                Requirement::HasSameCollation => "the candidate sorts text as the leader does",
                Requirement::IsAtActiveSite => "the candidate is at the active site",
                Requirement::HasExtensions => "the candidate has the extensions in use",
                Requirement::IsFit => "the candidate is fit to lead",
                Requirement::HasRecentWal => "the candidate's lag is within the limit",
                Requirement::DidNotFailInLastLease
                | Requirement::HasRelatedData
                | Requirement::HasKnownTimeline
                | Requirement::HasKnownOrigin
                | Requirement::HasNotDiverged => "the candidate's data is valid",
            },
        })
    }
}

impl Display for crate::cluster::operation::Unhealthy {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NotWritable => f.write_str("it accepts no writes"),
            Self::MaintenanceMode => f.write_str("maintenance mode is on"),
            Self::BackupTask => f.write_str("a backup or a restore is running"),
            Self::MembersDown(members) => {
                write!(f, "these members are down or get no WAL: {}", list(members))
            }
            Self::LeaderChanges => f.write_str("its leader is changing"),
        }
    }
}

impl Display for CheckDetail {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Nothing => Ok(()),
            Self::Voters { reachable, total } => write!(f, "{reachable} of {total}"),
            Self::NoRaftLeader => f.write_str("no contact with a Raft leader"),
            Self::Members(members) if members.is_empty() => f.write_str("none"),
            Self::Members(members) => f.write_str(&list(members)),
            Self::State(state) => f.write_str(state),
            Self::Ineligible(reason) => reason.fmt(f),
            Self::SlowCheckpoint { sync_ms } => write!(
                f,
                "writes can stop for about {}, which the last checkpoint needed to flush its files",
                super::precise_duration(*sync_ms)
            ),
            Self::Rebuild { member, is_rewind: false, percent } => write!(
                f,
                "the copy to {member}, now at {percent} %, begins again unless it comes from a backup"
            ),
            Self::Rebuild { member, is_rewind: true, .. } => write!(
                f,
                "the rewind of {member} is interrupted, and it may then have to copy all data"
            ),
            Self::LongWork(member, work) => write!(f, "on {member}, this ends {work}"),
            Self::Conflict(why) => why.fmt(f),
            Self::Cancelled(activity) => write!(f, "{activity} is cancelled"),
            Self::Backup { runner } => write!(f, "the backup that {runner} is taking fails"),
            Self::Backlog { bytes, is_blocked } => {
                let queries = if *is_blocked {
                    "; the queries that hold back its replay are ended"
                } else {
                    ""
                };
                write!(f, "{} of WAL{queries}", super::size(*bytes))
            }
            Self::Loss(loss) => loss.fmt(f),
            Self::LeftBehind(lost) => lost.fmt(f),
            Self::Unfit { member, reason, names } => {
                write!(f, "{member} is not fit to lead, because {reason}")?;
                if names.is_empty() {
                    Ok(())
                } else {
                    write!(f, " ({})", crate::text::plain(&names.join(", ")))
                }
            }
            Self::Failback { member, after_ms } => write!(
                f,
                "{member} takes over again after {}; to prevent this, change failover_priority or failback_after",
                super::duration(std::time::Duration::from_millis(*after_ms))
            ),
            Self::OtherSettings(differences) => {
                let standby = &differences.standby;
                let remedy = differences.remedy();
                write!(f, "{standby} would change {differences}; to avoid that, {remedy}")
            }
        }
    }
}

impl Display for PossibleLoss {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Nothing => f.write_str("none of the commits that waited for a synchronous standby"),
            Self::AcknowledgedCommits => f.write_str(
                "acknowledged commits, because the election may close without the synchronous standbys",
            ),
            Self::Known { candidate, bytes, promoted, donor, archived_bytes } => {
                write!(
                    f,
                    "{bytes} bytes of WAL that {candidate} lacks, and WAL written after the last lease renewal, \
                     including acknowledged commits"
                )?;
                if let Some((donor, bytes)) = donor {
                    write!(f, "; {candidate} first tries to fetch {bytes} of these bytes from {donor}")?;
                }
                if *archived_bytes > 0 {
                    write!(f, "; {candidate} tries to fetch {archived_bytes} of these bytes from the archive")?;
                }
                if promoted.is_empty() {
                    return Ok(());
                }
                write!(
                    f,
                    "; if {candidate} wins, because it has more of the cluster's WAL, also all that was written on {} \
                     after a promotion outside Howdah",
                    list(promoted)
                )
            }
            Self::NothingWithLeader => f.write_str(
                "none, because no standby is synchronous, and the election waits for the leader's vote",
            ),
            Self::AllMissingWal => f.write_str("all WAL that the new leader has not received"),
            Self::Asynchronous { allowed_bytes } => write!(
                f,
                "up to {allowed_bytes} bytes of WAL, and WAL written after the last lease renewal"
            ),
        }
    }
}

impl Display for Check {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}: {}", self.precondition, self.found)
    }
}
