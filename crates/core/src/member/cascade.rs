//! Where a standby gets its WAL: the tags `replicatefrom` and `nostream`, and the relay of its site.
//!
//! A standby streams from another one only while that one is on the leader's timeline. That member has then promised the
//! leader's epoch, so it can never be the primary of an older one, and the promise of the first standby holds.

use crate::ids::MemberName;
use crate::problem::Problem;
use crate::record::Tags;
use crate::state::ClusterState;
use crate::view::PeerView;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WalSource {
    #[default]
    Leader,
    Standby(MemberName),
    /// `restore_command` only.
    Archive,
    /// The source of a standby cluster.
    External,
}

const DELAYED: &str = "delayed_replay";

/// These tags are in `other`, so that version 0.1.0 stores the same record.
impl Tags {
    pub fn replicatefrom(&self) -> Option<MemberName> {
        let name = self.other.get("replicatefrom").filter(|_| !self.nostream())?;
        (!name.is_empty()).then(|| name.as_str().into())
    }

    pub fn nostream(&self) -> bool {
        self.other.get("nostream").is_some_and(|value| value == "true")
    }

    /// The standby has a `recovery_min_apply_delay`.
    pub fn is_delayed(&self) -> bool {
        self.other.get(DELAYED).is_some_and(|value| value == "true")
    }

    /// The tags of a standby whose data is old on purpose. It neither leads, nor acknowledges commits, nor serves readers
    /// or other members.
    #[must_use]
    pub fn delayed(mut self) -> Self {
        self.other.insert(DELAYED.to_owned(), "true".to_owned());
        Self { nofailover: true, nosync: true, noloadbalance: true, clonefrom: false, ..self }
    }
}

/// The tag `replicatefrom`, unless it would make the WAL leave the leader's site and return.
fn named_upstream(state: &ClusterState, member: &MemberName) -> Option<MemberName> {
    let upstream = state.members.get(member)?.tags.replicatefrom()?;
    (!state.is_at_leaders_site(member) || state.is_at_leaders_site(&upstream)).then_some(upstream)
}

/// The standbys from which a member at a site without the leader streams, so that the WAL crosses the link once. It uses the
/// first one that is up to date. Their names precede its own, which prevents loops.
pub(crate) fn relays<'a>(
    state: &'a ClusterState,
    member: &MemberName,
) -> impl Iterator<Item = &'a MemberName> {
    let is_plain = |tags: &Tags| tags.replicatefrom().is_none() && !tags.nostream();
    let needs_relay = !state.is_at_leaders_site(member)
        && state.members.get(member).is_some_and(|it| is_plain(&it.tags));
    let earlier = state.members.iter().take_while(move |(name, _)| needs_relay && *name < member);
    // A member with the tag nofailover has no slots for the others.
    let able = earlier.filter(move |(name, it)| {
        state.are_at_same_site(name, member) && is_plain(&it.tags) && !it.tags.nofailover
    });
    able.map(|(name, _)| name)
}

/// The standbys through which `member` should get its WAL, the nearest first. In a loop, the last one is `member`.
pub fn upstreams(state: &ClusterState, member: &MemberName) -> Vec<MemberName> {
    let leads = |name: &MemberName| state.held().is_some_and(|record| record.holder == *name);
    let next = |name: &MemberName| {
        let upstream =
            named_upstream(state, name).or_else(|| relays(state, name).next().cloned())?;
        (!leads(name) && !leads(&upstream) && state.members.contains_key(&upstream))
            .then_some(upstream)
    };
    let mut chain: Vec<MemberName> = Vec::new();
    while let Some(upstream) =
        next(chain.last().unwrap_or(member)).filter(|name| !chain.contains(name))
    {
        chain.push(upstream);
    }
    chain
}

/// Whether a standby with this status can pass on the WAL and the data of the present leader.
pub(crate) fn is_up_to_date(state: &ClusterState, tags: &Tags, status: &PeerView) -> bool {
    let gets_wal = status.streaming_epoch == state.epoch() || tags.nostream();
    let timeline = state.followable().map(|record| record.reserved);
    let serves = status.running && status.in_recovery && status.admits_clients && !status.stopping;
    serves && gets_wal && !tags.is_delayed() && timeline == Some(status.position.timeline)
}

/// Where `member` should get its WAL now. `recent` returns the status of a member, if it is recent.
pub fn wal_source<'a>(
    state: &ClusterState,
    member: &MemberName,
    recent: impl Fn(&MemberName) -> Option<&'a PeerView>,
) -> WalSource {
    if state.members.get(member).is_some_and(|it| it.tags.nostream()) {
        return WalSource::Archive;
    }
    let chain = upstreams(state, member);
    let is_usable = |name: &&MemberName| {
        let tags = &state.members[*name].tags;
        !chain.contains(member) && recent(name).is_some_and(|it| is_up_to_date(state, tags, it))
    };
    let mut possible = chain.first().into_iter().chain(relays(state, member));
    possible.find(is_usable).cloned().map_or(WalSource::Leader, WalSource::Standby)
}

/// Why the tag `replicatefrom` of `member` cannot be followed at all.
pub fn problem(state: &ClusterState, member: &MemberName) -> Option<Problem> {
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
    use crate::record::{LeaderRecord, LeaseState, Member};

    /// The member `a` leads. `tags` names the upstream of each member, or has `-`.
    fn state(tags: &str) -> ClusterState {
        let member = |upstream: char| {
            let other = (upstream != '-').then(|| ("replicatefrom".into(), upstream.to_string()));
            let tags = Tags { other: other.into_iter().collect(), ..Tags::default() };
            Member { tags, ..Member::default() }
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
            assert_eq!((&*found, problem(&state, &last).is_some()), (chain, has_problem), "{tags}");
        }
    }
}
