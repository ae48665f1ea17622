use std::fmt::{Display, Formatter, Result};

use super::{list, precise_duration};
use crate::cluster::history::event::{
    AsyncReason, CancelReason, ChangeReason, Choice, ChosenBy, Event, EventDetail, Quorum,
    ReleaseReason,
};
use crate::cluster::history::incident::{CopyReason, Incident};
use crate::cluster::{Change, OpenReason};
use crate::ids::MemberName;

/// What commits wait for. The log records the election quorum, from which this follows.
fn commits_wait_for(elections: &Quorum) -> String {
    let count = (elections.members.len() + 1).saturating_sub(elections.count);
    format!("commits now wait for {}", Quorum { count, members: elections.members.clone() })
}

/// A user often has the name of its role, as in `admin admin (certificate)`. The text then shows the word only once.
fn principal(who: &str) -> &str {
    match who.split_once(' ') {
        Some((role, rest)) if rest.split(' ').next() == Some(role) => rest,
        _ => who,
    }
}

impl Event {
    /// A complete sentence without a full stop.
    pub fn text(&self) -> String {
        let member = &self.member;
        use EventDetail as E;
        match &self.detail {
            E::MemberJoined { .. }
            | E::MemberReplaced { .. }
            | E::MemberChanged
            | E::WitnessJoined
            | E::MemberLeaves
            | E::MemberRemoved
            | E::MemberAdmitted
            | E::VotersChanged { .. }
            | E::Recovered { .. }
            | E::SiteActive(_)
            | E::Refounded => self.membership(),
            E::Incident(incident) => format!("{member} {incident}"),
            E::BootstrapStarted { .. }
            | E::BootstrapFinished
            | E::StandbyLeaderChosen
            | E::Promoted { .. } => self.first_data(),
            E::ElectionOpened { reason } => format!("{member} opened an election: {reason}"),
            E::BallotCast { position } => format!("{member} voted, with WAL up to {position}"),
            E::LeaderElected { choice, .. } => {
                format!("{member} is the new leader: {}", choice.text(member))
            }
            E::LeadershipTransferred { from, shutdown_lsn } => format!(
                "{member} is the new leader: {from} stopped at {shutdown_lsn} and switched over"
            ),
            E::LeadershipReclaimed => {
                format!("{member} is the leader again: the switchover target did not take over")
            }
            E::LeaseReleased { reason } => {
                format!("{member} stepped down: {reason}")
            }
            E::TimelineStarted { timeline, fork } => {
                format!("{member} started timeline {timeline} at {fork}")
            }
            E::SwitchoverRequested { to } => format!("switchover from {member} to {to} requested"),
            E::SwitchoverCancelled { reason } => {
                format!("switchover from {member} cancelled: {reason}")
            }
            E::FailoverRequested { .. }
            | E::MaintenanceMode { .. }
            | E::Fenced
            | E::Unfenced
            | E::SettingsChanged { .. }
            | E::PasswordsReplaced
            | E::TokenCreated { .. }
            | E::TokenRevoked { .. }
            | E::OperationEnded { .. } => self.by_operator(),
            E::ElectionQuorumChanged { .. }
            | E::BarrierPassed { .. }
            | E::ReplicationAsynchronous { .. }
            | E::ElectedWithoutQuorum { .. } => self.synchronous(),
            E::BackupTaskBegun(_)
            | E::BackupTaskEnded { .. }
            | E::ArchiveGap { .. }
            | E::ArchiveLeftBehind { .. } => self.backups(),
            E::OutageEnded { duration_ms, cause, former } => {
                outage_ended(member, *duration_ms, &cause.text(former))
            }
            E::DrillEnded(drill) => drill.to_string(),
            E::Upgrade(event) => event.text(member),
            E::Format1 { text, .. } => text.to_string(),
        }
    }

    fn first_data(&self) -> String {
        let member = &self.member;
        let leads = format!("{member} is the leader");
        match &self.detail {
            EventDetail::BootstrapStarted { attempt: ..=1 } => {
                format!("{member} initializes the cluster")
            }
            EventDetail::BootstrapStarted { attempt } => {
                format!("{member} initializes the cluster (attempt {attempt})")
            }
            EventDetail::StandbyLeaderChosen => format!("{member} is the standby leader"),
            EventDetail::Promoted { shutdown: Some(at), .. } => {
                format!("{leads}: it has the source's WAL up to the shutdown checkpoint at {at}")
            }
            EventDetail::Promoted { end, .. } => {
                format!("{leads}: it has the source's WAL up to {end}")
            }
            _ => format!("{leads}: the cluster begins with its data"),
        }
    }

    fn membership(&self) -> String {
        use EventDetail as E;
        let member = &self.member;
        match &self.detail {
            E::MemberJoined { postgres_address } => {
                format!("{member} joined; its PostgreSQL is at {postgres_address}")
            }
            E::MemberReplaced { node_id } => {
                format!("{member} joined again as Raft node {node_id}")
            }
            E::SiteActive(site) => format!("site {site} is now the active one"),
            E::MemberChanged => format!("{member} changed its addresses, tags or version"),
            E::WitnessJoined => format!("{member} joined as a witness"),
            E::MemberLeaves => format!("{member} is being removed"),
            E::MemberRemoved => format!("{member} was removed"),
            E::MemberAdmitted => format!("{member} may be a member again"),
            E::VotersChanged { voters } => format!("the voters are now {}", list(voters)),
            E::Recovered { lost } => {
                format!("an operator recovered the cluster without {}", list(lost))
            }
            E::Refounded => "an operator let the cluster choose its data again".to_owned(),
            _ => String::new(),
        }
    }

    fn backups(&self) -> String {
        use EventDetail as E;
        let member = &self.member;
        match &self.detail {
            E::BackupTaskBegun(task) => format!("{member} began the {task}"),
            E::BackupTaskEnded { task, result: Ok(done) } => {
                format!("{member} completed the {task}: {done}")
            }
            E::BackupTaskEnded { task, result: Err(why) } => {
                format!("the {task} on {member} failed: {why}")
            }
            E::ArchiveLeftBehind { bytes } => {
                crate::progress::ProgressStep::ArchiveLeftBehind { bytes: *bytes }.to_string()
            }
            E::ArchiveGap { from, to } => format!("the archive lacks the WAL from {from} to {to}"),
            _ => String::new(),
        }
    }

    fn synchronous(&self) -> String {
        use EventDetail as E;
        match &self.detail {
            E::ElectionQuorumChanged { elections } => commits_wait_for(elections),
            E::BarrierPassed { lsn, commits, elections } => {
                let then = elections.iter().map(|next| format!("; {}", commits_wait_for(next)));
                format!("the WAL up to {lsn} is on {commits}{}", then.collect::<String>())
            }
            E::ReplicationAsynchronous { reason } => {
                format!("replication is now asynchronous: {reason}")
            }
            E::ElectedWithoutQuorum { missing } if missing.is_empty() => {
                "an operator allowed the election to lose acknowledged commits".into()
            }
            E::ElectedWithoutQuorum { missing } => format!(
                "an operator allowed the election without {}: acknowledged commits may be lost",
                list(missing)
            ),
            _ => String::new(),
        }
    }

    fn by_operator(&self) -> String {
        let member = &self.member;
        use EventDetail as E;
        match &self.detail {
            E::FailoverRequested { candidate, allow_data_loss, holder_is_stopped } => {
                let mut text = "an operator requested a failover".to_owned();
                if let Some(candidate) = candidate {
                    text += &format!(" to {candidate}");
                }
                text += if *allow_data_loss { ", allowing data loss" } else { "" };
                text += if *holder_is_stopped {
                    ", and confirmed that the leader's PostgreSQL is stopped"
                } else {
                    ""
                };
                text
            }
            E::MaintenanceMode { on: true } => "an operator started maintenance mode".to_owned(),
            E::MaintenanceMode { on: false } => "an operator ended maintenance mode".to_owned(),
            E::Fenced => format!("an operator fenced {member}: its PostgreSQL stays stopped"),
            E::SettingsChanged { version, keys, by } => {
                format!("{by} changed the cluster-wide settings to version {version}: {keys}")
            }
            E::Unfenced => format!("an operator unfenced {member}"),
            E::TokenCreated { name, role, by } => {
                format!("token {name} created with role {}, by {by}", role.word())
            }
            E::TokenRevoked { name } => format!("token {name} revoked"),
            E::OperationEnded { who, from, operation, end } => {
                let outcome = if end.done { "done" } else { "not done" };
                let who = principal(who);
                let operation = operation.request();
                format!("{who} from {from} requested \"{operation}\" ({outcome}): {}", end.result)
            }
            _ => "the passwords for replication and pg_rewind were replaced".to_owned(),
        }
    }
}

impl Change {
    /// Why `to` leads.
    pub fn reason_text(&self) -> String {
        match &self.reason {
            ChangeReason::Bootstrap { position } => {
                format!("the cluster started with its data, at {position}")
            }
            ChangeReason::Election { opened, choice } => {
                let leader = self.from.as_ref().map_or("the leader", MemberName::as_str);
                format!("{}; {}", opened.text(leader), choice.text(&self.to))
            }
            ChangeReason::Switchover { shutdown_lsn } => {
                let from = self.from.clone().unwrap_or_default();
                format!("{from} stopped at {shutdown_lsn} and switched over to {}", self.to)
            }
            ChangeReason::Failback => {
                let from = self.from.clone().unwrap_or_default();
                format!(
                    "{from} switched over, because {} has the higher failover_priority",
                    self.to
                )
            }
            ChangeReason::Restore { position } => {
                format!("it restored a backup to {}", position.lsn)
            }
            ChangeReason::Upgrade { from, to } => {
                format!("PostgreSQL was upgraded from {from} to {to}")
            }
            ChangeReason::Undo { to } => {
                format!("PostgreSQL {to} continues, without the commits since the upgrade")
            }
            ChangeReason::Reclaimed => "the switchover target did not take over".to_owned(),
            ChangeReason::Format1(text) => text.to_string(),
        }
    }
}

impl OpenReason {
    fn text(&self, leader: &str) -> String {
        match self {
            Self::LeaseRanOut => format!("{leader} did not renew its lease"),
            Self::Released => format!("{leader} stepped down"),
            Self::GrantUnused => format!("{leader} did not take over"),
            Self::Operator => "an operator requested a failover".to_owned(),
            Self::SupportWithdrawn => format!("{leader} stopped responding"),
            Self::LeaderEnded => format!("the processes of {leader} ended"),
        }
    }
}

impl Display for OpenReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let leader = if *self == Self::GrantUnused { "the new leader" } else { "the leader" };
        f.write_str(&self.text(leader))
    }
}

impl Choice {
    fn text(&self, winner: &MemberName) -> String {
        match self.by {
            ChosenBy::OnlyEligible => format!("only {winner} could take over"),
            ChosenBy::Position => format!("{winner} had the most WAL"),
            ChosenBy::Operator { .. } => format!("an operator chose {winner}"),
            ChosenBy::Room { .. } => format!("{winner} had room on its volumes"),
            ChosenBy::Replay { .. } => format!("{winner} had the least WAL to replay"),
            ChosenBy::Priority { equals } => {
                format!(
                    "{equals} members had the same WAL, and {winner} was first by priority and name"
                )
            }
        }
    }
}

impl Display for ReleaseReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::EpochEndedByOperator => "an operator requested a failover",
            Self::InRecoveryAfterPromotion => "PostgreSQL is in recovery although it was promoted",
            Self::PromotionFailed => "PostgreSQL could not be promoted",
            Self::CannotPromise => "the member could not be disconnected from the former leader",
            Self::DataDiverged => "the member's data has diverged",
            Self::NoData => "the member has no data",
            Self::CrashedDuringPromotion => "PostgreSQL crashed during the promotion",
            Self::CannotStart => "PostgreSQL could not be started",
            Self::CannotRestart => "PostgreSQL crashed and could not be restarted",
            Self::Crashed => "PostgreSQL crashed",
            Self::CrashedWithFailoverQuorum => {
                "PostgreSQL crashed, and the synchronous standbys have every acknowledged commit"
            }
            Self::StandbysCannotConnect => {
                "the standbys are running and reachable, but none can connect to PostgreSQL"
            }
            Self::CannotServe { .. } => "PostgreSQL was running, but clients could not write",
            Self::WalLost => "the member's disk has lost WAL",
            Self::UnusableData => "the member's data directory cannot be used",
            Self::OtherSystem { found, expected } => {
                return write!(
                    f,
                    "the member's data belongs to system {found} instead of {expected}"
                );
            }
            Self::GuardEnded => {
                "PostgreSQL ended, because the lease expired or Howdah was restarted"
            }
            Self::Stopping => "the member was stopped",
            Self::Fenced => "an operator fenced the member",
            Self::Restore => "the cluster is being restored",
            Self::UpgradeUndo => "the upgrade of PostgreSQL is being undone",
            Self::Format1(text) => return text.fmt(f),
        })
    }
}

impl Display for CancelReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::CandidateNotReady { candidate, reason } => {
                write!(f, "{candidate} cannot lead: {reason}")
            }
            Self::HandoverFailed(cause) => cause.fmt(f),
            Self::Format1(text) => text.fmt(f),
        }
    }
}

impl Display for AsyncReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::ModeOff => f.write_str("synchronous_mode is off"),
            Self::NoStandbyConnected => f.write_str("no standby confirms WAL"),
            Self::NoStandbyEligible => f.write_str("no connected standby can be synchronous"),
            Self::Unchanged | Self::NotApplicable => f.write_str("unchanged"),
            Self::Format1(text) => text.fmt(f),
        }
    }
}

/// Continues a sentence that begins with the member's name.
impl Display for Incident {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::ServerEnded(cause) => write!(f, "found that its PostgreSQL had ended: {cause}"),
            Self::Rewound { fork } => write!(f, "rewound its data to {fork}"),
            Self::Copied { from, why } => write!(f, "copied the data of {from}: {why}"),
            Self::Unreachable => f.write_str("became unreachable"),
            Self::Returned => f.write_str("is reachable again"),
            Self::LeaseExpired => {
                f.write_str("could not renew its lease, so the guard killed its PostgreSQL")
            }
            Self::Killed(reason) => write!(f, "killed its PostgreSQL: {reason}"),
            Self::ScriptFailed { script, cause } => write!(f, "ran the script {script}: {cause}"),
        }
    }
}

impl Display for CopyReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Empty => "the data directory was empty",
            Self::Incomplete => "the local data was incomplete",
            Self::Requested => "an operator requested it",
            Self::WrittenOutside => "PostgreSQL was made writable outside Howdah",
            Self::Unusable(cause) => return cause.fmt(f),
        })
    }
}

fn outage_ended(member: &MemberName, duration_ms: u64, cause: &str) -> String {
    format!("{member} accepts writes after an outage of {}: {cause}", precise_duration(duration_ms))
}
