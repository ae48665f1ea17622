//! The field `facts` of a member's status, which contains typed values as JSON.

use std::collections::BTreeMap;

use howdah_core::cluster::rules::peer::PeerFacts;
use howdah_core::member::view::WaitingCommits;
use howdah_core::status::{
    Authorities, BackupFacts, MemberFacts, MemberStatus, OpenOutage, Readiness, Reported,
};
use howdah_core::{Incarnation, Lsn, MemberName, Problem, Reason};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::status::Part;

#[derive(Serialize)]
struct Sent<'a> {
    #[serde(flatten)]
    facts: &'a MemberFacts,
    #[serde(flatten)]
    peer_facts: PeerFacts,
    reason: Option<&'a Reason>,
    problems: Vec<&'a Problem>,
    waiting_commits: Option<&'a WaitingCommits>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    slot_positions: &'a BTreeMap<String, Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<&'a BackupFacts>,
    receives: Option<BTreeMap<&'a MemberName, &'a Incarnation>>,
    readiness: Option<Readiness>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outage: Option<&'a OpenOutage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorities: Option<&'a Authorities>,
}

pub(super) fn encode(status: &MemberStatus, part: Part<'_>) -> Vec<u8> {
    let no_slots = BTreeMap::new();
    let facts = Sent {
        facts: &status.facts,
        peer_facts: status.peer_facts,
        reason: status.reason.known(),
        problems: status.problems.iter().filter_map(Reported::known).collect(),
        waiting_commits: status.waiting_commits.as_ref().and_then(|(why, _)| why.known()),
        slot_positions: if part.lacks_lists { &no_slots } else { &status.slot_positions },
        backups: status.backups.as_ref(),
        receives: status.receives.as_ref().map(|all| match part.receiver {
            Some(receiver) => all.get_key_value(receiver).into_iter().collect(),
            None => all.iter().collect(),
        }),
        readiness: status.readiness,
        outage: status.outage.as_ref(),
        authorities: status.authorities.as_ref(),
    };
    serde_json::to_vec(&facts).unwrap_or_default()
}

/// A newer version can send a value that this version cannot read. Only that fact then gets its default value.
#[derive(Default)]
pub(super) struct Received(Map<String, Value>);

impl Received {
    /// `None` if the sender's version is too old to send facts.
    pub fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok().map(Self)
    }

    /// The fact with this name.
    pub fn get<Fact: DeserializeOwned + Default>(&self, name: &str) -> Fact {
        self.0.get(name).and_then(|value| Fact::deserialize(value).ok()).unwrap_or_default()
    }

    /// The facts that are fields of the struct `Facts`.
    pub fn fields<Facts: DeserializeOwned + Default>(&self) -> Facts {
        Facts::deserialize(&self.0).unwrap_or_else(|_| {
            let is_readable = |fact: &(String, Value)| {
                Facts::deserialize(&Map::from_iter([fact.clone()])).is_ok()
            };
            let readable: Map<_, _> = self.0.clone().into_iter().filter(is_readable).collect();
            Facts::deserialize(&readable).unwrap_or_default()
        })
    }
}

/// `None` for `null`. If this version does not know the fact, the text contains only its name.
pub(super) fn decode<Fact: DeserializeOwned>(value: &Value) -> Option<Reported<Fact>> {
    let unknown = |_| {
        let name = value.as_str().or_else(|| value.as_object()?.keys().next().map(String::as_str));
        let name = name.unwrap_or("no name");
        Reported::Text(format!(
            "reported by a newer version of Howdah ({name}): run `howdah list` on that member"
        ))
    };
    (!value.is_null()).then(|| Fact::deserialize(value).map_or_else(unknown, Reported::Known))
}
