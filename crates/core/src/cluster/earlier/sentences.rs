//! Texts of format 1: version 0.1.0 stored events and reasons as sentences.
//!
//! A replay of its log must store exactly these sentences, because the checksum of the replicated state covers them. The
//! wording is therefore frozen, and nothing else may use it.

use std::fmt::Write as _;

use crate::cluster::history::Format1Text;
use crate::cluster::history::event::{
    AsyncReason, CancelReason, ChangeReason, Choice, ChosenBy, EventDetail, Quorum, ReleaseReason,
};
use crate::cluster::{Change, Ineligible, OpenReason};
use crate::ids::{Epoch, MemberName};

impl Change {
    /// Replaces typed facts by the sentences of format 1.
    pub(crate) fn into_format1(mut self) -> Self {
        let text = match &self.reason {
            ChangeReason::Bootstrap { position } => {
                format!("its data begins the cluster, at {position}")
            }
            ChangeReason::Election { opened, choice } => election(*opened, *choice),
            ChangeReason::Switchover { shutdown_lsn } => {
                let from = self.from.clone().unwrap_or_default();
                format!("{from} stopped at {shutdown_lsn} and handed over to {}", self.to)
            }
            ChangeReason::Failback
            | ChangeReason::Restore { .. }
            | ChangeReason::Upgrade { .. }
            | ChangeReason::Undo { .. } => self.reason_text(),
            ChangeReason::Reclaimed => reclaimed(self.epoch, &self.to),
            ChangeReason::Format1(text) => text.0.clone(),
        };
        self.reason = ChangeReason::Format1(Format1Text(text));
        for verdict in &mut self.verdicts {
            verdict.ineligible = verdict
                .ineligible
                .take()
                .map(|why| Ineligible::Format1(Format1Text(ineligible(&why))));
        }
        self
    }
}

/// The sentence for an event that concerns `member`, recorded in `epoch`.
#[expect(clippy::too_many_lines, reason = "one line per event, so that none is forgotten")]
pub(crate) fn event(detail: &EventDetail, member: &MemberName, epoch: Epoch) -> Format1Text {
    use EventDetail as E;
    Format1Text(match detail {
        E::MemberJoined { postgres_address } => {
            format!("{member} joined with PostgreSQL at {postgres_address}")
        }
        E::MemberReplaced { node_id } => format!("{member} came back as a new Raft node {node_id}"),
        E::MemberChanged => format!("{member} changed its addresses, tags or version"),
        // The commands that record them are newer than format 1.
        E::Incident(_)
        | E::OutageEnded { .. }
        | E::DrillEnded(_)
        | E::Upgrade(_)
        | E::SiteActive(_)
        | E::StandbyLeaderChosen
        | E::Promoted { .. }
        | E::WitnessJoined
        | E::MemberLeaves
        | E::MemberRemoved
        | E::MemberAdmitted
        | E::VotersChanged { .. }
        | E::Recovered { .. }
        | E::Refounded
        | E::SettingsChanged { .. }
        | E::BackupTaskBegun(_)
        | E::BackupTaskEnded { .. }
        | E::ArchiveGap { .. }
        | E::ArchiveLeftBehind { .. } => String::new(),
        E::BootstrapStarted { attempt } => {
            format!("{member} makes or brings the first data (attempt {attempt})")
        }
        E::BootstrapFinished => {
            format!("{member} leads with epoch {epoch}: its data begins the cluster")
        }
        E::ElectionOpened { reason } => {
            let reason = opened(*reason);
            format!("{member} opened the election of epoch {}: {reason}", epoch.next())
        }
        E::BallotCast { position } => {
            let next = epoch.next();
            format!("{member} stands in the election of epoch {next} at {position}")
        }
        E::LeaderElected { opened, choice } => {
            format!("{member} leads with epoch {epoch}: {}", election(*opened, *choice))
        }
        E::LeadershipTransferred { from, shutdown_lsn } => {
            format!("epoch {epoch}: {from} stopped at {shutdown_lsn} and handed over to {member}")
        }
        E::LeadershipReclaimed => reclaimed(epoch, member),
        E::LeaseReleased { reason } => {
            format!("{member} gave back the lease of epoch {epoch}: {}", release(reason))
        }
        E::TimelineStarted { timeline, fork } => {
            format!("{member} began timeline {timeline} at {fork}")
        }
        E::SwitchoverRequested { to } => format!("{member} is to hand over to {to}"),
        E::SwitchoverCancelled { reason } => {
            format!("switchover from {member} given up: {}", cancel(reason))
        }
        E::FailoverRequested { candidate, allow_data_loss, holder_is_stopped } => {
            failover(candidate.as_ref(), *allow_data_loss, *holder_is_stopped)
        }
        E::MaintenanceMode { on: true } => {
            "maintenance mode: an operator switched automatic actions off".into()
        }
        E::MaintenanceMode { on: false } => {
            "an operator switched automatic actions on again".into()
        }
        E::Fenced => format!("an operator fenced {member}: its PostgreSQL stays stopped"),
        E::Unfenced => format!("an operator unfenced {member}"),
        E::PasswordsReplaced => "the passwords for replication and rewinding were replaced".into(),
        E::TokenCreated { name, role, by } => {
            format!("token {name} was made: {}, by {by}", role.word())
        }
        E::TokenRevoked { name } => format!("token {name} was revoked"),
        E::OperationEnded { who, from, operation, end } => {
            let outcome = if end.done { "done" } else { "not done" };
            format!("{who} from {from}: {operation}: {outcome}: {}", end.result)
        }
        E::ElectionQuorumChanged { .. }
        | E::BarrierPassed { .. }
        | E::ReplicationAsynchronous { .. }
        | E::ElectedWithoutQuorum { .. } => synchronous(detail),
        E::Format1 { text, .. } => text.0.clone(),
    })
}

fn synchronous(detail: &EventDetail) -> String {
    match detail {
        EventDetail::ElectionQuorumChanged { elections } => needs(elections),
        EventDetail::BarrierPassed { lsn, commits, elections } => {
            let elections = elections.as_ref().map(needs).unwrap_or_default();
            format!(
                "what was there before, up to {lsn}, is on {} too; {elections}",
                some_of(commits)
            )
        }
        EventDetail::ReplicationAsynchronous { reason } => {
            format!("commits wait for nobody: {}", asynchronous(reason))
        }
        EventDetail::ElectedWithoutQuorum { missing } => format!(
            "an operator let the election close without {}: acknowledged writes may be lost",
            names(missing)
        ),
        _ => String::new(),
    }
}

fn needs(quorum: &Quorum) -> String {
    format!("an election needs {}", some_of(quorum))
}

fn names(members: &[MemberName]) -> String {
    let names: Vec<&str> = members.iter().map(MemberName::as_str).collect();
    names.join(", ")
}

fn some_of(quorum: &Quorum) -> String {
    if quorum.count == quorum.members.len() {
        return names(&quorum.members);
    }
    format!("{} of {}", quorum.count, names(&quorum.members))
}

fn reclaimed(epoch: Epoch, by: &MemberName) -> String {
    let taken = Epoch(epoch.0.saturating_sub(1));
    format!("the receiver of epoch {taken} did not begin, so {by} took it back")
}

fn failover(candidate: Option<&MemberName>, loss: bool, stopped: bool) -> String {
    let mut text = match candidate {
        Some(candidate) => format!("an operator wants {candidate} to lead"),
        None => "an operator wants another leader".to_owned(),
    };
    text += if loss { ", even if writes are lost" } else { "" };
    text += if stopped { "; the holder's PostgreSQL is stopped, they say" } else { "" };
    text
}

fn opened(reason: OpenReason) -> &'static str {
    match reason {
        OpenReason::LeaseRanOut => "the lease ran out without a renewal",
        OpenReason::Released => "the leader gave its lease back",
        OpenReason::GrantUnused => "the winner did not begin in time",
        OpenReason::Operator => "an operator asked for a failover",
        OpenReason::SupportWithdrawn => "the leader fell silent",
        OpenReason::LeaderEnded => "the leader's processes ended",
    }
}

fn election(reason: OpenReason, choice: Choice) -> String {
    let at = format!("{} of epoch {}", choice.position.lsn, choice.position.epoch);
    let why = match choice.by {
        ChosenBy::OnlyEligible => format!("it alone was eligible, at {at}"),
        ChosenBy::Position => format!("it reaches farthest, {at}"),
        ChosenBy::Operator { equals } => {
            format!("an operator prefers it among the {equals} that reach {at}")
        }
        ChosenBy::Priority { equals } | ChosenBy::Replay { equals } | ChosenBy::Room { equals } => {
            format!("first by priority and name among the {equals} that reach {at}")
        }
    };
    format!("{}; {why}", opened(reason))
}

fn release(reason: &ReleaseReason) -> Format1Text {
    use ReleaseReason as R;
    let text = match reason {
        R::EpochEndedByOperator => "an operator ended its epoch",
        R::InRecoveryAfterPromotion => "PostgreSQL is in recovery though it was promoted",
        R::PromotionFailed => "promotion failed",
        R::CannotPromise => "it cannot promise",
        R::DataDiverged => "its data is not the cluster's any more",
        R::NoData => "there is no data to lead with",
        R::CrashedDuringPromotion => "PostgreSQL fell while it was promoted",
        R::CannotStart => "PostgreSQL could not be started",
        R::CannotRestart => "PostgreSQL could not be restarted",
        R::Crashed => "PostgreSQL crashed",
        R::CrashedWithFailoverQuorum => {
            "PostgreSQL crashed, and others have all that was acknowledged"
        }
        R::StandbysCannotConnect => "no standby can connect to its PostgreSQL",
        R::CannotServe { .. } => "its clients could not write",
        R::WalLost => "its disk has lost WAL",
        R::UnusableData => "touches nothing: the data directory cannot be used",
        R::OtherSystem { found, expected } => {
            return Format1Text(format!(
                "touches nothing: the data directory is of system {found}, the cluster of {expected}"
            ));
        }
        R::GuardEnded => "its guard ended, and PostgreSQL with it",
        R::Stopping => "its agent was told to stop",
        R::Fenced | R::Restore | R::UpgradeUndo => "an operator fenced it",
        R::Format1(text) => return text.clone(),
    };
    Format1Text::of(text)
}

fn cancel(reason: &CancelReason) -> Format1Text {
    match reason {
        CancelReason::CandidateNotReady { candidate, reason } => {
            Format1Text(format!("{candidate}: {}", ineligible(reason)))
        }
        CancelReason::HandoverFailed(_) => Format1Text::of("the hand-over failed"),
        CancelReason::Format1(text) => text.clone(),
    }
}

fn asynchronous(reason: &AsyncReason) -> Format1Text {
    Format1Text::of(match reason {
        AsyncReason::ModeOff => "synchronous_mode is off",
        AsyncReason::NoStandbyConnected => "no standby streams",
        AsyncReason::NoStandbyEligible => "no standby that streams may be waited for",
        AsyncReason::Unchanged => "no earlier change is on its way any more",
        AsyncReason::NotApplicable => "",
        AsyncReason::Format1(text) => return text.clone(),
    })
}

fn ineligible(reason: &Ineligible) -> String {
    use Ineligible as I;
    let mut text = String::new();
    let _ = match reason {
        I::NotAMember => write!(text, "it is not a member"),
        I::AlreadyLeader => write!(text, "it leads already"),
        I::NoFailoverTag => write!(text, "its tag nofailover is set"),
        I::Fenced => write!(text, "an operator fenced it"),
        I::CannotStart => write!(text, "its PostgreSQL cannot be started"),
        I::FailedInLastLease => {
            write!(text, "its PostgreSQL fell or could not be started under its last lease")
        }
        I::UnrelatedData => write!(text, "its data shares no timeline with the cluster"),
        I::UnknownTimeline(timeline) => write!(text, "timeline {timeline} was never granted"),
        I::Diverged { fork } => write!(text, "its data lies past the fork at {fork}"),
        I::Behind { bytes, allowed } => {
            write!(text, "it is {bytes} bytes behind, {allowed} are allowed")
        }
        I::Unreachable => write!(text, "it is not heard"),
        I::NotReady | I::Stopping => write!(text, "it may not lead"),
        I::NotStreaming => write!(text, "it does not stream from this leader"),
        I::BarrierPending => write!(text, "this leader has not passed its barrier yet"),
        I::NotSynchronous => write!(text, "commits do not wait for it"),
        I::UnknownOrigin
        | I::OtherCollation
        | I::LacksExtension
        | I::OtherSite(_)
        | I::Unfit(_) => {
            write!(text, "{reason}")
        }
        I::Format1(stored) => write!(text, "{stored}"),
    };
    text
}
