//! Random sequences of commands. They contain commands that suit the present state, and late or repeated copies of earlier ones.

use howdah_core::cluster::command::{
    CastBallot, CloseElection, Failover, FinishBootstrap, FoundGroup, GrantBootstrap, OpenElection,
    Reclaim, RecordTimeline, Release, Renew, RequestSwitchover, SetFence, SetPause, TransferLease,
    UpsertMember,
};
use howdah_core::{
    Ballot, ClusterId, ClusterState, Command, DataId, Epoch, HistoryEntry, Incarnation,
    LeaderRecord, Lsn, MemberName, MemberRecord, NodeId, Nonce, OpenReason, Outcome, Position,
    Settings, Tags, Timeline, WallTime,
};
use proptest::prelude::*;

pub const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];
pub const AT: WallTime = WallTime(0);

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Renew,
    /// A renewal in maintenance mode.
    RenewPaused,
    Release,
    OpenElection,
    CastBallot,
    CloseElection,
    RecordTimeline,
    RequestSwitchover,
    TransferLease,
    Reclaim,
    Failover,
    SetPause,
    SetFence,
}

/// A new command, which usually suits the state, or a copy of an earlier one.
#[derive(Clone, Debug)]
pub enum Step {
    /// If `unusual` is true, the command does not suit the state, or has rare contents.
    New { kind: Kind, member: usize, other: usize, bytes: u64, unusual: bool },
    /// A copy of the command that was proposed `back` steps earlier.
    Copy { back: usize },
}

pub fn steps() -> impl Strategy<Value = Vec<Step>> {
    let kind = prop_oneof![
        1 => Just(Kind::Renew),
        1 => Just(Kind::RenewPaused),
        1 => Just(Kind::Release),
        1 => Just(Kind::OpenElection),
        4 => Just(Kind::CastBallot),
        2 => Just(Kind::CloseElection),
        2 => Just(Kind::RecordTimeline),
        3 => Just(Kind::RequestSwitchover),
        4 => Just(Kind::TransferLease),
        2 => Just(Kind::Reclaim),
        1 => Just(Kind::Failover),
        1 => Just(Kind::SetPause),
        1 => Just(Kind::SetFence),
    ];
    let unusual = prop::bool::weighted(0.15);
    let new = (kind, 0usize..4, 0usize..4, 0u64..4096, unusual).prop_map(
        |(kind, member, other, bytes, unusual)| Step::New { kind, member, other, bytes, unusual },
    );
    let copy = (1usize..12).prop_map(|back| Step::Copy { back });
    prop::collection::vec(prop_oneof![6 => new, 1 => copy], 1..120)
}

pub fn name(index: usize) -> MemberName {
    NAMES[index].into()
}

pub fn incarnation_of(index: usize) -> Incarnation {
    Incarnation(100 + index as u64)
}

/// A cluster in which n1 leads at first.
pub struct World {
    pub state: ClusterState,
    /// The end of each member's WAL, and the history of its timeline.
    pub ends: Vec<(Position, Vec<HistoryEntry>)>,
    /// All proposed commands, including the rejected ones.
    pub past: Vec<Command>,
}

impl World {
    pub fn new() -> Self {
        let start = Position { timeline: Timeline(1), lsn: Lsn(0x0300_0000) };
        let mut world = Self {
            state: ClusterState::default(),
            ends: vec![(start, Vec::new()); NAMES.len()],
            past: Vec::new(),
        };
        let settings = Settings::default();
        world.commit(Command::from(FoundGroup {
            cluster_id: ClusterId(1),
            scope: "p".into(),
            settings,
        }));
        for index in 0..NAMES.len() {
            let node_id = NodeId(index as u64 + 1);
            let tags = Tags { failover_priority: index as i32 % 3, ..Tags::default() };
            let member = MemberRecord {
                node_id,
                tags,
                feature_level: howdah_core::FEATURE_LEVEL,
                ..MemberRecord::default()
            };
            world.commit(Command::from(UpsertMember { name: name(index), member, at: AT }));
        }
        let (member, incarnation) = (name(0), incarnation_of(0));
        world.commit(Command::from(GrantBootstrap { attempt: 1, member, incarnation, at: AT }));
        world.commit(Command::from(FinishBootstrap {
            attempt: 1,
            member: name(0),
            incarnation: incarnation_of(0),
            system_identifier: 7,
            position: start,
            history: Vec::new(),
            at: AT,
        }));
        world
    }

    pub fn commit(&mut self, command: Command) -> Outcome {
        self.past.push(command.clone());
        self.state.apply(self.past.len() as u64, command)
    }

    pub fn ballot(&self, index: usize, unusual: bool, priority: i32) -> Ballot {
        let (position, history) = self.ends[index].clone();
        Ballot {
            incarnation: incarnation_of(index),
            data_id: DataId(index as u64),
            position,
            history,
            ineligible: (unusual && index == 1).then_some(howdah_core::Ineligible::CannotStart),
            non_electable: unusual && index == 2,
            priority,
            ..Ballot::default()
        }
    }

    pub fn command(&mut self, step: &Step) -> Command {
        let (kind, member, other, bytes, unusual) = match *step {
            Step::New { kind, member, other, bytes, unusual } => {
                (kind, member, other, bytes, unusual)
            }
            Step::Copy { back } => {
                return self.past[self.past.len().saturating_sub(back)..][0].clone();
            }
        };
        self.ends[member].0.lsn.0 += bytes;
        match kind {
            Kind::Renew | Kind::RenewPaused | Kind::Release | Kind::OpenElection => {
                self.lease_command(kind, member, bytes, unusual)
            }
            Kind::CastBallot | Kind::CloseElection => {
                self.election_command(kind, member, other, unusual)
            }
            _ => self.change_command(kind, member, other, unusual),
        }
    }

    /// The leader record, its holder's index, and the epoch for a command, which `unusual` makes outdated.
    fn record(&self, unusual: bool) -> (LeaderRecord, usize, Epoch) {
        let record = self.state.leader.clone().unwrap_or_default();
        let epoch = if unusual { Epoch(record.epoch.0.saturating_sub(1)) } else { record.epoch };
        let holder = index_of(&record.holder);
        (record, holder, epoch)
    }

    fn lease_command(&self, kind: Kind, member: usize, bytes: u64, unusual: bool) -> Command {
        let (record, holder, epoch) = self.record(unusual);
        let proposer = if unusual { member } else { holder };
        match kind {
            Kind::Renew | Kind::RenewPaused => Command::from(Renew {
                epoch,
                incarnation: incarnation_of(proposer),
                nonce: Nonce(bytes),
                ttl_ms: 5000,
                wal_lsn: self.ends[holder].0.lsn,
                paused: matches!(kind, Kind::RenewPaused),
                seen: record.renewals,
                acknowledged: None,
                support: None,
                grace: None,
                at: None,
            }),
            Kind::Release => Command::from(Release {
                epoch,
                renewals: record.renewals,
                holder: name(proposer),
                wal_lsn: unusual.then_some(Lsn(bytes)),
                reason: howdah_core::cluster::history::event::ReleaseReason::Stopping,
                at: AT,
            }),
            _ => Command::from(OpenElection {
                observed_epoch: epoch,
                observed_renewals: record.renewals,
                reason: OpenReason::LeaseRanOut,
                by: name(member),
                at: AT,
            }),
        }
    }

    fn election_command(&self, kind: Kind, member: usize, other: usize, unusual: bool) -> Command {
        let epoch = self.state.epoch().next();
        if matches!(kind, Kind::CloseElection) {
            return Command::from(CloseElection {
                epoch,
                waited_ms: 7,
                missing: Vec::new(),
                expected: None,
                at: AT,
            });
        }
        let ballot = self.ballot(member, unusual, other as i32 % 2);
        Command::from(CastBallot { epoch, member: name(member), ballot, at: AT })
    }

    fn change_command(
        &mut self,
        kind: Kind,
        member: usize,
        other: usize,
        unusual: bool,
    ) -> Command {
        let (record, holder, epoch) = self.record(unusual);
        let proposer = if unusual { member } else { holder };
        let to = self.state.switchover.as_ref().map_or(name(other), |pending| pending.to.clone());
        if matches!(kind, Kind::TransferLease) && !unusual {
            // The target of a switchover has all WAL of the source.
            self.ends[index_of(&to)] = self.ends[holder].clone();
        }
        let source = self.state.transfer.as_ref().map_or(name(other), |t| t.from.clone());
        match kind {
            Kind::RecordTimeline => {
                // The holder promotes its PostgreSQL, and proposes the history file that PostgreSQL has written.
                let (end, mut history) = self.ends[holder].clone();
                if end.timeline < record.reserved {
                    history.push(HistoryEntry { timeline: end.timeline, end: end.lsn });
                    let fork = Position { timeline: record.reserved, lsn: end.lsn };
                    self.ends[holder] = (fork, history.clone());
                }
                let timeline = Timeline(record.reserved.0 + u32::from(unusual));
                Command::from(RecordTimeline {
                    epoch,
                    incarnation: incarnation_of(proposer),
                    timeline,
                    history,
                    at: AT,
                })
            }
            Kind::RequestSwitchover => {
                // Another member copies the holder's data, which is on the newest timeline.
                self.ends[member] = self.ends[holder].clone();
                Command::from(RequestSwitchover {
                    epoch,
                    from: name(proposer),
                    to: name(other),
                    at: AT,
                })
            }
            Kind::TransferLease => Command::from(TransferLease {
                from: name(holder),
                incarnation: incarnation_of(holder),
                epoch,
                renewals: record.renewals,
                shutdown_lsn: self.ends[holder].0.lsn,
                ballot: self.ballot(index_of(&to), unusual, 1),
                to,
                at: AT,
            }),
            Kind::Reclaim => {
                let incarnation = incarnation_of(index_of(&source));
                Command::from(Reclaim { epoch, by: source, incarnation, at: AT })
            }
            Kind::SetPause => Command::from(SetPause { paused: unusual, at: AT }),
            Kind::SetFence => {
                Command::from(SetFence { member: name(member), fenced: unusual, at: AT })
            }
            _ => {
                let candidate = Some(name(other));
                let (allow_data_loss, holder_is_stopped) = (unusual, other == 0);
                Command::from(Failover {
                    epoch,
                    candidate,
                    allow_data_loss,
                    holder_is_stopped,
                    at: AT,
                })
            }
        }
    }
}

pub fn index_of(member: &MemberName) -> usize {
    NAMES.iter().position(|name| *name == member.as_str()).unwrap_or(0)
}
