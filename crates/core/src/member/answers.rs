//! Takes the steps of a task, and continues it after each answer from the host.

use std::time::Duration;

use super::decide::is_fragile;
use super::host::{Answer, Effect, HostRequest, PeerReport, RepairFailure, Start, TaskId};
use super::identity::IdentityChange;
use super::task::{Purpose, TaskStep};
use super::{Member, replaces_data};
use crate::cluster::activity::job::Job;
use crate::cluster::command::{CastBallot, Command, RecordTimeline, TransferLease};
use crate::ids::{ClusterId, DataId, Epoch, MemberName, WallTime};
use crate::member::view::DataView;
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

/// Pause after a failed proposal.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of proposals to transfer the lease.
const TRANSFER_ATTEMPTS: u32 = 5;
/// Pause before a failed transfer is proposed again, so that a pending renewal can be applied first.
const TRANSFER_PAUSE: Duration = Duration::from_millis(10);
/// Pause between attempts to kill a server that may still be running.
const KILL_PAUSE: Duration = Duration::from_millis(200);
/// Pause before an adopted server is asked again to read its configuration files.
const ADOPTION_PAUSE: Duration = Duration::from_secs(1);

/// Pause before the Raft group is recorded again, if the identity could not be saved.
const GROUP_PAUSE: Duration = Duration::from_secs(1);

/// The result of taking a step.
pub(super) enum AfterStep {
    Ask(HostRequest),
    /// The step has nothing left to do.
    Done,
    /// The step must wait for another task.
    Wait(TaskStep),
    Fail(Diagnostic),
}

impl Member {
    /// Continues all tasks that are not waiting for the host.
    pub(super) fn advance_all(&mut self) {
        let ready = self.tasks.iter().filter(|(_, task)| task.asked.is_none());
        let ready: Vec<TaskId> = ready.map(|(id, _)| *id).collect();
        for id in ready {
            self.advance(id);
        }
    }

    /// Takes the next steps of a task, until one asks the host or must wait.
    pub(super) fn advance(&mut self, id: TaskId) {
        loop {
            let Some(task) = self.tasks.get_mut(&id) else { return };
            if task.asked.is_some() || task.not_before > self.now {
                return;
            }
            let Some(step) = task.steps.pop_front() else {
                let result = task.failed.take().map_or(Ok(()), Err);
                return self.complete(id, result);
            };
            match self.take(id, step) {
                AfterStep::Done => {}
                AfterStep::Ask(request) => return self.ask(id, request),
                AfterStep::Wait(step) => return self.push_front(id, step),
                AfterStep::Fail(why) => return self.complete(id, Err(why)),
            }
        }
    }

    /// Sends a request to the host, after filling in the fields that depend on the member's present state.
    fn ask(&mut self, id: TaskId, mut request: HostRequest) {
        if let HostRequest::Start(start) = &mut request {
            start.holds_lease = self.lease.view().armed.is_some();
            start.access = self.access_at(start);
            self.postgres.starting();
        }
        // If a session does not end, an urgent shutdown soon leads to a kill, which empties the unlogged tables. A primary
        // that must stop, and that no member could succeed, gains nothing from this, so only its shutdown is not urgent.
        if let HostRequest::ShutDown { is_urgent } = &mut request {
            let is_successor = |report: &PeerReport| {
                report.status.eligible
                    && self.now.since(report.received_at) <= self.config.timings.status_recent
            };
            *is_urgent = !self.postgres.may_write()
                || !self.must_stop()
                || self.peers.values().any(is_successor);
        }
        if let HostRequest::HandOver { must_stop, .. } = &mut request {
            *must_stop = self.must_stop();
        }
        // A new attempt begins, and its answer will show whether the leader still lacks a free connection.
        if let HostRequest::CompareWal { .. }
        | HostRequest::PrepareRewind { .. }
        | HostRequest::Copy { .. } = request
        {
            self.postgres.copies.leader_is_full = false;
        }
        if let Some(task) = self.tasks.get_mut(&id) {
            task.found.is_of_source |= matches!(request, HostRequest::Copy { epoch: Epoch(0), .. });
            task.asked = Some(request.clone());
        }
        self.effects.push(Effect::Ask { task: id, request });
    }

    pub(super) fn push_front(&mut self, id: TaskId, step: TaskStep) {
        if let Some(task) = self.tasks.get_mut(&id) {
            task.steps.push_front(step);
        }
    }

    fn take(&mut self, id: TaskId, step: TaskStep) -> AfterStep {
        let Some(found) = self.tasks.get(&id).map(|task| task.found.clone()) else {
            return AfterStep::Done;
        };
        let at = WallTime::default();
        match step {
            // Until the promise was saved, the former leader could send WAL that the new one does not have. The next
            // decision is then to rewind.
            TaskStep::Ask(HostRequest::Follow(_)) if self.has_diverged() => {
                AfterStep::Fail(Diagnostic(
                    "the data contains WAL that is not part of the cluster's history".to_owned(),
                ))
            }
            TaskStep::Ask(request) => AfterStep::Ask(request),
            TaskStep::Record(change) => self.record(change),
            TaskStep::CheckOrigin { source, fork } => self.check_origin(source, fork),
            TaskStep::CheckSource(source) => self.check_source(&source),
            TaskStep::UseCopy { data_id, keep_old } => self.use_copy(id, data_id, keep_old, &found),
            TaskStep::CastBallot { epoch, ineligible, non_electable } => {
                let ballot = self.ballot(found, ineligible, non_electable);
                self.fetch.disk_end_at_vote =
                    self.postgres.cluster().and_then(|data| data.disk_end);
                let member = self.config.me.clone();
                self.propose_now(Command::from(CastBallot { epoch, member, ballot, at }))
            }
            TaskStep::RecordTimeline { epoch, timeline } => {
                self.propose_now(Command::from(RecordTimeline {
                    epoch,
                    incarnation: self.lease.incarnation,
                    timeline,
                    history: self.state.timelines.new_part(found.history),
                    at,
                }))
            }
            TaskStep::Promote { epoch, timeline } => {
                let end = found.position;
                match self.stated_in_ballot(epoch) {
                    // The member has won with WAL that it no longer has. A new data id voids its place in the quorum (rule S7).
                    Some(stated) if end.timeline < stated.timeline || end.lsn < stated.lsn => {
                        let why = format!("the WAL ends at {end}, but the ballot stated {stated}");
                        let fresh = IdentityChange::LostWal(DataId(self.random.draw()));
                        self.fail_after(id, TaskStep::Record(fresh), Diagnostic(why));
                        AfterStep::Done
                    }
                    _ => {
                        AfterStep::Ask(HostRequest::Promote { epoch, from: end.timeline, timeline })
                    }
                }
            }
            TaskStep::Transfer { epoch, to } => {
                let record = self.state.leader.clone().unwrap_or_default();
                let handed_over = if record.epoch == epoch { found.handed_over } else { None };
                let Some((end, ballot)) = handed_over else {
                    let why = format!("this member no longer holds the lease of epoch {epoch}");
                    return AfterStep::Fail(Diagnostic(why));
                };
                self.propose_now(Command::from(TransferLease {
                    from: self.config.me.clone(),
                    incarnation: record.incarnation,
                    epoch,
                    renewals: record.renewals,
                    to,
                    shutdown_lsn: end,
                    ballot,
                    at,
                }))
            }
        }
    }

    /// The preparation of a rewind can take minutes, in which its source may have failed (rule B2).
    fn check_source(&self, source: &MemberName) -> AfterStep {
        match self.peers.get(source).is_some_and(|report| is_fragile(&report.status)) {
            true => AfterStep::Fail(Diagnostic(format!(
                "{source} has just failed, and could interrupt the rewind"
            ))),
            false => AfterStep::Done,
        }
    }

    pub(super) fn has_diverged(&self) -> bool {
        let end = self.postgres.cluster().and_then(|data| Some((data.disk_end?, &data.history)));
        end.is_some_and(|(end, history)| self.state.timelines.diverges_at(end, history).is_some())
    }

    fn propose_now(&self, command: Command) -> AfterStep {
        AfterStep::Ask(self.proposal(command))
    }

    /// Makes a change to the identity durable. The step waits until the record on disk includes the change.
    fn record(&mut self, change: IdentityChange) -> AfterStep {
        if self.identity.is_saving() {
            return AfterStep::Wait(TaskStep::Record(change));
        }
        // If the identity still names another Raft group, the present group is saved before a promise, because a later
        // change of the group would drop the promise.
        let group = self.group_of_data();
        let is_first = matches!(change, IdentityChange::Promise(_))
            && self.identity().is_of_other_group(group);
        let next =
            if is_first && group != ClusterId(0) { IdentityChange::Group(group) } else { change };
        let Some(record) = self.identity.begin(next) else { return AfterStep::Done };
        self.begin(Purpose::Record, [TaskStep::Ask(HostRequest::Save(record))]);
        AfterStep::Wait(TaskStep::Record(change))
    }

    /// Replaces the remaining steps of a task with `last`, after which the task fails.
    pub(super) fn fail_after(&mut self, id: TaskId, last: TaskStep, why: Diagnostic) {
        if let Some(task) = self.tasks.get_mut(&id) {
            task.steps = [last].into();
            task.failed = Some(why);
        }
    }

    pub(super) fn answered(&mut self, id: TaskId, result: Result<Answer, Diagnostic>) {
        // The task may have been aborted.
        let Some(request) = self.tasks.get_mut(&id).and_then(|task| task.asked.take()) else {
            return;
        };
        let continues = match result {
            Ok(answer) => self.succeeded(id, request, answer),
            Err(why) => self.failed(id, &request, why),
        };
        match continues {
            Ok(()) => self.advance(id),
            Err(why) => self.complete(id, Err(why)),
        }
    }

    /// Processes the result of a request that has succeeded. If this returns an error, the task ends.
    fn succeeded(
        &mut self,
        id: TaskId,
        request: HostRequest,
        answer: Answer,
    ) -> Result<(), Diagnostic> {
        let now = self.now;
        if is_answered_by_guard(&request) {
            self.postgres.guard_hangs = false;
        }
        match (request, answer) {
            (HostRequest::Save(_), _) => {
                self.identity.save_ended(true);
                self.evidence.save_failure = None;
            }
            // The first deadline after maintenance mode is set before its renewal is applied, so it gives no right to write.
            (HostRequest::Arm(arming), _) if !arming.first => self.lease.armed(&arming),
            (HostRequest::Propose { command, .. }, _) => self.proposed(&command),
            (HostRequest::Upgrade { id, step }, answer) => {
                return self.upgrade_succeeded(id, step, answer);
            }
            (HostRequest::FindServer, Answer::Server(None)) => self.no_server(id),
            (HostRequest::FindEnd, answer @ Answer::End { position, .. }) => {
                self.postgres.found_last_record(position);
                self.push_front(id, TaskStep::Record(IdentityChange::Floor(position)));
                self.remember(id, answer);
            }
            (HostRequest::ShutDown { .. }, Answer::StillRunning) => {
                self.push_front(id, TaskStep::Ask(HostRequest::Kill));
            }
            (HostRequest::ShutDown { .. } | HostRequest::Kill, _) => self.postgres.exited(now),
            (HostRequest::EndWalReceiver { epoch }, answer) => {
                if matches!(answer, Answer::KilledWithoutGuard) {
                    self.postgres.exited(now);
                    self.postgres.guard_hangs = true;
                }
                self.postgres.promised(epoch);
            }
            (HostRequest::CompareWal { source, fork }, Answer::SameWal(same)) => {
                return self.compared(id, &source, fork, same);
            }
            (_, Answer::MissingWal(end)) => return self.choose_start(id, end),
            (
                HostRequest::Start(Start { primary_epoch, upstream, .. }),
                Answer::Started { pid },
            ) => {
                let following = upstream.map(|upstream| (upstream.leader, upstream.epoch));
                return self.postgres.started(pid, primary_epoch, following, now);
            }
            (HostRequest::FetchWal(fetch), Answer::Fetched(to)) => {
                self.fetch.note_fetched(fetch, to)
            }
            (HostRequest::Follow(upstream), _) => self.postgres.followed(upstream, now),
            (HostRequest::Promote { epoch, .. }, Answer::Status(status)) => {
                self.postgres.promoted(epoch, *status, now);
            }
            (HostRequest::PreparePrimary { .. }, _) => self.postgres.prepared(),
            (HostRequest::UnblockReplay, answer) => {
                self.postgres.unblocked(!matches!(answer, Answer::StillRunning))
            }
            (_, Answer::NeedsCheckpoint(status)) => {
                self.postgres.quorum_needs_checkpoint(*status, now)
            }
            (HostRequest::AdmitClients, _) => self.postgres.clients_admitted(),
            (
                HostRequest::SetCommitQuorum { commits, .. },
                Answer::CommitQuorum { since, status },
            ) => {
                self.postgres.quorum_proven(commits, since, *status, now);
            }
            (_, Answer::RepairFailed(cause, why)) => return self.repair_failed(cause, why),
            (_, Answer::CopyBroke(why)) => return self.copy_broke(why),
            (_, answer) => self.remember(id, answer),
        }
        Ok(())
    }

    fn proposed(&mut self, command: &Command) {
        if let Some(generation) = command.brings_generation() {
            self.postgres.sync_settled = Some(generation);
        }
    }

    fn repair_failed(&mut self, cause: RepairFailure, why: Diagnostic) -> Result<(), Diagnostic> {
        let copies = &mut self.postgres.copies;
        match cause {
            RepairFailure::SourceIsFull => {
                (copies.leader_is_full, copies.is_excused) = (true, true)
            }
            RepairFailure::Source | RepairFailure::OwnVolume => copies.is_excused = true,
            RepairFailure::CopyIsSmaller => self.postgres.cannot_rewind = true,
            RepairFailure::NeedsLostWal => {
                self.postgres.cannot_rewind |= safety_rules().repair_escalates
            }
        }
        Err(why)
    }

    fn copy_broke(&mut self, why: Diagnostic) -> Result<(), Diagnostic> {
        self.postgres.copies.useless.push(self.now);
        Err(why)
    }

    /// Keeps the result of a request, because later steps of the task need it.
    fn remember(&mut self, id: TaskId, answer: Answer) {
        if let Answer::HandedOver { .. } = answer {
            // The lease is about to be transferred, so it is no longer renewed. The server is marked as ended now:
            // until the guard reports its end, it would look like a primary without a lease.
            self.lease.withhold(self.now);
            self.postgres.exited(self.now);
        }
        if let Answer::Data(DataView::Cluster(data)) = &answer {
            for change in self.compare_with_identity(data).into_iter().rev() {
                self.push_front(id, TaskStep::Record(change));
            }
        }
        let Some(found) = self.tasks.get_mut(&id).map(|task| &mut task.found) else { return };
        match answer {
            Answer::End { position, history } => {
                found.position = position;
                found.history = history;
            }
            Answer::History(history) => found.history = history,
            Answer::Status(status) => found.position.lsn = status.received,
            Answer::HandedOver { end, ballot } => found.handed_over = Some((end, *ballot)),
            Answer::Data(data) => found.data = Some(data),
            Answer::Source(report) => found.source = Some(report),
            Answer::Copied { wal_saved } => found.wal_saved = wal_saved,
            Answer::Restored => found.is_restored = true,
            _ => {}
        }
    }

    /// No server is running, so the next step, stopping a server or its WAL receiver, counts as done.
    fn no_server(&mut self, id: TaskId) {
        if self.postgres.pid().is_some() {
            self.postgres.exited(self.now);
        }
        let next = self.tasks.get_mut(&id).and_then(|task| task.steps.pop_front());
        if let Some(TaskStep::Ask(HostRequest::EndWalReceiver { epoch })) = next {
            self.postgres.promised(epoch);
        }
    }

    fn ends_wal_receiver_next(&self, id: TaskId) -> bool {
        let next = self.tasks.get(&id).and_then(|task| task.steps.front());
        matches!(next, Some(TaskStep::Ask(HostRequest::EndWalReceiver { .. })))
    }

    /// Reacts to a request that has failed, or whose result is unknown. If this returns an error, the task ends.
    fn failed(
        &mut self,
        id: TaskId,
        request: &HostRequest,
        why: Diagnostic,
    ) -> Result<(), Diagnostic> {
        match request {
            HostRequest::Save(_) => {
                self.evidence.save_failure = Some(why.clone());
                if let Some(change) = self.identity.save_ended(false) {
                    self.not_recorded(change, &why);
                }
            }
            HostRequest::Upgrade { id, step } => self.upgrade_failed(*id, *step, &why),
            HostRequest::FindServer if !safety_rules().guard_answer_required => self.no_server(id),
            // The next step proves that there is no WAL receiver, whether or not a server is running.
            HostRequest::FindServer if self.ends_wal_receiver_next(id) => return Ok(()),
            // The server may still start, for example when the guard responds again. Its data must not be touched until
            // it is proven that no server is running. This also proves that there is no WAL receiver.
            HostRequest::Start(_) | HostRequest::EndWalReceiver { .. } => {
                self.fail_after(id, TaskStep::Ask(HostRequest::Kill), why);
                return Ok(());
            }
            // This kill follows a failed start or promise (see above), so it is repeated until it succeeds.
            HostRequest::Kill if self.tasks.get(&id).is_some_and(|task| task.failed.is_some()) => {
                return self.again(id, TaskStep::Ask(HostRequest::Kill), KILL_PAUSE);
            }
            HostRequest::Propose { command, .. } => {
                if let Command::TransferLease(TransferLease { epoch, to, .. }) = &**command {
                    let again = TaskStep::Transfer { epoch: *epoch, to: to.clone() };
                    return self.transfer_again(id, again, why);
                }
            }
            _ => {}
        }
        Err(why)
    }

    /// A change to the identity could not be saved. Tasks that wait for it fail, except for `Floor` and `SameWal`:
    /// the floor only helps to detect lost WAL, and WAL can be compared again.
    fn not_recorded(&mut self, change: IdentityChange, why: &Diagnostic) {
        let waits = |step: Option<&TaskStep>| match (step, change) {
            // A promise can be waiting for the group to be saved first; see `record`.
            (Some(TaskStep::Record(IdentityChange::Promise(_))), IdentityChange::Group(_)) => true,
            _ => step == Some(&TaskStep::Record(change)),
        };
        let waiting = self.tasks.iter().filter(|(_, task)| waits(task.steps.front()));
        let waiting: Vec<TaskId> = waiting.map(|(id, _)| *id).collect();
        for id in waiting {
            if let IdentityChange::Floor(_) | IdentityChange::SameWal = change {
                self.tasks.get_mut(&id).and_then(|task| task.steps.pop_front());
            } else {
                self.complete(id, Err(why.clone()));
            }
        }
    }

    /// Proposes a transfer again that was rejected, or whose result is unknown. It must state the current number of
    /// renewals, which a pending renewal may have changed.
    fn transfer_again(
        &mut self,
        id: TaskId,
        again: TaskStep,
        why: Diagnostic,
    ) -> Result<(), Diagnostic> {
        let Some(task) = self.tasks.get_mut(&id) else { return Ok(()) };
        task.failures += 1;
        if task.failures >= TRANSFER_ATTEMPTS {
            return Err(Diagnostic(format!("the transfer of the lease failed: {}", why.0)));
        }
        self.again(id, again, TRANSFER_PAUSE)
    }

    /// Repeats a step after a pause.
    fn again(&mut self, id: TaskId, step: TaskStep, pause: Duration) -> Result<(), Diagnostic> {
        if let Some(task) = self.tasks.get_mut(&id) {
            task.not_before = self.now + pause;
            task.steps.push_front(step);
        }
        Ok(())
    }

    /// Ends a task, whether or not all its steps were taken.
    fn complete(&mut self, id: TaskId, result: Result<(), Diagnostic>) {
        let Some(task) = self.tasks.remove(&id) else { return };
        if let (Purpose::Fetch | Purpose::Job(Job::AddWal), Err(why)) = (task.purpose, &result) {
            self.fetch.note_failure(why.clone(), self.now);
        }
        match task.purpose {
            Purpose::Job(job) => self.job_ended(job, result),
            Purpose::Proposal(kind) => {
                self.pauses.remove(&kind);
                if result.is_err() {
                    self.pauses.insert(kind, self.now + PROPOSAL_PAUSE);
                }
            }
            Purpose::Renewal => self.lease.renewing = false,
            Purpose::Inspection => self.inspected(result.map(|()| task.found.data)),
            Purpose::Examination => {
                let report = result.map(|()| *task.found.source.unwrap_or_default());
                self.source.examined(report, self.now);
            }
            Purpose::Adoption(pid) if result.is_err() && self.postgres.pid() == Some(pid) => {
                self.reload_adopted(pid, self.now + ADOPTION_PAUSE);
            }
            Purpose::Checkpoint(pid) if self.postgres.pid() == Some(pid) => {
                self.postgres.checkpoint_ended(result.map(|()| task.found.position.lsn), self.now);
            }
            // The next probe shows whether another attempt is needed.
            Purpose::Unblock if result.is_err() => self.postgres.unblocked(true),
            Purpose::Group if result.is_err() => self.record_group(self.now + GROUP_PAUSE),
            Purpose::Restore => {
                self.postgres.inspect = true;
                self.postgres.data = DataView::Unknown;
            }
            Purpose::Group
            | Purpose::Adoption(_)
            | Purpose::Checkpoint(_)
            | Purpose::Unblock
            | Purpose::Deadline
            | Purpose::Fetch
            | Purpose::Preparation
            | Purpose::Record
            | Purpose::Floor
            | Purpose::Cleanup => {}
        }
    }

    fn job_ended(&mut self, job: Job, result: Result<(), Diagnostic>) {
        if replaces_data(job) {
            self.postgres.inspect = true;
            self.postgres.data = DataView::Unknown;
        }
        // Each copy counts as useless until the server gets WAL or becomes the primary, which clears the list.
        if job == Job::Clone && result.is_ok() {
            self.postgres.copies.useless.push(self.now);
        }
        let is_excused = std::mem::take(&mut self.postgres.copies.is_excused);
        if job == Job::Rewind && result.is_err() && !is_excused {
            self.postgres.copies.rewind_has_failed(self.now, self.config.timings.ttl);
        }
        match &result {
            Ok(()) => self.postgres.job_succeeded(job),
            Err(why) => self.postgres.job_failed(job, why.clone(), self.now),
        }
        self.effects.push(Effect::JobEnded { job, result });
    }
}

/// Whether the success of this request proves that the guard does not hang.
fn is_answered_by_guard(request: &HostRequest) -> bool {
    matches!(request, HostRequest::FindServer | HostRequest::FindMissingWal | HostRequest::Kill)
}
