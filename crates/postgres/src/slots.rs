//! Physical replication slots, one for each other member. They retain WAL for members that are
//! temporarily disconnected, up to `max_slot_wal_keep_size`.
//!
//! The agent updates them after each probe of a primary, and when it admits clients. The required
//! changes depend only on the members and the probe, and it is safe to apply them twice. Slots
//! without Howdah's prefix are never changed.

use std::collections::BTreeSet;

use howdah_core::MemberName;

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
}

/// Name of a member's slot. A name that is not valid for a slot is altered and gets a hash, so that
/// two members never share a slot.
pub fn slot_name(member: &MemberName) -> String {
    let name = member.as_str();
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if name.chars().all(fits) && PREFIX.len() + name.len() <= MAX_NAME {
        return format!("{PREFIX}{name}");
    }
    let fitted =
        name.chars().map(|c| c.to_ascii_lowercase()).map(|c| if fits(c) { c } else { '_' });
    let room = MAX_NAME - PREFIX.len() - HASH_SUFFIX;
    let fitted: String = fitted.take(room).collect();
    format!("{PREFIX}{fitted}_{:08x}", crc32fast::hash(name.as_bytes()))
}

pub fn is_of_member(slot: &Slot) -> bool {
    slot.physical && slot.name.starts_with(PREFIX)
}

/// Changes on a primary: every other member gets a slot, and Howdah's remaining slots are dropped
/// unless they are in use.
pub fn on_primary(others: &BTreeSet<MemberName>, present: &[Slot]) -> Vec<SlotChange> {
    let wanted: BTreeSet<String> = others.iter().map(slot_name).collect();
    let mut changes = Vec::new();
    let mut kept = BTreeSet::new();
    for slot in present.iter().filter(|slot| is_of_member(slot)) {
        // A lost slot has no WAL and never recovers, so it is created again.
        if slot.active || (wanted.contains(&slot.name) && !slot.is_lost()) {
            kept.insert(slot.name.clone());
        } else {
            changes.push(SlotChange::Drop(slot.name.clone()));
        }
    }
    changes.extend(wanted.difference(&kept).cloned().map(SlotChange::Create));
    changes
}

/// Changes on a standby: slots from its time as the primary are dropped unless they are in use,
/// because they would retain WAL that nothing needs.
pub fn on_standby(present: &[Slot]) -> Vec<SlotChange> {
    let left = present.iter().filter(|slot| is_of_member(slot) && !slot.active);
    left.map(|s| SlotChange::Drop(s.name.clone())).collect()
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
    use super::*;

    #[test]
    fn slot_names_are_valid_and_unique() {
        assert_eq!(slot_name(&MemberName::from("n1")), "howdah_n1");
        let names = ["a-b", "a_b", "A-B", "a.b", "ä", &"x".repeat(80), &"x".repeat(81)];
        let slots: BTreeSet<String> =
            names.iter().map(|n| slot_name(&MemberName::from(*n))).collect();
        assert_eq!(slots.len(), names.len(), "{slots:?}");
        for slot in slots {
            let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            assert!(slot.len() <= MAX_NAME && slot.chars().all(fits), "{slot}");
        }
    }

    #[test]
    fn each_other_member_gets_a_slot_and_unused_slots_are_dropped() {
        let slot = |name: &str, active, status: &str| Slot {
            name: name.to_owned(),
            physical: true,
            active,
            restart: None,
            wal_status: Some(status.to_owned()),
        };
        let mut present = vec![
            slot("howdah_n2", true, "reserved"),
            slot("howdah_n3", false, "lost"),
            slot("howdah_gone", false, "reserved"),
            slot("howdah_leaving", true, "reserved"),
            slot("backup", false, "lost"),
        ];
        present.push(Slot { physical: false, ..slot("howdah_logical", false, "reserved") });
        let others = ["n2", "n3", "n4"].map(MemberName::from).into();
        let drop = |name: &str| SlotChange::Drop(name.to_owned());
        let create = |name: &str| SlotChange::Create(name.to_owned());
        assert_eq!(
            on_primary(&others, &present),
            [drop("howdah_n3"), drop("howdah_gone"), create("howdah_n3"), create("howdah_n4")]
        );
        assert_eq!(on_standby(&present), [drop("howdah_n3"), drop("howdah_gone")]);
    }
}
