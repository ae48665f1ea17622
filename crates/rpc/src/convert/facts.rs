//! The field `facts` of a member's status, which contains typed values as JSON.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::report::problem::WaitingCommits;
use howdah_core::report::{
    AgentFacts, Authorities, BackupFacts, Load, MemberStatus, OpenOutage, Readiness, Reported,
    UnloggedTables,
};
use howdah_core::view::Restart;
use howdah_core::{Epoch, Incarnation, Lsn, MemberName, Problem, Reason};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::status::Part;

#[derive(Serialize)]
struct Sent<'a> {
    reason: Option<&'a Reason>,
    problems: Vec<&'a Problem>,
    waiting_commits: Option<&'a WaitingCommits>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    logical_slots: &'a [String],
    copied_slots: Option<&'a BTreeSet<String>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lacks_slot: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_commit: Option<howdah_core::WallTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unlogged: Option<&'a UnloggedTables>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    slot_positions: &'a BTreeMap<String, Lsn>,
    settings_version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<&'a BackupFacts>,
    receives: Option<BTreeMap<&'a MemberName, &'a Incarnation>>,
    readiness: Option<Readiness>,
    uses_member_certificate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    inspected_in: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    candidacy: Option<Epoch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restart: Option<Restart>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<&'a AgentFacts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outage: Option<&'a OpenOutage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorities: Option<&'a Authorities>,
    load: Load,
}

pub(super) fn encode(status: &MemberStatus, part: Part<'_>) -> Vec<u8> {
    let no_slots = BTreeMap::new();
    let facts = Sent {
        reason: status.reason.known(),
        problems: status.problems.iter().filter_map(Reported::known).collect(),
        waiting_commits: status.waiting_commits.as_ref().and_then(|(why, _)| why.known()),
        logical_slots: &status.logical_slots,
        copied_slots: status.copied_slots.as_ref(),
        lacks_slot: status.lacks_slot,
        last_commit: status.last_commit,
        unlogged: status.unlogged.as_ref(),
        slot_positions: if part.lacks_lists { &no_slots } else { &status.slot_positions },
        settings_version: status.settings_version,
        backups: status.backups.as_ref(),
        receives: status.receives.as_ref().map(|all| match part.receiver {
            Some(receiver) => all.get_key_value(receiver).into_iter().collect(),
            None => all.iter().collect(),
        }),
        readiness: status.readiness,
        uses_member_certificate: status.uses_member_certificate,
        inspected_in: status.inspected_in,
        candidacy: status.candidacy,
        restart: status.restart,
        agent: status.agent.as_ref(),
        outage: status.outage.as_ref(),
        authorities: status.authorities.as_ref(),
        load: status.load,
    };
    serde_json::to_vec(&facts).unwrap_or_default()
}

/// Each fact is decoded separately, because a newer version can send facts that this version does not know.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Received {
    pub reason: Value,
    pub problems: Vec<Value>,
    pub waiting_commits: Value,
    pub logical_slots: Vec<String>,
    pub copied_slots: Option<BTreeSet<String>>,
    pub lacks_slot: bool,
    pub last_commit: Option<howdah_core::WallTime>,
    pub unlogged: Option<UnloggedTables>,
    pub slot_positions: BTreeMap<String, Lsn>,
    pub settings_version: u64,
    pub backups: Value,
    pub receives: Option<BTreeMap<MemberName, Incarnation>>,
    pub readiness: Value,
    pub uses_member_certificate: bool,
    pub inspected_in: Option<u64>,
    pub candidacy: Option<Epoch>,
    pub restart: Option<Restart>,
    pub agent: Option<AgentFacts>,
    pub outage: Value,
    pub authorities: Option<Authorities>,
    pub load: Load,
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
