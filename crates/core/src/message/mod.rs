//! Texts about the cluster that users see, made from typed facts.
//!
//! The command line, REST, the logs and the events show these texts. Errors and reasons start in
//! lower case and have no full stop, so that they can follow a colon.

mod backup;
mod event;
mod membership;
mod operation;
mod problem;
mod reason;
mod rejection;

use crate::event::Quorum;
use crate::ids::MemberName;

/// `n1, n2`
pub fn list<'a>(members: impl IntoIterator<Item = &'a MemberName>) -> String {
    let names: Vec<&str> = members.into_iter().map(MemberName::as_str).collect();
    names.join(", ")
}

impl std::fmt::Display for Quorum {
    /// `n2, n3`, or `1 of n2, n3` if not all of them are needed.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.count != self.members.len() {
            write!(f, "{} of ", self.count)?;
        }
        f.write_str(&list(&self.members))
    }
}
