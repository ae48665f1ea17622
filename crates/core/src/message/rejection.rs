use std::fmt::{Display, Formatter, Result};

use super::list;
use crate::cluster::access_control::TOKENS_MAX;
use crate::cluster::outcome::{BootstrapConflict, Candidates, Counter, InvalidQuorum};
use crate::cluster::standby_cluster::StandbyRefusal;
use crate::cluster::{Ineligible, LeaseState, Rejection};
use crate::text::shell_option;

const ACCEPT_LOSS: &str = "accept the loss with `howdah failover --allow-data-loss`";

impl Display for Rejection {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::AlreadyFounded => f.write_str("the Raft group already exists"),
            Self::SurvivorsMissing(_)
            | Self::SurvivorsWithoutData(_)
            | Self::OtherWinner(_)
            | Self::StillNeeded(_)
            | Self::OtherKind(_)
            | Self::Retired(_)
            | Self::MustKeepSite(_)
            | Self::TooOld { .. } => membership(self, f),
            Self::SecretsSet => f.write_str("the passwords are already set"),
            Self::OtherSettings(version) => {
                write!(f, "the settings have changed meanwhile, to version {version}; try again")
            }
            Self::Upgrade(conflict) => conflict.fmt(f),
            Self::Backup(conflict) => conflict.fmt(f),
            Self::AlreadyScheduled => {
                f.write_str("such an operation is already scheduled; `howdah flush` cancels it")
            }
            Self::NotScheduled => f.write_str("no such operation is scheduled"),
            Self::NeedsPrimary
            | Self::Applying
            | Self::Migrating(_)
            | Self::MigrationChanged
            | Self::Leaving(_)
            | Self::SequenceRunning(_)
            | Self::Paused => activity(self, f),
            Self::SequenceChanged => {
                f.write_str("a procedure has begun or ended meanwhile; see `howdah events`")
            }
            Self::InvalidTimings => f.write_str("this ttl or profile is not safe for the cluster"),
            Self::OtherSecrets(version) => {
                write!(f, "the passwords were changed at the same time, to version {version}")
            }
            Self::TokenThere(name) => {
                write!(f, "token {name} already exists; revoke it first, or choose another name")
            }
            Self::UnknownToken(name) => {
                write!(f, "token {name} does not exist; `howdah token list` shows all tokens")
            }
            Self::TooManyTokens => {
                write!(f, "the cluster already has {TOKENS_MAX} tokens; revoke unused ones")
            }
            Self::NoSuchAudit => f.write_str("the audit log has no such entry"),
            Self::CounterExhausted(counter) => write!(f, "the counter of {counter} is exhausted"),
            Self::UnknownMember(member) => write!(f, "member {member} does not exist"),
            Self::Bootstrap(why) => write!(f, "cannot initialize the cluster: {why}"),
            Self::History(why) => write!(f, "the timeline history contradicts the log: {why}"),
            Self::Stale { .. }
            | Self::LeaseState(_)
            | Self::OtherIncarnation(_)
            | Self::Evicted(_)
            | Self::OtherHolder(_)
            | Self::OtherTimeline { .. } => lease(self, f),
            Self::NoElection(_)
            | Self::ElectionOpen(_)
            | Self::NoneEligible(_)
            | Self::PositionNotReached { .. }
            | Self::VotesMissing { .. }
            | Self::LeaderMissing(_)
            | Self::AcknowledgedMissing(_)
            | Self::OtherGeneration(_)
            | Self::BarrierPending(_)
            | Self::NoBarrier
            | Self::InvalidQuorum(_)
            | Self::NotEligible { .. }
            | Self::SwitchoverPending { .. }
            | Self::NoSwitchover
            | Self::Behind { .. } => election(self, f),
        }
    }
}

fn activity(rejection: &Rejection, f: &mut Formatter<'_>) -> Result {
    match rejection {
        Rejection::NeedsPrimary => StandbyRefusal::NeedsPrimary.fmt(f),
        Rejection::Applying => {
            f.write_str("a `howdah apply` is in progress; `howdah list` shows its step")
        }
        Rejection::Migrating(database) => write!(
            f,
            "database {database} is being moved into the cluster; end this with `howdah migrate --finish` or `--cancel`"
        ),
        Rejection::MigrationChanged => {
            f.write_str("the migration has advanced meanwhile; `howdah list` shows its step")
        }
        Rejection::Leaving(name) => write!(
            f,
            "{name} is being removed; wait for this, or keep it with `howdah member add {name}`"
        ),
        Rejection::SequenceRunning(kind) => write!(
            f,
            "a {kind} is in progress; `howdah list` shows its step, and `howdah restart --cancel` ends it"
        ),
        Rejection::Paused => {
            f.write_str("the cluster is in maintenance mode; `howdah resume` ends it")
        }
        _ => Ok(()),
    }
}

fn membership(rejection: &Rejection, f: &mut Formatter<'_>) -> Result {
    match rejection {
        Rejection::SurvivorsMissing(names) => write!(
            f,
            "the recovery waits for {}; start Howdah there, or {ACCEPT_LOSS}",
            list(names)
        ),
        Rejection::SurvivorsWithoutData(names) => write!(
            f,
            "the recovery relies on the data of {}, which is no longer usable; bring it back if a volume is missing, \
             or {ACCEPT_LOSS}",
            list(names)
        ),
        Rejection::OtherWinner(member) => write!(f, "a further vote makes {member} the winner"),
        Rejection::MustKeepSite(member) => write!(
            f,
            "{member} cannot change its site while it leads, or is the last server of the active site"
        ),
        Rejection::StillNeeded(member) => write!(f, "the cluster still needs {member}"),
        Rejection::OtherKind(member) => write!(
            f,
            "{member} cannot change between a witness and a member with PostgreSQL; use another name, or first \
             run `howdah member remove {member}`"
        ),
        Rejection::Retired(node) => {
            write!(f, "node {node} was removed from the group; the member must join as a new node")
        }
        Rejection::TooOld { member, required } => write!(
            f,
            "{member} runs a version that is too old for the cluster (feature level {required} is required)"
        ),
        _ => Ok(()),
    }
}

fn lease(rejection: &Rejection, f: &mut Formatter<'_>) -> Result {
    match rejection {
        Rejection::Stale { .. } => f.write_str("the leader or its lease has changed meanwhile"),
        Rejection::LeaseState(LeaseState::Held) => f.write_str("the lease is held"),
        Rejection::LeaseState(LeaseState::Released) => f.write_str("the lease was released"),
        Rejection::LeaseState(LeaseState::Revoked) => f.write_str("the lease was revoked"),
        Rejection::OtherIncarnation(incarnation) => {
            write!(f, "the lease belongs to incarnation {incarnation} of the guard")
        }
        Rejection::Evicted(_) => f.write_str("an operator requested a failover"),
        Rejection::OtherHolder(member) => write!(f, "{member} holds the lease"),
        Rejection::OtherTimeline { given, reserved } => {
            write!(f, "timeline {given} was started, but timeline {reserved} was reserved")
        }
        _ => Ok(()),
    }
}

fn election(rejection: &Rejection, f: &mut Formatter<'_>) -> Result {
    match rejection {
        Rejection::NoElection(_) => f.write_str("this election is not open"),
        Rejection::ElectionOpen(_) => f.write_str("an election is open"),
        Rejection::NoneEligible(candidates) => candidates.fmt(f),
        Rejection::PositionNotReached { member, required, why } => {
            write!(
                f,
                "only {member} has the required WAL (up to {}), and it cannot lead",
                required.lsn
            )?;
            why.as_ref().map_or(Ok(()), |why| write!(f, ": {}", in_election(why)))
        }
        Rejection::VotesMissing { have, need, missing, complete } => {
            write!(f, "only {have} of {need} required synchronous standbys have voted, ")?;
            write!(f, "so acknowledged commits could be lost; ")?;
            let mut wanted = missing.clone();
            wanted.extend(complete.iter().filter(|name| !missing.contains(name)).cloned());
            if wanted.is_empty() {
                return write!(
                    f,
                    "the data of the others was replaced, or has lost its id; {ACCEPT_LOSS}"
                );
            }
            write!(f, "start {}, or {ACCEPT_LOSS}", super::joined(&wanted, "or"))
        }
        Rejection::LeaderMissing(leaders) => write!(
            f,
            "no standby was synchronous, so only the previous leader ({}) is known to have all acknowledged \
             commits; start it, or {ACCEPT_LOSS}",
            list(leaders)
        ),
        Rejection::AcknowledgedMissing(position) => write!(
            f,
            "commits were acknowledged up to {}, but no member that has voted has them, so a disk has \
             lost WAL; start the other members, or {ACCEPT_LOSS}",
            position.lsn
        ),
        Rejection::OtherGeneration(generation) => write!(
            f,
            "the synchronous standbys were changed at the same time (change {generation})"
        ),
        Rejection::BarrierPending(_) => {
            f.write_str("the standbys do not have all WAL from before the promotion yet")
        }
        Rejection::NoBarrier => {
            f.write_str("no visibility barrier is pending, or the new timeline is not recorded yet")
        }
        Rejection::InvalidQuorum(why) => write!(f, "invalid synchronous standbys: {why}"),
        Rejection::NotEligible { member, why } => write!(f, "{member} cannot lead: {why}"),
        Rejection::SwitchoverPending { from, to } => {
            write!(f, "a switchover from {from} to {to} is pending")
        }
        Rejection::NoSwitchover => f.write_str("no such switchover is pending"),
        Rejection::Behind { to, reached, wanted } => {
            write!(f, "{to} has received WAL up to {reached}, but the leader stopped at {wanted}")
        }
        _ => Ok(()),
    }
}

impl Display for Counter {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Epoch => f.write_str("epochs"),
            Self::Renewal => f.write_str("renewals"),
            Self::SyncChange => f.write_str("changes of the synchronous standbys"),
            Self::Timeline => f.write_str("timelines"),
            Self::Format1(text) => text.fmt(f),
        }
    }
}

/// Without a leader, a switchover is not possible.
pub(super) fn in_election(why: &Ineligible) -> String {
    match why {
        Ineligible::OtherSite(site) => {
            format!(
                "it is at site {site}; to move the cluster there, use `howdah failover {}`",
                shell_option("--site", site)
            )
        }
        why => why.to_string(),
    }
}

impl Display for Candidates {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Ineligible(members) if members.is_empty() => f.write_str("no member has voted"),
            Self::Ineligible(members) => {
                let each: Vec<String> = members
                    .iter()
                    .map(|(member, why)| format!("{member}: {}", in_election(why)))
                    .collect();
                write!(f, "no member is eligible ({})", each.join("; "))?;
                let any = |is: fn(&Ineligible) -> bool| members.iter().any(|(_, why)| is(why));
                if any(|why| matches!(why, Ineligible::UnknownTimeline(_))) {
                    f.write_str(
                        "; `howdah failover --candidate MEMBER --allow-data-loss` allows a member that was promoted outside Howdah to lead",
                    )?;
                } else if any(|why| *why == Ineligible::UnknownOrigin) {
                    f.write_str(
                        "; `howdah failover --candidate MEMBER --allow-data-loss` allows a member with data of unknown origin to lead",
                    )?;
                }
                Ok(())
            }
            Self::Format1(text) => text.fmt(f),
        }
    }
}

impl Display for InvalidQuorum {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::CannotBeMet(quorum) => write!(f, "{quorum} can never be reached"),
            Self::IncludesLeader(member) => write!(f, "{member} is the leader"),
            Self::Strict => f.write_str("none, although synchronous_mode_strict is on"),
            Self::Format1(text) => text.fmt(f),
        }
    }
}

impl Display for BootstrapConflict {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Finished => f.write_str("it exists already"),
            Self::InProgress { attempt } => write!(f, "attempt {attempt} is in progress"),
            Self::OtherAttempt => f.write_str("another attempt has started"),
            Self::UnusableTimeline(timeline) => {
                write!(f, "PostgreSQL cannot continue from timeline {timeline}")
            }
            Self::Format1(text) => text.fmt(f),
        }
    }
}

/// Continues "MEMBER cannot lead: ".
impl Display for Ineligible {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NotAMember => f.write_str("not a member of the cluster"),
            Self::AlreadyLeader => f.write_str("already the leader"),
            Self::NoFailoverTag => f.write_str("the tag nofailover is set"),
            Self::Fenced => f.write_str("fenced by an operator"),
            Self::CannotStart => f.write_str("PostgreSQL cannot be started"),
            Self::FailedInLastLease => {
                f.write_str("this member released its last lease because of a failure")
            }
            Self::UnrelatedData => f.write_str("the data does not belong to this cluster"),
            Self::UnknownTimeline(timeline) => {
                write!(f, "PostgreSQL was made writable outside Howdah (timeline {timeline})")
            }
            Self::Diverged { fork } => write!(f, "the data has diverged at {fork}"),
            Self::Behind { bytes, allowed } => {
                write!(f, "{bytes} bytes of WAL are missing, and the limit is {allowed}")
            }
            Self::Unreachable => f.write_str("unreachable"),
            Self::NotReady => f.write_str("PostgreSQL is not ready"),
            Self::Stopping => f.write_str("stopping"),
            Self::NotStreaming => f.write_str("not streaming from the leader"),
            Self::BarrierPending => {
                f.write_str("the standbys do not have all WAL from before the last promotion yet")
            }
            Self::NotSynchronous => f.write_str("not a synchronous standby"),
            Self::OtherSite(site) => write!(f, "it is at site {site}; to move the cluster there, use `howdah switchover {}`", shell_option("--site", site)),
            Self::LacksExtension => f.write_str("it lacks an extension that a database uses (`howdah doctor` names it)"),
            Self::Unfit(why) => write!(f, "{why} (`howdah doctor` has the details)"),
            Self::OtherCollation => f.write_str(
                "it sorts text differently than the indexes assume (see `howdah switchover --allow-collation-change`)",
            ),
            Self::UnknownOrigin => {
                f.write_str("the origin of the data is unknown: it has not followed a leader yet")
            }
            Self::Format1(text) => text.fmt(f),
        }
    }
}
