//! The status that the host publishes, and requests from operators.

use std::time::Duration;

use super::host::{HostRequest, ServerStatus};
use super::task::Purpose;
use super::{Identity, Member};
use crate::cluster::Ballot;
use crate::cluster::activity::job::Job;
use crate::cluster::operation::LocalRefusal;
use crate::cluster::rules::peer::{PeerData, PeerFacts, PeerView, Restart};
use crate::ids::{Epoch, HistoryEntry, Incarnation, Position, Timeline};
use crate::member::action::{Action, Decision};
use crate::member::decide::newest_ancestors;
use crate::member::reason::Reason;
use crate::member::view::{
    DataView, Failure, LeaseView, LocalView, PgView, Replay, Stopping, WaitingCommits,
};
use crate::text::Diagnostic;

impl Member {
    /// The decision of the last step.
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    pub fn incarnation(&self) -> Incarnation {
        self.lease.incarnation
    }

    pub fn identity(&self) -> &Identity {
        self.identity.get()
    }

    pub fn lease(&self) -> LeaseView {
        self.lease.view()
    }

    /// Whether the guard has suspended PostgreSQL.
    pub fn is_suspended(&self) -> bool {
        self.support.is_suspended
    }

    /// See `SupportReport::promise_ms`.
    pub fn support_ms(&self) -> Option<u64> {
        self.support.promise_ms
    }

    pub fn local(&self) -> LocalView {
        let probe_timeout = self.config.timings.probe_timeout;
        let view = self.postgres.view(self.identity(), self.job(), self.now, probe_timeout);
        let on_disk =
            self.postgres.cluster().and_then(|data| Some((data.disk_end?, &data.history)));
        let on_disk = on_disk.map(|(end, history)| (end.timeline, history));
        let present = on_disk.max(self.server().map(|server| (server.timeline, &server.history)));
        let by_hand = |(timeline, history): (Timeline, &Vec<HistoryEntry>)| {
            self.was_promoted_by_hand(timeline, history).then_some(timeline)
        };
        let has_known_origin = self.has_known_origin();
        let upgrade = self.upgrade.clone();
        LocalView {
            promoted_by_hand: present.and_then(by_hand),
            has_known_origin,
            upgrade,
            source: self.source.clone(),
            fetch: self.fetch.clone(),
            has_caught_up: self.evidence.has_caught_up,
            standby_fit_since: self.heard.standby_is_fit,
            unproven_restart: self.faults.unproven_restart,
            stayed: self.faults.stayed,
            all_full_at: self.faults.all_full_at,
            ..view
        }
    }

    /// Whether the data is on a timeline that a promotion by hand began.
    pub(super) fn was_promoted_by_hand(
        &self,
        timeline: Timeline,
        history: &[HistoryEntry],
    ) -> bool {
        let foreign = self.identity().foreign;
        let recorded = foreign != Timeline(0) && timeline >= foreign;
        recorded || self.state.timelines.differs_from_recorded(timeline, history)
    }

    /// The timeline of a running primary, if this member was never granted it.
    pub(super) fn foreign_timeline(&self) -> Option<Timeline> {
        let timeline = self.server().filter(|server| !server.in_recovery)?.timeline;
        let epoch = self.state.timelines.reserved.get(&timeline);
        let mine = |epoch: &Epoch| {
            let mut changes = self.state.changes.iter();
            changes.any(|change| change.epoch == *epoch && change.to == self.config.me)
        };
        // After a restart, the applied state may not have reached the grant yet. The timeline therefore counts as foreign
        // only if the state has caught up with the promise.
        let known = self.state.election.as_ref().map_or(self.state.epoch(), |open| open.epoch);
        let is_current = !self.state.changes.is_empty() && self.identity().promise <= known;
        (is_current && !epoch.is_some_and(mine)).then_some(timeline)
    }

    /// The server's last known status.
    pub fn server(&self) -> Option<&ServerStatus> {
        self.postgres.status()
    }

    /// The status that is sent to the other members.
    pub fn status(&self) -> PeerView {
        let me = &self.config.me;
        let local = self.local();
        let server = self.postgres.status();
        let running = matches!(local.pg, PgView::Running(_));
        let serves = running && !self.refuses_sessions();
        // The other members would take a position in the WAL of another system for one in theirs.
        let is_foreign = self.data_of_other_system().is_some()
            || self.state.is_standby_cluster() && local.promoted_by_hand.is_some();
        let cluster = if is_foreign { None } else { self.postgres.cluster() };
        let end = cluster.and_then(|data| data.disk_end).unwrap_or_default();
        let stopping = self.stopping != Stopping::No;
        let awaits_first_data = self.state.system_identifier().is_none();
        PeerView {
            age: Duration::ZERO,
            incarnation: self.lease.incarnation,
            data: match &local.data {
                DataView::Unknown => None,
                // What an unfinished rewind has left must not be treated as an empty directory: it may be all that is
                // left of the cluster.
                DataView::Incomplete if awaits_first_data => Some(PeerData::Unusable),
                DataView::Empty | DataView::Incomplete => Some(PeerData::Empty),
                DataView::Unusable(_) | DataView::InUse => Some(PeerData::Unusable),
                DataView::Cluster(data) => Some(PeerData::Cluster(data.system_identifier)),
            },
            running,
            in_recovery: server.is_none_or(|server| server.in_recovery),
            streaming_epoch: self.postgres.streaming_epoch(),
            position: Position {
                timeline: server.map_or(end.timeline, |server| server.timeline),
                lsn: server.map_or(end.lsn, |server| server.received.max(end.lsn)),
            },
            replayed: server.map(|server| server.replayed).filter(|lsn| lsn.0 > 0),
            data_id: local.data_id,
            eligible: serves
                && !stopping
                && self.evidence.save_failure.is_none()
                && !self.is_hindered()
                && self.state.restrictions(me).permit_leading(),
            admits_clients: serves && self.postgres.admits_clients() && !self.support.is_suspended,
            checkpointed: local.checkpoints.has_first,
            stopping,
            // The agent fills this in.
            oldest_wal: None,
            commits_waited: self.waiting_commits().map(|(_, waited)| waited).unwrap_or_default(),
            history: match self.postgres.cluster() {
                Some(data) if awaits_first_data => {
                    newest_ancestors(server.map_or(&data.history, |server| &server.history))
                        .to_vec()
                }
                _ => Vec::new(),
            },
            was_writable: awaits_first_data
                && self.postgres.cluster().is_some_and(|data| data.was_writable),
            facts: self.facts(&local),
        }
    }

    fn facts(&self, local: &LocalView) -> PeerFacts {
        let server = self.postgres.status();
        let awaits_first_data = self.state.system_identifier().is_none();
        PeerFacts {
            inspected_in: if awaits_first_data { local.inspected_in } else { None },
            candidacy: if self.is_hindered() { None } else { self.candidacy(local) },
            offers_wal: !self.is_hindered() && self.has_wal_of_cluster(local),
            failed_fetches: self.fetch.failed.as_ref().map(|failed| failed.count),
            replaces_ballot: self
                .own_ballot()
                .is_some_and(|ballot| local.has_added_wal_since(ballot)),
            archive_answer: self.fetch.archive_answer,
            restart: match local.activity() {
                Some(Job::Stop | Job::Restart | Job::Start) => Some(Restart::Begun),
                _ => local.restart_due.map(|_| Restart::Due),
            },
            lacks_slot: server.is_some_and(|server| server.lacks_slot),
            gets_data: self.gets_data(local),
            gets_wal_of_source: self.gets_wal_of_source(),
            has_caught_up: self.state.sites.is_some() && local.has_caught_up,
            cannot_start: self.state.is_standby_cluster() && local.cannot_start(),
            prepares_undo: self.prepares_undo(),
            cannot_serve: local.failing.is_some(),
            would_serve: self.would_serve(),
            is_being_repaired: matches!(local.job, Some(Job::Rewind | Job::Clone))
                || matches!(local.data, DataView::Empty | DataView::Incomplete)
                || local.pg == PgView::Stopped && self.has_diverged(),
            has_just_failed: self.has_just_failed(),
            still_commits: local.job.is_none_or(Job::is_short)
                && self.stops_clients().is_some_and(|failing| failing.commits_complete),
            lacks_room: server.is_some_and(|server| server.lacks_room),
            cannot_connect: self.cannot_connect(&local.pg, local.pg_since),
            is_replay_blocked: server.is_some_and(|server| server.replay == Replay::Blocked),
        }
    }

    fn own_ballot(&self) -> Option<&Ballot> {
        self.state.election.as_ref()?.ballots.get(&self.config.me)
    }

    pub(super) fn gets_wal_of_source(&self) -> bool {
        self.state.is_standby_cluster() && self.postgres.gets_wal()
    }

    /// See `PeerFacts::gets_data`. After a copy, the server needs some time until it streams.
    fn gets_data(&self, local: &LocalView) -> bool {
        let is_copying = matches!(local.data, DataView::Empty | DataView::Unknown)
            || local.job == Some(Job::Clone);
        let progressed =
            local.pg_since.max(local.useless_copies.last().copied().unwrap_or_default());
        let is_starting = matches!(local.data, DataView::Cluster(_))
            && !(self.evidence.has_caught_up
                && matches!(&local.pg, PgView::Running(pg) if pg.admits_clients))
            && self.now.since(progressed) < self.config.timings.streaming_errors;
        self.state.sites.is_some()
            && (is_copying || is_starting)
            && local.failed.is_none()
            && !self.state.fenced.contains(&self.config.me)
    }

    /// See `MemberFacts::is_working`. The host ends a job or a checkpoint that makes no progress, so one that runs counts.
    /// Repeated attempts do not, because they may never succeed.
    pub fn is_working(&self) -> bool {
        let written = self.state.leader.as_ref().map(|record| record.wal_lsn).unwrap_or_default();
        let is_delayed =
            self.state.members.get(&self.config.me).is_some_and(|member| member.tags.is_delayed());
        let has_job = self.job().is_some_and(|job| !job.is_short());
        let is_first_attempt = self.last_failure().is_none_or(|failure| failure.job.is_short());
        let fetches = self.runs(Purpose::Fetch) && !self.fetch.is_repeated();
        let catches_up = !is_delayed
            && self.postgres.catches_up(written, self.now - self.config.timings.target_catch_up);
        has_job && is_first_attempt || self.postgres.works_on_checkpoint() || fetches || catches_up
    }

    /// Why commits are waiting, and for how long.
    pub fn waiting_commits(&self) -> Option<(WaitingCommits, Duration)> {
        self.postgres.waiting_commits(self.now)
    }

    /// Why the last attempt to save the identity has failed, if it has. The member cannot vote then.
    pub fn save_failure(&self) -> Option<&Diagnostic> {
        self.evidence.save_failure.as_ref()
    }

    /// The last failure of a job, unless a later success has cleared it.
    pub fn last_failure(&self) -> Option<&Failure> {
        self.postgres.failed()
    }

    /// Whether a decision, here or on another member, is waiting for this server's status. If so, the server is probed
    /// more often.
    pub fn is_awaited(&self) -> bool {
        let state = &self.state;
        let me = &self.config.me;
        let is_target = state.switchover.as_ref().is_some_and(|pending| pending.to == *me);
        let reason = &self.decision.reason;
        let catches_up = state.barrier_pending()
            && self
                .server()
                .is_some_and(|server| server.in_recovery && server.replayed < server.received);
        is_target
            || self.postgres.may_have_lost_stream() && state.standby_leader() == Some(me)
            || catches_up
            || self.decision.actions.contains(&Action::UnblockReplay)
            || state.election.is_some()
            || state.upgrades.attempt.is_some()
            || matches!(reason, Reason::AwaitsFlush(_) | Reason::AwaitsStandbys)
    }

    /// An operator requests a new copy of the data.
    ///
    /// # Errors
    /// Why this is not possible now.
    pub fn reinit(&mut self) -> Result<(), LocalRefusal> {
        // A start may never end, and is interrupted.
        if self.job() != Some(Job::Start) {
            self.check_no_long_job()?;
        }
        self.request_copy()
    }

    /// Like [`Self::reinit`], but also ends a copy or a rewind. The host calls this if they make no progress.
    ///
    /// # Errors
    /// Why this is not possible now.
    pub fn reinit_at_once(&mut self) -> Result<(), LocalRefusal> {
        let mut asked = self.tasks.values().filter_map(|task| task.asked.as_ref());
        if !asked
            .any(|request| matches!(request, HostRequest::Copy { .. } | HostRequest::Rewind { .. }))
        {
            return self.reinit();
        }
        self.request_copy().inspect(|()| self.begin_job(&Action::Kill))
    }

    fn request_copy(&mut self) -> Result<(), LocalRefusal> {
        match self.state.held() {
            None if !self.state.is_standby_cluster() => Err(LocalRefusal::NoLeader),
            Some(record) if record.holder == self.config.me => Err(LocalRefusal::IsLeader),
            _ => {
                self.postgres.reinit = true;
                self.postgres.copies.forget();
                Ok(())
            }
        }
    }

    /// An operator requests a restart of PostgreSQL.
    ///
    /// # Errors
    /// Why this is not possible now.
    pub fn restart(&mut self) -> Result<(), LocalRefusal> {
        if self.state.fenced.contains(&self.config.me) {
            return Err(LocalRefusal::Fenced);
        }
        if self.postgres.cluster().is_none() {
            return Err(LocalRefusal::NoData);
        }
        self.check_no_long_job()?;
        if self.state.election.is_some() || self.state.switchover.is_some() {
            return Err(LocalRefusal::ChangingLeader);
        }
        self.postgres.restart = true;
        // The operator may have repaired damaged data.
        self.postgres.inspect |= self.postgres.pid().is_none();
        Ok(())
    }

    /// Checks that no long job is running. An operator's request is accepted during a short job, and waits for its end.
    ///
    /// # Errors
    /// If a long job is running.
    pub fn check_no_long_job(&self) -> Result<(), LocalRefusal> {
        let job = self.job().filter(|job| !job.is_short());
        job.map_or(Ok(()), |job| Err(LocalRefusal::Busy(job)))
    }
}
