//! The simulated replicated log. Proposals can be lost, delayed or repeated, and members can apply entries late.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::member::host::{Answer, HostEvent, TaskId};
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, ChangeKind, Command, MemberName, Outcome};

use super::Sim;
use crate::invariant;

const EVENTS_KEPT: usize = 5;

/// A proposal that is not committed yet.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    command: Command,
    from: MemberName,
    commit_at: BootInstant,
    /// The task that waits for the result, and the end of its time limit. `None` if no task waits, for example for an
    /// operator's request.
    task: Option<(TaskId, BootInstant)>,
    fate: Fate,
}

/// What happens to a proposal on its way to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is committed if the proposer can reach a majority when it is due.
    Arrives,
    Lost,
    /// A second copy of a proposal. It has already reached the other members, and is therefore committed even if the
    /// proposer is disconnected.
    Repetition,
}

impl Sim {
    /// Whether `name` can reach a Raft majority.
    pub(super) fn quorum(&self, name: &MemberName) -> bool {
        self.machines[name].can_send(self.now) && self.has_majority()
    }

    pub(super) fn next_index(&self) -> usize {
        self.first_state + self.states.len()
    }

    /// No proposal of the old Raft group reaches its successor.
    pub(super) fn lose_proposals(&mut self) {
        self.proposals.iter_mut().for_each(|proposal| proposal.fate = Fate::Lost);
    }

    pub(super) fn propose(
        &mut self,
        from: &MemberName,
        task: Option<(TaskId, Duration)>,
        mut command: Command,
    ) {
        if let Command::Renew(renew) = &mut command {
            renew.at = Some(self.wall_time());
        }
        if let Command::CloseElection(close) = &command {
            self.note_witnesses(from, close.epoch);
        }
        let mut proposal = Proposal {
            command,
            from: from.clone(),
            commit_at: (self.now + self.steps(0, 2)).max(self.log_is_written_at()),
            task: task.map(|(task, limit)| (task, self.now + limit)),
            fate: Fate::Arrives,
        };
        if self.goes_wrong(10) {
            let commit_at = self.now + Duration::from_millis(self.chance.between(100, 4000));
            let (task, fate) = (None, Fate::Repetition);
            self.proposals.push(Proposal { commit_at, task, fate, ..proposal.clone() });
        }
        if self.goes_wrong(12) || self.script.fails_kind(from, "Propose") {
            proposal.fate = Fate::Lost;
        }
        self.proposals.push(proposal);
    }

    /// A copy of a proposal, which is committed some seconds later.
    pub(super) fn propose_late(&mut self, from: &MemberName, command: Command) {
        let (from, commit_at) = (from.clone(), self.now + Duration::from_secs(3));
        self.proposals.push(Proposal {
            command,
            from,
            commit_at,
            task: None,
            fate: Fate::Repetition,
        });
    }

    /// Called when an agent has started. Its tasks can have the same numbers as those of the previous agent.
    pub(super) fn forget_tasks(&mut self, name: &MemberName) {
        for proposal in self.proposals.iter_mut().filter(|proposal| proposal.from == *name) {
            proposal.task = None;
        }
    }

    /// Commits the proposals that are due, and reports the results.
    pub(super) fn deliver(&mut self) {
        let now = self.now;
        for mut proposal in std::mem::take(&mut self.proposals) {
            if now < proposal.commit_at {
                // The proposer stops waiting, but the entry remains in the queue of the disks.
                let is_late = |(_, until): &mut (TaskId, BootInstant)| now >= *until;
                if let Some((task, _)) = proposal.task.take_if(is_late)
                    && let Some(machine) = self.machines.get_mut(&proposal.from)
                {
                    machine.answer(now, task, Err(Diagnostic("the result is unknown".into())));
                }
                self.proposals.push(proposal);
                continue;
            }
            let arrives = match proposal.fate {
                Fate::Arrives => self.quorum(&proposal.from),
                Fate::Repetition => !self.machines[&proposal.from].is_outside,
                Fate::Lost => false,
            };
            let result = if arrives && self.has_majority() {
                self.try_commit(proposal.command).map(|()| Answer::Done)
            } else if proposal.task.is_some_and(|(_, until)| now < until) {
                // The task receives no result before the end of its time limit.
                proposal.fate = Fate::Lost;
                self.proposals.push(proposal);
                continue;
            } else {
                Err(Diagnostic("the result is unknown".into()))
            };
            if let Some((task, _)) = proposal.task
                && let Some(machine) = self.machines.get_mut(&proposal.from)
            {
                machine.answer(now, task, result);
            }
        }
    }

    /// Like `try_commit`, for a proposer that does not wait for the result.
    pub(super) fn commit(&mut self, command: Command) {
        self.was_accepted = self.try_commit(command).is_ok();
    }

    /// Appends the command to the log, in the form in which a real member would propose it, and applies it.
    fn try_commit(&mut self, command: Command) -> Result<(), Diagnostic> {
        let command = command
            .for_level(self.state.feature_level)
            .map_err(|why| Diagnostic(why.to_string()))?;
        let before = self.state.clone();
        let index = self.next_index();
        let state = Arc::make_mut(&mut self.state);
        let outcome = state.apply(index as u64, command.clone());
        // Each commit copies the state, and old events have no effect.
        while state.events.len() > EVENTS_KEPT {
            state.events.pop_front();
        }
        self.states.push_back(self.state.clone());
        let found = invariant::violations(&before, &self.state);
        if !found.is_empty() {
            self.fail(format!("{command:?}: {}", found.join("; ")));
        }
        if outcome == Outcome::Applied {
            self.check_site_of_leader(&before, &command);
        }
        match (&command, &outcome) {
            (Command::Renew(_), Outcome::Applied) => {}
            (Command::Withdraw(it), Outcome::Applied) => match &self.state.election {
                Some(_) => self.note_situation(&it.member, "it opens an early election"),
                None => self.note_situation(&it.member, "it withdraws its support"),
            },
            (
                Command::BeginSequence(_) | Command::BeginStep(_) | Command::EndStep(_),
                Outcome::Applied,
            ) => {
                let sequence = self.state.sequence.as_ref();
                if sequence
                    .is_some_and(|one| one.position().is_none() && one.stopped_at().is_none())
                {
                    self.note_situation(&"all members".into(), "have completed a sequence");
                }
                self.record(format!("log: {command:?}"));
            }
            // A request and a refusal have no event.
            (Command::AdvancePromotion(_), Outcome::Applied) if self.state.is_standby_cluster() => {
            }
            (_, Outcome::Applied) => {
                self.note_sync_change(&before);
                if let Some(change) = self.state.changes.back().filter(|c| c.epoch > before.epoch())
                {
                    *self.report.changes.entry(change.kind.to_string()).or_default() += 1;
                    match change.kind {
                        ChangeKind::Restore => self.check_restore(&before),
                        ChangeKind::Upgrade => self.check_upgrade(),
                        ChangeKind::UpgradeUndo => self.check_undo(),
                        ChangeKind::Election => _ = self.check_election(&before),
                        ChangeKind::Bootstrap => _ = self.check_promotion(),
                        ChangeKind::Switchover | ChangeKind::Reclaim => {}
                    }
                }
                let last = self.state.events.back().map(|event| event.text());
                self.record(format!("log: {}", last.unwrap_or_default()));
            }
            (_, Outcome::Rejected(why)) => {
                let text = format!("{command:?}");
                // The struct of most commands has the name of its variant.
                let name = text.split([' ', '{']).next().unwrap_or_default();
                let name = name.strip_suffix(&format!("({}", command.name())).unwrap_or(name);
                self.record(format!("log: {name} rejected: {why}"));
            }
        }
        match outcome {
            Outcome::Applied => Ok(()),
            Outcome::Rejected(why) => Err(Diagnostic(why.to_string())),
        }
    }

    /// Applies new entries of the log.
    pub(super) fn apply_log(&mut self, name: &MemberName) {
        let late = self.goes_wrong(3);
        let (now, last) = (self.now, self.next_index() - 1);
        let Some(machine) = self.machines.get_mut(name) else { return };
        if machine.connected(now)
            && now >= machine.receives_nothing_until
            && now >= machine.busy_until
            && !late
        {
            machine.applied = last;
        }
        let applied = machine.applied;
        let Some(agent) = machine.agent.as_mut().filter(|agent| agent.known != Some(applied))
        else {
            return;
        };
        agent.known = Some(applied);
        if let Some(state) = self.states.get(applied.wrapping_sub(self.first_state)) {
            agent.inbox.push((now, HostEvent::Applied(state.clone())));
        }
    }

    /// Removes the states that are no longer needed, because every member has applied a later one.
    pub(super) fn forget_states(&mut self) {
        let needed = self.machines.values().map(|machine| machine.applied).min().unwrap_or(0);
        while self.first_state < needed && !self.upgrades.are_random {
            self.states.pop_front();
            self.first_state += 1;
        }
    }
}
