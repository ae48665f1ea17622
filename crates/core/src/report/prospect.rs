//! The forecast for a change of the members, as a client calculates it from a report.

use super::ClusterReport;
use crate::cluster::sites::Sites;
use crate::cluster::sync::Mode;
use crate::cluster::{ClusterState, LeaderRecord, LeaseState, MemberRecord, Tags};
use crate::forecast::Prospect;
use crate::status::{MemberReport, MemberState, RaftRole};
use crate::text::list;

impl ClusterReport {
    /// The state after a member was added or replaced, and others were removed.
    pub fn prospect(&self, added: Option<&MemberReport>, removed: &[String]) -> Prospect {
        let stays = |member: &&MemberReport| {
            !removed.contains(&member.name.0) && added.is_none_or(|new| new.name != member.name)
        };
        self.state_with(self.all_members().filter(stays).chain(added)).prospect()
    }

    /// [`Self::prospect`] as a text. It assumes that all members are running, so the text ends with those that are not.
    pub fn outlook(&self, added: Option<&MemberReport>, removed: &[String]) -> String {
        let down: Vec<_> = self
            .all_members()
            .filter(|member| member.state == MemberState::Unreachable)
            .map(|member| &member.name)
            .filter(|name| !removed.contains(&name.0) && added.is_none_or(|new| new.name != **name))
            .collect();
        let prospect = self.prospect(added, removed);
        match down[..] {
            [] => prospect.to_string(),
            [name] => format!(
                "once {name} is back:\n{prospect}\n{name} is still down; start it, or run `howdah member replace {name}`."
            ),
            _ => format!(
                "once all members are back:\n{prospect}\n{} are still down; start them, or run `howdah member replace` for each.",
                list(down)
            ),
        }
    }

    /// The state after a move to this site; `None` if it has no server.
    pub fn prospect_at(&self, site: &str) -> Option<Prospect> {
        let mut state = self.state_with(self.all_members());
        state.servers_at(site).next()?;
        state.leader = None;
        state.sites = Some(Sites { active: Some(site.to_owned()), next: None });
        Some(state.prospect())
    }

    /// The site of the leader, or of the standby leader.
    pub fn active_site(&self) -> Option<&str> {
        let leader = self.members.iter().find(|member| member.leads()).or(self.standby_leader())?;
        Some(self.site_of(&leader.tags))
    }

    /// A client does not have the replicated state. This is the part of it that decides who votes and who may lead.
    fn state_with<'a>(&self, members: impl Iterator<Item = &'a MemberReport>) -> ClusterState {
        let mut state =
            ClusterState { feature_level: crate::level::FEATURE_LEVEL, ..ClusterState::default() };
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
            list.insert(member.name.clone(), MemberRecord { tags, ..MemberRecord::default() });
            state
                .membership
                .voters
                .extend((member.raft_role == RaftRole::Voter).then(|| member.name.clone()));
            state.fenced.extend(member.fenced.then(|| member.name.clone()));
        }
        let lease =
            |holder| LeaderRecord { holder, state: LeaseState::Held, ..LeaderRecord::default() };
        state.leader = self.leader.clone().map(lease);
        state.settings.standby_cluster = self.is_standby_cluster().then(Default::default);
        let active = self.active_site().map(str::to_owned);
        state.sites = (!self.ignores_site_tag).then_some(Sites { active, next: None });
        state.settings.synchronous_mode =
            if self.synchrony.is_some() { Mode::Quorum } else { Mode::Off };
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::sites::SITE;
    use crate::status::MemberRole;

    #[test]
    fn the_outlook_names_the_members_that_are_still_down() {
        let member =
            |name: &str, state| MemberReport { name: name.into(), state, ..Default::default() };
        let running = |name| member(name, MemberState::Running);
        let down = |name| member(name, MemberState::Unreachable);
        let members = vec![down("n1"), running("n2"), down("n3")];
        let report = ClusterReport { leader: Some("n2".into()), members, ..Default::default() };
        let new = running("n1");
        assert!(report.outlook(Some(&new), &[]).contains("\nn3 is still down"));
        assert!(report.outlook(None, &[]).contains("\nn1, n3 are still down"));
        assert!(!report.outlook(Some(&new), &["n3".to_owned()]).contains("still down"));
    }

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
            (Some(("w", true, Some("third"))), "", "Voters: n1, n2, w. They keep a majority"),
            (
                Some(("d1", false, Some("dr"))),
                "",
                "If site main is lost, you must run `howdah recover` at dr.",
            ),
        ] {
            let new = added.map(|(name, is_witness, site)| MemberReport {
                tags: site.map(|site| (SITE.to_owned(), site.to_owned())).into_iter().collect(),
                ..member(name, if is_witness { MemberRole::Witness } else { MemberRole::Replica })
            });
            let text = report.prospect(new.as_ref(), &[removed.to_owned()]).to_string();
            assert!(text.contains(part), "{added:?}, {removed}: {text}");
        }
    }
}
