//! The texts about major upgrades.

use std::fmt::{Display, Formatter, Result};

use super::{duration, list};
use crate::cluster::ClusterState;
use crate::cluster::upgrade::{UpgradeConflict, UpgradeEvent, UpgradeFailure};
use crate::ids::MemberName;

impl Display for UpgradeFailure {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Failed(cause) => cause.fmt(f),
            Self::TooSlow { limit_ms } => {
                write!(
                    f,
                    "the pause would exceed {}; repeat with a longer --max-pause",
                    duration(std::time::Duration::from_millis(*limit_ms))
                )
            }
            Self::NotReady(members) => write!(f, "these members are not ready: {}", list(members)),
            Self::Interrupted => f.write_str("the leader's PostgreSQL or its agent was stopped"),
            Self::LeaseEnded => f.write_str("the leader's lease has ended"),
            Self::KeeperSilent(keeper) => {
                write!(f, "{keeper}, which has the old data, does not respond")
            }
        }
    }
}

impl Display for UpgradeConflict {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Running => "an upgrade of PostgreSQL is in progress; try again when it has ended",
            Self::Outdated => "another step of an upgrade came first; see `howdah events`",
            Self::WayBackOpen => {
                "the data from before the last upgrade still exists; run `howdah upgrade --finish` first"
            }
            Self::NoWayBack => "no member keeps the data from before an upgrade",
            Self::NotReady => "too few members are ready for the new version",
        })
    }
}

impl UpgradeEvent {
    pub(super) fn text(&self, member: &MemberName) -> String {
        match self {
            Self::Requested(plan) => {
                format!(
                    "{member} prepares the upgrade from PostgreSQL {} to {}",
                    plan.from, plan.to
                )
            }
            Self::Converted { end } => {
                format!("{member} stopped at {end}, and pg_upgrade has succeeded")
            }
            Self::Ready { is_keeper: false } => {
                format!("{member} has linked its files for the new version")
            }
            Self::Ready { is_keeper: true } => {
                format!("{member} has all commits, and keeps the old data")
            }
            Self::Declined(cause) => {
                format!("{member} cannot use its own files for the new version: {cause}")
            }
            Self::Cancelled { cause, .. } => {
                format!("the upgrade was cancelled, and the old version continues: {cause}")
            }
            Self::Completed { from, to } => {
                format!("{member} is the leader: PostgreSQL was upgraded from {from} to {to}")
            }
            Self::Analyzed => format!("{member} has collected the statistics after the upgrade"),
            Self::Finished { from } => format!("{member} deletes the data of PostgreSQL {from}"),
            Self::UndoRequested { to } => {
                format!("all members stop, so that {member} can return to PostgreSQL {to}")
            }
            Self::UndoCancelled { cause, .. } => {
                format!("the undo was cancelled, and the new version continues: {cause}")
            }
            Self::Undone { to } => {
                format!("{member} is the leader: the cluster has returned to PostgreSQL {to}")
            }
        }
    }
}

/// The step of the upgrade or undo that is in progress.
pub(crate) fn upgrade_in_progress(state: &ClusterState) -> Option<String> {
    let upgrades = &state.upgrades;
    if let Some((last, keeper)) = upgrades.way_back().filter(|_| upgrades.undoing.is_some()) {
        let from = last.plan.from;
        return Some(format!(
            "return to PostgreSQL {from}: all members stop, and {keeper} checks its old data"
        ));
    }
    let attempt = upgrades.attempt.as_ref()?;
    let leader = &state.held()?.holder;
    let step = match attempt.bundle {
        None => format!("1 of 2: {leader} stops PostgreSQL, and runs pg_upgrade"),
        Some(_) => "2 of 2: the members link their files".to_owned(),
    };
    Some(format!("upgrade to PostgreSQL {}, step {step}", attempt.plan.to))
}
