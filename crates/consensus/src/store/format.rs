//! The stored form of votes, log entries and snapshot metadata.
//!
//! These types are defined here, so that the store does not depend on the version of openraft. They are encoded by
//! position (postcard): a field may not be added, removed or moved. A changed type needs a new record version
//! (`checksum`) or file format (`hwm`, `snapshot`). Commands are stored as JSON.

use std::collections::{BTreeMap, BTreeSet};

use openraft::vote::leader_id_adv::LeaderId;
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Serialize};

use crate::types::{Entry, LogId, Logged, Peer, SnapshotMeta, StoredMembership, Vote};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogIdForm {
    term: u64,
    node_id: u64,
    index: u64,
}

impl From<LogId> for LogIdForm {
    fn from(id: LogId) -> Self {
        let LeaderId { term, node_id } = id.leader_id;
        Self { term, node_id, index: id.index }
    }
}

impl From<LogIdForm> for LogId {
    fn from(LogIdForm { term, node_id, index }: LogIdForm) -> Self {
        Self { leader_id: LeaderId { term, node_id }, index }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteForm {
    term: u64,
    node_id: u64,
    committed: bool,
}

impl From<Vote> for VoteForm {
    fn from(vote: Vote) -> Self {
        let LeaderId { term, node_id } = vote.leader_id;
        Self { term, node_id, committed: vote.committed }
    }
}

impl From<VoteForm> for Vote {
    fn from(VoteForm { term, node_id, committed }: VoteForm) -> Self {
        Self { leader_id: LeaderId { term, node_id }, committed }
    }
}

/// For `#[serde(with)]` on optional fields.
pub mod optional_log_id {
    use super::{Deserialize, LogId, LogIdForm, Serialize};

    pub fn serialize<S: serde::Serializer>(
        id: &Option<LogId>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        id.map(LogIdForm::from).serialize(serializer)
    }

    pub fn deserialize<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<LogId>, D::Error> {
        Ok(Option::<LogIdForm>::deserialize(deserializer)?.map(Into::into))
    }
}

/// For `#[serde(with)]` on optional fields.
pub mod optional_vote {
    use super::{Deserialize, Serialize, Vote, VoteForm};

    pub fn serialize<S: serde::Serializer>(
        vote: &Option<Vote>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        vote.map(VoteForm::from).serialize(serializer)
    }

    pub fn deserialize<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Vote>, D::Error> {
        Ok(Option::<VoteForm>::deserialize(deserializer)?.map(Into::into))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipForm {
    /// Voters; two sets during a change.
    configs: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    nodes: BTreeMap<u64, Peer>,
}

impl From<&Membership<u64, Peer>> for MembershipForm {
    fn from(membership: &Membership<u64, Peer>) -> Self {
        let nodes = membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        Self { configs: membership.get_joint_config().clone(), nodes }
    }
}

/// The record is intact, but contains a membership that cannot exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it contains an invalid membership")]
pub struct InvalidMembership;

impl TryFrom<MembershipForm> for Membership<u64, Peer> {
    type Error = InvalidMembership;

    fn try_from(form: MembershipForm) -> Result<Self, InvalidMembership> {
        if form.configs.is_empty() && form.nodes.is_empty() {
            return Ok(Self::default());
        }
        Self::new(form.configs, form.nodes).map_err(|_| InvalidMembership)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PayloadForm {
    Blank,
    Command(Logged),
    Membership(MembershipForm),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryForm {
    id: LogIdForm,
    payload: PayloadForm,
}

impl From<&Entry> for EntryForm {
    fn from(entry: &Entry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => PayloadForm::Blank,
            EntryPayload::Normal(command) => PayloadForm::Command(command.clone()),
            EntryPayload::Membership(membership) => PayloadForm::Membership(membership.into()),
        };
        Self { id: entry.log_id.into(), payload }
    }
}

impl EntryForm {
    pub fn into_entry(self) -> Result<Entry, InvalidMembership> {
        let payload = match self.payload {
            PayloadForm::Blank => EntryPayload::Blank,
            PayloadForm::Command(command) => EntryPayload::Normal(command),
            PayloadForm::Membership(form) => EntryPayload::Membership(form.try_into()?),
        };
        Ok(Entry { log_id: self.id.into(), payload })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMetaForm {
    last: Option<LogIdForm>,
    membership_set_by: Option<LogIdForm>,
    membership: MembershipForm,
    /// Always empty.
    reserved: String,
}

impl From<&SnapshotMeta> for SnapshotMetaForm {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id.map(Into::into),
            membership_set_by: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
            reserved: String::new(),
        }
    }
}

impl TryFrom<SnapshotMetaForm> for SnapshotMeta {
    type Error = InvalidMembership;

    fn try_from(form: SnapshotMetaForm) -> Result<Self, InvalidMembership> {
        let set_by = form.membership_set_by.map(Into::into);
        Ok(Self {
            last_log_id: form.last.map(Into::into),
            last_membership: StoredMembership::new(set_by, form.membership.try_into()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 300, node_id: u64::MAX }, index }
    }

    fn membership() -> Membership<u64, Peer> {
        let peer = |name: &str| Peer { member: name.into(), address: "10.0.0.1:7432".into() };
        let nodes = BTreeMap::from([(7, peer("n1")), (u64::MAX, peer("n2"))]);
        Membership::new(vec![[7].into(), [7, u64::MAX].into()], nodes).unwrap()
    }

    /// Version 0.1.0 stored openraft's own types, so the forms must have the same bytes as these.
    #[test]
    fn the_forms_have_the_bytes_that_version_0_1_0_wrote() {
        let command = Logged::from_json(br#"{"Renew":{}}"#.to_vec());
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(command),
            EntryPayload::Membership(membership()),
        ];
        for payload in payloads {
            let entry = Entry { log_id: id(70_000), payload };
            let bytes = postcard::to_vec(&entry).unwrap();
            let form: EntryForm = postcard::from_bytes(&bytes).unwrap();
            assert_eq!(form, EntryForm::from(&entry));
            assert_eq!(postcard::to_vec(&form).unwrap(), bytes);
            assert_eq!(form.into_entry().unwrap(), entry);
        }
        let vote = Vote { leader_id: id(0).leader_id, committed: true };
        let bytes = postcard::to_vec(&vote).unwrap();
        assert_eq!(postcard::to_vec(&VoteForm::from(vote)).unwrap(), bytes);
        let last_membership = StoredMembership::new(Some(id(3)), membership());
        for meta in
            [SnapshotMeta { last_log_id: Some(id(9)), last_membership }, SnapshotMeta::default()]
        {
            let bytes = postcard::to_vec(&meta).unwrap();
            let form = SnapshotMetaForm::from(&meta);
            assert_eq!(postcard::to_vec(&form).unwrap(), bytes);
            assert_eq!(SnapshotMeta::try_from(form).unwrap(), meta);
        }
    }
}
