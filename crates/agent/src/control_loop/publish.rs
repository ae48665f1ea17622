//! Publishes the status of this member.

use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_api::metrics::LocalFacts;
use howdah_config::{is_public_parameter, shown_change};
use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::standby_cluster::Risk;
use howdah_core::member::host::ServerStatus;
use howdah_core::status::{
    ClusterView, CopyProgress, Detector, LocalEvidence, MemberFacts, MemberState, MemberStatus,
    OwnSettings, OwnValue, PendingChange, ProblemStore as _, ReplicationState, Reported, WalSender,
    cascade_problem,
};
use howdah_core::text::plain;
use howdah_core::{ClusterState, Position, WallTime};
use howdah_node::{OwnLease, clock};
use howdah_pgdata::session::Replication;
use howdah_postgres::check_results::statistics::Statistics;
use howdah_postgres::details::ServerDetails;

use super::ControlLoop;

impl ControlLoop {
    pub(super) fn publish(&mut self, state: &ClusterState) {
        let member = &self.member;
        let node = &self.context.node;
        let postgres = &self.context.postgres;
        let own = MemberStatus::of(member.status());
        let local = member.local();
        let seen = member.server();
        let details = seen.map(|_| postgres.probes.details()).unwrap_or_default();
        let raft = node.log.status();
        let progress = postgres.data.progress();
        let problems = node.problems.all().into_iter().chain(cascade_problem(state, &node.me));
        let problems = problems.chain(postgres.checks.outcomes.problem(own.running));
        let pending_restart = postgres.configuration.pending_restart().into_iter();
        let is_streaming = own.streaming_epoch.is_some()
            || own.peer_facts.gets_wal_of_source && !state.follows_archive();
        let mut status = MemberStatus {
            member: node.me.clone(),
            node_id: raft.node_id,
            state: match own.running && node.problems.has(Detector::Stalled) {
                true => MemberState::Stalled,
                false => MemberState::of(&local.pg, local.activity(), is_streaming),
            },
            reason: Reported::Known(member.decision().reason.clone()),
            problems: problems.map(Reported::Known).collect(),
            facts: self.facts(&details, own.is_primary()),
            has_quorum: raft.quorum,
            promise: local.promise,
            progress: matches!(local.job, Some(Job::Clone | Job::Rewind))
                .then_some(CopyProgress { percent: progress.percent, bytes: progress.bytes }),
            server_version: Some(details.server_version).filter(|version| *version != 0),
            started_at: (details.started_ms != 0).then_some(WallTime(details.started_ms)),
            pending_restart: pending_restart
                .map(|(name, change)| {
                    (name.clone(), PendingChange::parse(&shown_change(&name, &change)))
                })
                .collect(),
            wal_senders: details.replication.into_iter().map(wal_sender).collect(),
            replication_state: seen.and_then(replication_state),

            replay_lag_ms: details.replay_lag_ms,
            open_epoch: member.open_epoch(),
            oldest_wal: postgres.data.oldest_wal(),
            // Rounded to seconds, so that the published status does not change all the time.
            waiting_commits: member
                .waiting_commits()
                .map(|(why, waited)| (Reported::Known(why), Duration::from_secs(waited.as_secs()))),
            slot_positions: details.slot_positions,
            secrets_version: postgres.roles.secrets_version(),
            backups: self.context.backups.facts(),
            ..own
        };
        // The agent can end before it has inspected the stopped server's data, and the others keep its last status.
        if status.stopping && status.position == Position::default() {
            status.position = node.statuses.own().position;
        }
        self.add_observations(&mut status);
        self.context.metrics.observe(LocalFacts {
            replay_paused: details.replay_paused,
            last_replayed: details.last_replayed,
            quorum_seen: raft.quorum.then(clock::wall),
        });
        let node = &self.context.node;
        let lease = self.member.lease();
        node.statuses.publish_lease(OwnLease {
            armed: lease.armed,
            deadline: lease.deadline,
            promised_until: self.member.grace_promised_until(),
        });
        node.statuses.publish(status);
    }

    fn facts(&self, details: &ServerDetails, is_primary: bool) -> MemberFacts {
        let context = &self.context;
        let postgres = &self.context.postgres;
        let is_standby_leader = context.node.state().standby_leader() == Some(&context.node.me);
        MemberFacts {
            agent: Some(context.program.facts.clone()),
            settings_version: context.settings_version.load(Ordering::Relaxed),
            uses_member_certificate: postgres.configuration.uses_member_certificate(),
            load: postgres.checks.with_statistics(Statistics::load),
            last_commit: *context.last_commit.borrow(),
            logical_slots: details.logical_slots.clone(),
            copied_slots: details.copied_slots.clone(),
            unlogged: postgres.checks.unlogged_tables().filter(|_| is_primary),
            checkpoint_sync_ms: postgres
                .checks
                .with_statistics(|statistics| statistics.last_sync_ms)
                .filter(|_| is_primary),
            has_checksums: postgres
                .checks
                .with_statistics(|statistics| Some(statistics.server.as_ref()?.has_checksums)),
            untuned_memory_mb: postgres
                .checks
                .with_statistics(|statistics| statistics.server.as_ref()?.untuned_memory_mb),
            withheld_variables: howdah_guard::environment::withheld_libpq_variables(),
            written: howdah_config::cluster::file_mentions(
                &context.node.configured(),
                &context.node.state(),
            ),
            delays: None,
            clients: postgres
                .checks
                .clients
                .borrow()
                .as_ref()
                .filter(|_| is_primary)
                .map(|activity| activity.clients.clone()),
            read_only_databases: match is_primary {
                true => postgres.checks.read_only_databases.borrow().clone(),
                false => Vec::new(),
            },
            support_ms: self.member.support_ms(),
            is_suspended: self.member.is_suspended(),
            copied_to: *postgres.data.copied_to.borrow(),
            is_working: self.member.is_working(),
            source_host: details
                .upstream
                .as_ref()
                .filter(|_| is_standby_leader)
                .map(ToString::to_string),
            promotion: self
                .member
                .local()
                .source
                .verdict(Risk::Nothing)
                .filter(|_| is_standby_leader),
            notifies: context.node.config.webhook.is_some(),
            file: *context.node.observations.file.lock(),
            settings: None,
            has_unchecked_settings: postgres.has_unchecked_settings(),
            has_unchecked_databases: postgres.has_unchecked_databases()
                || !context
                    .node
                    .state()
                    .has_recorded(&context.node.me, &postgres.checks.findings.borrow()),
            failback: context.node.observations.failback.lock().clone(),
            migrations: context.node.observations.migrations.lock().clone(),
            long_work: postgres.checks.long_work.borrow().clone(),
            proxies: context.node.observations.proxies.lock().clone(),
            tried_servers: context.node.observations.tried_servers.lock().clone(),
        }
    }

    /// Adds what follows from the status of all members, and records an outage that has just ended.
    fn add_observations(&mut self, status: &mut MemberStatus) {
        let node = &self.context.node;
        let evidence = LocalEvidence {
            failing_since: self.member.stops_writes_since(),
            deadline: self.member.lease().deadline,
            ..self.context.postgres.writes.write_evidence()
        };
        let probes = &self.context.postgres.probes;
        let ended = node.with_view(|view| {
            status.receives = Some(view.received_members());
            status.facts.delays = probes.with_wal_clock(|clock| {
                self.delays.observe(&ClusterView { own: status, ..*view }, clock)
            });
            // The standby's own figure does not include WAL that has not arrived.
            if let Some(delay) = view.delay_of(view.me) {
                status.replay_lag_ms = delay.replay_s.saturating_mul(1000);
            }
            let settings = self.context.postgres.checks.own_settings.borrow();
            status.facts.settings = settings.as_ref().map(|settings| published(settings, view));
            status
                .pending_restart
                .retain(|name, change| !(change.is_lower() && view.is_limit_of_other_member(name)));
            let with_own = ClusterView { own: status, ..*view };
            let problems = [with_own.missing_copy(), with_own.settings_problem()];
            status.problems.extend(problems.into_iter().flatten().map(Reported::Known));
            status.readiness = Some(self.readiness.observe(&ClusterView { own: status, ..*view }));
            self.outages.observe(&ClusterView { own: status, ..*view }, &evidence, clock::wall())
        });
        status.outage = self.outages.open().cloned();
        if let Some(outage) = ended.filter(|outage| outage.to.leader == node.me) {
            node.record(outage);
        }
    }
}

/// The settings as every viewer may see them.
fn published(settings: &OwnSettings, view: &ClusterView<'_>) -> OwnSettings {
    const MAX_SHOWN_BYTES: usize = 300;
    let public = |(name, value): (&String, &OwnValue)| {
        let is_fit = |text: &String| text.len() <= MAX_SHOWN_BYTES && plain(text) == *text;
        let shown =
            value.shown.clone().filter(|text| is_fit(text) && is_public_parameter(name, text));
        (plain(name), OwnValue { shown, ..*value })
    };
    let values = settings.values.as_ref().filter(|_| view.has_other_digest(settings.digest));
    OwnSettings { values: values.map(|all| all.iter().map(public).collect()), ..*settings }
}

fn replication_state(seen: &ServerStatus) -> Option<ReplicationState> {
    seen.in_recovery.then_some(match seen.streaming {
        true => ReplicationState::Streaming,
        false => ReplicationState::ArchiveRecovery,
    })
}

fn wal_sender(sender: Replication) -> WalSender {
    WalSender {
        flushed: sender.flush,
        user: sender.user,
        application_name: sender.application_name,
        client_addr: sender.client_addr.unwrap_or_default(),
        state: sender.state,
        sync_state: sender.sync_state,
    }
}
