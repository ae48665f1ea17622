//! Finds a tag `replicatefrom` that cannot be followed.

use super::Problem;
use crate::cluster::ClusterState;
use crate::ids::MemberName;
use crate::member::cascade::upstreams;

/// Why the tag `replicatefrom` of `member` cannot be followed at all.
pub fn cascade_problem(state: &ClusterState, member: &MemberName) -> Option<Problem> {
    let upstream = state.members.get(member)?.tags.replicatefrom()?;
    if !state.members.contains_key(&upstream) {
        let mut name = upstream.0;
        crate::text::clip(&mut name);
        return Some(Problem::UnknownUpstream(name));
    }
    let chain = upstreams(state, member);
    // Without a leader, members that name each other are not a mistake.
    (chain.contains(member) && state.held().is_some()).then_some(Problem::ReplicationLoop(chain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{LeaderRecord, LeaseState, MemberRecord, Tags};

    /// The member `a` leads. `tags` names the upstream of each member, or has `-`.
    fn state(tags: &str) -> ClusterState {
        let member = |upstream: char| {
            let other = (upstream != '-').then(|| ("replicatefrom".into(), upstream.to_string()));
            let tags = Tags { other: other.into_iter().collect(), ..Tags::default() };
            MemberRecord { tags, ..MemberRecord::default() }
        };
        let names = ["a", "b", "c", "d"].map(MemberName::from);
        let leader =
            LeaderRecord { holder: "a".into(), state: LeaseState::Held, ..LeaderRecord::default() };
        let members = names.into_iter().zip(tags.chars().map(member)).collect();
        ClusterState { members, leader: Some(leader), ..ClusterState::default() }
    }

    #[test]
    fn chains_end_at_the_leader_and_loops_are_found() {
        for (tags, chain, has_problem) in [
            ("----", "", false),
            ("---a", "", false),
            ("d--a", "", false),
            ("-abc", "cb", false),
            ("---x", "", true),
            ("---d", "d", true),
            ("-dbc", "cbd", true),
            // The members of this loop stream from the leader, so `d` can follow its tag.
            ("-cbc", "cb", false),
        ] {
            let (state, last) = (state(tags), MemberName::from("d"));
            let found: String = upstreams(&state, &last).into_iter().map(|name| name.0).collect();
            assert_eq!(
                (&*found, cascade_problem(&state, &last).is_some()),
                (chain, has_problem),
                "{tags}"
            );
        }
    }
}
