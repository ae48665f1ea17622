//! Publishes the status of this member. The names of the states are those of Patroni, except
//! `rewinding` and `stalled`.

use std::sync::atomic::Ordering;

use howdah_core::format1::TYPED_FACTS;
use howdah_core::member::host::ServerStatus;
use howdah_core::view::{Job, PeerData, PgView};
use howdah_core::{ClusterState, HistoryEntry, Problem, cascade};
use howdah_postgres::problems::ProblemKind;
use howdah_postgres::session::Replication;
use howdah_rpc::peer::{Ancestor, Standby, Status};

use super::ControlLoop;
use crate::metrics::LocalFacts;
use crate::peer_status::OwnLease;
use crate::status::STALLED;
use crate::status_facts::{StatusFacts, StatusTexts};

impl ControlLoop {
    pub(super) fn publish(&self, state: &ClusterState) {
        let (member, postgres) = (&self.member, &self.context.postgres);
        let (own, local, seen) = (member.status(), member.local(), member.server());
        let details = seen.map(|_| postgres.details()).unwrap_or_default();
        let (progress, waits) = (postgres.progress(), member.waiting_commits());
        let facts = StatusFacts {
            reason: member.decision().reason.clone(),
            problems: self.problems(state),
            waiting_commits: waits.clone().map(|(waiting, _)| waiting),
            logical_slots: details.logical_slots,
            slot_positions: details.slot_positions,
            settings_version: self.context.settings_version.load(Ordering::Relaxed),
            backups: self.context.backups.facts(),
        };
        let stalled = own.running && postgres.problems.has(ProblemKind::Stalled);
        let name = state_name(&local.pg, local.job, own.streaming_epoch.0 != 0);
        let mut status = Status {
            member: self.context.me.0.clone(),
            node_id: self.context.node.status().node_id.0,
            incarnation: own.incarnation.0,
            state: if stalled { STALLED } else { name }.into(),
            in_recovery: own.in_recovery,
            running: own.running,
            streaming_epoch: own.streaming_epoch.0,
            timeline: own.position.timeline.0,
            receive_lsn: own.position.lsn.0,
            replay_lsn: seen.map_or(0, |seen| seen.replayed.0),
            promise: local.promise.0,
            data_dir: data_dir_state(own.data).into(),
            system_identifier: match own.data {
                Some(PeerData::Cluster(system_identifier)) => system_identifier,
                _ => 0,
            },
            eligible: own.eligible,
            open_for_clients: own.admits_clients,
            progress_percent: progress.percent,
            progress_bytes: progress.bytes,
            in_progress: matches!(local.job, Some(Job::Clone | Job::Rewind)),
            server_version: details.server_version,
            postmaster_start_ms: details.started_ms,
            quorum: self.context.node.status().quorum,
            data_id: own.data_id.0,
            ancestors: own.history.iter().map(ancestor).collect(),
            was_writable: own.was_writable,
            stopping: own.stopping,
            checkpointed_since_promotion: own.checkpointed,
            pending_restart: postgres.pending_restart().into_iter().collect(),
            facts: facts.to_json(),
            oldest_wal_lsn: postgres.problems.oldest_wal().0,
            replication_state: replication_state(seen),
            replication: details.replication.into_iter().map(standby).collect(),
            replay_lag_ms: details.replay_lag_ms,
            // Rounded to seconds, so that the published status does not change all the time.
            writes_wait_ms: waits.map_or(0, |(_, waited)| waited.as_secs() * 1000),
            open_epoch: open_epoch(&local.pg),
            secrets_version: postgres.secrets_version(),
            ..Status::default()
        };
        if state.feature_level < TYPED_FACTS {
            StatusTexts::of(&status).write_to(&mut status);
        }
        self.context.metrics.observe(LocalFacts {
            replay_paused: details.replay_paused,
            last_replayed: details.last_replayed,
            quorum_seen: status.quorum.then(crate::clock::wall),
        });
        let (lease, peers) = (member.lease(), &self.context.peers);
        peers.publish_lease(OwnLease { armed: lease.armed, deadline: lease.deadline });
        peers.publish(status);
    }

    fn problems(&self, state: &ClusterState) -> Vec<Problem> {
        let of_tags = cascade::problem(state, &self.context.me);
        self.context.postgres.problems.all().into_iter().chain(of_tags).collect()
    }
}

/// The epoch in which this server accepts writes, or 0.
fn open_epoch(pg: &PgView) -> u64 {
    match pg {
        PgView::Running(pg) if !pg.in_recovery && pg.admits_clients => {
            pg.primary_epoch.unwrap_or_default().0
        }
        _ => 0,
    }
}

/// The state of a standby's replication under the name that Patroni uses.
fn replication_state(seen: Option<&ServerStatus>) -> String {
    match seen {
        Some(seen) if seen.in_recovery && seen.streaming => "streaming".into(),
        Some(seen) if seen.in_recovery => "in archive recovery".into(),
        _ => String::new(),
    }
}

fn state_name(pg: &PgView, job: Option<Job>, streaming: bool) -> &'static str {
    match job {
        Some(Job::Initdb) => return "initializing new cluster",
        Some(Job::Clone) => return "creating replica",
        Some(Job::Rewind) => return "rewinding",
        Some(Job::Stop | Job::Kill) => return "stopping",
        Some(Job::Start) => return "starting",
        Some(Job::StartInPlace | Job::Restart) => return "restarting",
        _ => {}
    }
    match pg {
        PgView::Running(pg) if pg.in_recovery && streaming => "streaming",
        PgView::Running(_) => "running",
        PgView::Starting => "starting",
        PgView::Stopped => "stopped",
        PgView::Hung => "crashed",
    }
}

fn data_dir_state(data: Option<PeerData>) -> &'static str {
    match data {
        None => "unknown",
        Some(PeerData::Empty) => "empty",
        Some(PeerData::Unusable) => "unusable",
        Some(PeerData::Cluster(_)) => "cluster",
    }
}

fn ancestor(entry: &HistoryEntry) -> Ancestor {
    Ancestor { timeline: entry.timeline.0, end_lsn: entry.end.0 }
}

fn standby(sender: Replication) -> Standby {
    Standby {
        flush_lsn: sender.flush.unwrap_or_default().0,
        user: sender.user,
        application_name: sender.application_name,
        client_addr: sender.client_addr.unwrap_or_default(),
        state: sender.state,
        sync_state: sender.sync_state,
    }
}
