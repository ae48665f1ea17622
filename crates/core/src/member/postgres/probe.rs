//! Processes the status that PostgreSQL reports when it is probed.

use std::time::Duration;

use super::super::host::{Probe, ProbeResult, ServerStatus};
use super::Postgres;
use crate::cluster::activity::job::Job;
use crate::cluster::rules::election::eligibility::backlog_steps;
use crate::cluster::sync::CommitQuorum;
use crate::ids::{BootInstant, Lsn, MemberName, Position};
use crate::member::cascade::WalSource;
use crate::member::view::{DataView, Replay, WaitingCommits};

impl Postgres {
    /// Processes the result of a probe. The result for an earlier postmaster is ignored. Returns whether the standby
    /// has just begun to get WAL.
    pub fn probed(&mut self, probe: Probe, now: BootInstant) -> bool {
        if self.server.pid != Some(probe.pid) {
            return false;
        }
        match probe.result {
            ProbeResult::Answer(status) => return self.answered(*status, now),
            ProbeResult::Alive => self.server.unresponsive_since = None,
            ProbeResult::Working => {
                self.server.unresponsive_since = None;
                // The server has reported no status yet, but a restart would not help, so the time limits for its start
                // begin again.
                if self.server.status.is_none() {
                    self.since = now;
                }
            }
            // The state of the server has changed since this probe began, so the result is outdated.
            ProbeResult::NoResponse if probe.started_at < self.since => {}
            ProbeResult::NoResponse => {
                self.server.unresponsive_since.get_or_insert(probe.started_at);
            }
        }
        false
    }

    /// Takes the result of a probe. Returns whether the server has just begun to get WAL.
    pub(super) fn answered(&mut self, mut status: ServerStatus, now: BootInstant) -> bool {
        // Without a WAL receiver, a standby reports the timeline of its last restart point. It is never on an older
        // timeline than the one that was found on its disk.
        if status.in_recovery
            && let Some(data) = self.cluster()
            && let Some(end) = data.disk_end.filter(|end| status.timeline < end.timeline)
        {
            status.timeline = end.timeline;
            status.history = data.history.clone();
        }
        // A standby whose connection has ended usually returns within a moment. A single probe without a stream is
        // therefore not treated as a loss of the stream, which would prevent a switchover.
        let before = self.server.status.take();
        let streamed = before.as_ref().is_some_and(|before| before.streaming);
        let lost = status.in_recovery && streamed && !status.streaming;
        self.server.stream_loss_ignored = lost && !self.server.stream_loss_ignored;
        status.streaming |= self.server.stream_loss_ignored;
        // The time limit for a stream begins again when a standby receives WAL.
        if before.as_ref().is_none_or(|before| {
            let advances = before.received < status.received || before.replayed < status.replayed;
            before.streaming != status.streaming || status.in_recovery && advances
        }) {
            self.since = now;
        }
        if status.in_recovery
            && before.as_ref().is_some_and(|before| before.replayed < status.replayed)
        {
            self.server.replayed_at = Some(now);
        }
        // When the files of a tablespace disappear, one inspection is requested, which then finds the data unusable.
        let was_complete = before.as_ref().is_none_or(|server| !server.lacks_tablespace);
        self.inspect |= status.lacks_tablespace && was_complete;
        self.raise_disk_end(&status);
        self.server.unresponsive_since = None;
        let restores = self.server.source == WalSource::Archive
            && before.is_some_and(|before| before.replayed < status.replayed);
        if status.streaming || restores || !status.in_recovery {
            // Earlier failures of starting or following are irrelevant now.
            self.copies.forget();
            let of_start =
                |job| matches!(job, Job::Start | Job::StartInPlace | Job::Follow | Job::AddWal);
            self.failed = self.failed.take().filter(|failed| !of_start(failed.job));
        }
        let begins = status.streaming && !streamed || restores && !self.server.has_restored;
        self.server.has_restored |= restores;
        self.set_status(status, now);
        begins
    }

    /// Raises the known end of the WAL on disk to the reported position. It is never lowered, because a standby that
    /// has just started reports a lower position.
    pub(super) fn raise_disk_end(&mut self, status: &ServerStatus) {
        let DataView::Cluster(data) = &mut self.data else { return };
        let end = Position { timeline: status.timeline, lsn: status.received };
        if self.server.incomplete_to.is_some_and(|known| end <= known) {
            return;
        }
        self.server.incomplete_to = None;
        if data.disk_end.unwrap_or_default() < end {
            data.disk_end = Some(end);
            data.history.clone_from(&status.history);
        }
    }

    /// Called when the end of the last whole record was found on the disk of a standby that has no source of WAL.
    pub fn found_last_record(&mut self, end: Position) {
        let is_detached = |status: &&ServerStatus| status.in_recovery && !status.has_upstream;
        let Some(status) = self.server.status.as_ref().filter(is_detached) else { return };
        let DataView::Cluster(data) = &mut self.data else { return };
        if status.timeline == end.timeline {
            data.disk_end = Some(end);
        }
        self.server.incomplete_to =
            Some(Position { timeline: status.timeline, lsn: status.received.max(end.lsn) });
    }

    pub(super) fn set_status(&mut self, mut status: ServerStatus, now: BootInstant) {
        status.standbys.retain(|standby, _| !self.elsewhere.contains(&standby.member));
        let server = &mut self.server;
        let connected = status.standbys.len();
        server.silence.remove_silent(
            &mut status.standbys,
            status.received,
            now,
            self.silence_limit,
        );
        server.has_silent_standby = status.standbys.len() < connected;
        let alone = status.standbys.is_empty();
        server.alone_since = alone.then(|| server.alone_since.unwrap_or(now));
        let waits = missing_standbys(&status).is_some();
        server.waits_since = waits.then(|| server.waits_since.unwrap_or(now));
        let needs_restart =
            status.replay == Replay::NeedsRestart || status.unloaded.is_some() && status.streaming;
        server.has_stuck_query &= status.replay == Replay::Blocked;
        server.restart_due = needs_restart.then(|| server.restart_due.unwrap_or(now));
        // If the setting has changed, even manually, the earlier proof is no longer valid.
        let same =
            |(quorum, _): &(CommitQuorum, Lsn)| status.commit_quorum.as_ref() == Some(quorum);
        server.proven_quorum = server.proven_quorum.take().filter(same);
        server.status = Some(status);
    }

    /// Called after an attempt to end the queries that hold back the replay.
    pub fn unblocked(&mut self, have_ended: bool) {
        let Some(status) =
            self.server.status.as_mut().filter(|server| server.replay == Replay::Blocked)
        else {
            return;
        };
        self.server.has_stuck_query = !have_ended;
        if have_ended {
            status.replay = Replay::Continues;
        }
    }

    /// Whether the standby is far behind `end` or its own WAL, and its replay has advanced after `since`.
    pub fn catches_up(&self, end: Lsn, since: BootInstant) -> bool {
        let is_behind = |status: &ServerStatus| {
            backlog_steps(end.max(status.received).bytes_since(status.replayed), false) > 0
        };
        self.server.replayed_at > Some(since) && self.status().is_some_and(is_behind)
    }

    /// Why commits are waiting, and for how long.
    pub fn waiting_commits(&self, now: BootInstant) -> Option<(WaitingCommits, Duration)> {
        let missing = missing_standbys(self.server.status.as_ref()?)?;
        let since = self.server.waits_since.map_or(Duration::ZERO, |since| now.since(since));
        Some((WaitingCommits { missing }, since))
    }
}

/// The synchronous standbys that are not streaming, if fewer are streaming than a commit waits for.
fn missing_standbys(status: &ServerStatus) -> Option<Vec<MemberName>> {
    if status.in_recovery {
        return None;
    }
    let quorum = status.commit_quorum.as_ref()?;
    let missing =
        || quorum.standbys.iter().filter(|standby| !status.standbys.contains_key(*standby));
    let too_few = quorum.standbys.len() - missing().count() < quorum.acks;
    too_few.then(|| missing().map(|standby| standby.member.clone()).collect())
}
