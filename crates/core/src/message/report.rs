use std::fmt::{Display, Formatter, Result};
use std::time::Duration;

use super::list;
use crate::report::{Finding, MemberFinding, NotWritable, Readiness, Reported, Synchrony};
use crate::{MemberName, Reason, Rejection};

const CHECK_LOG: &str = "check its log: journalctl -u howdah";

/// Formats the version number of a PostgreSQL server: 150018 as 15.18.
pub fn postgres_version(number: u32) -> String {
    format!("{}.{}", number / 10_000, number % 10_000)
}

impl Display for Readiness {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Ready => "it is ready",
            Self::Stopping => "it is stopping",
            Self::NoMajority => "it has no contact with a majority of the members",
            Self::Joining => "it has not joined the Raft group yet",
            Self::NotReached => "the other members cannot connect to it",
            Self::NotServing => "its PostgreSQL does not admit clients",
            Self::NotStreaming => "it does not stream from the leader",
        })
    }
}

pub(crate) fn no_status_for(age: Duration) -> String {
    format!("no status received for {:.1} s", age.as_secs_f64())
}

pub(crate) fn answers_as_other_node() -> String {
    "a Howdah with this name has answered, but it has not joined this cluster's Raft group"
        .to_owned()
}

impl Display for NotWritable {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NoData => f.write_str("the cluster has no data yet"),
            Self::NoMajority(voters) => write!(
                f,
                "only {} of {} voters are reachable, which is not a majority; start the others or, if they are lost \
                 for good, run `howdah recover`",
                voters.reachable, voters.total
            ),
            Self::Recovering(awaited) if awaited.is_empty() => {
                f.write_str("the recovery waits until the lease of the last leader has expired")
            }
            Self::Recovering(awaited) => Rejection::SurvivorsMissing(awaited.clone()).fmt(f),
            Self::ElectionOpen(epoch) => write!(f, "an election is open for epoch {epoch}"),
            Self::NoLeader { paused: false } => f.write_str("there is no leader"),
            Self::NoLeader { paused: true } => f.write_str(
                "there is no leader, and maintenance mode prevents an election; run `howdah failover` or `howdah resume`",
            ),
            Self::LeaderUnreachable(leader) => write!(f, "the leader {leader} is unreachable"),
            Self::LeaderNotReady { leader, reason } => {
                write!(f, "the leader {leader} is not ready: {reason}")
            }
            Self::LeaderStalled(leader) => {
                write!(f, "a volume of the leader {leader} does not complete writes")
            }
            Self::CommitsWait { why, waited } => write!(f, "{why} (for {} s)", waited.as_secs()),
            Self::StandbysSilent(standbys) => {
                write!(f, "commits are waiting for standbys that do not confirm them ({})", list(standbys))
            }
            Self::Refused { leader, why } => write!(f, "PostgreSQL on {leader} refuses writes, because {why}"),
        }
    }
}

impl Display for Synchrony {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match &self.commits {
            Some(commits) => write!(f, "{}: {commits}", self.mode),
            None => write!(f, "{}, but commits wait for no standby", self.mode),
        }
    }
}

/// What `howdah doctor` has found, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindingText {
    pub what: String,
    pub remedy: String,
}

fn text(what: impl Into<String>, remedy: impl Into<String>) -> FindingText {
    FindingText { what: what.into(), remedy: remedy.into() }
}

impl Finding {
    pub fn text(&self) -> FindingText {
        match self {
            Self::NoRaftLeader(member) => text(
                format!(
                    "{member} has no contact with a Raft leader: one is being elected, or voters have just been lost"
                ),
                "run `howdah doctor` again in a few seconds",
            ),
            Self::NoMajority { seen_from, voters } => text(
                format!(
                    "{seen_from} can reach only {} of {} voters, which is not a majority; until a majority is \
                     reachable, the cluster has no primary",
                    voters.reachable, voters.total
                ),
                "start the missing members, or repair the network between them; if they are lost for good, run \
                 `howdah recover`",
            ),
            Self::VotersMissing(voters) => text(
                format!("only {} of {} voters can be reached", voters.reachable, voters.total),
                "start the missing members; the loss of another one can stop the cluster",
            ),
            Self::NotWritable(why) => text(
                format!("writes are not possible: {why}"),
                "`howdah explain` and `howdah events` show the reason",
            ),
            Self::NotCreated(reason) => text(
                format!("writes are not possible: {} ({reason})", NotWritable::NoData),
                "start all members; if they are running, run `howdah config check --running` on each",
            ),
            Self::Paused => text(
                "maintenance mode is on: there is no automatic failover",
                "run `howdah resume` after the maintenance",
            ),
            Self::PauseRequested => text(
                "maintenance mode was requested, but has not begun yet",
                "it begins when the leader accepts clients; `howdah resume` cancels it",
            ),
            Self::NoCandidate => text(
                "no standby is ready to take over",
                "a standby must be streaming and up to date, must not be fenced or have the tag nofailover, and must \
                 reach a majority without the leader; with synchronous_mode, the synchronous standbys must be running",
            ),
            Self::TwoVoters => text(
                "the cluster has only two voters; the loss of either one stops it",
                "add a third member, which can be a witness, with `howdah member add`",
            ),
            Self::OneVoter(voter) => text(
                format!(
                    "{voter} is the only voter, so no other member takes over automatically if its machine fails"
                ),
                "add a witness with `howdah member add NAME=HOST --witness`; until then, a failover needs \
                 `howdah recover`",
            ),
            Self::DifferentVersions(versions) => {
                let [oldest, newest] = versions
                    .each_ref()
                    .map(|(number, member)| format!("{} on {member}", postgres_version(*number)));
                text(
                    format!("different versions of PostgreSQL: {oldest}, {newest}"),
                    "install the same version on all members",
                )
            }
            Self::DifferentStates { members: [one, other], index } => text(
                format!(
                    "{one} and {other} have different states after entry {index} of the replicated log"
                ),
                "run `howdah pause`, save the Raft directories of both members, and report a bug",
            ),
            Self::Member(name, finding) => member_text(name, finding),
        }
    }
}

fn member_text(name: &MemberName, finding: &MemberFinding) -> FindingText {
    match finding {
        MemberFinding::Unreachable(reason) => text(
            format!("unreachable: {reason}").trim_end_matches(": ").to_owned(),
            format!(
                "check that its machine and howdah are running, and that its gRPC port is open; if it will not \
                 return, run `howdah member replace {name}` or `howdah member remove {name}`"
            ),
        ),
        MemberFinding::Problem { problem, .. } => {
            // The text of a problem ends with its remedy.
            let whole = problem.to_string();
            let (what, remedy) = whole.split_once(": ").unwrap_or((&whole, CHECK_LOG));
            text(what, remedy)
        }
        MemberFinding::Fenced => text(
            "fenced: PostgreSQL is kept stopped",
            format!("run `howdah unfence {name}` to start it"),
        ),
        MemberFinding::Copying { percent } => text(
            format!("being copied from the leader ({percent}%)"),
            "wait until the copy is complete",
        ),
        MemberFinding::NotReplicating { reason: Reported::Known(Reason::Stopped), .. } => {
            text("Howdah was stopped", "start it: systemctl start howdah")
        }
        MemberFinding::NotReplicating { state, reason } => text(
            format!("not replicating ({state}): {reason}"),
            format!("Howdah is retrying. If this takes longer than a minute, {CHECK_LOG}"),
        ),
        MemberFinding::PendingRestart(parameters) => {
            let changes = parameters.iter().map(|(name, change)| format!("{name} {change}"));
            let changes = changes.collect::<Vec<_>>().join(", ");
            text(
                format!("parameters need a restart of PostgreSQL: {changes}"),
                "run `howdah restart --pending --rolling`",
            )
        }
        MemberFinding::ReplayBehind { bytes } => text(
            format!("its replay is {} MB behind the leader", bytes >> 20),
            "check for long queries in its pg_stat_activity, and for a slow disk",
        ),
    }
}
