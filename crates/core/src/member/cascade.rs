//! Where a standby gets its WAL: the tags `replicatefrom` and `nostream`, and the relay of its site.
//!
//! A standby streams from another one only while that one is on the leader's timeline. That member has then promised the
//! leader's epoch, so it can never be the primary of an older one, and the promise of the first standby holds.

use crate::cluster::rules::peer::PeerView;
use crate::cluster::settings_history::SlotState;
use crate::cluster::{ClusterState, Tags};
use crate::ids::MemberName;

/// The parameter with which PostgreSQL copies logical slots to a standby, and the first version that has it.
pub const SYNC_SLOTS: &str = "sync_replication_slots";
pub const SYNC_SLOTS_SINCE: u32 = 17;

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

/// Whether standbys may have copies of logical slots. Only PostgreSQL's slot synchronization can drop such a copy, so the
/// synchronization must continue after the last slot was removed from the settings.
pub fn may_have_copies(state: &ClusterState) -> bool {
    let history = &state.settings_history;
    let previous = history.versions.iter().rev().nth(1);
    state.kept_slots().any(|(_, slot)| slot.is_logical())
        || previous.is_some_and(|version| version.settings.has_logical_slots())
        || history.slots.values().any(
            |slot| matches!(slot, SlotState::Removed { definition, .. } if definition.is_logical()),
        )
}

/// PostgreSQL synchronizes slots only to a standby that streams directly from the primary.
fn needs_direct_stream(state: &ClusterState) -> bool {
    let is_on =
        |value: &String| ["on", "true", "yes", "1"].iter().any(|on| value.eq_ignore_ascii_case(on));
    state.postgres_major() >= Some(SYNC_SLOTS_SINCE)
        && (may_have_copies(state) || state.settings.parameters.get(SYNC_SLOTS).is_some_and(is_on))
}

/// The tag `replicatefrom`, unless it would make the WAL leave the leader's site and return.
fn named_upstream(state: &ClusterState, member: &MemberName) -> Option<MemberName> {
    let upstream = state.members.get(member)?.tags.replicatefrom()?;
    if state.is_at_leaders_site(member) && !state.is_at_leaders_site(&upstream) {
        return None;
    }
    Some(upstream)
}

/// The standbys from which a member at a site without the leader streams, so that the WAL crosses the link once. It uses the
/// first one that is up to date. Their names precede its own, which prevents loops.
pub(crate) fn relays<'a>(
    state: &'a ClusterState,
    member: &MemberName,
) -> impl Iterator<Item = &'a MemberName> {
    let is_plain = |tags: &Tags| tags.replicatefrom().is_none() && !tags.nostream();
    let needs_relay = !state.is_at_leaders_site(member)
        && !needs_direct_stream(state)
        && state.members.get(member).is_some_and(|member| is_plain(&member.tags));
    let earlier = state.members.iter().take_while(move |(name, _)| needs_relay && *name < member);
    // A member with the tag nofailover has no slots for the others.
    let able = earlier.filter(move |(name, other)| {
        state.are_at_same_site(name, member) && is_plain(&other.tags) && !other.tags.nofailover
    });
    able.map(|(name, _)| name)
}

/// The standbys through which `member` should get its WAL, the nearest first. In a loop, the last one is `member`.
pub fn upstreams(state: &ClusterState, member: &MemberName) -> Vec<MemberName> {
    let mut chain: Vec<MemberName> = Vec::new();
    while let Some(upstream) = upstream_standby(state, chain.last().unwrap_or(member))
        && !chain.contains(&upstream)
    {
        chain.push(upstream);
    }
    chain
}

/// `None` if the member is the leader, or should stream from the leader.
fn upstream_standby(state: &ClusterState, member: &MemberName) -> Option<MemberName> {
    let leads = |name: &MemberName| state.held().is_some_and(|record| record.holder == *name);
    let upstream =
        named_upstream(state, member).or_else(|| relays(state, member).next().cloned())?;
    if leads(member) || leads(&upstream) || !state.members.contains_key(&upstream) {
        return None;
    }
    Some(upstream)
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
    if state.members.get(member).is_some_and(|member| member.tags.nostream()) {
        return WalSource::Archive;
    }
    let chain = upstreams(state, member);
    // If the tags form a loop that includes this member, no WAL would enter it, so the member streams from the leader.
    let is_usable = |name: &&MemberName| {
        let tags = &state.members[*name].tags;
        !chain.contains(member) && recent(name).is_some_and(|peer| is_up_to_date(state, tags, peer))
    };
    let mut possible = chain.first().into_iter().chain(relays(state, member));
    possible.find(is_usable).cloned().map_or(WalSource::Leader, WalSource::Standby)
}
