//! Carries out the members' requests on the simulated disks, guards, servers and network.

use std::time::Duration;

use howdah_core::member::UpgradeStep;
use howdah_core::member::host::{Answer, Arming, Effect, End, HostRequest, TaskId, Upstream};
use howdah_core::text::Diagnostic;
use howdah_core::{Lsn, MemberName, Position, Timeline};
use howdah_guard::terms::Armed;

use super::host::{GUARD_LIMIT, Machine, Running, reading};
use crate::sim::{STEP, Sim};

/// The cluster's PostgreSQL system identifier.
pub(crate) const SYSTEM: u64 = 7_512_000_001;

pub(crate) type Result = std::result::Result<Answer, Diagnostic>;

pub(crate) fn refused(why: impl ToString) -> Diagnostic {
    Diagnostic(why.to_string())
}

/// The shortest and the longest duration, in steps, and whether the request needs the guard.
fn requirements(request: &HostRequest) -> (u64, u64, bool) {
    match request {
        HostRequest::Arm(_)
        | HostRequest::Enforce { .. }
        | HostRequest::Grace(_)
        | HostRequest::EndGrace { .. }
        | HostRequest::Disarm { .. }
        | HostRequest::FindServer => (0, 0, true),
        HostRequest::FindMissingWal => (0, 1, true),
        HostRequest::Kill => (1, 2, true),
        HostRequest::EndWalReceiver { .. } | HostRequest::BlockClients => (1, 4, true),
        HostRequest::ShutDown { .. } | HostRequest::Promote { .. } => (1, 10, true),
        HostRequest::HandOver { .. } => (2, 20, true),
        HostRequest::Start(_) => (4, 20, true),
        HostRequest::Reload | HostRequest::AdmitClients | HostRequest::Follow(_) => (1, 2, true),
        HostRequest::Save(_)
        | HostRequest::FindEnd
        | HostRequest::ReadHistory(_)
        | HostRequest::RemoveOldData
        | HostRequest::Propose { .. } => (0, 1, false),
        HostRequest::Inspect { .. }
        | HostRequest::UseCopy { .. }
        | HostRequest::CompareWal { .. } => (1, 3, false),
        HostRequest::PreparePrimary { .. } | HostRequest::Checkpoint => (1, 5, true),
        HostRequest::UnblockReplay => (1, 3, true),
        HostRequest::SetCommitQuorum { .. } => (1, 4, true),
        HostRequest::PrepareRewind { .. } => (5, 30, true),
        HostRequest::Initdb | HostRequest::Rewind { .. } => (5, 30, false),
        HostRequest::FetchWal(_) => (2, 20, false),
        HostRequest::AddWal(_) | HostRequest::ExamineSource(_) => (1, 6, false),
        HostRequest::Copy { .. } => (20, 100, false),
        HostRequest::Upgrade { step, .. } => super::upgrade_steps::requirements(*step),
    }
}

impl Sim {
    /// Begins to carry out an effect that a member has asked for.
    pub(crate) fn begin(&mut self, name: &MemberName, effect: Effect) {
        match effect {
            Effect::Ask { task, request: HostRequest::Propose { command, limit } } => {
                self.propose(name, Some((task, limit)), *command);
            }
            Effect::Ask { task, request } => self.begin_request(name, task, request),
            Effect::Abort(task) => {
                let continues = self.chance.once_in(2);
                let Some(agent) = self.agent(name) else { return };
                if !continues {
                    agent.requests.retain(|running| running.task != task);
                } else if let Some(running) = agent.requests.iter_mut().find(|one| one.task == task)
                {
                    // The aborted request is still carried out, at once and before later requests, but is not answered.
                    (running.answered, running.due) = (true, running.began);
                }
            }
            Effect::JobEnded { job, result: Ok(()) } => {
                *self.report.jobs.entry(format!("{job:?}")).or_default() += 1;
            }
            Effect::JobEnded { job, result: Err(why) } => {
                self.record(format!("{name}: {job} failed: {}", why.0));
            }
            Effect::WalLost { .. } => self.record(format!("{name}: WAL was lost")),
            Effect::End(End::Orderly) => {
                let back = self.now + Duration::from_millis(self.chance.between(100, 5000));
                if let Some(machine) = self.machines.get_mut(name) {
                    machine.crash(back);
                }
            }
            Effect::End(End::UnusableData) => {
                // The agent is not started again until an operator has fixed the cause.
                let back = self.now + Duration::from_secs(3600);
                if let Some(machine) = self.machines.get_mut(name) {
                    machine.crash(back);
                }
                self.record(format!("{name}: its agent ended because of its data"));
                self.replace_unknown_system(name);
            }
        }
    }

    fn begin_request(&mut self, name: &MemberName, task: TaskId, request: HostRequest) {
        let now = self.now;
        let (least, most, _) = match request {
            // Much data has changed.
            HostRequest::Rewind { .. } if self.workload.is_realistic() => (100, 200, false),
            _ => requirements(&request),
        };
        let mut due = now + self.steps(least, most) + self.lasting.delay_of(&request);
        let Some(machine) = self.machines.get_mut(name) else { return };
        // The files change at once, but the server reads them only when the request is carried out.
        match &request {
            HostRequest::AdmitClients => machine.disk.files.admits_clients = true,
            HostRequest::BlockClients => machine.disk.files.admits_clients = false,
            HostRequest::Follow(upstream) => {
                let known_end = machine.agent.as_ref().map(|agent| agent.member.status().position);
                machine.disk.files.known_end = known_end.unwrap_or_default();
                machine.disk.files.upstream = Some(upstream.clone());
            }
            HostRequest::EndWalReceiver { .. } => machine.disk.files.upstream = None,
            HostRequest::Rewind { .. } => machine.disk.incomplete = true,
            HostRequest::Checkpoint => due = due.max(machine.checkpoints_until),
            HostRequest::Start(_) => due = due + std::mem::take(&mut machine.recovery),
            HostRequest::Upgrade { step: UpgradeStep::Link, .. } => due = due + machine.linking,
            _ => {}
        }
        let Some(agent) = &mut machine.agent else { return };
        let running =
            Running { task, request, began: now, due, timer: Default::default(), answered: false };
        agent.requests.push(running);
    }

    /// Carries out the requests that are due, in the order in which they were made.
    pub(crate) fn carry_out_requests(&mut self, name: &MemberName) {
        let now = self.now;
        let Some(agent) = self.agent(name) else { return };
        let requests = std::mem::take(&mut agent.requests);
        let hangs_until = self.machines[name].guard.hangs_until;
        let mut left = Vec::new();
        for mut running in requests {
            let (_, _, needs_guard) = requirements(&running.request);
            let hangs = needs_guard && now < hangs_until;
            if hangs && !running.answered && now.since(running.began) >= GUARD_LIMIT {
                running.answered = true;
                let result = self.without_guard(name, &running.request);
                self.reply(name, running.task, result);
            }
            if self.gives_up(&mut running) {
                running.answered = true;
                self.reply(name, running.task, Err(refused("PostgreSQL has made no progress")));
                self.crash_server(name);
                continue;
            }
            // A promotion waits for the replay.
            let has_report = self.server(name).is_some_and(|it| it.report.is_some());
            if hangs
                || now < running.due
                || has_report
                    && matches!(running.request, HostRequest::Promote { .. })
                    && !running.answered
            {
                left.push(running);
                continue;
            }
            let result = self.carry_out(name, &running);
            if !running.answered {
                self.reply(name, running.task, result);
            }
        }
        if let Some(agent) = self.agent(name) {
            // Requests that were made in the meantime follow.
            left.append(&mut agent.requests);
            agent.requests = left;
        }
    }

    /// What the agent does if the guard does not answer in time.
    fn without_guard(&mut self, name: &MemberName, request: &HostRequest) -> Result {
        match request {
            HostRequest::EndWalReceiver { .. } => {
                self.crash_server(name);
                Ok(Answer::KilledWithoutGuard)
            }
            _ => Err(refused("the guard does not answer")),
        }
    }

    /// Reports a result to the agent. During faults, this can take some time.
    fn reply(&mut self, name: &MemberName, task: TaskId, result: Result) {
        let late = self.goes_wrong(6);
        let at = if late { self.now + self.steps(1, 8) } else { self.now };
        if let Some(machine) = self.machines.get_mut(name) {
            machine.answer(at, task, result);
        }
    }

    /// Ends an agent. Requests that the guard has already received may still take effect.
    pub(crate) fn end_agent(&mut self, name: &MemberName) {
        let Some(agent) = self.agent(name) else { return };
        for running in std::mem::take(&mut agent.requests) {
            let (_, _, needs_guard) = requirements(&running.request);
            if needs_guard && self.chance.once_in(2) {
                let _ = self.carry_out(name, &running);
            }
        }
        if let Some(machine) = self.machines.get_mut(name) {
            machine.agent = None;
            machine.guard.grace.configure(None);
        }
    }

    fn carry_out(&mut self, name: &MemberName, running: &Running) -> Result {
        if self.script.fails(name, &running.request)
            || self.lasting.prevents(name, &running.request)
        {
            return Err(refused("simulated"));
        }
        let fails = self.goes_wrong(15);
        if fails && !matches!(running.request, HostRequest::Kill | HostRequest::Arm(_)) {
            self.carry_out_partially(name, &running.request);
            return Err(refused("simulated"));
        }
        let now = self.now;
        let delay = self.steps(0, 2);
        let Some(machine) = self.machines.get_mut(name) else { return Ok(Answer::Done) };
        let pid = machine.server.as_ref().map(|server| server.pid);
        match &running.request {
            HostRequest::Save(_) if now < machine.full_until => return Err(refused("disk full")),
            HostRequest::Save(identity) => {
                let before = std::mem::replace(&mut machine.disk.identity, *identity);
                if identity.promise < before.promise && identity.group == before.group {
                    self.fail(format!("{name} reduces its promise"));
                }
            }
            request @ (HostRequest::Arm(_)
            | HostRequest::Enforce { .. }
            | HostRequest::Grace(_)
            | HostRequest::EndGrace { .. }
            | HostRequest::Disarm { .. }) => return ask_guard(machine, request, now),
            HostRequest::FindServer => return Ok(Answer::Server(pid)),
            HostRequest::ShutDown { .. } if cannot_shut_down(machine) => {
                return Ok(Answer::StillRunning);
            }
            HostRequest::ShutDown { .. } => machine.shut_down(now, delay),
            HostRequest::Kill => machine.end_server(now, delay),
            HostRequest::FindEnd => return Ok(answer_with_end(machine)),
            HostRequest::ReadHistory(_) => return Ok(history_of(machine)),
            HostRequest::FindMissingWal => return Ok(missing_wal(machine)),
            HostRequest::Inspect { .. } => return Ok(Answer::Data(machine.data(now))),
            HostRequest::Start(start) => return self.start(name, start),
            HostRequest::Promote { epoch, timeline, .. } => {
                machine.guard.lease.authority(*epoch, reading(now)).map_err(refused)?;
                let begun = machine.disk.next_timeline.take().unwrap_or(*timeline);
                self.promote(name, Some(*epoch), begun)?;
                if begun != *timeline {
                    return Err(refused(format!("PostgreSQL began timeline {begun}")));
                }
                return Ok(self.server_status(name));
            }
            HostRequest::Initdb => initdb(machine),
            HostRequest::PrepareRewind { .. } if machine.disk.is_inconsistent => {
                return Err(refused("PostgreSQL has made no progress"));
            }
            HostRequest::PrepareRewind { epoch, .. } => {
                machine.rewinds_in = *epoch;
                machine.end_server(now, delay);
            }
            HostRequest::Rewind { source, fork } => return self.rewind(name, source, *fork),
            HostRequest::FetchWal(fetch) => return self.fetch_wal(fetch),
            HostRequest::AddWal(_) => return self.add_wal(name),
            HostRequest::ExamineSource(_) => return self.examine_source(name),
            HostRequest::Copy { source, .. } => return self.copy(name, source),
            HostRequest::UseCopy { keep_old } => return self.use_copy(name, *keep_old),
            HostRequest::CompareWal { source, .. } => return self.compare_wal(name, source),
            HostRequest::HandOver { to, .. } => return self.hand_over(name, to),
            HostRequest::Upgrade { id, step } => return self.upgrade_step(name, *id, *step),
            HostRequest::RemoveOldData | HostRequest::Propose { .. } => {}
            other => return self.change_server(name, other),
        }
        Ok(Answer::Done)
    }

    /// Carries out a request that only changes the running server.
    fn change_server(&mut self, name: &MemberName, request: &HostRequest) -> Result {
        // WAL senders that do not read a new commit quorum in time are ended.
        let sets_quorum = matches!(request, HostRequest::SetCommitQuorum { .. });
        let reconnecting = sets_quorum && self.goes_wrong(2);
        let Some(machine) = self.machines.get_mut(name) else { return Ok(Answer::Done) };
        let wal_end = machine.disk.wal.end;
        let Some(server) = &mut machine.server else {
            return Err(refused("PostgreSQL is not running"));
        };
        let admitted = server.admits_clients();
        // The other requests reload the configuration.
        if !matches!(
            request,
            HostRequest::PreparePrimary { .. }
                | HostRequest::Checkpoint
                | HostRequest::UnblockReplay
        ) {
            server.read(&machine.disk.files, wal_end);
        }
        match request {
            HostRequest::EndWalReceiver { .. } => server.streaming = false,
            HostRequest::SetCommitQuorum { commits, .. } => {
                server.checks_standbys &= server.commits.acks > 0;
                let is_proven = server.checks_standbys || commits.acks == 0;
                (server.commits, server.altered) = (commits.clone(), false);
                for sender in server.senders.values_mut() {
                    sender.commits = commits.clone();
                }
                if reconnecting {
                    server.senders.clear();
                }
                let status = Box::new(machine.status().unwrap_or_default());
                return Ok(if is_proven {
                    Answer::CommitQuorum { since: wal_end.lsn, status }
                } else {
                    Answer::NeedsCheckpoint(status)
                });
            }
            HostRequest::Checkpoint => {
                server.checks_standbys = server.commits.acks > 0;
                return Ok(self.server_status(name));
            }
            HostRequest::BlockClients | HostRequest::UnblockReplay => {
                server.report.take_if(|report| !report.is_stuck);
                return Ok(match request {
                    HostRequest::BlockClients => answer_with_end(machine),
                    _ if server.report.is_some() => Answer::StillRunning,
                    _ => Answer::Done,
                });
            }
            _ => {}
        }
        if server.admits_clients() && !admitted {
            self.becomes_visible(name);
        }
        Ok(Answer::Done)
    }

    /// Applies an effect that a request can have even though it fails: PostgreSQL crashes after the promotion or is
    /// promoted late, or only some WAL senders use the new setting.
    fn carry_out_partially(&mut self, name: &MemberName, request: &HostRequest) {
        let (now, bits) = (self.now, self.chance.next());
        match request {
            HostRequest::Promote { epoch, timeline, .. } => {
                let lease = &self.machines[name].guard.lease;
                let permitted = lease.authority(*epoch, reading(now)).is_ok();
                let late = now + self.steps(1, 40);
                if bits.is_multiple_of(3) && permitted {
                    let _ = self.promote(name, Some(*epoch), *timeline);
                    self.crash_server(name);
                } else if bits % 3 == 1
                    && let Some(server) = self.server(name)
                {
                    server.promotes_at = Some((late, *timeline));
                }
            }
            HostRequest::AddWal(_) if bits.is_multiple_of(2) => _ = self.add_wal(name),
            HostRequest::SetCommitQuorum { commits, .. } => {
                let Some(server) = self.server(name) else { return };
                server.commits = commits.clone();
                for (nth, sender) in server.senders.values_mut().enumerate() {
                    if bits >> nth & 1 == 1 {
                        sender.commits = commits.clone();
                    }
                }
            }
            _ => {}
        }
    }

    /// A duration of `least` to `most` steps.
    pub(crate) fn steps(&mut self, least: u64, most: u64) -> Duration {
        STEP * u32::try_from(self.chance.between(least, most)).unwrap_or(1)
    }
}

fn initdb(machine: &mut Machine) {
    machine.disk.system = Some(SYSTEM);
    machine.disk.incomplete = false;
    machine.disk.wal.end = Position { timeline: Timeline(1), lsn: Lsn(0x0300_0000) };
}

fn cannot_shut_down(machine: &Machine) -> bool {
    machine
        .server
        .as_ref()
        .is_some_and(|it| it.hung || it.report.is_some_and(|report| report.is_stuck))
}

fn history_of(machine: &Machine) -> Answer {
    Answer::History(machine.disk.wal.history.clone())
}

pub(crate) fn answer_with_end(machine: &Machine) -> Answer {
    let wal = &machine.disk.wal;
    Answer::End { position: wal.end, history: wal.history.clone() }
}

fn missing_wal(machine: &Machine) -> Answer {
    Answer::MissingWal(machine.disk.is_inconsistent.then_some(machine.disk.wal.end.lsn))
}

fn ask_guard(
    machine: &mut Machine,
    request: &HostRequest,
    now: howdah_core::BootInstant,
) -> Result {
    match request {
        HostRequest::Arm(arming) => return arm(machine, arming, now),
        HostRequest::Enforce { epoch, seen, terms } => {
            machine.guard.enforce(*epoch, *seen, terms, now).map_err(refused)?
        }
        HostRequest::Grace(terms) => {
            let guard = &mut machine.guard;
            guard
                .grace
                .set_terms(terms.clone(), &mut guard.lease, reading(now))
                .map_err(refused)?;
        }
        HostRequest::EndGrace { epoch, renewals } => {
            machine.guard.grace.end(*epoch, *renewals, now).map_err(refused)?
        }
        HostRequest::Disarm { epoch, renewals, lease_lost } => {
            machine.guard.disarm(*epoch, *renewals, *lease_lost, now).map_err(refused)?;
        }
        other => unreachable!("{other:?} is not for the guard"),
    }
    Ok(Answer::Done)
}

fn arm(machine: &mut Machine, arming: &Arming, now: howdah_core::BootInstant) -> Result {
    let Arming { epoch, renewals, deadline, first, has_support, .. } = *arming;
    let lease = &mut machine.guard.lease;
    let cut = lease.armed().is_some_and(|armed| arming.must_cut(armed.deadline, now));
    match lease.arm(Armed { epoch, renewals, deadline }, cut, reading(now)) {
        // An earlier attempt has set the first deadline.
        Err(_) if first && lease.armed().is_some_and(|armed| armed.epoch == epoch) => {}
        answer => answer.map_err(refused)?,
    }
    if !has_support {
        machine.guard.support.relax(epoch, renewals);
    }
    Ok(Answer::Done)
}

/// Identifies a standby's data to its upstream.
pub(crate) fn standby(
    name: &MemberName,
    upstream: &Upstream,
) -> howdah_core::cluster::sync::Standby {
    howdah_core::cluster::sync::Standby { member: name.clone(), data_id: upstream.data_id }
}
