//! The list of the commands of the replicated log. Each command is a struct that implements [`Apply`].
//!
//! A command is complete: applying it needs neither a clock nor the configuration. Wall-clock times in
//! it are for display, and for the expiry of tokens. Every command that gives or takes authority names
//! the state that its proposer saw (compare-and-set), so that a delayed or repeated copy gives or takes none.

mod dispatch;

mod access_control;
mod applying;
mod audit;
mod backup;
mod bootstrap;
mod election;
mod incident;
mod journal;
mod lease;
mod maintenance;
mod membership;
mod migration;
mod notification;
mod promotion;
mod removal;
mod schedule;
mod sequence;
mod settings;
mod slots;
mod support;
mod switchover;
mod sync;
mod upgrade;

use crate::cluster::Rejection;
use crate::cluster::settings_history::ChangeSettings;
pub(super) use backup::end as end_backup_task;
pub use dispatch::MembersTooOld;
pub(crate) use dispatch::ProposalKind;
use dispatch::{Apply, commands};

pub use access_control::*;
pub use applying::*;
pub use audit::*;
pub use bootstrap::*;
pub use election::*;
pub use incident::*;
pub use journal::*;
pub use lease::*;
pub use maintenance::*;
pub use membership::*;
pub use migration::*;
pub use notification::*;
pub use promotion::*;
pub use removal::*;
pub use schedule::*;
pub use sequence::*;
pub use slots::*;
pub use support::*;
pub use switchover::*;
pub use sync::*;
pub use upgrade::{AdvanceUpgrade, UpgradeChange};

use crate::cluster::backup::BackupCommand;

// The name of a variant is stored in the log, and must not change.
commands! {
    FoundGroup(FoundGroup),
    RetireNode(RetireNode),
    SetSecrets(SetSecrets),
    UpsertMember(UpsertMember),
    GrantBootstrap(GrantBootstrap),
    FinishBootstrap(FinishBootstrap),
    Renew(Renew),
    Release(Release),
    OpenElection(OpenElection),
    CastBallot(CastBallot),
    CloseElection(CloseElection),
    RecordTimeline(RecordTimeline),
    ChangeSync(ChangeSync),
    Barrier(Barrier),
    Failover(Failover),
    SetPause(SetPause),
    SetFence(SetFence),
    ChangeSettings(ChangeSettings),
    Backup(BackupCommand),
    Schedule(Schedule),
    Unschedule(Unschedule),
    RecordIncident(RecordIncident),
    RequestSwitchover(RequestSwitchover),
    RotateSecrets(RotateSecrets),
    GrantToken(GrantToken),
    RevokeToken(RevokeToken),
    RevokeViewer(RevokeViewer),
    BeginAudit(BeginAudit),
    EndAudit(EndAudit),
    CancelSwitchover(CancelSwitchover),
    TransferLease(TransferLease),
    #[serde(rename = "TakeBack")]
    Reclaim(Reclaim),
    UpsertWitness(UpsertWitness),
    BeginRemoval(BeginRemoval),
    RemoveMember(RemoveMember),
    AdmitMember(AdmitMember),
    RecordVoters(RecordVoters),
    RecordOutage(RecordOutage),
    RecordDrill(RecordDrill),
    RecordPresence(RecordPresence),
    RecordSlot(RecordSlot),
    RecordFoundSlot(RecordFoundSlot),
    Withdraw(Withdraw),
    Overrule(Overrule),
    BeginSequence(BeginSequence),
    BeginStep(BeginStep),
    EndStep(EndStep),
    ExtendSequence(ExtendSequence),
    RecordNotification(RecordNotification),
    BeginApply(BeginApply),
    AdvanceApply(AdvanceApply),
    AdvanceUpgrade(AdvanceUpgrade),
    AdvancePromotion(AdvancePromotion),
    AdvanceMigration(AdvanceMigration),
    RaiseLevel(RaiseLevel),
}
