use std::fmt::{Display, Formatter, Result};

use crate::status::{LeftBehind, UnloggedTables};

/// Without a lease, PostgreSQL starts in recovery (rule S6), which resets unlogged tables.
const ALSO_EMPTIED: &str = "; a fence of the leader or a stop of its service has the same effect";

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
                write!(f, "the unlogged table {example} is empty on the new leader{ALSO_EMPTIED}")
            }
            Self::Unlogged(UnloggedTables { count, example }) => {
                write!(
                    f,
                    "{count} unlogged tables, such as {example}, are empty on the new leader{ALSO_EMPTIED}"
                )
            }
        }
    }
}
