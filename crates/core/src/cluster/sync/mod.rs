//! Synchronous replication: the quorums of elections and commits, and how they change (rules S7 and S8).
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
//!
//! The two quorums are stored in different places and change one after the other, so [`next`] returns one
//! step at a time. If the agent is killed between two steps, the next agent continues with the state that it
//! finds. `tests/sync_walk.rs` checks all sequences: no acknowledged commit can be missing from all ballots
//! of a closed election. This is true while only some WAL senders use a new setting, for commits that were
//! acknowledged under earlier settings, and whether or not the leader learns that its proposal was applied.

pub mod choose;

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

/// The election quorum in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded<'a> {
    /// The quorum that was applied on this member.
    pub elections: &'a ElectionQuorum,
    /// No other change can still be applied: this process has recorded the quorum, and has proposed no change since. A
    /// proposal without an answer, or one of an earlier agent, can be committed at any time, and elections can already
    /// depend on it before this member applies it. As each proposal names the change that its proposer saw last,
    /// recording the same quorum again invalidates all earlier ones.
    pub settled: bool,
}

/// The commit quorum in PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configured<'a> {
    /// The quorum that was set last.
    pub commits: &'a CommitQuorum,
    /// It is proven that every WAL sender uses this quorum. Until then, some may use the previous one.
    pub proven: bool,
    /// In addition, the standbys of this quorum have flushed everything that was acknowledged before. This
    /// may never become true, because a standby can fail. It must still be possible to change the quorum then.
    pub flushed: bool,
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

/// One step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuorumStep {
    /// Record this election quorum in the log.
    Record(ElectionQuorum),
    /// Set this commit quorum in PostgreSQL.
    SetCommitQuorum(CommitQuorum),
    /// Prove that every WAL sender uses the commit quorum.
    ProveSetting,
    /// Prove that the standbys have flushed everything that was acknowledged so far.
    ProveFlushed,
    Done,
}

/// The next step from the quorums `recorded` in the log and `configured` in PostgreSQL to `wanted`, which
/// must be meaningful.
///
/// First, the election quorum in the log is raised until it is sufficient for both the current and the wanted
/// commit quorum. Then the setting of PostgreSQL is changed. Only when the new setting is proven may the log
/// require fewer votes.
pub fn next(
    recorded: &Recorded<'_>,
    configured: &Configured<'_>,
    wanted: &CommitQuorum,
) -> QuorumStep {
    let Recorded { elections: recorded, settled } = *recorded;
    let settled = settled || !safety_rules().no_pending_quorum_change;
    let goal = wanted.election_quorum();
    if configured.commits != wanted {
        let both = enough_for_both(recorded, configured.commits, wanted);
        if *recorded != both && safety_rules().log_first {
            QuorumStep::Record(both)
        } else if !configured.proven {
            // At most two commit quorums may be in use at the same time.
            QuorumStep::ProveSetting
        } else if !settled {
            // An earlier proposal could still replace the recorded quorum. Recording it again invalidates all such
            // proposals.
            QuorumStep::Record(both)
        } else {
            QuorumStep::SetCommitQuorum(wanted.clone())
        }
    } else if !configured.proven {
        QuorumStep::ProveSetting
    } else if *recorded == goal {
        QuorumStep::Done
    } else if !configured.flushed && safety_rules().flushed_first {
        // The election quorum may shrink only when the wanted standbys have all commits that other standbys have
        // acknowledged (rule S8).
        QuorumStep::ProveFlushed
    } else {
        QuorumStep::Record(goal)
    }
}

/// The smallest election quorum that is sufficient for both commit quorums. Each added voter increases the
/// number of votes by one: only the recorded election quorum protects commits that were acknowledged under
/// earlier commit quorums, and a new voter may have none of them.
fn enough_for_both(
    recorded: &ElectionQuorum,
    current: &CommitQuorum,
    wanted: &CommitQuorum,
) -> ElectionQuorum {
    let voters: BTreeSet<Standby> = recorded.voters.union(&wanted.standbys).cloned().collect();
    let added = voters.len() - recorded.voters.len();
    let needed = |commits: &CommitQuorum| {
        (voters.union(&commits.standbys).count() + 1).saturating_sub(commits.acks)
    };
    let votes = (recorded.votes + added).max(needed(current)).max(needed(wanted));
    ElectionQuorum { votes, voters }
}
