//! Physical replication slots: one for each member, and the permanent ones. They retain WAL for consumers that are
//! temporarily disconnected, up to `max_slot_wal_keep_size`. Standbys have copies of the primary's slots, so that the WAL
//! is still there after a change of leader.
//!
//! The required changes depend only on the arguments, and it is safe to apply them twice. Other slots are never changed.

use std::collections::BTreeMap;

use howdah_core::cluster::settings::PermanentSlot;
use howdah_core::member::cascade;
use howdah_core::{ClusterState, Lsn, MemberName};
use howdah_os::volume::Space;

use crate::files::{self, FileError, IoContext as _};
use crate::session::{Session, SessionError, Slot};

const PREFIX: &str = "howdah_";
/// PostgreSQL's limit for slot names.
const MAX_NAME: usize = 63;
/// Length of `_` and a hash at the end of a slot name.
const HASH_SUFFIX: usize = 9;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotChange {
    /// Create the slot; it retains WAL from now on.
    Create(String),
    Drop(String),
    Advance(String, Lsn),
}

/// Name of a member's slot. A name that is not valid for a slot is altered and gets a hash, so that
/// two members never share a slot.
pub fn slot_name(member: &MemberName) -> String {
    let name = member.as_str();
    if name.chars().all(fits) && PREFIX.len() + name.len() <= MAX_NAME {
        return format!("{PREFIX}{name}");
    }
    let fitted =
        name.chars().map(|c| c.to_ascii_lowercase()).map(|c| if fits(c) { c } else { '_' });
    let room = MAX_NAME - PREFIX.len() - HASH_SUFFIX;
    let fitted: String = fitted.take(room).collect();
    format!("{PREFIX}{fitted}_{:08x}", crc32fast::hash(name.as_bytes()))
}

/// How much WAL the slot of a member retains by default, and any slot on a volume that is getting full.
pub fn usual_limit_mb(volume_mb: Option<u64>) -> u64 {
    const MOST_MB: u64 = 8192;
    volume_mb.map_or(MOST_MB, |mb| MOST_MB.min(mb / 4))
}

/// Whether the volume of `pg_wal` can keep more WAL for the user's slots. The rest of the volume must last until the
/// checkpoint that removes this WAL has ended.
pub fn has_room(volume: &Space) -> bool {
    const MOST_SPARE_BYTES: u64 = 32 << 30;
    volume.free_bytes >= MOST_SPARE_BYTES.min(volume.total_bytes / 5)
}

pub fn is_of_member(slot: &Slot) -> bool {
    slot.physical && slot.name.starts_with(PREFIX)
}

/// Removes the directory of a slot from the data of a stopped server, if it exists.
pub fn remove_files(slot: &std::path::Path) -> Result<(), FileError> {
    if !files::exists(slot)? {
        return Ok(());
    }
    // PostgreSQL removes a directory with the suffix `.tmp`, but does not start with a part of a slot.
    let dropped = files::beside(slot, ".dropped.tmp");
    std::fs::rename(slot, &dropped).context("rename", slot)?;
    files::sync_parent(&dropped)?;
    files::remove_tree(&dropped)
}

/// Whether a permanent slot can have this name.
pub fn is_free_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len()) && name.chars().all(fits) && !name.starts_with(PREFIX)
}

fn fits(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_'
}

/// The physical slots that the member `me` has as the primary, those of the members first.
pub fn wanted(state: &ClusterState, me: &MemberName) -> Vec<String> {
    let others = state.members.iter().filter(|(name, member)| {
        *name != me
            && state.settings.has_slots()
            && !member.tags.nostream()
            && !state.follows_archive()
    });
    // In Patroni, such a slot is that of the member. Here, nothing would use it.
    let of_member = |slot: &str| {
        state
            .members
            .keys()
            .any(|name| name.as_str().to_lowercase().replace(['-', '.'], "_") == slot)
    };
    // In a standby cluster, their consumers still use the source.
    let permanent = state.settings.slots.iter().filter(|_| !state.is_standby_cluster());
    let permanent =
        permanent.filter(|(name, slot)| **slot == PermanentSlot::Physical && !of_member(name));
    let others = others.map(|(name, _)| slot_name(name));
    others.chain(permanent.map(|(name, _)| name.clone())).collect()
}

/// Whether the standby `me` has copies of all the leader's slots: it may lead, and its feedback reaches the leader.
pub fn has_copies(state: &ClusterState, me: &MemberName) -> bool {
    let chain = cascade::upstreams(state, me);
    let tags = |name| state.members.get(name).map(|member| &member.tags);
    tags(me).is_some_and(|tags| !tags.nofailover)
        && !chain.iter().chain([me]).filter_map(tags).any(|tags| tags.nostream())
}

/// The physical slots that the member `me` has as a standby.
pub fn wanted_on_standby(state: &ClusterState, me: &MemberName) -> Vec<String> {
    let mut names = wanted(state, me);
    if !has_copies(state, me) {
        let downstream =
            state.members.keys().filter(|name| cascade::upstreams(state, name).contains(me));
        let needed: Vec<String> = downstream.map(slot_name).collect();
        names.retain(|name| needed.contains(name));
    }
    names
}

/// Whether a physical slot retains the WAL from `needed` on. PostgreSQL removes only whole segments.
pub fn retains(slot: &Slot, needed: Option<Lsn>, segment_size: u64) -> bool {
    let segment = |lsn: Lsn| lsn.0 / segment_size;
    // No standby has the segment that initdb has written, and no consumer has used a slot that is still there.
    let needed = needed.map(segment).filter(|segment| *segment > 1);
    slot.restart.is_some_and(|from| needed.is_none_or(|needed| segment(from) <= needed))
}

/// Changes on a primary: the `wanted` slots exist, and the other slots of members are dropped unless they are in use.
pub fn on_primary(wanted: &[String], present: &[Slot]) -> Vec<SlotChange> {
    // A lost slot has no WAL and never recovers, so it is created again.
    to_have(wanted, present, Slot::is_lost)
}

/// Changes with which the slots that no consumer uses follow these `positions`.
pub fn following(positions: &BTreeMap<String, Lsn>, present: &[Slot]) -> Vec<SlotChange> {
    // A slot that a standby has used keeps dead rows, even on a new primary.
    let is_useless = |slot: &Slot| slot.is_lost() || slot.holds_rows || slot.restart.is_none();
    let wanted: Vec<String> = positions.keys().cloned().collect();
    let mut changes = to_have(&wanted, present, is_useless);
    for slot in present.iter().filter(|slot| slot.physical && !slot.active && !is_useless(slot)) {
        let target = positions.get(&slot.name).filter(|target| slot.restart < Some(**target));
        changes.extend(target.map(|target| SlotChange::Advance(slot.name.clone(), *target)));
    }
    changes
}

fn to_have(
    wanted: &[String],
    present: &[Slot],
    is_useless: impl Fn(&Slot) -> bool,
) -> Vec<SlotChange> {
    let (dropped, kept): (Vec<&Slot>, Vec<&Slot>) = present.iter().partition(|slot| {
        let is_surplus =
            if wanted.contains(&slot.name) { is_useless(slot) } else { is_of_member(slot) };
        slot.physical && !slot.active && is_surplus
    });
    let missing = wanted.iter().filter(|name| !kept.iter().any(|slot| slot.name == **name));
    let dropped = dropped.into_iter().map(|slot| SlotChange::Drop(slot.name.clone()));
    dropped.chain(missing.cloned().map(SlotChange::Create)).collect()
}

/// Applies the changes in order and skips those that are no longer necessary.
pub async fn change(session: &Session, changes: &[SlotChange]) -> Result<(), SessionError> {
    for change in changes {
        match change {
            SlotChange::Create(name) => {
                let sql = "SELECT pg_create_physical_replication_slot($1::text::name, true)
                    WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)";
                session.query(sql, &[name]).await?;
            }
            SlotChange::Advance(name, to) => {
                let sql = "SELECT pg_replication_slot_advance(slot_name, least($2::text::pg_lsn, wal.reached))::text
                    FROM pg_replication_slots, (SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
                                                            ELSE pg_current_wal_flush_lsn() END AS reached) AS wal
                    WHERE slot_name = $1 AND NOT active AND coalesce(confirmed_flush_lsn, restart_lsn) < wal.reached";
                session.query(sql, &[name, &to.to_string()]).await?;
            }
            SlotChange::Drop(name) => {
                let sql = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
                    WHERE slot_name = $1 AND NOT active";
                session.query(sql, &[name]).await?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn slot_names_are_valid_and_unique() {
        assert_eq!(slot_name(&MemberName::from("n1")), "howdah_n1");
        let names = ["a-b", "a_b", "A-B", "a.b", "ä", &"x".repeat(80), &"x".repeat(81)];
        let slots: BTreeSet<String> =
            names.iter().map(|n| slot_name(&MemberName::from(*n))).collect();
        assert_eq!(slots.len(), names.len(), "{slots:?}");
        for slot in slots {
            assert!(slot.len() <= MAX_NAME && slot.chars().all(fits), "{slot}");
        }
    }

    #[test]
    fn a_copy_must_begin_in_the_segment_that_the_consumer_needs() {
        let copy = Slot { restart: Some(Lsn(550)), ..Slot::default() };
        for (needed, expected) in [(600, true), (500, true), (499, false), (150, true)] {
            assert_eq!(retains(&copy, Some(Lsn(needed)), 100), expected, "{needed}");
        }
        assert!(retains(&copy, None, 100) && !retains(&Slot::default(), None, 100));
    }

    #[test]
    fn each_other_member_gets_a_slot_and_unused_slots_are_dropped() {
        let slot = |name: &str, active, status: &str| Slot {
            name: name.to_owned(),
            physical: true,
            active,
            restart: Some(Lsn(5)),
            wal_status: Some(status.to_owned()),
            ..Slot::default()
        };
        let mut present = vec![
            slot("howdah_n2", true, "reserved"),
            slot("howdah_n3", false, "lost"),
            slot("howdah_gone", false, "reserved"),
            slot("howdah_leaving", true, "reserved"),
            slot("backup", false, "lost"),
        ];
        present.push(Slot { physical: false, ..slot("howdah_logical", false, "reserved") });
        let others = ["howdah_n2", "howdah_n3", "howdah_n4"].map(str::to_owned);
        let drop = |name: &str| SlotChange::Drop(name.to_owned());
        let create = |name: &str| SlotChange::Create(name.to_owned());
        assert_eq!(
            on_primary(&others, &present),
            [drop("howdah_n3"), drop("howdah_gone"), create("howdah_n3"), create("howdah_n4")]
        );
        assert_eq!(following(&BTreeMap::new(), &present), [drop("howdah_n3"), drop("howdah_gone")]);

        let [behind, ahead, old] =
            ["behind", "ahead", "old"].map(|name| slot(name, false, "reserved"));
        let positions =
            [("behind", 9), ("ahead", 4), ("old", 9)].map(|(name, at)| (name.to_owned(), Lsn(at)));
        assert_eq!(
            following(&positions.into(), &[behind, ahead, Slot { holds_rows: true, ..old }]),
            [drop("old"), create("old"), SlotChange::Advance("behind".to_owned(), Lsn(9))]
        );
    }
}
