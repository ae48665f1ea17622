//! What the web page and `howdah top` show. All texts are final, so that both only arrange them.
//!
//! It is sent as JSON to programs of other versions, so each field has a default.

use serde::{Deserialize, Serialize};

use super::{Level, Load, Summary};
use crate::{Epoch, WallTime};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    pub scope: String,
    /// The member whose point of view this is.
    pub seen_from: String,
    pub now: WallTime,
    /// Such as `epoch 7`.
    pub facts: Vec<String>,
    pub summary: Summary,
    pub members: Vec<MemberRow>,
    /// The terms of the last days, oldest first.
    pub terms: Vec<TermSpan>,
    /// The outages during these terms.
    pub outages: Vec<OutageSpan>,
    pub leadership: Option<Leadership>,
    /// Backups and drills.
    pub safeguards: Vec<Fact>,
    /// Newest first.
    pub entries: Vec<Entry>,
    pub paused: bool,
    pub has_backups: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRow {
    pub name: String,
    pub host: String,
    /// The address of its web page.
    pub page: String,
    pub role: String,
    pub leads: bool,
    pub is_witness: bool,
    pub fenced: bool,
    pub level: Level,
    pub state: String,
    /// What it is doing.
    pub activity: String,
    /// Empty for the leader and for a witness.
    pub lag: String,
    pub load: Load,
    /// As `NAME=VALUE`.
    pub tags: Vec<String>,
    pub problems: Vec<Advice>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Advice {
    pub level: Level,
    pub what: String,
    pub remedy: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TermSpan {
    pub leader: String,
    pub epoch: Epoch,
    pub from: WallTime,
    pub to: WallTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutageSpan {
    pub began: WallTime,
    pub duration_ms: u64,
}

/// How a member became the leader of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leadership {
    pub title: String,
    pub epoch: Epoch,
    pub at: WallTime,
    pub reason: String,
    /// The member, the end of its WAL, and the result.
    pub ballots: Vec<[String; 3]>,
    pub facts: Vec<Fact>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fact {
    pub name: String,
    pub value: String,
    pub level: Level,
}

/// An event, or a change of leader or an outage with its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// It stays the same while the entry is shown.
    pub id: String,
    pub at: WallTime,
    pub text: String,
    /// The user who has requested it; empty if none has.
    pub by: String,
    /// The duration of its outage; empty if it had none.
    pub outage: String,
    pub steps: Vec<(WallTime, String)>,
}
