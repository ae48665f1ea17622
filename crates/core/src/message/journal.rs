//! Outages and drills.

use std::fmt::{Display, Formatter, Result};

use super::units::joined;
use super::{precise_duration, size};
use crate::cluster::history::journal::{Drill, Outage, OutageCause, OutageLoss, WriteRefusal};
use crate::ids::MemberName;

impl Outage {
    /// `5.3 s`, or `at most 5.3 s`.
    pub fn duration_text(&self) -> String {
        let limit = if self.is_estimate { "at most " } else { "" };
        format!("{limit}{}", precise_duration(self.duration_ms))
    }

    pub fn cause_text(&self) -> String {
        self.cause.text(&self.from.leader)
    }

    /// A switchover, or another outage that an operator has asked for.
    pub fn was_planned(&self) -> bool {
        use OutageCause as C;
        matches!(self.cause, C::Switchover | C::Upgrade | C::UpgradeUndo | C::Restore)
    }

    /// `failover from n1 to n2`, or `outage` if the leader has remained.
    pub fn title(&self) -> String {
        let (from, to) = (&self.from.leader, &self.to.leader);
        match self.cause {
            _ if from == to => "outage".to_owned(),
            OutageCause::Switchover => format!("switchover from {from} to {to}"),
            _ if self.was_planned() => format!("change of leader from {from} to {to}"),
            // This cause leads to no failover.
            OutageCause::Refused(WriteRefusal::Wraparound | WriteRefusal::ReadOnlyDefault) => {
                format!("change of leader from {from} to {to}")
            }
            _ => format!("failover from {from} to {to}"),
        }
    }

    /// The cause, the duration and the loss.
    pub fn account(&self) -> String {
        format!("{}; writes paused for {}; {}", self.cause_text(), self.duration_text(), self.loss)
    }
}

impl OutageCause {
    /// `leader` is the member that was the leader when the outage began.
    pub fn text(&self, leader: &MemberName) -> String {
        match self {
            Self::LeaderSilent => format!("{leader} stopped responding"),
            Self::NoMajority => "no majority of the members was reachable".to_owned(),
            Self::AllStopped => "all members were stopped".to_owned(),
            Self::ServerEnded => format!("PostgreSQL on {leader} ended unexpectedly"),
            Self::ServerStopped => format!("PostgreSQL on {leader} was stopped or restarted"),
            Self::ServerHung => format!("PostgreSQL on {leader} did not answer"),
            Self::ChecksFailed => {
                format!("PostgreSQL on {leader} was running, but clients could not write")
            }
            Self::VolumeStalled => format!("a volume of {leader} did not complete writes"),
            Self::StandbysMissing(standbys) if standbys.is_empty() => {
                "commits waited, because no synchronous standby was available".to_owned()
            }
            Self::StandbysMissing(standbys) => {
                format!("commits waited for {}, which did not stream", joined(standbys, "and"))
            }
            Self::StandbysSilent(standbys) => {
                format!(
                    "commits waited for {}, which did not confirm them",
                    joined(standbys, "and")
                )
            }
            Self::Refused(why) => format!("PostgreSQL on {leader} refused writes ({why})"),
            Self::Released(reason) => format!("{leader} stepped down ({reason})"),
            Self::Suspended => format!(
                "PostgreSQL on {leader} was suspended, because too few members answered its heartbeats"
            ),
            Self::Switchover => format!("{leader} handed over"),
            Self::FailoverRequested => "an operator requested a failover".to_owned(),
            Self::Upgrade => "an operator requested an upgrade of PostgreSQL".to_owned(),
            Self::UpgradeUndo => "an operator undid the upgrade of PostgreSQL".to_owned(),
            Self::Restore => "an operator restored a backup".to_owned(),
        }
    }
}

impl Display for WriteRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Wraparound => "transaction IDs would wrap around",
            Self::ReadOnlyDefault => "default_transaction_read_only is on",
            Self::VolumeFull => "a volume is full",
            Self::VolumeReadOnly => "a volume is read-only",
        })
    }
}

impl Display for OutageLoss {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Nothing => f.write_str("no acknowledged commit was lost"),
            Self::NoSynchronousCommit => {
                f.write_str("no commit that waited for a standby was lost")
            }
            Self::LastWrites { bytes: 0 } => {
                f.write_str("the last commits may be lost; if the former leader returns, `howdah history --lost` lists them")
            }
            Self::LastWrites { bytes } => write!(
                f,
                "at least {} of WAL was lost; `howdah history --lost` lists its commits",
                size(*bytes)
            ),
            Self::SinceUpgrade => f.write_str("the commits since the upgrade were discarded"),
            Self::AfterRestoreTarget => {
                f.write_str("everything after the target of the restore was undone")
            }
        }
    }
}

impl Display for Drill {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "the {} drill from {}", self.kind.name(), self.from.leader)?;
        if let Some(to) = &self.to {
            write!(f, " to {}", to.leader)?;
        }
        match &self.failure {
            Some(why) => write!(f, " failed: {why}"),
            None => write!(
                f,
                " passed: writes stopped for {}, and none of {} commits was lost",
                precise_duration(self.outage_ms),
                self.commits
            ),
        }
    }
}
