use std::fmt::{Display, Formatter, Result};

use crate::status::{LeftBehind, UnloggedTables};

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
            Self::Unlogged(UnloggedTables { example, .. }) => write!(
                f,
                "unlogged tables, such as {example}, are empty on the new leader until all members have this version"
            ),
            Self::LargeUnlogged(UnloggedTables { example, megabytes, .. }) => write!(
                f,
                "writes pause for about {} s longer while unlogged tables, such as {example}, are copied ({}); if the \
                 leader's service is stopped, it hands over without them, and they are empty",
                UnloggedTables::copy_seconds(*megabytes),
                super::size(megabytes << 20)
            ),
        }
    }
}
