//! Which members a restart concerns, and in which order they restart.

use std::cmp::Ordering;

use super::{MemberReport, MemberState, PendingChange};
use crate::cluster::operation::{RestartCondition, postgres_version_number};
use crate::cluster::settings::STANDBY_LIMITS;
use crate::ids::MemberName;

/// What a member must meet to be restarted. The default is met by every member.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestartConditions<'a> {
    /// As the operator wrote it; empty for any role.
    pub role: &'a str,
    /// A parameter must be waiting for a restart.
    pub pending: bool,
    /// PostgreSQL must be older than this version, such as `15.4`; empty for any version.
    pub version_below: &'a str,
}

impl RestartConditions<'_> {
    /// Why no member can meet the conditions; `None` if they are valid.
    pub fn invalid(&self) -> Option<RestartCondition> {
        self.must_lead().and(self.version_bound()).err()
    }

    /// The first condition that the member does not meet.
    pub fn unmet(&self, member: &MemberReport) -> Option<RestartCondition> {
        self.check(member).err()
    }

    fn check(&self, member: &MemberReport) -> Result<(), RestartCondition> {
        let has_role = match self.role {
            "standby_leader" => member.role == super::MemberRole::StandbyLeader,
            _ => self.must_lead()?.is_none_or(|must_lead| must_lead == member.leads()),
        };
        if !has_role {
            return Err(RestartCondition::OtherRole { expected: self.role.to_owned() });
        }
        if self.pending && member.pending_restart.is_empty() {
            return Err(RestartCondition::NoParameterPending);
        }
        match (self.version_bound()?, member.server_version.unwrap_or(0)) {
            (Some(bound), installed) if installed >= bound => {
                Err(RestartCondition::Version { installed })
            }
            _ => Ok(()),
        }
    }

    fn must_lead(&self) -> Result<Option<bool>, RestartCondition> {
        match self.role {
            "" | "any" | "standby_leader" => Ok(None),
            "primary" | "leader" | "master" => Ok(Some(true)),
            "replica" | "standby" => Ok(Some(false)),
            role => Err(RestartCondition::UnknownRole { role: role.to_owned() }),
        }
    }

    fn version_bound(&self) -> Result<Option<u32>, RestartCondition> {
        let invalid = |text: &str| RestartCondition::InvalidVersion { version: text.to_owned() };
        let text = Some(self.version_below).filter(|text| !text.is_empty());
        text.map(|text| postgres_version_number(text).ok_or_else(|| invalid(text))).transpose()
    }
}

impl MemberReport {
    /// Whether a restart would reach its PostgreSQL. If such a restart fails, no further member is stopped, because the
    /// cause may be common to all.
    pub fn can_restart(&self) -> bool {
        self.state != MemberState::Unreachable && !self.fenced
    }
}

/// The order in which members restart, one after the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestartOrder {
    /// A standby occurs twice if one limit is raised and another is lowered.
    pub members: Vec<MemberName>,
    /// A limit that the leader's restart lowers. A switchover would not help, because standbys keep the primary's value.
    pub lowered: Option<&'static str>,
}

impl RestartOrder {
    /// The leader is last, because clients notice its restart, unless it lowers a limit.
    pub fn of(members: &[&MemberReport]) -> Self {
        let (leader, standbys): (Vec<&MemberReport>, Vec<&MemberReport>) =
            members.iter().partition(|member| member.leads());
        let changed = |direction| leader.iter().find_map(|member| changed_limit(member, direction));
        let lowered = changed(Ordering::Less);
        let raised = changed(Ordering::Greater);
        let before = if lowered.is_none() || raised.is_some() { &standbys[..] } else { &[] };
        let after = if lowered.is_some() { &standbys[..] } else { &[] };
        let order = [before, &leader, after].concat();
        Self { members: order.into_iter().map(|member| member.name.clone()).collect(), lowered }
    }
}

impl PendingChange {
    /// How the new number compares to the old one.
    fn direction(&self) -> Option<Ordering> {
        Some(self.new.parse::<u64>().ok()?.cmp(&self.old.parse().ok()?))
    }

    pub fn is_lower(&self) -> bool {
        self.direction() == Some(Ordering::Less)
    }
}

/// A limit whose new value compares to the old one in this way.
fn changed_limit(member: &MemberReport, direction: Ordering) -> Option<&'static str> {
    let compare = |name: &str| member.pending_restart.get(name)?.direction();
    STANDBY_LIMITS.into_iter().find(|name| compare(name) == Some(direction))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{MemberRole, PendingChange};

    #[test]
    fn the_leader_restarts_before_its_standbys_only_to_lower_a_limit() {
        let (lower, raise) = (("max_connections", "100->90"), ("max_wal_senders", "9->10"));
        for (pending, expected) in [
            (&[][..], "b, c, a"),
            (&[("shared_buffers", "2048->1024")], "b, c, a"),
            (&[raise], "b, c, a"),
            (&[lower], "a, b, c"),
            (&[lower, raise], "b, c, a, b, c"),
        ] {
            let change =
                |(name, text): &(&str, &str)| (name.to_string(), PendingChange::parse(text));
            let member = |(name, role): (&str, MemberRole)| MemberReport {
                name: name.into(),
                role,
                pending_restart: pending.iter().map(change).collect(),
                ..MemberReport::default()
            };
            let members = [
                ("a", MemberRole::Leader),
                ("b", MemberRole::Replica),
                ("c", MemberRole::SyncStandby),
            ];
            let order = RestartOrder::of(&members.map(member).each_ref());
            assert_eq!(crate::text::list(&order.members), expected, "{pending:?}");
        }
    }

    #[test]
    fn each_condition_can_exclude_a_member() {
        let standby = MemberReport { server_version: Some(150_004), ..MemberReport::default() };
        for (role, pending, version_below, is_valid, is_met) in [
            ("", false, "", true, true),
            ("standby", false, "15.5", true, true),
            ("master", false, "", true, false),
            ("any", true, "", true, false),
            ("", false, "15.4", true, false),
            ("king", false, "", false, false),
            ("", false, "new", false, false),
        ] {
            let conditions = RestartConditions { role, pending, version_below };
            let found = (conditions.invalid().is_none(), conditions.unmet(&standby).is_none());
            assert_eq!(found, (is_valid, is_met), "{conditions:?}");
        }
    }
}
