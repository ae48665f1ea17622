//! Inspections of the data directory, which find out what has happened to it while no server was running.

use std::time::Duration;

use super::host::{Effect, HostRequest};
use super::identity::IdentityChange;
use super::task::{Purpose, TaskStep};
use super::{Member, replaces_data};
use crate::ids::{DataId, Timeline};
use crate::member::action::Action;
use crate::member::view::{ClusterData, DataView};
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

/// Pause between inspections of a data directory that cannot be read.
const INSPECTION_PAUSE: Duration = Duration::from_secs(5);
/// The same while an election is open.
const ELECTION_PAUSE: Duration = Duration::from_millis(250);
/// While no server is running, an operator can replace the data. No action relies on an older inspection than this.
const INSPECTION_VALID: Duration = Duration::from_secs(1);
/// Pause between inspections until the cluster has its first data. Another program may start a server at any time.
const TAKE_OVER_PAUSE: Duration = Duration::from_millis(250);

impl Member {
    pub(super) fn inspect_if_due(&mut self) {
        if self.job().is_some() || self.runs(Purpose::Restore) {
            return;
        }
        let is_watched = self.awaits_first_data();
        let repeat = self.postgres.inspect_again.is_some_and(|at| at <= self.now);
        // Each new attempt of the bootstrap needs an inspection that began after its grant.
        let attempt = self.state.bootstrap.attempt();
        let repeat =
            repeat || attempt.is_some() && attempt != self.postgres.inspecting_in && is_watched;
        // The cause may have passed, and the election may need commits that only this member has.
        let is_missed = self.state.election.is_some()
            && matches!(self.postgres.data, DataView::Unusable(_))
            && self.now.since(self.postgres.inspected_at) >= ELECTION_PAUSE;
        let repeat = repeat || is_missed;
        // A requested inspection replaces one that is running. A repetition waits until that one has ended.
        if !self.postgres.inspect && (!repeat || self.runs(Purpose::Inspection)) {
            return;
        }
        // An inspection that began before the server ended or the data was replaced would give an outdated result.
        self.abort(Purpose::Inspection);
        self.postgres.inspect = false;
        self.postgres.inspecting_in = attempt;
        let running = self.postgres.pid().is_some();
        self.begin(Purpose::Inspection, [TaskStep::Ask(HostRequest::Inspect { running })]);
    }

    fn awaits_first_data(&self) -> bool {
        self.state.system_identifier().is_none()
            && !self.state.is_standby_cluster()
            && safety_rules().inspected_after_grant
    }

    /// Begins an inspection if the last one is too old for this action. Returns whether the action must wait for it.
    pub(super) fn inspect_before(&mut self, action: &Action) -> bool {
        let uses_data = matches!(
            action,
            Action::StartIsolated
                | Action::StartInPlace { .. }
                | Action::Vote { .. }
                | Action::Rewind { .. }
                | Action::Clone { .. }
        );
        let is_provisional = self.postgres.cluster().is_some_and(|data| data.is_provisional);
        let outdated = self.postgres.pid().is_none()
            && (is_provisional || self.now.since(self.postgres.inspected_at) > INSPECTION_VALID);
        if !uses_data || !outdated || !safety_rules().recent_inspection {
            return false;
        }
        if !self.runs(Purpose::Inspection) {
            self.postgres.inspect = true;
            self.inspect_if_due();
        }
        true
    }

    /// The changes of the identity that must be saved before the result of an inspection is used.
    pub(super) fn compare_with_identity(&mut self, data: &ClusterData) -> Vec<IdentityChange> {
        let Some(end) = data.disk_end else { return Vec::new() };
        let known = *self.identity();
        let new_id = DataId(self.random.draw());
        if known.has_lost_wal(end) {
            self.effects.push(Effect::WalLost { end, floor: known.floor });
            return vec![IdentityChange::LostWal(new_id), IdentityChange::Floor(end)];
        }
        // The data was a standby's, but its control file shows a primary, so the server was made writable by hand. If it is
        // still on the same timeline, it was started read-write; otherwise, it was promoted.
        let by_hand = known.standby && data.was_writable && known.foreign == Timeline(0);
        if !by_hand || !safety_rules().standby_only {
            vec![IdentityChange::Floor(end)]
        } else if end.timeline == known.floor.timeline {
            vec![IdentityChange::WrittenByHand(new_id)]
        } else {
            vec![IdentityChange::Foreign(end.timeline)]
        }
    }

    /// If the data directory cannot be read, the member leaves it unchanged, and a leader releases its lease. The
    /// directory is inspected regularly, so the member recovers once an operator has fixed the cause.
    pub(super) fn inspected(&mut self, found: Result<Option<DataView>, Diagnostic>) {
        if self.job().is_some_and(replaces_data) {
            return;
        }
        let found = found.and_then(with_all_tablespaces);
        self.postgres.inspected_at = self.now;
        self.postgres.inspected_in = self.postgres.inspecting_in;
        self.postgres.inspect_again = match found {
            Ok(Some(DataView::InUse)) => Some(self.now + crate::member::decide::IN_USE_PAUSE),
            Ok(Some(DataView::Cluster(_) | DataView::Empty)) if self.awaits_first_data() => {
                Some(self.now + TAKE_OVER_PAUSE)
            }
            Ok(_) => None,
            Err(_) => Some(self.now + INSPECTION_PAUSE),
        };
        self.postgres.data = match found {
            Ok(data) => data.unwrap_or_default(),
            Err(why) => DataView::Unusable(why),
        };
    }
}

/// A member without one of its tablespaces must not start, vote, or be the source of other members' data.
fn with_all_tablespaces(data: Option<DataView>) -> Result<Option<DataView>, Diagnostic> {
    match data {
        Some(DataView::Cluster(ClusterData { missing_tablespace: Some(location), .. }))
            if safety_rules().tablespaces =>
        {
            Err(Diagnostic(format!("the files of the tablespace in {location} are missing")))
        }
        data => Ok(data),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Settings;
    use crate::ids::{BootInstant, Incarnation, NodeId};
    use crate::member::Config;
    use crate::member::host::Adopted;

    #[test]
    fn no_server_starts_after_a_provisional_inspection() {
        for is_provisional in [false, true] {
            let config = Config {
                me: "a".into(),
                node_id: NodeId(1),
                control_address: String::new(),
                timings: Settings::default().timings(),
                members_expected: 1,
                is_stopped_side: false,
                has_old_guard: false,
            };
            let adopted =
                Adopted { incarnation: Incarnation(1), identity: Default::default(), server: None };
            let mut member = Member::new(config, &adopted, 1, BootInstant(1));
            let data = ClusterData { is_provisional, ..ClusterData::default() };
            member.inspected(Ok(Some(DataView::Cluster(data))));
            assert_eq!(member.inspect_before(&Action::StartIsolated), is_provisional);
            assert_eq!(member.runs(Purpose::Inspection), is_provisional);
        }
    }
}
