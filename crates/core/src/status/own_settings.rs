//! The settings that a server has in force apart from the cluster-wide ones, and how they differ between two members.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ClusterView, Problem};
use crate::cluster::Unfit;
use crate::cluster::history::journal::WriteRefusal;
use crate::cluster::settings::STANDBY_LIMITS;
use crate::ids::MemberName;

/// The most differences that one problem lists.
const MAX_LISTED: usize = 10;
/// With another value of one of these, the application's statements fail, or have other results.
const DECIDE_RESULTS: [&str; 7] = [
    "datestyle",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "intervalstyle",
    "search_path",
    "standard_conforming_strings",
    "timezone",
];

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingSource {
    /// The member's configuration of Howdah.
    MemberFile,
    AlterSystem,
    /// `postgresql.conf`, a file that it includes, or the `pg_hba.conf` and `pg_ident.conf` of adopted data.
    ServerFile,
    /// A variable such as `PGTZ`.
    Environment,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnValue {
    pub source: SettingSource,
    /// `None` if it is secret or long.
    pub shown: Option<String>,
    /// The same for all spellings of the value. It is short, so that it does not help to guess a secret.
    pub checksum: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnSettings {
    /// A checksum of all names and values.
    pub digest: u32,
    /// The server archives its WAL.
    pub archives: bool,
    /// No line of `pg_hba` admits an application on another machine.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rejects_other_machines: bool,
    /// To keep the status small, a member sends these only while another one has a different digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<BTreeMap<String, OwnValue>>,
}

/// `None` stands for the cluster-wide value, or else the default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingDifference {
    pub name: String,
    pub of_leader: Option<OwnValue>,
    pub of_standby: Option<OwnValue>,
}

impl SettingDifference {
    fn values(&self) -> impl Iterator<Item = &OwnValue> {
        self.of_leader.iter().chain(&self.of_standby)
    }

    /// The value that a remedy makes common. A standby's limit can be that of the time when it led, which the present leader has taken over.
    pub fn wanted(&self) -> Option<&OwnValue> {
        let is_limit = STANDBY_LIMITS.contains(&self.name.as_str());
        let of_standby = self
            .of_standby
            .as_ref()
            .filter(|value| is_limit && value.source != SettingSource::MemberFile);
        self.of_leader.as_ref().or(of_standby)
    }

    /// A value in Howdah's configuration of one member was chosen for that member.
    fn changes_results(&self) -> bool {
        DECIDE_RESULTS.contains(&self.name.as_str())
            && self.values().all(|value| value.source != SettingSource::MemberFile)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingDifferences {
    pub leader: MemberName,
    pub standby: MemberName,
    pub first: Vec<SettingDifference>,
    /// The number of those that are not listed.
    pub others: usize,
    /// A change of leader would end the archiving, or change the results of statements.
    pub is_harmful: bool,
}

impl ClusterView<'_> {
    /// Whether another member needs the values of a server with this digest for a comparison.
    pub fn has_other_digest(&self, digest: u32) -> bool {
        let others = self.state.members.keys().filter(|name| *name != self.me);
        let mut all = others.filter_map(|name| self.recent_status(name)?.facts.settings.as_ref());
        all.any(|settings| settings.digest != digest)
    }

    /// Whether this member has taken over a limit that only the files of the leader, or of an earlier leader, raise. A restart would not
    /// change it, or would lose a value that is wanted.
    pub fn is_limit_of_other_member(&self, name: &str) -> bool {
        let is_common = self.state.settings.parameters.contains_key(name);
        let sets_it = |member: &MemberName| {
            let status = self
                .recent_status(member)
                .filter(|status| !status.pending_restart.contains_key(name))?;
            let source = status.facts.settings.as_ref()?.values.as_ref()?.get(name)?.source;
            Some(
                self.state.first_upstream() == Some(member)
                    || !is_common && source != SettingSource::MemberFile,
            )
        };
        let mut others = self.state.members.keys().filter(|member| *member != self.me);
        STANDBY_LIMITS.contains(&name) && others.any(|member| sets_it(member) == Some(true))
    }

    /// `None` if the standby has the leader's values, or if those of either are unknown.
    pub fn setting_differences(&self, standby: &MemberName) -> Option<SettingDifferences> {
        let leader = self.state.first_upstream()?;
        let old = self.recent_status(leader)?;
        let new = self.recent_status(standby)?;
        let before = old.facts.settings.as_ref()?;
        let after = new.facts.settings.as_ref()?;
        let of_leader = before.values.as_ref()?;
        let of_standby = after.values.as_ref()?;
        // A parameter that waits for a restart, or that a server refuses, is a problem of its own.
        let mut refused = self.state.leader_fault_names(Unfit::RefusedSetting);
        refused.extend(self.state.unfit_names(standby, Unfit::RefusedSetting));
        if self.write_refusal() == Some(WriteRefusal::ReadOnlyDefault) {
            refused.push("default_transaction_read_only");
        }
        let is_pending = |name: &str| {
            let mut pending = old.pending_restart.keys().chain(new.pending_restart.keys());
            pending.any(|other| other.eq_ignore_ascii_case(name))
        };
        let difference = |name: &String| {
            let of_leader = of_leader.get(name);
            let of_standby = of_standby.get(name);
            let differs = of_leader.map(|own| own.checksum) != of_standby.map(|own| own.checksum);
            (differs && !is_pending(name) && !refused.contains(&name.as_str())).then(|| {
                SettingDifference {
                    name: name.clone(),
                    of_leader: of_leader.cloned(),
                    of_standby: of_standby.cloned(),
                }
            })
        };
        let names: BTreeSet<&String> = of_leader.keys().chain(of_standby.keys()).collect();
        let mut first: Vec<SettingDifference> = names.into_iter().filter_map(difference).collect();
        let ends_archive = before.archives && !after.archives;
        let harms = |difference: &SettingDifference| {
            difference.changes_results() || ends_archive && difference.name.starts_with("archive_")
        };
        first.sort_by_key(|difference| !harms(difference));
        let is_harmful = harms(first.first()?);
        let others = first.len().saturating_sub(MAX_LISTED);
        first.truncate(MAX_LISTED);
        let leader = leader.clone();
        let standby = standby.clone();
        Some(SettingDifferences { leader, standby, first, others, is_harmful })
    }

    /// The problem of this member if it may become the leader, but has other values.
    pub fn settings_problem(&self) -> Option<Problem> {
        let may_lead = !self.state.restrictions(self.me).has_nofailover;
        let mut differences = self.setting_differences(self.me).filter(|_| may_lead)?;
        // `howdah doctor` compares the members' files itself, and reports if ALTER SYSTEM overrides a cluster-wide value.
        let is_reported = |difference: &SettingDifference| {
            let is_common = self.state.settings.parameters.contains_key(&difference.name);
            difference.values().all(|value| match value.source {
                SettingSource::MemberFile => true,
                SettingSource::AlterSystem => is_common,
                SettingSource::ServerFile | SettingSource::Environment => false,
            })
        };
        if !differences.is_harmful {
            differences.first.retain(|difference| !is_reported(difference));
        }
        (!differences.first.is_empty()).then_some(Problem::SettingsDiffer(differences))
    }
}
