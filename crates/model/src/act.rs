//! The steps that are possible in a state.

use howdah_core::cluster::command::OpenElection;
use howdah_core::member::decide::decide;
use howdah_core::member::view::{
    AgentView, ClusterData, DataView, LocalView, PgView, RunningPg, View,
};
use howdah_core::{Action, BootInstant, Command, LeaseState, OpenReason, Position};

use crate::start::{FIRST, SYSTEM};
use crate::{Id, KILL, World, name, timings};

#[derive(Clone, Debug, PartialEq)]
pub enum Act {
    /// One tick of real time passes.
    Tick,
    /// The holder reads its clock and sends a renewal.
    Send(Id),
    Commit(usize),
    /// A member applies the next state of the log.
    ApplyNext(Id),
    /// The guard checks its deadline.
    CheckDeadline(Id),
    /// All processes that the guard kills have ended.
    Killed(Id),
    Promote(Id),
    /// A member opens an election.
    Open(Id, OpenReason),
    /// The member wins the open election.
    Win(Id),
    Suspend(Id),
    Resume(Id),
    RestartAgent(Id),
    /// An operator sets a shorter ttl.
    ShortenTtl,
}

/// Names of the kinds of steps.
pub const KINDS: [&str; 13] = [
    "tick",
    "send",
    "commit",
    "apply the next entry",
    "check the deadline",
    "end of the killed processes",
    "promote",
    "open an election",
    "win the election",
    "suspend",
    "resume",
    "restart an agent",
    "shorten the ttl",
];

impl Act {
    /// The index of this kind in [`KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            Act::Tick => 0,
            Act::Send(_) => 1,
            Act::Commit(_) => 2,
            Act::ApplyNext(_) => 3,
            Act::CheckDeadline(_) => 4,
            Act::Killed(_) => 5,
            Act::Promote(_) => 6,
            Act::Open(..) => 7,
            Act::Win(_) => 8,
            Act::Suspend(_) => 9,
            Act::Resume(_) => 10,
            Act::RestartAgent(_) => 11,
            Act::ShortenTtl => 12,
        }
    }
}

pub(super) fn possible(world: &World, acts: &mut Vec<Act>) {
    for id in 0..world.remaining.members {
        let member = &world.members[usize::from(id)];
        if member.suspended {
            acts.push(Act::Resume(id));
        } else {
            running(world, id, acts);
        }
    }
    acts.extend((0..world.proposals.len()).map(Act::Commit));
    if world.remaining.ttl_reductions > 0 {
        acts.push(Act::ShortenTtl);
    }
    if world.remaining.ticks > 0 && in_time(world) {
        acts.push(Act::Tick);
    }
}

/// Whether one more tick may pass. A running guard always checks its deadline in time, and kills PostgreSQL in
/// time.
fn in_time(world: &World) -> bool {
    let mut later = world.clone();
    later.time += 1;
    (0..).zip(&world.members).all(|(id, member): (Id, _)| {
        if member.suspended || member.writes.is_none() {
            return true;
        }
        let (now, next) = (world.clock(id), later.clock(id));
        let checked = member.guard.armed().is_none_or(|armed| armed.deadline > now);
        checked && member.kill_deadline.is_none_or(|by| by > next)
    })
}

fn running(world: &World, id: Id, acts: &mut Vec<Act>) {
    let (member, now) = (&world.members[usize::from(id)], world.clock(id));
    let armed = member.guard.armed();
    if !member.unapplied.is_empty() {
        acts.push(Act::ApplyNext(id));
    }
    if armed.is_some_and(|armed| armed.deadline <= now) {
        acts.push(Act::CheckDeadline(id));
    }
    if member.kill_deadline.is_some() {
        acts.push(Act::Killed(id));
    }
    let record = member.applied.state.held().filter(|record| {
        record.holder == name(id) && record.incarnation == member.lease.incarnation
    });
    if record.is_some()
        && member.renewals_sent < world.remaining.renewals
        && member.kill_deadline.is_none()
    {
        acts.push(Act::Send(id));
    }
    let lease = member.lease.view();
    let armed = lease.armed.filter(|_| lease.own_renewal);
    if member.writes.is_none() && armed.is_some() && record.map(|record| record.epoch) == armed {
        acts.push(Act::Promote(id));
    }
    if let Some(why) = opens(world, id).filter(|_| world.remaining.epochs > 0) {
        acts.push(Act::Open(id, why));
    }
    // Any member can win the open election. The model leaves out the other members' ballots, because they do not
    // depend on time.
    let open = world.log.state.election.is_some() && member.applied == world.log;
    if open && member.writes.is_none() && member.kill_deadline.is_none() {
        acts.push(Act::Win(id));
    }
    if world.remaining.suspensions > 0 {
        acts.push(Act::Suspend(id));
    }
    if world.remaining.agent_restarts > 0 {
        acts.push(Act::RestartAgent(id));
    }
}

/// The reason for which this member opens an election now; `None` if `decide`, with the time of the member's clock,
/// does not open one.
fn opens(world: &World, id: Id) -> Option<OpenReason> {
    let (member, now) = (&world.members[usize::from(id)], world.clock(id));
    let state = &member.applied.state;
    let record = state.leader.as_ref().filter(|record| record.state == LeaseState::Held)?;
    if member.writes.is_some() || member.kill_deadline.is_some() {
        return None;
    }
    let position = Position { timeline: record.reserved, ..FIRST };
    let view = View {
        state,
        me: name(id),
        now,
        timings: timings(record.ttl_ms),
        support: Default::default(),
        has_offered_terms: false,
        agent: AgentView {
            // A guard that has lost its lease has a new incarnation.
            incarnation: member.lease.incarnation,
            members_expected: usize::from(world.remaining.members),
            is_stopped_side: false,
            has_old_guard: false,
            registered: true,
            ..AgentView::default()
        },
        lease: member.lease.view(),
        local: LocalView {
            data: DataView::Cluster(ClusterData {
                system_identifier: SYSTEM,
                disk_end: Some(position),
                ..ClusterData::default()
            }),
            pg: PgView::Running(RunningPg {
                in_recovery: true,
                admits_clients: true,
                ..RunningPg::default()
            }),
            ..LocalView::default()
        },
        peers: std::collections::BTreeMap::new(),
    };
    decide(&view).actions.into_iter().find_map(|action| match action {
        Action::Propose(command) => match *command {
            Command::OpenElection(OpenElection { reason, .. }) => Some(reason),
            _ => None,
        },
        _ => None,
    })
}

/// The time by which all processes have ended if the guard kills them at this deadline.
pub(super) fn kill_limit(deadline: BootInstant) -> BootInstant {
    deadline + KILL
}
