//! The durable record of a member: the id of its data, its promise, and the position that its disk has reached.
//!
//! The record in memory is always the one on disk: it changes only when the host reports that a new one was saved.
//! Only one record is saved at a time.

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, DataId, Epoch, Position, Timeline};
use crate::safety_rules::safety_rules;

/// The contents of the identity file beside the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    pub data_id: DataId,
    /// The Raft group in which the promise was made; 0 if it is not known.
    pub group: ClusterId,
    /// This member acknowledges no WAL of a primary with a lower epoch.
    pub promise: Epoch,
    /// The timeline on which PostgreSQL became writable without Howdah; 0 if there is none. Another member may have
    /// been granted the same number.
    pub foreign: Timeline,
    /// PostgreSQL has streamed WAL, and Howdah has not made it the primary since.
    pub standby: bool,
    /// The standby was started read-write by hand, without a new timeline. Its WAL after the floor is its own.
    pub written_by_hand: bool,
    /// The disk has lost WAL that other members may have, so PostgreSQL must not continue to write on its timeline.
    pub lost_wal: bool,
    /// Version 0.1.0 does not record it, but has already let the data follow a leader.
    #[serde(default = "Origin::cluster")]
    pub origin: Origin,
    /// The data has streamed WAL from a leader of this group, even if the WAL could not be compared.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_followed: bool,
    /// The value of `ClusterState::foreign_data_since` that `origin` and `has_followed` take into account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_data_since: Option<Epoch>,
    /// A position that the WAL on disk has reached. If the WAL ends before it, the disk has lost data.
    pub floor: Position,
    /// Increases with each save, so that an older copy of the record is recognized.
    pub saves: u64,
}

/// Whether the data descends from the data of the Raft group in the identity. Timeline and position cannot show this:
/// two copies of a data directory that are started as primaries write different WAL on the same timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Origin {
    /// The data was not created in this group, and its WAL has not been compared with a leader's.
    #[default]
    Unknown,
    Cluster,
    /// Its WAL differs from the leader's at a position that both should have in common.
    Other,
}

impl Origin {
    fn cluster() -> Self {
        Self::Cluster
    }
}

/// A change of the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityChange {
    /// Raises the promise to this epoch.
    Promise(Epoch),
    /// PostgreSQL was promoted by hand to this timeline.
    Foreign(Timeline),
    /// Raises the floor to this position, which is on the same timeline as the present one or on a descendant.
    Floor(Position),
    /// The data is about to be created or rewound: earlier ballots and acknowledgements are not valid for it.
    NewData(DataId),
    /// Like `NewData`, before a copy replaces the data. Resets the origin, because the old data remains if the
    /// replacement fails.
    OtherData(DataId),
    /// Like `OtherData`, for data that has lost WAL, for example because an operator has replaced it.
    LostWal(DataId),
    /// Like `NewData`, for a standby that was started read-write by hand.
    WrittenByHand(DataId),
    /// The WAL is identical to the leader's.
    SameWal,
    /// The WAL on this timeline differs from the leader's.
    OtherWal(Timeline),
    /// PostgreSQL streams from the leader.
    Standby,
    /// PostgreSQL is about to become the primary. If it was promoted by hand, an operator has accepted its data.
    Primary,
    /// The member belongs to this Raft group. A promise that was made in another group is dropped, because the epochs
    /// of different groups are unrelated.
    Group(ClusterId),
    /// This Raft group has replaced the recorded one, and continues its history.
    Successor(ClusterId),
    /// The cluster has continued with data of unknown origin in this epoch, so the data must be compared again.
    ForeignData(Epoch),
}

impl Identity {
    /// The record of new data.
    pub fn new(data_id: DataId, promise: Epoch) -> Self {
        Self { data_id, promise, ..Self::default() }
    }

    fn with(mut self, change: IdentityChange) -> Self {
        match change {
            IdentityChange::Promise(epoch) => self.promise = self.promise.max(epoch),
            IdentityChange::Foreign(timeline) => self.foreign = timeline,
            // The floor marks where the WAL begins that was written by hand, so it no longer rises.
            IdentityChange::Floor(_) if self.written_by_hand => {}
            IdentityChange::Floor(position) if position.lsn > self.floor.lsn => {
                self.floor = position
            }
            IdentityChange::Floor(_) => {}
            IdentityChange::NewData(data_id) => {
                let Self { group, origin, has_followed, foreign_data_since, .. } = self;
                let new = Self::new(data_id, self.promise);
                self = Self { group, origin, has_followed, foreign_data_since, ..new };
            }
            IdentityChange::OtherData(data_id) => {
                let new = self.with(IdentityChange::NewData(data_id));
                self = Self { origin: Origin::Unknown, has_followed: false, ..new };
            }
            IdentityChange::LostWal(data_id) => {
                self = Self { lost_wal: true, ..self.with(IdentityChange::OtherData(data_id)) };
            }
            IdentityChange::WrittenByHand(data_id) => {
                self =
                    Self { data_id, foreign: self.floor.timeline, written_by_hand: true, ..self };
            }
            IdentityChange::SameWal => self.origin = Origin::Cluster,
            IdentityChange::OtherWal(timeline) => {
                self.origin = Origin::Other;
                self.foreign = timeline;
                self.has_followed = false;
            }
            IdentityChange::Standby => {
                self.standby = true;
                self.has_followed = true;
                self.lost_wal = false;
            }
            IdentityChange::Primary => {
                let floor = self.floor;
                let origin = Origin::Cluster;
                self = Self { floor, origin, ..self.with(IdentityChange::NewData(self.data_id)) };
            }
            IdentityChange::Group(group) => {
                if self.is_of_other_group(group) {
                    self.promise = Epoch(0);
                    self.foreign_data_since = None;
                    self.doubt_origin();
                }
                self.group = group;
            }
            IdentityChange::Successor(group) => self.group = group,
            IdentityChange::ForeignData(epoch) if self.foreign_data_since < Some(epoch) => {
                self.foreign_data_since = Some(epoch);
                self.doubt_origin();
            }
            IdentityChange::ForeignData(_) => {}
        }
        self
    }

    fn doubt_origin(&mut self) {
        self.has_followed = false;
        if self.origin == Origin::Cluster {
            self.origin = Origin::Unknown;
        }
    }

    pub(super) fn is_of_other_group(&self, group: ClusterId) -> bool {
        self.group != ClusterId(0) && self.group != group
    }

    /// Whether the data is known to descend from the data of this Raft group.
    pub fn descends_from(&self, group: ClusterId) -> bool {
        !self.is_of_other_group(group) && self.origin == Origin::Cluster
    }

    /// Whether the data descends from the data of this Raft group, or has at least continued with its WAL.
    pub(super) fn has_known_origin(&self, group: ClusterId) -> bool {
        self.descends_from(group) || self.has_followed && !self.is_of_other_group(group)
    }

    /// Whether a disk whose WAL ends here has lost WAL that it once had.
    pub(super) fn has_lost_wal(&self, end: Position) -> bool {
        end.timeline <= self.floor.timeline && end.lsn < self.floor.lsn
    }
}

/// The record, and the one that is being saved.
#[derive(Clone, Debug)]
pub(super) struct DurableIdentity {
    current: Identity,
    /// The change that is being saved, and the record with it.
    saving: Option<(IdentityChange, Identity)>,
}

impl DurableIdentity {
    pub fn new(current: Identity) -> Self {
        Self { current, saving: None }
    }

    pub fn get(&self) -> &Identity {
        &self.current
    }

    pub fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// The record that must be saved for this change; `None` if the one on disk already includes it.
    pub fn begin(&mut self, change: IdentityChange) -> Option<Identity> {
        let renews_id = matches!(
            change,
            IdentityChange::NewData(_) | IdentityChange::OtherData(_) | IdentityChange::LostWal(_)
        );
        if renews_id && !safety_rules().data_id {
            return None;
        }
        let saves = self.current.saves;
        let changed = Identity { saves, ..self.current.with(change) };
        if changed == self.current {
            return None;
        }
        let wanted = Identity { saves: saves + 1, ..changed };
        self.saving = Some((change, wanted));
        if !safety_rules().saved_first {
            self.current = wanted;
        }
        Some(wanted)
    }

    /// The host has saved the record, or has failed to. Returns the change.
    pub fn save_ended(&mut self, saved: bool) -> Option<IdentityChange> {
        let (change, wanted) = self.saving.take()?;
        if saved {
            self.current = wanted;
        }
        Some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Lsn, Timeline};

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
    }

    #[test]
    fn record_changes_only_when_it_was_saved() {
        let mut identity = DurableIdentity::new(Identity::new(DataId(7), Epoch(1)));
        for saved in [false, true] {
            assert!(identity.begin(IdentityChange::Promise(Epoch(2))).is_some(), "not on disk yet");
            assert_eq!(identity.get().promise, Epoch(1));
            identity.save_ended(saved);
        }
        assert_eq!(identity.get().promise, Epoch(2));
        assert_eq!(
            identity.begin(IdentityChange::Promise(Epoch(1))),
            None,
            "a promise never decreases"
        );
        let fresh = identity.begin(IdentityChange::NewData(DataId(8))).expect("a new record");
        assert_eq!((fresh.promise, fresh.floor), (Epoch(2), Position::default()));
    }

    #[test]
    fn a_promise_is_valid_only_in_the_group_in_which_it_was_made() {
        let unknown = Identity::new(DataId(7), Epoch(40));
        let first = unknown.with(IdentityChange::Group(ClusterId(1)));
        assert_eq!(first.promise, Epoch(40), "a record of an older version has no group");
        let renewed = first
            .with(IdentityChange::NewData(DataId(8)))
            .with(IdentityChange::Group(ClusterId(1)));
        assert_eq!((renewed.group, renewed.promise), (ClusterId(1), Epoch(40)));
        assert_eq!(renewed.with(IdentityChange::Group(ClusterId(2))).promise, Epoch(0));
    }

    #[test]
    fn data_must_be_compared_again_in_another_group_and_after_a_loss_of_wal() {
        let (first, second) = (ClusterId(1), ClusterId(2));
        let found = Identity::new(DataId(7), Epoch(0)).with(IdentityChange::Group(first));
        assert!(!found.descends_from(first));
        let upgraded: Identity = serde_json::from_str(r#"{"promise":3}"#).unwrap();
        assert!(upgraded.with(IdentityChange::Group(first)).descends_from(first));
        for change in [IdentityChange::SameWal, IdentityChange::Primary] {
            let known = found.with(change).with(IdentityChange::Group(first));
            assert!(known.descends_from(first) && !known.descends_from(second), "{change:?}");
            assert!(!known.with(IdentityChange::Group(second)).descends_from(second), "{change:?}");
            assert!(
                !known.with(IdentityChange::LostWal(DataId(9))).descends_from(first),
                "{change:?}"
            );
            assert!(
                !known.with(IdentityChange::OtherData(DataId(9))).descends_from(first),
                "{change:?}"
            );
        }
    }

    #[test]
    fn wal_that_ends_before_the_floor_was_lost() {
        let identity = Identity { floor: at(2, 50), ..Identity::default() };
        for (end, lost) in [
            (at(2, 50), false),
            (at(2, 49), true),
            (at(1, 50), false),
            (at(1, 49), true),
            (at(3, 49), false),
        ] {
            assert_eq!(identity.has_lost_wal(end), lost, "{end}");
        }
    }
}
