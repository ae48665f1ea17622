//! Synchronous replication: the quorums of elections and commits (rule S7).
//!
//! The log contains the *election quorum*: an election closes only with `votes` ballots of the members in
//! `voters`, or with the ballot of a complete member. PostgreSQL has the *commit quorum*: a commit is
//! acknowledged only when `acks` of the members in `standbys` have flushed it, in addition to the primary. No
//! acknowledged commit is lost if each set of ballots that can close an election contains one of a member that
//! has the commit:
//!
//! ```text
//! votes + acks > |voters ∪ standbys|
//! ```

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{DataId, Lsn, MemberName};
use crate::safety_rules::safety_rules;

/// A member with the contents of its data directory. If the contents are replaced, it is a different
/// standby, because the new data may lack WAL that the member acknowledged before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Standby {
    pub member: MemberName,
    pub data_id: DataId,
}

impl Standby {
    /// The name under which it connects to its upstream server.
    pub fn application_name(&self) -> String {
        format!("{}-{}", self.member, self.data_id)
    }
}

/// An election requires `votes` ballots of `voters`. The leader that recorded this quorum is not a voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ElectionQuorum {
    pub votes: usize,
    pub voters: BTreeSet<Standby>,
}

/// A commit requires `ANY acks (standbys)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommitQuorum {
    pub acks: usize,
    pub standbys: BTreeSet<Standby>,
}

/// More acknowledgements than a cluster can have standbys. Sums with this number do not overflow.
const IMPOSSIBLE: usize = 1 << 20;

impl CommitQuorum {
    /// Requires no standby: a commit is acknowledged when it is on the primary's own disk.
    pub fn none() -> Self {
        Self::default()
    }

    /// Cannot be met, so no commit is acknowledged. Standbys are configured with it: after a promotion,
    /// a commit that is made before the quorum is set has to wait.
    pub fn blocked() -> Self {
        Self { acks: IMPOSSIBLE, standbys: BTreeSet::new() }
    }

    pub fn is_blocked(&self) -> bool {
        self.acks > self.standbys.len()
    }

    /// Whether enough of its standbys have flushed `lsn`, according to the positions in `flushed`.
    pub fn is_flushed<'a>(
        &self,
        lsn: Lsn,
        flushed: impl Iterator<Item = (&'a Standby, Lsn)>,
    ) -> bool {
        let standbys: BTreeSet<&Standby> = flushed
            .filter(|(standby, position)| *position >= lsn && self.standbys.contains(*standby))
            .map(|(standby, _)| standby)
            .collect();
        standbys.len() >= self.acks
    }

    /// Whether it can be met and requires at least one standby.
    pub fn is_meaningful(&self) -> bool {
        (1..=self.standbys.len()).contains(&self.acks)
    }

    /// The smallest sufficient election quorum if this quorum acknowledged all commits so far.
    pub fn election_quorum(&self) -> ElectionQuorum {
        let votes = self.standbys.len() + 1 - self.acks.min(self.standbys.len());
        let votes = if safety_rules().votes { votes } else { votes.saturating_sub(1).max(1) };
        ElectionQuorum { votes, voters: self.standbys.clone() }
    }
}

impl ElectionQuorum {
    /// Whether every election that closes with this quorum includes a voter that has each commit that was
    /// acknowledged under `commits` (rule S8).
    pub fn covers(&self, commits: &CommitQuorum) -> bool {
        self.votes + commits.acks > self.voters.union(&commits.standbys).count()
    }

    /// The smallest commit quorum for which this election quorum is sufficient.
    pub fn commit_quorum(&self) -> CommitQuorum {
        let acks = (self.voters.len() + 1).saturating_sub(self.votes);
        CommitQuorum { acks, standbys: self.voters.clone() }
    }

    pub fn can_be_met(&self) -> bool {
        self.votes <= self.voters.len()
    }
}

impl std::fmt::Display for Standby {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.member.fmt(f)
    }
}

pub fn names<'a>(standbys: impl IntoIterator<Item = &'a Standby>) -> String {
    crate::text::standbys(standbys.into_iter().map(|standby| &standby.member))
}

/// `1 of n2, n3`, or only the names if all of them are needed.
fn some_of(
    f: &mut std::fmt::Formatter<'_>,
    count: usize,
    of: &BTreeSet<Standby>,
) -> std::fmt::Result {
    if count == of.len() {
        return f.write_str(&names(of));
    }
    write!(f, "{count} of {}", names(of))
}

impl std::fmt::Display for ElectionQuorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        some_of(f, self.votes, &self.voters)
    }
}

impl std::fmt::Display for CommitQuorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_blocked() {
            f.write_str("an unavailable standby")
        } else if self.acks == 0 {
            f.write_str("no standby")
        } else {
            some_of(f, self.acks, &self.standbys)
        }
    }
}

/// `synchronous_mode`: whether commits wait for standbys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Off,
    /// Commits wait for all selected standbys.
    On,
    /// Commits wait for a number of the eligible standbys.
    Quorum,
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Mode::Off => "off",
            Mode::On => "on",
            Mode::Quorum => "quorum",
        })
    }
}

/// The cluster's settings for synchronous replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncPolicy {
    pub mode: Mode,
    /// `synchronous_node_count`, at least 1.
    pub count: usize,
    /// `maximum_lag_on_syncnode` in bytes; `None` means no limit.
    pub max_lag: Option<u64>,
}
