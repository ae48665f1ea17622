use std::fmt::{Display, Formatter, Result};
use std::time::Duration;

use super::list;
use crate::cluster::Rejection;
use crate::status::{NotWritable, Readiness};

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

pub(crate) fn without_last_standby(name: &str, is_synchronous: bool) -> String {
    let strict = if is_synchronous {
        " With synchronous_mode_strict, commits wait for it instead."
    } else {
        ""
    };
    format!(
        "{name} is the last standby that streams. While it is stopped, new commits exist only on the leader, and no \
         member can take over.{strict}"
    )
}

impl Display for NotWritable {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NoData => f.write_str("Howdah has not started a primary yet"),
            Self::StandbyCluster => f.write_str("this is a standby cluster, which accepts writes after `howdah promote`"),
            Self::NoMajority(voters) => write!(
                f,
                "only {} of {} voters are reachable, which is not a majority; start the others or repair the \
                 network, and run `howdah recover` only if they are lost for good",
                voters.reachable, voters.total
            ),
            Self::Recovering(awaited) if awaited.is_empty() => {
                f.write_str("the recovery waits until the lease of the last leader has expired")
            }
            Self::Recovering(awaited) => Rejection::SurvivorsMissing(awaited.clone()).fmt(f),
            Self::ElectionOpen(_) => f.write_str("an election is open"),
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
            Self::ChecksFail(leader, problem) => write!(f, "on the leader {leader}, {}", problem.texts().0),
            Self::LeaderSuspended(leader) => {
                write!(f, "PostgreSQL on {leader} is suspended, because too few members answer its heartbeats")
            }
            Self::CommitsWait { why, waited } => write!(f, "{why} (for {} s)", waited.as_secs()),
            Self::StandbysSilent(standbys) => {
                write!(f, "commits are waiting for standbys that do not confirm them ({})", list(standbys))
            }
            Self::Refused { leader, why } => write!(f, "PostgreSQL on {leader} refuses writes, because {why}"),
        }
    }
}
