//! Whether a member could do the leader's job (docs/fitness.md).
//!
//! Each member records the results of its checks as tags. They are thus in the replicated state, and outlast a restart of its
//! agent. All that chooses a member asks [`ClusterState::unfitness`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterState, Tags};
use crate::ids::MemberName;

/// The most names in one tag. All tags of a member must fit into one command of the log.
pub const MAX_NAMES: usize = 20;
/// The value of a tag that names nothing.
const YES: &str = "true";

/// Why a member is not fit to lead. The least serious reason is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Unfit {
    /// Its PostgreSQL runs without a configured parameter or access rule.
    RefusedSetting,
    DamagedPages,
    MissingExtension,
    /// A database cannot be opened or queried.
    BrokenDatabase,
    /// Another member cannot connect to its PostgreSQL.
    ClosedPort,
    /// This is the worst, because indexes would give wrong answers without an error.
    OtherCollation,
}

impl Unfit {
    pub const ALL: [Self; 6] = [
        Self::RefusedSetting,
        Self::DamagedPages,
        Self::MissingExtension,
        Self::BrokenDatabase,
        Self::ClosedPort,
        Self::OtherCollation,
    ];

    /// The tag that records it.
    pub const fn tag(self) -> &'static str {
        match self {
            Self::RefusedSetting => "refused_settings",
            Self::DamagedPages => "damaged_pages",
            Self::MissingExtension => "missing_extensions",
            Self::BrokenDatabase => "broken_databases",
            Self::ClosedPort => "closed_port",
            Self::OtherCollation => "other_collation",
        }
    }

    /// Whether a switchover to such a member is refused. Otherwise, it is only the last choice.
    pub fn prevents_switchover(self) -> bool {
        self >= Self::MissingExtension
    }

    /// Whether the application would notice no difference if the leader has the same fault.
    fn can_be_shared(self) -> bool {
        !matches!(self, Self::DamagedPages | Self::ClosedPort)
    }

    fn has_names(self) -> bool {
        matches!(self, Self::RefusedSetting | Self::MissingExtension | Self::BrokenDatabase)
    }
}

/// The results of a member's checks. A kind without an entry is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings(BTreeMap<Unfit, Option<String>>);

impl Findings {
    pub fn set(&mut self, kind: Unfit, is_found: bool) {
        self.0.insert(kind, is_found.then(|| YES.to_owned()));
    }

    /// `names` are the extensions, databases or settings that have the fault.
    pub fn set_names<'a>(&mut self, kind: Unfit, names: impl IntoIterator<Item = &'a String>) {
        let names = names.into_iter().take(MAX_NAMES).map(|name| name.replace(',', " "));
        let list = names.collect::<Vec<_>>().join(",");
        self.0.insert(kind, (!list.is_empty()).then_some(list));
    }

    pub fn is_known(&self, kind: Unfit) -> bool {
        self.0.contains_key(&kind)
    }
}

impl Tags {
    /// Whether the member has this fault, whatever the leader has.
    pub fn has_fault(&self, kind: Unfit) -> bool {
        self.fault_names(kind).next().is_some()
    }

    /// The names in the tag of this kind. For a kind without names, the result is the single value `true` if the member has
    /// the fault.
    fn fault_names(&self, kind: Unfit) -> impl Iterator<Item = &str> {
        let value = self.other.get(kind.tag()).filter(|value| kind.has_names() || *value == YES);
        value.into_iter().flat_map(|names| names.split(','))
    }

    /// The names of the faults of this kind that the leader does not share.
    fn beyond<'a>(&'a self, kind: Unfit, leader: Option<&'a Self>) -> Vec<&'a str> {
        let mut names: Vec<&str> = self.fault_names(kind).collect();
        if kind.can_be_shared()
            && let Some(leader) = leader
        {
            names.retain(|name| !leader.fault_names(kind).any(|shared| shared == *name));
        }
        names
    }

    fn unfitness(&self, leader: Option<&Self>) -> Option<Unfit> {
        Unfit::ALL.into_iter().rev().find(|kind| !self.beyond(*kind, leader).is_empty())
    }
}

impl ClusterState {
    /// The most serious reason why this member is not fit to lead; `None` if it is fit.
    pub fn unfitness(&self, member: &MemberName) -> Option<Unfit> {
        self.members.get(member)?.tags.unfitness(self.upstream_tags())
    }

    pub fn is_fit(&self, member: &MemberName) -> bool {
        self.unfitness(member).is_none()
    }

    /// Whether this is one of the reasons why the member is not fit.
    pub fn is_unfit_for(&self, member: &MemberName, kind: Unfit) -> bool {
        let tags = self.members.get(member).map(|record| &record.tags);
        tags.is_some_and(|tags| !tags.beyond(kind, self.upstream_tags()).is_empty())
    }

    /// The extensions, databases or settings that make the member unfit for this reason.
    pub fn unfit_names(&self, member: &MemberName, kind: Unfit) -> Vec<&str> {
        match self.members.get(member) {
            Some(record) if kind.has_names() => record.tags.beyond(kind, self.upstream_tags()),
            _ => Vec::new(),
        }
    }

    /// Whether a member's collations are not those with which the indexes were built.
    pub fn collations_differ(&self) -> bool {
        self.members.values().any(|member| member.tags.has_fault(Unfit::OtherCollation))
    }

    /// Whether the last leader has this fault.
    pub fn leader_has(&self, kind: Unfit) -> bool {
        self.upstream_tags().is_some_and(|tags| tags.has_fault(kind))
    }

    /// The extensions, databases or settings with this fault on the last leader.
    pub fn leader_fault_names(&self, kind: Unfit) -> Vec<&str> {
        self.upstream_tags().into_iter().flat_map(|tags| tags.fault_names(kind)).collect()
    }

    /// Adds the findings to the `configured` tags of a member. What is unknown stays as it is recorded. A standby that is not
    /// fit serves no readers.
    pub fn tags_with(&self, member: &MemberName, configured: Tags, findings: &Findings) -> Tags {
        let mut tags = configured;
        let recorded = self.members.get(member);
        for kind in Unfit::ALL {
            // A check that has a result decides whether the tag is set. Without a result, the recorded tag is kept.
            let known = findings.0.get(&kind).cloned();
            let value = known.unwrap_or_else(|| recorded?.tags.other.get(kind.tag()).cloned());
            tags.other.extend(value.map(|value| (kind.tag().to_owned(), value)));
        }
        let leads = self.last_upstream() == Some(member);
        tags.noloadbalance |= !leads && tags.unfitness(self.upstream_tags()).is_some();
        tags
    }

    /// Whether the member's record has each fault that it has found.
    pub fn has_recorded(&self, member: &MemberName, findings: &Findings) -> bool {
        let Some(record) = self.members.get(member) else { return false };
        self.tags_with(member, record.tags.clone(), findings) == record.tags
    }

    /// The last leader, or the standby leader of a standby cluster.
    fn last_upstream(&self) -> Option<&MemberName> {
        self.standby_leader().or(self.leader.as_ref().map(|record| &record.holder))
    }

    fn upstream_tags(&self) -> Option<&Tags> {
        Some(&self.members.get(self.last_upstream()?)?.tags)
    }
}

impl crate::cluster::Ballot {
    /// States why the member is not fit. The two oldest reasons have fields of their own.
    pub fn state_fitness(&mut self, state: &ClusterState, member: &MemberName) {
        self.other_collation = state.is_unfit_for(member, Unfit::OtherCollation);
        self.lacks_extension = state.is_unfit_for(member, Unfit::MissingExtension);
        let has_field =
            |kind: &Unfit| matches!(kind, Unfit::OtherCollation | Unfit::MissingExtension);
        let mut others = Unfit::ALL.into_iter().rev().filter(|kind| !has_field(kind));
        self.unfit = others.find(|kind| state.is_unfit_for(member, *kind));
    }

    /// The most serious reason that the ballot states.
    pub fn unfitness(&self) -> Option<Unfit> {
        let extension = self.lacks_extension.then_some(Unfit::MissingExtension);
        self.unfit.max(extension).max(self.other_collation.then_some(Unfit::OtherCollation))
    }
}
