//! Which members `howdah restart` restarts, and in which order.

use std::cmp::Ordering;

use howdah_core::operation::postgres_version_number;
use howdah_core::settings::STANDBY_LIMITS;
use howdah_rpc::control::{ClusterStatus, Member};

use crate::args::{RestartArgs, Role};
use crate::commands::act::members_exist;
use crate::failure::Failure;

pub(super) struct Plan {
    /// A standby occurs twice if one limit is raised and another is lowered.
    pub order: Vec<String>,
    /// A limit that the leader's restart lowers. A switchover would not help, because standbys keep the primary's value.
    pub lowered: Option<&'static str>,
}

impl Plan {
    pub(super) fn new(status: &ClusterStatus, args: &RestartArgs) -> Result<Self, Failure> {
        let mut plan = Self::for_members(&selected(status, args)?);
        if args.any {
            plan.order.truncate(1);
        }
        if plan.order.is_empty() {
            return Err(Failure::Refused("no member matches these conditions".to_owned()));
        }
        Ok(plan)
    }

    /// The leader is last, because clients notice its restart, unless it lowers a limit.
    fn for_members(members: &[&Member]) -> Self {
        let (leader, standbys): (Vec<&Member>, Vec<&Member>) =
            members.iter().partition(|member| Role::Primary.matches(&member.role));
        let changed = |direction| leader.iter().find_map(|it| changed_limit(it, direction));
        let (lowered, raised) = (changed(Ordering::Less), changed(Ordering::Greater));
        let before = if lowered.is_none() || raised.is_some() { &standbys[..] } else { &[] };
        let after = if lowered.is_some() { &standbys[..] } else { &[] };
        let order = [before, &leader, after].concat();
        Self { order: order.into_iter().map(|member| member.name.clone()).collect(), lowered }
    }

    pub(super) fn question(&self) -> String {
        let why = self.lowered.filter(|_| self.order.len() > 1).map_or(String::new(), |name| {
            format!("To lower {name}, the leader must restart before its standbys. ")
        });
        format!("{why}Are you sure you want to restart PostgreSQL on {}?", self.order.join(", "))
    }
}

/// A limit whose new value compares to the old one in this way.
fn changed_limit(member: &Member, direction: Ordering) -> Option<&'static str> {
    let compare = |name: &str| {
        let (old, new) = member.pending_restart.get(name)?.split_once("->")?;
        Some(new.parse::<u64>().ok()?.cmp(&old.parse().ok()?))
    };
    STANDBY_LIMITS.into_iter().find(|name| compare(name) == Some(direction))
}

/// Returns the members that meet the conditions of the command.
fn selected<'a>(status: &'a ClusterStatus, args: &RestartArgs) -> Result<Vec<&'a Member>, Failure> {
    members_exist(status, &args.members)?;
    let version_below = match args.pg_version.as_str() {
        "" => None,
        text => Some(postgres_version_number(text).ok_or_else(|| {
            Failure::Usage(format!("--pg-version: {text} is not a version, such as 15.4"))
        })?),
    };
    let matches = |member: &&Member| {
        let named = args.members.is_empty() || args.members.contains(&member.name);
        named
            && args.role.matches(&member.role)
            && (!args.pending || !member.pending_restart.is_empty())
            && version_below.is_none_or(|bound| member.server_version < bound)
    };
    Ok(status.members.iter().filter(matches).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_restarts_before_its_standbys_only_to_lower_a_limit() {
        let (lower, raise) = (("max_connections", "100->90"), ("max_wal_senders", "9->10"));
        for (pending, order) in [
            (&[][..], "b c a"),
            (&[("shared_buffers", "2048->1024")], "b c a"),
            (&[raise], "b c a"),
            (&[lower], "a b c"),
            (&[lower, raise], "b c a b c"),
        ] {
            let member = |(name, role): (&str, &str)| Member {
                name: name.to_owned(),
                role: role.to_owned(),
                pending_restart: pending.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
                ..Member::default()
            };
            let members = [("a", "Leader"), ("b", "Replica"), ("c", "Sync Standby")].map(member);
            assert_eq!(
                Plan::for_members(&members.each_ref()).order.join(" "),
                order,
                "{pending:?}"
            );
        }
    }
}
