//! How the election quorum and the commit quorum change (rule S8).
//!
//! The quorums are stored in different places and change one after the other, so [`next`] returns one
//! step at a time. If the agent is killed between two steps, the next agent continues with the state that it
//! finds. `tests/sync_walk.rs` checks all sequences: no acknowledged commit can be missing from all ballots
//! of a closed election. This is true while only some WAL senders use a new setting, for commits that were
//! acknowledged under earlier settings, and whether or not the leader learns that its proposal was applied.

use std::collections::BTreeSet;

use crate::cluster::sync::{CommitQuorum, ElectionQuorum, Standby};
use crate::safety_rules::safety_rules;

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
