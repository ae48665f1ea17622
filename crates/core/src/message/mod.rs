//! Texts about the cluster that users see, made from typed facts.
//!
//! The command line, REST, the logs and the events show these texts. Errors and reasons start in
//! lower case and have no full stop, so that they can follow a colon.

mod backup;
mod clients;
mod event;
pub mod explain;
mod journal;
mod membership;
mod operation;
mod overview;
mod problem;
mod procedure;
mod reason;
mod rejection;
mod report;
mod sites;
mod slots;
mod standby_cluster;
mod summary;
mod switchover;
mod units;
mod upgrade;

pub use problem::{DEFINITIONS, Definition, ProblemCode, SeverityRule};
pub(crate) use problem::{Description, describe};
pub(crate) use procedure::steps_in_progress;
pub use report::postgres_version;
pub(crate) use report::{answers_as_other_node, no_status_for, without_last_standby};
pub(crate) use standby_cluster::for_standby_leader;
pub(crate) use summary::summary;
use units::seconds;
pub use units::{duration, precise_duration, size};
pub(crate) use upgrade::upgrade_in_progress;

use crate::event::Quorum;
use crate::ids::MemberName;

/// The name in a principal of the audit log, such as `operator alice (token)`.
fn user_name(who: &str) -> &str {
    let without_role = who.split_once(' ').map_or(who, |(_, rest)| rest);
    without_role.rsplit_once(" (").map_or(who, |(name, _)| name)
}

/// `n1, n2`
pub fn list<'a>(members: impl IntoIterator<Item = &'a MemberName>) -> String {
    let names: Vec<&str> = members.into_iter().map(MemberName::as_str).collect();
    names.join(", ")
}

/// Like [`list`], for sorted standbys. After a copy, a quorum can name a member with its old and its new data.
pub fn standbys<'a>(members: impl IntoIterator<Item = &'a MemberName>) -> String {
    let members: Vec<&MemberName> = members.into_iter().collect();
    let shown = members.chunk_by(PartialEq::eq).filter_map(|same| {
        let name = same.first()?;
        Some(match same.len() {
            1 => name.to_string(),
            times => format!("{name} (counted {times} times, because its data was replaced)"),
        })
    });
    shown.collect::<Vec<_>>().join(", ")
}

impl std::fmt::Display for Quorum {
    /// `n2, n3`, or `1 of n2, n3` if not all of them are needed.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.count != self.members.len() {
            write!(f, "{} of ", self.count)?;
        }
        f.write_str(&standbys(&self.members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_explains_a_member_that_it_names_twice() {
        let members = ["n2", "n2", "n3"].map(MemberName::from).to_vec();
        assert_eq!(
            Quorum { count: 2, members }.to_string(),
            "2 of n2 (counted 2 times, because its data was replaced), n3"
        );
    }
}
