//! The forecast for a change of the members, as a client calculates it from a report.

use super::ClusterReport;
use crate::cluster::sites::{SITE, Sites};
use crate::cluster::sync::choose::Mode;
use crate::cluster::{ClusterState, LeaderRecord, LeaseState, Member, Tags};
use crate::forecast::Prospect;
use crate::level::FEATURE_LEVEL;
use crate::status::{MemberReport, MemberRole};

impl ClusterReport {
    /// `added` has the name of a new member, whether it is a witness, and its tag `site`.
    pub fn prospect(
        &self,
        added: Option<(&str, bool, Option<&str>)>,
        removed: &[String],
    ) -> Prospect {
        let new = added.filter(|(name, ..)| self.any_member(name).is_none()).map(
            |(name, is_witness, site)| MemberReport {
                name: name.into(),
                role: if is_witness { MemberRole::Witness } else { MemberRole::Replica },
                tags: site.map(|site| (SITE.to_owned(), site.to_owned())).into_iter().collect(),
                ..MemberReport::default()
            },
        );
        self.state_with(self.all_members().filter(|it| !removed.contains(&it.name.0)).chain(&new))
            .prospect()
    }

    /// A client does not have the replicated state. This is the part of it that decides who votes and who may lead.
    fn state_with<'a>(&self, members: impl Iterator<Item = &'a MemberReport>) -> ClusterState {
        let mut state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        for member in members {
            let tags = Tags {
                nofailover: member.has_tag("nofailover"),
                other: member.tags.clone(),
                ..Tags::default()
            };
            let list = if member.is_witness() {
                &mut state.membership.witnesses
            } else {
                &mut state.members
            };
            list.insert(member.name.clone(), Member { tags, ..Member::default() });
            state.fenced.extend(member.fenced.then(|| member.name.clone()));
        }
        let lease =
            |holder| LeaderRecord { holder, state: LeaseState::Held, ..LeaderRecord::default() };
        state.leader = self.leader.clone().map(lease);
        let leader = self.members.iter().find(|member| member.leads());
        let active = leader.map(|member| self.site_of(&member.tags).to_owned());
        state.sites = (!self.ignores_site_tag).then_some(Sites { active, next: None });
        state.settings.synchronous_mode =
            if self.synchrony.is_some() { Mode::Quorum } else { Mode::Off };
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_layout_names_the_next_step() {
        let member =
            |name: &str, role| MemberReport { name: name.into(), role, ..Default::default() };
        let members = vec![member("n1", MemberRole::Leader), member("n2", MemberRole::Replica)];
        let report = ClusterReport { leader: Some("n1".into()), members, ..Default::default() };
        for (added, removed, part) in [
            (None, "n2", "`howdah member add NAME=HOST`."),
            (None, "", "`howdah member add NAME=HOST --witness`."),
            (Some(("w", true, None)), "", "n2 takes over; the most recent writes may be lost."),
            (Some(("w", true, None)), "", "`howdah edit-config -s synchronous_mode=quorum`."),
            (Some(("d1", false, Some("dr"))), "", "NAME=HOST --witness --site main`."),
            (Some(("d1", false, Some("dr"))), "n2", "no member can take over"),
        ] {
            let text = report.prospect(added, &[removed.to_owned()]).to_string();
            assert!(text.contains(part), "{added:?}, {removed}: {text}");
        }
    }
}
