//! The part of a member's status that users read: what it is doing, its problems, and why commits
//! are waiting.
//!
//! Members exchange typed facts. The member that a user asks converts them to texts. A member of
//! version 0.1.0 sends and expects texts instead.

use std::collections::BTreeMap;

use howdah_core::problem::WaitingCommits;
use howdah_core::reason::Diagnostic;
use howdah_core::view::Job;
use howdah_core::{Lsn, Problem, Reason};
use howdah_rpc::peer::Status;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::backups::BackupFacts;

#[derive(Serialize)]
pub struct StatusFacts {
    pub reason: Reason,
    pub problems: Vec<Problem>,
    pub waiting_commits: Option<WaitingCommits>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logical_slots: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slot_positions: BTreeMap<String, Lsn>,
    /// The version of the cluster-wide settings that is in force.
    pub settings_version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupFacts>,
}

impl StatusFacts {
    /// The contents of `Status.facts`.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The facts as they arrive. Each one is decoded separately, because a newer version can send facts
/// that this version does not know.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReceivedFacts {
    reason: Value,
    problems: Vec<Value>,
    waiting_commits: Value,
    logical_slots: Vec<String>,
    slot_positions: BTreeMap<String, Lsn>,
    settings_version: u64,
    backups: Value,
}

fn received(status: &Status) -> ReceivedFacts {
    serde_json::from_slice(&status.facts).unwrap_or_default()
}

/// What a status says, as texts for users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusTexts {
    pub reason: String,
    pub problems: Vec<String>,
    pub waiting_commits: Option<String>,
}

impl StatusTexts {
    pub fn of(status: &Status) -> Self {
        let Ok(facts) = serde_json::from_slice::<ReceivedFacts>(&status.facts) else {
            let waits = Some(status.writes_wait.clone());
            return Self {
                reason: status.reason.clone(),
                problems: status.troubles.clone(),
                waiting_commits: waits.filter(|text| !text.is_empty()),
            };
        };
        Self {
            reason: text::<Reason>(&facts.reason).unwrap_or_default(),
            problems: facts.problems.iter().filter_map(text::<Problem>).collect(),
            waiting_commits: text::<WaitingCommits>(&facts.waiting_commits),
        }
    }

    /// Adds the texts for members of version 0.1.0.
    pub fn write_to(self, status: &mut Status) {
        status.reason = self.reason;
        status.troubles = self.problems;
        status.writes_wait = self.waiting_commits.unwrap_or_default();
    }
}

/// What a member is doing; `None` if it has another version, which reports this in another form.
pub fn reason_of(status: &Status) -> Option<Reason> {
    Reason::deserialize(received(status).reason).ok()
}

/// The first logical slots of a member.
pub fn logical_slots(status: &Status) -> Vec<String> {
    received(status).logical_slots
}

pub fn slot_positions(status: &Status) -> BTreeMap<String, Lsn> {
    received(status).slot_positions
}

pub fn settings_version(status: &Status) -> u64 {
    received(status).settings_version
}

/// `None` if the member has no section `backup`.
pub fn backup_facts(status: &Status) -> Option<BackupFacts> {
    BackupFacts::deserialize(received(status).backups).ok()
}

/// The job of a member that has failed at least twice, how often, and the cause.
pub fn failing_job(status: &Status) -> Option<(Job, u32, Diagnostic)> {
    received(status).problems.iter().find_map(|problem| match Problem::deserialize(problem) {
        Ok(Problem::JobFails { job, count, cause }) => Some((job, count, cause)),
        _ => None,
    })
}

/// The text of a fact; `None` for `null`. If this version does not know the fact, the text contains
/// only its name.
fn text<Fact: DeserializeOwned + ToString>(value: &Value) -> Option<String> {
    if value.is_null() {
        return None;
    }
    Some(Fact::deserialize(value).map_or_else(|_| unknown(value), |fact| fact.to_string()))
}

fn unknown(value: &Value) -> String {
    let name = value.as_str().or_else(|| value.as_object()?.keys().next().map(String::as_str));
    let name = name.unwrap_or("no name");
    format!("reported by a newer version of Howdah ({name}): run `howdah list` on that member")
}

#[cfg(test)]
mod tests {
    use howdah_core::{Epoch, MemberName};

    use super::*;

    #[test]
    fn facts_become_texts_where_they_are_shown() {
        let facts = StatusFacts {
            reason: Reason::Leads(Epoch(7)),
            problems: vec![Problem::NoSynchronousStandby],
            waiting_commits: Some(WaitingCommits { missing: vec![MemberName::from("n2")] }),
            logical_slots: Vec::new(),
            slot_positions: BTreeMap::new(),
            settings_version: 1,
            backups: None,
        };
        let texts = StatusTexts::of(&Status { facts: facts.to_json(), ..Status::default() });
        assert_eq!(texts.reason, "leading in epoch 7");
        assert!(texts.problems[0].contains("start the standbys"), "{texts:?}");
        assert!(texts.waiting_commits.is_some_and(|text| text.ends_with("(n2)")));
    }

    #[test]
    fn texts_of_version_0_1_0_are_shown_unchanged() {
        let texts = StatusTexts {
            reason: "leads".into(),
            problems: vec!["the volume is full".into()],
            waiting_commits: None,
        };
        let mut status = Status::default();
        texts.clone().write_to(&mut status);
        assert_eq!(StatusTexts::of(&status), texts);
    }

    #[test]
    fn unknown_fact_of_a_newer_version_hides_no_other_fact() {
        let facts =
            br#"{"reason": "Leads2", "problems": [{"New": 1}, "NoSynchronousStandby"], "x": 1}"#;
        let texts = StatusTexts::of(&Status { facts: facts.to_vec(), ..Status::default() });
        assert!(texts.reason.contains("Leads2"), "{texts:?}");
        assert!(texts.problems[0].contains("New"), "{texts:?}");
        assert_eq!(texts.problems[1], Problem::NoSynchronousStandby.to_string());
    }
}
