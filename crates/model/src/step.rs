//! Performs one step.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{CastBallot, CloseElection, OpenElection, Renew};
use howdah_core::member::host::Arming;
use howdah_core::member::lease::{ForGuard, Lease};
use howdah_core::{Ballot, Command, Incarnation, LeaderRecord, Nonce, Position, WallTime};
use howdah_guard::terms::Armed;
use howdah_os::clock::Reading;

use crate::act::{Act, kill_limit};
use crate::log::LogState;
use crate::start::FIRST;
use crate::{Id, Member, Proposal, SHORT_TTL_MS, World, holder_limit, name};

pub(super) fn next(world: &World, act: Act) -> Option<World> {
    let mut after = world.clone();
    after.act(act)?;
    (after != *world).then_some(after)
}

impl World {
    fn member(&mut self, id: Id) -> &mut Member {
        &mut self.members[usize::from(id)]
    }

    fn act(&mut self, act: Act) -> Option<()> {
        match act {
            Act::Tick => {
                self.time += 1;
                self.remaining.ticks -= 1;
            }
            Act::Send(id) => self.send(id)?,
            Act::Commit(nth) => {
                let Proposal { epoch, incarnation, nonce, ttl_ms, seen, .. } =
                    self.proposals.remove(nth);
                self.commit(&Command::from(Renew {
                    epoch,
                    incarnation,
                    nonce,
                    ttl_ms,
                    wal_lsn: FIRST.lsn,
                    paused: false,
                    seen,
                    acknowledged: None,
                    support: None,
                    grace: None,
                    at: None,
                }));
            }
            Act::ApplyNext(id) => self.apply_next(id),
            Act::CheckDeadline(id) => self.check_deadline(id)?,
            Act::Killed(id) => self.killed(id),
            Act::Promote(id) => {
                let epoch = self.member(id).guard.armed()?.epoch;
                let reading = self.reading(id);
                // Check the lease immediately before the promotion, as the guard does.
                self.member(id).guard.authority(epoch, reading).ok()?;
                self.member(id).writes = Some(epoch);
            }
            Act::Open(id, reason) => {
                let record = self.member(id).applied.state.leader.clone()?;
                self.commit(&Command::from(OpenElection {
                    observed_epoch: record.epoch,
                    observed_renewals: record.renewals,
                    reason,
                    by: name(id),
                    at: WallTime(0),
                }));
            }
            Act::Win(id) => self.win(id)?,
            Act::Suspend(id) => {
                self.remaining.suspensions -= 1;
                self.member(id).suspended = true;
            }
            Act::Resume(id) => {
                self.member(id).suspended = false;
                // After it is resumed, a guard first checks its deadline, and kills PostgreSQL if it has passed.
                let _ = self.check_deadline(id);
                self.killed(id);
            }
            Act::RestartAgent(id) => {
                self.remaining.agent_restarts -= 1;
                let now = self.clock(id);
                let member = self.member(id);
                member.lease = Lease::new(member.lease.incarnation, now);
                member.guard.forget_newest();
                // The new agent first processes the state that was applied last.
                member.unapplied.insert(0, member.applied.clone());
            }
            Act::ShortenTtl => {
                self.remaining.ttl_reductions -= 1;
                self.ttl_ms = SHORT_TTL_MS;
            }
        }
        Some(())
    }

    fn reading(&self, id: Id) -> Reading {
        Reading { boot: self.clock(id), suspended: Duration::ZERO }
    }

    fn send(&mut self, id: Id) -> Option<()> {
        let (now, wanted_ms) = (self.clock(id), self.ttl_ms);
        let member = self.member(id);
        let record = member.applied.state.held()?;
        let ttl_ms = member.lease.ttl_to_propose(record, wanted_ms, holder_limit(wanted_ms));
        let seen = record.renewals;
        member.renewals_sent += 1;
        let nonce = Nonce(u64::from(id) * 100 + u64::from(member.renewals_sent));
        let (epoch, incarnation) = (member.applied.state.held()?.epoch, member.lease.incarnation);
        member.lease.sending(nonce, now);
        member.ttl_ms = wanted_ms;
        self.proposals.push(Proposal { by: id, incarnation, epoch, nonce, ttl_ms, seen });
        self.proposals.sort_unstable();
        Some(())
    }

    fn commit(&mut self, command: &Command) {
        let done = self.log.commit(command);
        self.violation = self.violation.or(done.violation);
        if done.after == self.log {
            return;
        }
        self.log = done.after;
        for member in &mut self.members {
            member.unapplied.push(Arc::<LogState>::clone(&self.log));
        }
    }

    /// The member processes the next state of the log. If this results in a new deadline, the guard gets it
    /// immediately.
    pub(crate) fn apply_next(&mut self, id: Id) {
        let (now, reading) = (self.clock(id), self.reading(id));
        let member = self.member(id);
        member.applied = member.unapplied.remove(0);
        let wanted_ms = member.ttl_ms;
        let limit = |record: &LeaderRecord| holder_limit(record.ttl_ms.min(wanted_ms));
        let state = &member.applied.state;
        let request = member.lease.process_state(state, &name(id), limit, now);
        let Some(ForGuard::Arm(arming)) = request else { return };
        let Arming { epoch, renewals, deadline, .. } = arming;
        let cut = member.guard.armed().is_some_and(|armed| arming.must_cut(armed.deadline, now));
        if member.guard.arm(Armed { epoch, renewals, deadline }, cut, reading).is_ok() {
            member.lease.armed(&arming);
        }
    }

    fn check_deadline(&mut self, id: Id) -> Option<()> {
        let reading = self.reading(id);
        let member = self.member(id);
        let deadline = member.guard.armed()?.deadline;
        member.guard.expire(reading)?;
        member.kill_deadline = Some(kill_limit(deadline));
        Some(())
    }

    /// Completes a pending kill: all processes of PostgreSQL have ended, and the guard starts a new incarnation.
    fn killed(&mut self, id: Id) {
        let member = self.member(id);
        if member.kill_deadline.take().is_some() {
            member.writes = None;
            member.guard.reset();
            member.lease.incarnation = Incarnation(member.lease.incarnation.0 + 1);
            member.lease.lose();
        }
    }

    fn win(&mut self, id: Id) -> Option<()> {
        let epoch = self.log.state.election.as_ref()?.epoch;
        let timeline = self.log.state.timelines.newest()?;
        let at = WallTime(0);
        let ballot = Ballot {
            incarnation: self.member(id).lease.incarnation,
            position: Position { timeline, ..FIRST },
            priority: 1,
            ..Ballot::default()
        };
        self.remaining.epochs = self.remaining.epochs.checked_sub(1)?;
        self.commit(&Command::from(CastBallot { epoch, member: name(id), ballot, at }));
        let (missing, expected) = (Vec::new(), None);
        self.commit(&Command::from(CloseElection { epoch, waited_ms: 0, missing, expected, at }));
        Some(())
    }
}
