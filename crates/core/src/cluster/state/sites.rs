//! Sites: groups of members between which no failover is automatic (docs/protocol.md, "Sites").

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterState, Tags};
use crate::ids::MemberName;

pub const SITE: &str = "site";
/// The site of a member without the tag.
pub const DEFAULT_SITE: &str = "main";

/// The state of a cluster that has several sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sites {
    /// The site whose leader has last been able to admit clients; `None` before the first leader.
    pub active: Option<String>,
    /// The site to which an operator moves the cluster. Until its leader can admit clients, both sites may lead.
    pub next: Option<String>,
}

/// The site that these tags name.
pub fn named_by(tags: &BTreeMap<String, String>) -> &str {
    tags.get(SITE).map(String::as_str).filter(|site| !site.is_empty()).unwrap_or(DEFAULT_SITE)
}

impl Tags {
    pub fn site(&self) -> &str {
        named_by(&self.other)
    }
}

impl ClusterState {
    /// `None` if the cluster has no sites, or if the member is unknown.
    pub fn site_of(&self, member: &MemberName) -> Option<&str> {
        self.sites.as_ref().and(self.any_member(member)).map(|member| member.tags.site())
    }

    /// Each site with its members, including witnesses; empty if the cluster has no sites.
    pub fn members_by_site(&self) -> BTreeMap<&str, Vec<&MemberName>> {
        let mut sites: BTreeMap<&str, Vec<&MemberName>> = BTreeMap::new();
        if self.sites.is_none() {
            return sites;
        }
        for (name, member) in self.all_members() {
            sites.entry(member.tags.site()).or_default().push(name);
        }
        sites
    }

    /// The members with PostgreSQL at this site.
    pub fn servers_at<'a>(&'a self, site: &'a str) -> impl Iterator<Item = &'a MemberName> + Clone {
        self.members.keys().filter(move |name| self.site_of(name) == Some(site))
    }

    pub fn active_site(&self) -> Option<&str> {
        self.sites.as_ref()?.active.as_deref()
    }

    /// Whether a leader at another site than the active one has not been able to admit clients yet.
    pub fn moves_to_other_site(&self) -> bool {
        self.sites.as_ref().is_some_and(|sites| sites.next.is_some())
    }

    pub fn are_at_same_site(&self, one: &MemberName, other: &MemberName) -> bool {
        self.site_of(one) == self.site_of(other)
    }

    /// Whether the member is at the site of the last leader. Without sites, all are.
    pub fn is_at_leaders_site(&self, member: &MemberName) -> bool {
        self.leader.as_ref().is_none_or(|record| self.are_at_same_site(member, &record.holder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::cluster::MemberRecord;

    fn at(site: &str) -> Tags {
        Tags { other: [(SITE.to_owned(), site.to_owned())].into(), ..Tags::default() }
    }

    fn cluster(members: &[(&str, &str)]) -> ClusterState {
        let member = |(name, site): &(&str, &str)| {
            ((*name).into(), MemberRecord { tags: at(site), ..MemberRecord::default() })
        };
        ClusterState {
            feature_level: crate::level::FEATURE_LEVEL,
            members: members.iter().map(member).collect(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn the_last_server_of_the_active_site_stays_there_unless_it_joins_all_others() {
        let sites = Some(Sites { active: Some("east".into()), next: None });
        let state =
            ClusterState { sites, ..cluster(&[("a", "east"), ("b", "west"), ("c", "west")]) };
        let must_keep = |name: &str, site| state.must_keep_site(&name.into(), &at(site));
        assert!(must_keep("a", "north"));
        assert!(!must_keep("a", "west") && !must_keep("a", "east") && !must_keep("b", "north"));
    }
}
