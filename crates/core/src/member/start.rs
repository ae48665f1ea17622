//! Whether a standby starts isolated, which is usual, or connected to the leader, and who can connect to it.

use super::Member;
use super::host::{Access, HostRequest, Start, TaskId, Upstream};
use super::identity::IdentityChange;
use super::task::TaskStep;
use crate::cluster::activity::job::Job;
use crate::ids::{Epoch, Lsn};
use crate::member::cascade::WalSource;
use crate::text::Diagnostic;

impl Member {
    /// Makes the task start the server as a standby of the leader, if the server needs the leader's WAL. `missing` is
    /// the end of the WAL that recovery needs, if a part of it is not on disk.
    pub(super) fn choose_start(
        &mut self,
        id: TaskId,
        missing: Option<Lsn>,
    ) -> Result<(), Diagnostic> {
        // A new timeline may have been recorded since the start began (rule S10).
        let leader = self.state.followable().filter(|record| {
            record.holder != self.config.me
                && record.epoch >= self.identity().promise
                && !self.config.is_stopped_side
                && !self.has_diverged()
        });
        let of_standby_cluster = if missing.is_some() || self.has_failed_to_start() {
            crate::member::decide::upstream_in_standby_cluster(&self.view(&self.state))
        } else {
            None
        };
        let (leader, epoch, source) = match (leader, missing, of_standby_cluster) {
            // In a standby cluster, the server needs WAL or has failed to start, so it starts connected to its upstream
            // server.
            (.., Some((leader, source))) => (leader, Epoch(0), source),
            (Some(record), ..) if missing.is_some() || self.may_profit_from_new_wal() => {
                (record.holder.clone(), record.epoch, WalSource::Leader)
            }
            (None, Some(end), _) => {
                let why = format!("PostgreSQL needs WAL up to {end}, which only a leader can send");
                return Err(Diagnostic(why));
            }
            _ => return Ok(()),
        };
        let data_id = self.identity().data_id;
        let upstream = Some(Upstream { leader, epoch, source, data_id });
        let start = HostRequest::Start(Start { upstream, ..Start::default() });
        if let Some(task) = self.tasks.get_mut(&id) {
            task.steps =
                [TaskStep::Record(IdentityChange::Promise(epoch)), TaskStep::Ask(start)].into();
        }
        Ok(())
    }

    /// Whether the last start has failed, and the data may follow the leader. Newer WAL can remove the cause: it may
    /// contain an operator's repair of a role, or the list of transactions that a hot standby needs.
    fn may_profit_from_new_wal(&self) -> bool {
        self.has_failed_to_start() && self.has_data_in_history()
    }

    fn has_failed_to_start(&self) -> bool {
        self.postgres.failed().is_some_and(|failed| failed.job == Job::Start)
    }

    /// Whether the data is a part of the cluster's history, as far as this member knows that history.
    fn has_data_in_history(&self) -> bool {
        let end = self.postgres.cluster().and_then(|data| data.disk_end);
        end.is_some_and(|end| self.state.timelines.is_known(end.timeline))
            && self.has_data_of_cluster()
            && self.local().promoted_by_hand.is_none()
            && !self.has_diverged()
    }

    /// A standby lets clients read from its start, unless its data may have commits that the cluster has lost.
    pub(super) fn access_at(&self, start: &Start) -> Access {
        if self.config.is_stopped_side {
            return Access::Local;
        }
        let me = &self.config.me;
        let is_last_leader = self.state.leader.as_ref().is_none_or(|record| record.holder == *me);
        // The WAL of a former primary can be compared only with a recorded timeline. A switchover has passed on all of it.
        let is_compared = self.identity().standby
            || self.state.followable().is_some()
            || self.state.switched_over_from() == Some(me);
        let is_readable = start.upstream.is_some() || is_compared && self.has_data_in_history();
        // After a failed start, the next one omits the clients' lines of `pg_hba`. PostgreSQL does not start with a line
        // that it refuses, and only a running server can name that line.
        let is_first_attempt = !self.has_failed_to_start();
        if start.primary_epoch.is_none() && !is_last_leader && is_readable && is_first_attempt {
            Access::Readers
        } else {
            Access::Members
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::{ClusterState, LeaderRecord, LeaseState, Settings};
    use crate::ids::{BootInstant, HistoryEntry, Incarnation, NodeId, Position, Timeline};
    use crate::member::Config;
    use crate::member::host::Adopted;
    use crate::member::identity::{Identity, Origin};
    use crate::member::view::{ClusterData, DataView};

    const FORK: u64 = 0x5000;

    /// n1, whose WAL ends at `end` on timeline 1. n2 holds the lease of epoch 2, and has left that timeline at `FORK`.
    fn member(end: u64, was_primary: bool, is_recorded: bool) -> Member {
        let config = Config {
            me: "n1".into(),
            node_id: NodeId(1),
            control_address: String::new(),
            timings: Settings::default().timings(),
            members_expected: 3,
            is_stopped_side: false,
            has_old_guard: false,
        };
        let identity =
            Identity { origin: Origin::Cluster, standby: !was_primary, ..Identity::default() };
        let adopted = Adopted { incarnation: Incarnation(1), identity, server: None };
        let mut member = Member::new(config, &adopted, 1, BootInstant(1));
        let leader = LeaderRecord {
            holder: "n2".into(),
            epoch: Epoch(2),
            state: LeaseState::Held,
            ..Default::default()
        };
        let mut state = ClusterState { leader: Some(leader), ..ClusterState::default() };
        match is_recorded {
            true => state.timelines.begin_with(
                Epoch(2),
                Timeline(2),
                &[HistoryEntry { timeline: Timeline(1), end: Lsn(FORK) }],
            ),
            false => state.timelines.begin_with(Epoch(1), Timeline(1), &[]),
        }
        member.state = Arc::new(state);
        let disk_end = Some(Position { timeline: Timeline(1), lsn: Lsn(end) });
        member.postgres.data = DataView::Cluster(ClusterData { disk_end, ..Default::default() });
        member
    }

    #[test]
    fn clients_read_only_data_that_belongs_to_the_known_history() {
        for (end, was_primary, is_recorded, expected) in [
            (FORK, false, true, Access::Readers),
            (FORK, true, true, Access::Readers),
            (FORK + 8, false, true, Access::Members),
            (FORK, false, false, Access::Readers),
            (FORK, true, false, Access::Members),
        ] {
            let access = member(end, was_primary, is_recorded).access_at(&Start::default());
            assert_eq!(access, expected, "{end:x} {was_primary} {is_recorded}");
        }
    }

    #[test]
    fn a_primary_a_second_attempt_and_a_stopped_side_start_without_clients() {
        let mut member = member(FORK, false, true);
        let primary = Start { primary_epoch: Some(Epoch(2)), ..Start::default() };
        assert_eq!(member.access_at(&primary), Access::Members);
        member.postgres.job_failed(Job::Start, Diagnostic("refused".into()), BootInstant(1));
        assert_eq!(member.access_at(&Start::default()), Access::Members);
        member.config.is_stopped_side = true;
        assert_eq!(member.access_at(&Start::default()), Access::Local);
    }
}
