//! What each command must define, and the macro that passes calls from `Command` to the struct of a command.

use super::{Command, Rejection};
use crate::cluster::ClusterState;
use crate::cluster::history::Format1Text;
use crate::cluster::operation::{AuditResult, Operation};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::Entry;
use crate::ids::WallTime;
use crate::level::{FEATURE_LEVEL, PREVIOUS_LEVEL, is_released};

/// A command of the replicated log.
pub(super) trait Apply {
    /// Matters only for commands that `decide` proposes.
    const KIND: ProposalKind = ProposalKind::Other;

    /// What the activities must permit. A step of something that has begun needs no permission.
    fn request(&self, _state: &ClusterState) -> Option<ActivityRequest> {
        None
    }

    /// Changes the state. If it returns an error, it must not have changed anything.
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection>;

    /// Sets the time at which the command is proposed, if it contains this time.
    fn stamp(&mut self, now: WallTime);

    /// The command in a few words and without secrets, for logs and golden scripts. Matters only for commands that `decide`
    /// proposes.
    fn brief(&self) -> String {
        std::any::type_name::<Self>().to_owned()
    }
}

/// A member has at most one pending proposal of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProposalKind {
    Release,
    Reclaim,
    OpenElection,
    Ballot,
    CloseElection,
    Timeline,
    Sync,
    Bootstrap,
    Switchover,
    Upgrade,
    Other,
}

/// A command was not proposed, because not all members can decode it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not all members support the command; upgrade them first (feature level {required})")]
pub struct MembersTooOld {
    pub required: u32,
}

/// Defines `Command` from the list of its variants.
macro_rules! commands {
    ($($(#[$attribute:meta])* $variant:ident($command:ty),)*) => {
        /// An entry of the replicated log.
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum Command {
            $($(#[$attribute])* $variant($command),)*
        }

        $(impl From<$command> for Command {
            fn from(command: $command) -> Self {
                Self::$variant(command)
            }
        })*

        impl Command {

            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => stringify!($variant),)*
                }
            }


            /// Sets the command's wall-clock time, if it has one.
            #[must_use]
            pub fn stamped(mut self, now: $crate::ids::WallTime) -> Self {
                match &mut self {
                    $(Self::$variant(command) => command.stamp(now),)*
                }
                self
            }

            pub(crate) fn brief(&self) -> String {
                match self {
                    $(Self::$variant(command) => command.brief(),)*
                }
            }

            pub(crate) fn kind(&self) -> ProposalKind {
                match self {
                    $(Self::$variant(_) => <$command>::KIND,)*
                }
            }


            pub(super) fn apply(
                self,
                state: &mut $crate::cluster::ClusterState,
                entry: $crate::cluster::rules::apply::Entry,
            ) -> Result<(), Rejection> {
                match self {
                    $(Self::$variant(command) => dispatch::apply(command, state, entry),)*
                }
            }
        }
    };
}
pub(super) use commands;

pub(super) fn apply<C: Apply>(
    command: C,
    state: &mut ClusterState,
    entry: Entry,
) -> Result<(), Rejection> {
    let cancelled =
        command.request(state).map_or(Ok(Vec::new()), |request| state.admit_to_log(request))?;
    command.apply(state, entry)?;
    // Each command that cancels an activity has recorded an event.
    let at = state.events.back().map(|event| event.at).unwrap_or_default();
    cancelled.iter().for_each(|activity| state.cancel(activity, entry, at));
    Ok(())
}

impl Command {
    /// The command in a form that all members of a cluster with this feature level can decode.
    ///
    /// Every proposal must pass through this function. A rejection in `apply` would be too late: a member that cannot
    /// decode an entry of the log ends.
    ///
    /// # Errors
    /// `MembersTooOld` if there is no such form.
    pub fn for_level(mut self, cluster_level: u32) -> Result<Self, MembersTooOld> {
        if cluster_level >= FEATURE_LEVEL {
            return Ok(self);
        }
        // The cluster has no member yet, or has older ones than this version can work with.
        if cluster_level < PREVIOUS_LEVEL {
            return match self.leads_to_level() {
                true => Ok(self),
                false => Err(MembersTooOld { required: PREVIOUS_LEVEL }),
            };
        }
        self.audit_as_text_if_new();
        if is_released(&self) { Ok(self) } else { Err(MembersTooOld { required: FEATURE_LEVEL }) }
    }

    /// Whether the command is needed to give the cluster its first level, or a higher one.
    fn leads_to_level(&self) -> bool {
        matches!(
            self,
            Self::FoundGroup(_)
                | Self::RetireNode(_)
                | Self::UpsertMember(_)
                | Self::UpsertWitness(_)
                | Self::RaiseLevel(_)
        )
    }

    /// The audit log must be able to record each operation and each result.
    fn audit_as_text_if_new(&mut self) {
        match self {
            Self::BeginAudit(begin) if !is_released(&begin.audit.operation) => {
                begin.audit.operation = Operation::Format1(Format1Text::of(&begin.audit.operation));
            }
            Self::EndAudit(ended) if !is_released(&ended.end.result) => {
                ended.end.result = AuditResult::Format1(Format1Text::of(&ended.end.result));
            }
            _ => {}
        }
    }
}
