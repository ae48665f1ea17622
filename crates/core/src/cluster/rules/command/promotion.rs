//! The promotion of a standby cluster: an operator requests it, and the standby leader completes or refuses it.

use serde::{Deserialize, Serialize};

use super::bootstrap::can_begin_with;
use super::{Apply, ProposalKind, Rejection};
use crate::cluster::history::event::{ChangeReason, EventDetail};
use crate::cluster::outcome::BootstrapConflict;
use crate::cluster::recovery::TIMELINES_SKIPPED;
use crate::cluster::rules::apply::{Entry, change_of, grant};
use crate::cluster::settings_history::{SettingsVersion, SlotState};
use crate::cluster::standby_cluster::{Promotion, Risk, StandbyRefusal};
use crate::cluster::{Bootstrap, ChangeKind, ClusterState, LeaderRecord, LogPosition, SyncState};
use crate::ids::{Epoch, HistoryEntry, Incarnation, Lsn, MemberName, Position, Timeline, WallTime};
use crate::text::clip;

/// The epoch of the source's last timeline. Elections then rank it above its ancestors, and below the cluster's own.
const SOURCE_EPOCH: Epoch = Epoch(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvancePromotion {
    /// The attempt of the bootstrap that the proposer saw.
    pub attempt: u64,
    pub step: PromotionStep,
    pub at: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionStep {
    /// Begins the next attempt, with the same standby leader.
    Request {
        accepts: Risk,
        by: String,
    },
    Refuse(StandbyRefusal),
    /// The standby leader's data becomes the cluster's, and the member gets the lease.
    Complete(PromotedData),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotedData {
    pub system_identifier: u64,
    pub end: Position,
    pub history: Vec<HistoryEntry>,
    /// The source's shutdown checkpoint, if the WAL ends with one.
    pub shutdown: Option<Lsn>,
}

impl Apply for AdvancePromotion {
    const KIND: ProposalKind = ProposalKind::Bootstrap;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let outdated = Rejection::Bootstrap(BootstrapConflict::OtherAttempt);
        let Bootstrap::Granted { attempt, member, incarnation } = state.bootstrap.clone() else {
            return Err(outdated);
        };
        if attempt != self.attempt || !state.is_standby_cluster() {
            return Err(outdated);
        }
        match (self.step, state.pending_promotion().cloned()) {
            (PromotionStep::Request { accepts, mut by }, _) => {
                let attempt = attempt.checked_add(1).ok_or(outdated)?;
                clip(&mut by);
                state.bootstrap = Bootstrap::Granted { attempt, member, incarnation };
                state.promotion = Some(Promotion { accepts, by, refusal: None });
            }
            // A refusal or a completion needs a request that is still pending.
            (_, None) => return Err(outdated),
            (PromotionStep::Refuse(refusal), Some(pending)) => {
                state.promotion = Some(Promotion { refusal: Some(refusal), ..pending });
            }
            (PromotionStep::Complete(data), Some(pending)) => {
                begin_with(state, &data, member.clone(), incarnation, self.at)?;
                remove_setting(state, pending.by, self.at);
                let event = EventDetail::Promoted { end: data.end, shutdown: data.shutdown };
                entry.record(state, self.at, &member, event);
            }
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        let step = match self.step {
            PromotionStep::Request { .. } => "request",
            PromotionStep::Refuse(_) => "refuse",
            PromotionStep::Complete(_) => "complete",
        };
        format!("{step}-promotion attempt={}", self.attempt)
    }
}

/// Records the source's timelines, and grants the lease. The holder then promotes its server, as after an election.
fn begin_with(
    state: &mut ClusterState,
    data: &PromotedData,
    member: MemberName,
    incarnation: Incarnation,
    at: WallTime,
) -> Result<(), Rejection> {
    let position = data.end;
    can_begin_with(position.timeline, &data.history)?;
    // If the source continues, it uses the next timeline numbers, so the cluster skips them.
    let last_skipped = position.timeline.0.saturating_add(TIMELINES_SKIPPED);
    can_begin_with(Timeline(last_skipped.saturating_add(1)), &[])?;
    let reason = ChangeReason::Bootstrap { position };
    let mut change = change_of(state, ChangeKind::Bootstrap, &member, at, reason);
    state.bootstrap = Bootstrap::Done { system_identifier: data.system_identifier };
    state.promotion = None;
    state.timelines.begin_with(SOURCE_EPOCH, position.timeline, &data.history);
    state.timelines.reserved.insert(Timeline(last_skipped), SOURCE_EPOCH);
    // `grant` takes the next epoch and the WAL position from the previous leader record, so this record stands for the
    // source.
    let of_source =
        LeaderRecord { epoch: SOURCE_EPOCH, wal_lsn: position.lsn, ..Default::default() };
    state.leader = Some(of_source);
    change.epoch = grant(state, member, incarnation);
    // If the new leader fails at once, the next one must have the source's last WAL, too (rule S7).
    state.acknowledged = Some(LogPosition { epoch: SOURCE_EPOCH, lsn: position.lsn });
    state.sync = SyncState::Async { since: change.epoch, generation: 0 };
    state.record_change(change);
    Ok(())
}

/// Ends the standby cluster with a new version of the settings, in the name of the operator who has requested the promotion.
fn remove_setting(state: &mut ClusterState, by: String, at: WallTime) {
    let old = state.settings.clone();
    let epoch = state.epoch();
    state.settings.standby_cluster = None;
    let history = &mut state.settings_history;
    let settings = state.settings.clone();
    // No standby cluster has permanent slots, so the first leader creates them.
    let logical = settings.slots.iter().filter(|(_, slot)| slot.is_logical());
    history.slots.extend(logical.map(|(name, _)| (name.clone(), SlotState::Awaited)));
    let number = history.version().saturating_add(1);
    history.add(&old, SettingsVersion { number, at, by, settings }, epoch);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::command::{Command, GrantBootstrap};
    use crate::cluster::settings_history::ChangeSettings;
    use crate::cluster::standby_cluster::StandbyCluster;
    use crate::cluster::{MemberRecord, Outcome, Settings};

    fn grant_to_n1(attempt: u64) -> Command {
        let (member, incarnation) = ("n1".into(), Incarnation(1));
        GrantBootstrap { attempt, member, incarnation, at: WallTime(0) }.into()
    }

    fn step(attempt: u64, step: PromotionStep) -> Command {
        AdvancePromotion { attempt, step, at: WallTime(0) }.into()
    }

    fn complete(attempt: u64) -> Command {
        let end = Position { timeline: Timeline(2), lsn: Lsn(900) };
        let history = vec![HistoryEntry { timeline: Timeline(1), end: Lsn(500) }];
        let data = PromotedData { system_identifier: 7, end, history, shutdown: None };
        step(attempt, PromotionStep::Complete(data))
    }

    fn request(attempt: u64) -> Command {
        step(attempt, PromotionStep::Request { accepts: Risk::Nothing, by: "ann".into() })
    }

    /// The promotion of attempt 2 is pending.
    fn requested() -> ClusterState {
        let mut state = ClusterState::default();
        state.settings.standby_cluster = Some(StandbyCluster::default());
        state.members.insert(
            "n1".into(),
            MemberRecord { feature_level: crate::level::FEATURE_LEVEL, ..MemberRecord::default() },
        );
        for command in [grant_to_n1(1), request(1)] {
            assert_eq!(state.apply(1, command), Outcome::Applied);
        }
        state
    }

    #[test]
    fn the_leader_begins_a_timeline_that_the_source_will_not_use_soon() {
        let mut state = requested();
        assert_eq!(state.apply(2, complete(2)), Outcome::Applied);
        assert!(!state.is_standby_cluster() && state.followable().is_none());
        assert_eq!(state.held().map(|record| record.reserved), Some(Timeline(19)));
        assert_eq!(state.settings_history.version(), 2);
    }

    #[test]
    fn a_late_completion_has_no_effect_after_a_refusal_a_new_grant_or_a_new_request() {
        let refusal = step(2, PromotionStep::Refuse(StandbyRefusal::Interrupted));
        for before in [refusal, grant_to_n1(3), request(2)] {
            let mut state = requested();
            assert_eq!(state.apply(2, before), Outcome::Applied);
            assert_ne!(state.apply(3, complete(2)), Outcome::Applied);
        }
    }

    #[test]
    fn no_change_of_the_settings_promotes_or_demotes() {
        let standby = requested();
        for (mut state, settings) in
            [(standby.clone(), Settings::default()), (ClusterState::default(), standby.settings)]
        {
            let (keys, by) = Default::default();
            let change =
                ChangeSettings { seen: 1, settings, keys, by, at: WallTime(0), is_of_data: false };
            assert_ne!(state.apply(2, change.into()), Outcome::Applied);
        }
    }
}
