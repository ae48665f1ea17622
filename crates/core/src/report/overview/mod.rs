//! What the web page and `howdah top` show. All texts are final, so that both only arrange them.
//!
//! It is sent as JSON to programs of other versions, so each field has a default.

mod clients;
mod entries;
mod writer;

pub use entries::headline;
use serde::{Deserialize, Serialize};

use super::{Level, Situation, Summary};
use crate::ids::{Epoch, WallTime};
use crate::status::{ClientHistory, Load};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    pub scope: String,
    /// The member whose point of view this is.
    pub seen_from: String,
    pub now: WallTime,
    /// Such as `timeline 7`.
    pub facts: Vec<String>,
    pub summary: Summary,
    pub members: Vec<MemberRow>,
    pub clients: ClientsPart,
    /// The terms of the last days, oldest first.
    pub terms: Vec<TermSpan>,
    /// The outages during these terms.
    pub outages: Vec<OutageSpan>,
    pub leadership: Option<Leadership>,
    /// Backups and drills.
    pub safeguards: Vec<Fact>,
    /// Newest first.
    pub entries: Vec<OverviewEntry>,
    pub paused: bool,
    pub has_backups: bool,
    /// The name of the user who has asked for it; empty if the API requires no credentials.
    pub user: String,
    /// That user has the role operator.
    pub may_operate: bool,
}

impl Overview {
    /// Without a majority, the only action that works is the restart of a single member.
    pub fn accepts_commands(&self) -> bool {
        self.summary.state != Situation::NoMajority.name()
    }

    /// Whether a leader is there to hand over.
    pub fn has_leader(&self) -> bool {
        self.accepts_commands() && self.members.iter().any(|member| member.leads)
    }
}

/// The clients of the primary, and the lag of the standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientsPart {
    pub figures: Vec<ClientFigure>,
    pub blockers: Vec<BlockerRow>,
}

impl ClientsPart {
    pub fn add_history(&mut self, history: &ClientHistory) {
        for (figure, series) in self.figures.iter_mut().zip(history.series()) {
            figure.history = series;
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientFigure {
    pub name: String,
    /// `None` if it is unknown.
    pub value: Option<u64>,
    pub detail: String,
    pub level: Level,
    /// The last hour, oldest first.
    pub history: Vec<Option<u32>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockerRow {
    pub pid: i32,
    /// With `pid`, it identifies the transaction.
    pub began: WallTime,
    pub session: String,
    /// Such as `is idle in a transaction that began 3 min ago`.
    pub state: String,
    /// Such as `3 sessions have been waiting 41 s`.
    pub waiting: String,
    pub waiters: Vec<String>,
    pub can_be_canceled: bool,
    pub can_be_ended: bool,
    /// Its last statement. It is set only for operators.
    pub query: String,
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
    pub is_unreachable: bool,
    /// A switchover to it would be refused, because of its state or its tags.
    pub cannot_lead: bool,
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
pub struct OverviewEntry {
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

/// An action of the web page, before it is carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proposal {
    pub title: String,
    pub effect: String,
    /// A consequence that the operator may not expect; usually empty.
    pub warning: String,
    /// The last statement of the session that the action concerns.
    pub query: String,
    pub command: String,
    /// Whether it is met, the precondition, and what was found.
    pub checks: Vec<(bool, String, String)>,
}
