//! Texts about the cluster that users see, made from typed facts.
//!
//! The command line, REST, the logs and the events show these texts. Errors and reasons start in
//! lower case and have no full stop, so that they can follow a colon.

mod activity;
mod backup;
mod clients;
mod event;
pub mod explain;
mod fitness;
mod journal;
mod long_work;
mod membership;
mod migration;
mod operation;
mod precondition;
mod problem;
mod procedure;
mod reason;
mod rejection;
mod restart_advice;
pub(crate) mod sites;
mod slots;
pub(crate) mod standby_cluster;
mod status;
mod step_log;
mod switchover;
mod units;
mod upgrade;

use crate::cluster::history::event::Quorum;
use crate::text::{list, standbys};
pub use problem::{ARCHIVE_MISSING, Announce, DEFINITIONS, Definition, ProblemCode, SeverityRule};
pub(crate) use problem::{Description, UNREACHABLE_WITHOUT_MAJORITY, VOTERS_WILL_RETURN, describe};
pub(crate) use procedure::steps_in_progress;
pub use restart_advice::restart_advice;
pub(crate) use standby_cluster::for_standby_leader;
pub use status::postgres_version;
pub(crate) use status::{answers_as_other_node, no_status_for, without_last_standby};
pub use step_log::StepLog;
pub use units::{duration, precise_duration, size};
pub(crate) use units::{joined, seconds, sentence};
pub(crate) use upgrade::upgrade_in_progress;

/// The name in a principal of the audit log, such as `operator alice (token)`.
pub(crate) fn user_name(who: &str) -> &str {
    let without_role = who.split_once(' ').map_or(who, |(_, rest)| rest);
    without_role.rsplit_once(" (").map_or(who, |(name, _)| name)
}

/// The one step out of a strict wait.
pub const WITHOUT_STANDBY: &str = "to continue with only one copy of new commits, run `howdah edit-config -s synchronous_mode_strict=false`";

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
        let members = ["n2", "n2", "n3"].map(Into::into).to_vec();
        assert_eq!(
            Quorum { count: 2, members }.to_string(),
            "2 of n2 (counted 2 times, because its data was replaced), n3"
        );
    }
}
