//! What a dry run says about a candidate that would serve the application worse than the leader, or differently.

use super::preconditions::{check, not_ready};
use super::{Check, CheckDetail, Precondition};
use crate::cluster::{Ineligible, Unfit};
use crate::ids::MemberName;
use crate::status::ClusterView;

impl ClusterView<'_> {
    /// Says why the member is not fit to lead, without refusing anything.
    pub(super) fn fitness(&self, member: &MemberName) -> Option<Check> {
        Some(self.unfit_for(member, self.state.unfitness(member)?))
    }

    /// Extensions and collations have checks of their own, and an operator can accept another collation.
    pub(super) fn fitness_for_switchover(&self, candidate: &MemberName) -> Option<Check> {
        let has_own_check =
            |kind: &Unfit| matches!(kind, Unfit::MissingExtension | Unfit::OtherCollation);
        let mut kinds = Unfit::ALL.into_iter().rev().filter(|kind| !has_own_check(kind));
        let reason = kinds.find(|kind| self.state.is_unfit_for(candidate, *kind))?;
        let unmet =
            reason.prevents_switchover().then(|| not_ready(candidate, Ineligible::Unfit(reason)));
        Some(Check { unmet, ..self.unfit_for(candidate, reason) })
    }

    fn unfit_for(&self, member: &MemberName, reason: Unfit) -> Check {
        let names = self.state.unfit_names(member, reason).into_iter().map(str::to_owned).collect();
        check(
            Precondition::Fitness,
            CheckDetail::Unfit { member: member.clone(), reason, names },
            None,
        )
    }

    pub(super) fn other_settings(&self, candidate: &MemberName) -> Option<Check> {
        let found = CheckDetail::OtherSettings(self.setting_differences(candidate)?);
        Some(check(Precondition::SameSettings, found, None))
    }

    /// Tells the operator that a switchover to this candidate will be undone.
    pub(super) fn failback_check(&self, candidate: &MemberName) -> Option<Check> {
        let state = self.state;
        if state.settings.failback_after.is_off() {
            return None;
        }
        let preferred = state.members.keys().filter(|name| state.is_preferred_to(name, candidate));
        let member = preferred
            .max_by_key(|name| (state.priority(name), Some(*name) == self.leader()))?
            .clone();
        let found = CheckDetail::Failback { member, after_ms: state.settings.failback_after.ms };
        Some(Check { precondition: Precondition::Failback, unmet: None, found })
    }

    /// Whether the member's fitness is unknown, because its server or its agent has just started.
    pub(crate) fn has_unchecked_databases(&self, member: &MemberName) -> bool {
        self.recent_status(member).is_some_and(|status| status.facts.has_unchecked_databases)
    }
}
