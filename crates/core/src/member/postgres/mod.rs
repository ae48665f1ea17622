//! What a member knows of its PostgreSQL and its data, from probes and from the answers to its requests.

mod checkpoint;
pub mod checkpoints;
pub mod copies;
mod probe;
pub mod silence;

use std::time::Duration;

use checkpoints::Checkpoints;
use copies::Copies;
use silence::Silence;

use super::health::Health;
use super::host::{Adopted, ServerStatus, Upstream};
use super::identity::Identity;
use crate::cluster::activity::job::Job;
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::sync::CommitQuorum;
use crate::ids::{BootInstant, Epoch, Lsn, MemberName, Position};
use crate::member::cascade::WalSource;
use crate::member::decide::UPSTREAM_PATIENCE;
use crate::member::view::{ClusterData, DataView, Failure, LocalView, PgView, RunningPg, SyncView};
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

/// The running server, if there is one.
#[derive(Clone, Debug, Default)]
struct Server {
    pid: Option<i32>,
    status: Option<ServerStatus>,
    /// The last probe found that streaming had stopped, but the server is still treated as streaming.
    stream_loss_ignored: bool,
    /// When the postmaster stopped responding to new connections.
    unresponsive_since: Option<BootInstant>,
    primary_epoch: Option<Epoch>,
    /// The end of a primary's WAL that was last found on disk, while no session was possible.
    wal_found: Lsn,
    following: Option<(MemberName, Epoch)>,
    source: WalSource,
    /// It has replayed WAL from the archive, which is its only source.
    has_restored: bool,
    /// When its replay last advanced.
    replayed_at: Option<BootInstant>,
    admits_clients: bool,
    /// The commit quorum that is proven to be in force for all commits after the WAL position.
    proven_quorum: Option<(CommitQuorum, Lsn)>,
    /// When the last standby stopped streaming from this server; `None` while one is streaming.
    alone_since: Option<BootInstant>,
    /// When the commit quorum was changed last.
    quorum_changed: BootInstant,
    /// When commits began to wait, because they require more synchronous standbys than are streaming.
    waits_since: Option<BootInstant>,
    restart_due: Option<BootInstant>,
    checkpoints: Checkpoints,
    silence: Silence,
    has_silent_standby: bool,
    /// A query has held back the replay, and did not end when it was terminated.
    has_stuck_query: bool,
    health: Health,
    /// Set once the end of the last record was found on disk: up to here, received WAL belongs to an incomplete record.
    incomplete_to: Option<Position>,
}

/// The state behind [`LocalView`], which describes the fields that both have.
#[derive(Clone, Debug)]
pub(super) struct Postgres {
    /// The members at other sites. Commits never wait for them, so they do not count as standbys.
    pub elsewhere: std::collections::BTreeSet<MemberName>,
    /// See `Timings::standby_silence`.
    pub silence_limit: Duration,
    server: Server,
    /// The last server whose end was reported since a start was requested.
    reported: Option<i32>,
    /// A server that was stopped. Its end may still be reported.
    stopped: Option<i32>,
    /// When the state of the server last changed, or a standby last received WAL.
    since: BootInstant,
    pub data: DataView,
    promise_proven: Option<Epoch>,
    failed: Option<Failure>,
    upstream_failed: Option<BootInstant>,
    pub copies: Copies,
    /// The WAL before the fork point cannot be compared with the leader's, so a rewind is not safe.
    pub cannot_rewind: bool,
    pub gives_up: Option<(Epoch, ReleaseReason)>,
    pub restarted: Option<u32>,
    pub first_check_as_primary: Option<(Epoch, BootInstant)>,
    pub reinit: bool,
    pub restart: bool,
    primary_prepared: bool,

    /// The data directory must be inspected.
    pub inspect: bool,
    /// When the last inspection ended.
    pub inspected_at: BootInstant,
    /// The data directory is inspected again at this time.
    pub inspect_again: Option<BootInstant>,
    /// The attempt of the bootstrap that was known when the last inspection began.
    pub inspecting_in: Option<u64>,
    pub inspected_in: Option<u64>,
    pub sync_settled: Option<u64>,
    /// The guard did not answer when the server had to be killed, and has not answered since.
    pub guard_hangs: bool,
}

impl Postgres {
    pub fn new(adopted: &Adopted, now: BootInstant) -> Self {
        let server = adopted.server.clone().map(|server| Server {
            pid: Some(server.pid),
            primary_epoch: server.primary_epoch,
            admits_clients: server.admits_clients,
            proven_quorum: server.proven_quorum,
            ..Server::default()
        });
        Self {
            server: server.unwrap_or_default(),
            elsewhere: std::collections::BTreeSet::new(),
            silence_limit: Duration::MAX,
            reported: None,
            stopped: None,
            since: now,
            data: DataView::Unknown,
            promise_proven: None,
            failed: None,
            upstream_failed: None,
            copies: Copies::default(),
            cannot_rewind: false,
            gives_up: None,
            restarted: None,
            first_check_as_primary: None,
            reinit: false,
            restart: false,
            primary_prepared: false,

            inspect: true,
            inspected_at: now,
            inspect_again: None,
            inspecting_in: None,
            inspected_in: None,
            sync_settled: None,
            guard_hangs: false,
        }
    }

    pub fn pid(&self) -> Option<i32> {
        self.server.pid
    }

    /// Whether the probed server `pid` is running although the member knows of no running server.
    pub fn is_unknown(&self, pid: i32) -> bool {
        self.server.pid.is_none() && ![self.reported, self.stopped].contains(&Some(pid))
    }

    /// The server's last known status.
    pub fn status(&self) -> Option<&ServerStatus> {
        self.server.status.as_ref()
    }

    /// Whether the server was started or promoted as the primary.
    pub fn may_write(&self) -> bool {
        self.server.primary_epoch.is_some()
    }

    pub fn primary_epoch(&self) -> Option<Epoch> {
        self.server.primary_epoch
    }

    pub fn checks(&self) -> &Health {
        &self.server.health
    }

    pub fn health(&mut self) -> &mut Health {
        &mut self.server.health
    }

    /// Whether the postmaster has answered no new connection for `probe_timeout`.
    pub fn hangs(&self, now: BootInstant, probe_timeout: Duration) -> bool {
        self.server.unresponsive_since.is_some_and(|at| now.since(at) >= probe_timeout)
    }

    pub fn wal_found(&mut self, end: Lsn) {
        self.server.wal_found = end;
    }

    /// The last known end of the WAL that the primary has written; 0 for a standby.
    pub fn written(&self) -> Lsn {
        let status = self.status().filter(|status| !status.in_recovery);
        status.map(|status| status.received).unwrap_or_default().max(self.server.wal_found)
    }

    /// Called when the server has ended.
    pub fn exited(&mut self, now: BootInstant) {
        if self.server.pid.is_some() {
            self.stopped = self.server.pid;
            self.since = now;
        }
        self.server = Server::default();
        self.data = DataView::Unknown;
        self.inspect = true;
        self.inspect_again = None;
        self.primary_prepared = false;
    }

    /// The server was stopped on purpose until now. The time limits for reading its files and for starting it begin only then.
    pub fn stays_stopped_until(&mut self, now: BootInstant) {
        self.since = now;
    }

    /// The guard reports that this server has ended.
    pub fn server_exited(&mut self, pid: i32, now: BootInstant) {
        self.reported = Some(pid);
        let known = self.stopped.take_if(|stopped| *stopped == pid).is_some();
        // The report concerns the running server, or one that the member did not know of, which may have changed the data.
        // The end of a server that the member has stopped was already processed.
        if self.server.pid == Some(pid) || self.server.pid.is_none() && !known {
            self.exited(now);
            self.stopped = None;
        }
    }

    /// Called before a server is started. Its process id may have belonged to an earlier server.
    pub fn starting(&mut self) {
        self.reported = None;
    }

    /// The server has started and answers. Its end can be reported earlier than its start.
    pub fn started(
        &mut self,
        pid: i32,
        primary_epoch: Option<Epoch>,
        following: Option<(MemberName, Epoch)>,
        now: BootInstant,
    ) -> Result<(), Diagnostic> {
        if self.reported == Some(pid) && safety_rules().running_server {
            return Err(Diagnostic("PostgreSQL ended immediately after its start".into()));
        }
        self.server = Server { pid: Some(pid), primary_epoch, following, ..Server::default() };
        self.stopped = None;
        self.since = now;
        self.promise_proven = None;
        // An inspection can fail while the server starts. Only the next one ends that state.
        self.inspect_again.take_if(|_| !matches!(self.data, DataView::Unusable(_)));
        self.restart = false;
        Ok(())
    }

    /// The server is about to be promoted under this epoch, and accepts no clients from now on. A probe may find the
    /// server read-write before the promotion is reported, and even if the promotion is reported as failed.
    pub fn may_become_primary(&mut self, epoch: Epoch) {
        self.server.primary_epoch = Some(epoch);
        self.server.admits_clients = false;
    }

    pub fn promoted(&mut self, epoch: Epoch, status: ServerStatus, now: BootInstant) {
        self.may_become_primary(epoch);
        self.set_status(status, now);
        self.since = now;
    }

    /// No WAL receiver is running, and none will be started for an epoch before this one.
    pub fn promised(&mut self, epoch: Epoch) {
        self.promise_proven = Some(epoch);
        self.server.following = None;
        if let Some(status) = &mut self.server.status {
            status.has_upstream = false;
            status.streaming = false;
        }
    }

    pub fn followed(&mut self, upstream: Upstream, now: BootInstant) {
        // If the server leaves an upstream standby that has sent nothing for too long, this is noted, so that the member
        // does not return to that standby at once.
        let has_waited = self.streaming_epoch() == Epoch(0)
            && self.server.following.is_some()
            && now.since(self.since) >= UPSTREAM_PATIENCE;
        if has_waited && matches!(self.server.source, WalSource::Standby(_)) {
            self.upstream_failed = Some(now);
        }
        self.promise_proven = None;
        self.server.following = Some((upstream.leader, upstream.epoch));
        self.server.source = upstream.source;
        self.since = now;
        if let Some(status) = &mut self.server.status {
            // The stream was that of the previous leader.
            status.has_upstream = true;
            status.streaming = false;
        }
    }

    /// Called before the commit quorum is changed. If the change fails, it can still have taken effect, or do so later.
    pub fn quorum_unproven(&mut self, now: BootInstant) {
        self.server.proven_quorum = None;
        self.server.checkpoints.is_needed_for_quorum = false;
        self.server.quorum_changed = now;
    }

    pub fn quorum_proven(
        &mut self,
        commits: CommitQuorum,
        since: Lsn,
        status: ServerStatus,
        now: BootInstant,
    ) {
        self.server.proven_quorum = Some((commits, since));
        self.server.quorum_changed = now;
        self.set_status(status, now);
    }

    pub fn clients_admitted(&mut self) {
        self.server.admits_clients = true;
    }

    pub fn admits_clients(&self) -> bool {
        self.server.admits_clients
    }

    /// The epoch of the leader that this member streams from; 0 if it does not stream.
    pub fn streaming_epoch(&self) -> Epoch {
        let streams = self.server.status.as_ref().is_some_and(|status| status.streaming);
        match &self.server.following {
            Some((_, epoch)) if streams => *epoch,
            _ => Epoch(0),
        }
    }

    /// Whether the server streams, or has replayed WAL from the archive that is its only source.
    pub fn gets_wal(&self) -> bool {
        self.server.following.is_some()
            && (self.server.has_restored || self.status().is_some_and(|status| status.streaming))
    }

    pub fn streams_from_source(&self) -> bool {
        self.gets_wal() && self.server.source == WalSource::External
    }

    /// Whether the next probe decides if the stream has ended.
    pub fn may_have_lost_stream(&self) -> bool {
        self.server.stream_loss_ignored
    }

    /// Roles and slots were created.
    pub fn prepared(&mut self) {
        self.primary_prepared = true;
    }

    /// A server is about to become the primary.
    pub fn unprepared(&mut self) {
        self.primary_prepared = false;
    }

    pub fn job_succeeded(&mut self, job: Job) {
        // A server that has only started may fail again. Its failures are kept until it streams or is the primary, so
        // that an endless series of starts and crashes is detected.
        match job {
            Job::Start | Job::Kill | Job::Stop | Job::Restart | Job::Promise | Job::Follow => {}
            Job::Initdb | Job::Rewind | Job::Clone => {
                self.failed = None;
                self.cannot_rewind = false;
                self.end_reinit();
            }
            Job::Swap => (self.failed, self.cannot_rewind) = (None, false),
            Job::StartInPlace
            | Job::Promote
            | Job::AdmitClients
            | Job::Prepare
            | Job::SwitchOver
            | Job::Sync
            | Job::Convert
            | Job::Link
            | Job::AddFiles
            | Job::AddWal
            | Job::FindOld => self.failed = None,
        }
    }

    pub fn job_failed(&mut self, job: Job, why: Diagnostic, now: BootInstant) {
        // After a failed attempt to follow, the configuration files may already name the new upstream server, so even a
        // return to the previous one must write them again.
        if job == Job::Follow {
            self.server.following = None;
        }
        let count = match &self.failed {
            _ if job == Job::Clone => self.copies.failed + 1,
            Some(failed) if failed.job == job => failed.count + 1,
            _ => 1,
        };
        if job == Job::Clone {
            self.copies.failed = count;
            if self.copies.request_has_failed() {
                self.end_reinit();
            }
        }
        self.failed = Some(Failure { job, at: now, count, why });
    }

    /// After a copy that an operator has requested, PostgreSQL is started even in maintenance mode.
    fn end_reinit(&mut self) {
        self.restart |= std::mem::take(&mut self.reinit);
    }

    pub fn forget_failure(&mut self, job: Job) {
        self.failed.take_if(|failed| failed.job == job);
    }

    /// The last failure, unless a later success has cleared it.
    pub fn failed(&self) -> Option<&Failure> {
        self.failed.as_ref()
    }

    /// The contents of the data directory, if it contains a cluster.
    pub fn cluster(&self) -> Option<&ClusterData> {
        match &self.data {
            DataView::Cluster(data) => Some(data),
            _ => None,
        }
    }

    /// The input for `decide`.
    pub fn view(
        &self,
        identity: &Identity,
        job: Option<Job>,
        now: BootInstant,
        probe_timeout: Duration,
    ) -> LocalView {
        let mut data = self.data.clone();
        if let DataView::Cluster(data) = &mut data {
            data.can_rewind &= !self.cannot_rewind;
        }
        LocalView {
            data,
            data_id: identity.data_id,
            lost_wal: identity.lost_wal,
            has_streamed: identity.standby,
            has_caught_up: false,
            promise: identity.promise,
            promise_proven: self.promise_proven,
            // `Member::local` sets these, because they depend on the replicated state.
            promoted_by_hand: None,
            standby_fit_since: None,
            has_known_origin: false,
            upgrade: super::UpgradeWork::default(),
            fetch: super::fetch::FetchView::default(),
            source: super::source::SourceView::default(),
            inspected_in: self.inspected_in,
            pg: self.pg(now, probe_timeout),
            may_write: self.may_write(),
            pg_since: self.since,
            job,
            failed: self.failed.clone(),
            upstream_failed: self.upstream_failed,
            gives_up: self.gives_up.clone(),
            failing: self.server.health.failing.clone(),
            checked_since: self.server.health.first_at,
            primary_since: self.first_check_as_primary.map(|(_, at)| at),
            restarted: self.restarted,
            unproven_restart: None,
            stayed: None,
            all_full_at: None,
            failed_rewinds: self.copies.failed_rewinds,
            has_restarted_for_wal: self.copies.has_restarted,
            useless_copies: self.copies.useless.clone(),
            leader_is_full: self.copies.leader_is_full,
            reinit: self.reinit,
            restart: self.restart,
            restart_due: self.server.restart_due,
            primary_prepared: self.primary_prepared,
            checkpoints: self.server.checkpoints.clone(),
            sync_settled: self.sync_settled,
            guard_hangs: self.guard_hangs,
        }
    }

    fn pg(&self, now: BootInstant, probe_timeout: Duration) -> PgView {
        let server = &self.server;
        if server.pid.is_none() {
            return PgView::Stopped;
        }
        if self.hangs(now, probe_timeout) {
            return PgView::Hung;
        }
        let Some(status) = &server.status else { return PgView::Starting };
        PgView::Running(RunningPg {
            in_recovery: status.in_recovery,
            following: server.following.clone(),
            source: server.source.clone(),
            has_upstream: status.has_upstream,
            streaming: status.streaming,
            timeline: status.timeline,
            received: status.received,
            replayed: status.replayed,
            replay: status.replay.clone(),
            admits_clients: server.admits_clients,
            primary_epoch: server.primary_epoch,
            standbys: status.standbys.clone(),
            replayed_by: status.replayed_by.clone(),
            has_remote_apply: status.has_remote_apply,
            has_stuck_query: server.has_stuck_query,
            stalled: status.stalled,
            is_end_exact: server.incomplete_to.is_some(),
            unloaded: status.unloaded,
            sync: SyncView {
                commits: status.commit_quorum.clone(),
                proven_at: server.proven_quorum.as_ref().map(|(_, since)| *since),
                alone_since: server.alone_since,
                has_silent_standby: server.has_silent_standby,
                changed: server.quorum_changed,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::host::AdoptedServer;
    use super::super::host::{Probe, ProbeResult};
    use super::*;
    use crate::ids::DataId;

    const PID: i32 = 4711;

    fn standby() -> Postgres {
        let server = AdoptedServer {
            pid: PID,
            primary_epoch: None,
            admits_clients: true,
            proven_quorum: None,
        };
        let identity = Identity::new(DataId(1), Epoch(0));
        let adopted = Adopted { incarnation: Default::default(), identity, server: Some(server) };
        Postgres::new(&adopted, BootInstant(0))
    }

    /// Processes a probe; returns whether the server is treated as streaming.
    fn probe(postgres: &mut Postgres, streaming: bool) -> bool {
        let status = ServerStatus { in_recovery: true, streaming, ..ServerStatus::default() };
        let (started_at, result) = (BootInstant(0), ProbeResult::Answer(Box::new(status)));
        postgres.probed(Probe { pid: PID, started_at, result }, BootInstant(0));
        postgres.status().is_some_and(|status| status.streaming)
    }

    #[test]
    fn stream_is_lost_after_two_probes_without_it_not_after_one() {
        let mut postgres = standby();
        assert!(!probe(&mut postgres, false), "it has never streamed");
        assert!(probe(&mut postgres, true));
        assert!(probe(&mut postgres, false), "the first loss is ignored");
        assert!(!probe(&mut postgres, false), "the second loss is not");
        assert!(
            probe(&mut postgres, true) && probe(&mut postgres, false),
            "the first loss after a stream is ignored again"
        );
    }

    #[test]
    fn a_standby_that_may_become_the_primary_accepts_no_clients() {
        let mut postgres = standby();
        assert!(postgres.admits_clients());
        postgres.may_become_primary(Epoch(2));
        assert!(!postgres.admits_clients());
    }

    #[test]
    fn stream_from_the_previous_leader_is_not_attributed_to_the_new_one() {
        let mut postgres = standby();
        assert!(probe(&mut postgres, true));
        let (leader, source) = (MemberName::from("n2"), WalSource::Leader);
        let upstream = Upstream { leader, epoch: Epoch(2), source, data_id: DataId(1) };
        postgres.followed(upstream, BootInstant(0));
        assert!(!probe(&mut postgres, false), "the new leader has not sent anything yet");
        assert!(probe(&mut postgres, true));
    }
}
