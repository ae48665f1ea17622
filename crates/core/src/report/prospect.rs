//! The forecast for a change of the members, as a client calculates it from a report.

use super::ClusterReport;
use crate::forecast::{Prospect, Takeover};
use crate::ids::MemberName;

impl ClusterReport {
    /// `added` has the name of each new member, and whether it is a witness.
    pub fn prospect(&self, added: &[(MemberName, bool)], removed: &[String]) -> Prospect {
        let stays = |name: &MemberName| !removed.contains(&name.0);
        let new = added.iter().filter(|(name, _)| self.any_member(name.as_str()).is_none());
        let count =
            self.all_members().filter(|member| stays(&member.name)).count() + new.clone().count();
        let may_lead = self.members.iter().filter(|member| {
            stays(&member.name)
                && member.restrictions().permit_leading()
                && self.is_at_leaders_site(member)
        });
        let new_servers = new.filter(|(_, is_witness)| !is_witness).map(|(name, _)| name);
        let mut standbys: Vec<_> =
            may_lead.map(|member| &member.name).chain(new_servers).cloned().collect();
        let leader = self.leader.clone().filter(stays);
        standbys.retain(|name| Some(name) != leader.as_ref());
        let takeover = match standbys.len().saturating_sub(usize::from(leader.is_none())) {
            0 => Takeover::NoStandby,
            _ if count < 3 => Takeover::TwoMembers,
            _ => Takeover::By { standbys, is_synchronous: self.synchrony.is_some() },
        };
        Prospect { leader, takeover }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::MemberReport;

    #[test]
    fn each_step_of_a_growing_cluster_names_the_next_one() {
        let member = |name: &str| MemberReport { name: name.into(), ..MemberReport::default() };
        let members = vec![member("n1"), member("n2")];
        let report = ClusterReport { leader: Some("n1".into()), members, ..Default::default() };
        let text = |added: &[(MemberName, bool)], removed: &[String]| {
            report.prospect(added, removed).to_string()
        };
        assert!(text(&[], &["n2".into()]).ends_with("`howdah member add NAME=HOST`."));
        assert!(text(&[], &[]).ends_with("`howdah member add NAME=HOST --witness`."));
        let three = text(&[("w".into(), true)], &[]);
        assert!(
            three
                .starts_with("If n1 fails now, n2 takes over; the most recent writes may be lost.")
        );
        assert!(three.ends_with("`howdah edit-config -s synchronous_mode=quorum`."));
    }
}
