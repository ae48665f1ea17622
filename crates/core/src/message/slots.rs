use std::fmt::{Display, Formatter, Result};

use crate::problem::SlotProblem;
use crate::report::{LeftBehind, UnloggedTables};

impl Display for LeftBehind {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Slots(slots) => write!(
                f,
                "these slots stay on the old leader, so their consumers can miss changes: {}",
                slots.join(", ")
            ),
            Self::SlotsWith(member, slots) => write!(
                f,
                "if {member} takes over, these slots are lost, because it has no copy of them: {}",
                slots.join(", ")
            ),
            Self::WalWith(member, slots) => write!(
                f,
                "if {member} takes over, the consumers of these slots can miss WAL, because it has no copy that begins \
                 early enough: {}",
                slots.join(", ")
            ),
            Self::UnknownWith(member) => {
                write!(
                    f,
                    "{member} does not report its copies of the slots, so they may be lost if it takes over"
                )
            }
            Self::Unlogged(UnloggedTables { count: 1, example }) => {
                write!(f, "the unlogged table {example} is empty on the new leader")
            }
            Self::Unlogged(UnloggedTables { count, example }) => {
                write!(f, "{count} unlogged tables, such as {example}, are empty on the new leader")
            }
        }
    }
}

pub(super) fn problem(slot: &str, what: &SlotProblem, f: &mut Formatter<'_>) -> Result {
    match what {
        SlotProblem::NoCopy => write!(
            f,
            "this standby has no copy of the slot {slot}, which is lost if this member takes over: wait a minute while \
             the slot's consumer runs; docs/slots.md lists what else a copy needs"
        ),
        SlotProblem::CopyBeginsLate => write!(
            f,
            "this standby has no copy of the slot {slot} that begins early enough, so its consumer can miss WAL if this \
             member takes over: let the consumer catch up, or remove the slot if nothing uses it"
        ),
        SlotProblem::Differs(found) => write!(
            f,
            "the slot {slot} differs from its definition, because it is {found}: correct the definition with `howdah \
             edit-config`, or drop the slot"
        ),
        SlotProblem::NoFailover(cause) => write!(
            f,
            "cannot set the option failover of the slot {slot}, so a change of leader loses it: correct the cause ({cause})"
        ),
        SlotProblem::AwaitsTransaction(transaction) => write!(
            f,
            "the creation of the slot {slot} waits for {transaction}: wait, end that transaction, or remove the slot \
             from the settings"
        ),
        SlotProblem::NotDropped => write!(
            f,
            "the slot {slot} was removed from the settings, but is still in use: stop its consumer, or define the slot \
             again; Howdah drops it as soon as no consumer is connected"
        ),
    }
}
