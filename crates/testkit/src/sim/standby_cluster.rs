//! A standby cluster and its source: two servers that switch over, fail over with a loss, crash and stop. An operator requests
//! the promotion at any time, and starts no server of the source while a request is pending.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::command::{AdvancePromotion, PromotionStep};
use howdah_core::cluster::standby_cluster::{Risk, SourceHost, StandbyCluster, StandbyRefusal};
use howdah_core::member::host::Answer;
use howdah_core::member::source::{HostState, SourceReport, SourceServer, WalLine};
use howdah_core::{BootInstant, Lsn, MemberName, Position, Settings, Timeline, WallTime};

use super::Sim;
use super::machine::requests::{Result, SYSTEM, refused};
use crate::wal::Wal;

/// The length of a checkpoint's record.
const CHECKPOINT: u64 = 120;
/// The operator sees all members stream for this time, and then stops the source.
const WATCHED: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Runs,
    /// The primary has ended, and its standby will continue without this many bytes.
    Changes {
        loses: u64,
    },
    Stopped,
}

#[derive(Clone, Debug)]
pub(super) struct Foreign {
    pub wal: Wal,
    phase: Phase,
    phase_until: BootInstant,
    /// No member can reach the source until this time.
    cut_until: BootInstant,
    /// The ends of its shutdown checkpoints.
    shutdowns: BTreeSet<Position>,
    /// After the faults: since when all members stream. The first request after the final stop resets it.
    streams_since: Option<BootInstant>,
    /// After the faults, all members have streamed, and the operator has stopped the source for good.
    is_retired: bool,
}

fn hosts() -> [SourceHost; 2] {
    ["a", "b"].map(|host| SourceHost { host: host.to_owned(), port: 5432 })
}

pub fn of_standby_cluster(settings: Settings) -> Settings {
    let source = StandbyCluster { hosts: hosts().into(), ..StandbyCluster::default() };
    Settings { standby_cluster: Some(source), ..settings }
}

impl Foreign {
    fn states(&self) -> [HostState; 2] {
        let wal = WalLine { end: self.wal.end, history: self.wal.history.clone() };
        let server = SourceServer { is_primary: false, major: 15, system_identifier: SYSTEM, wal };
        let standby = HostState::Serves(server.clone());
        match self.phase {
            Phase::Runs => {
                [HostState::Serves(SourceServer { is_primary: true, ..server }), standby]
            }
            Phase::Changes { .. } => [HostState::Stopped, standby],
            Phase::Stopped => [HostState::Stopped, HostState::Stopped],
        }
    }

    fn continue_after_pause(&mut self) {
        if let Phase::Changes { loses } = self.phase {
            let begin = self.wal.history.last().map_or(0, |it| it.end.0);
            self.wal.end.lsn = Lsn(self.wal.end.lsn.0.saturating_sub(loses).max(begin));
            self.wal.fork(Timeline(self.wal.end.timeline.0 + 1));
        }
        self.phase = Phase::Runs;
    }
}

impl Sim {
    /// Provides the source for [`of_standby_cluster`]. The cluster is promoted at the latest after the faults.
    #[must_use]
    pub fn with_source(mut self) -> Self {
        let end = Position { timeline: Timeline(1), lsn: Lsn(0x0300_0000) };
        self.outsiders = Default::default();
        self.foreign = Some(Foreign {
            wal: Wal { end, ..Wal::default() },
            phase: Phase::Runs,
            phase_until: self.now,
            cut_until: self.now,
            shutdowns: BTreeSet::new(),
            streams_since: None,
            is_retired: false,
        });
        self
    }

    /// For a script: the source's primary stops or crashes for this time. If it `loses` bytes, its standby continues without them.
    pub(crate) fn interrupt_source(
        &mut self,
        is_clean: bool,
        loses: Option<u64>,
        lasts: Duration,
    ) -> Option<()> {
        self.foreign.as_mut()?.phase_until = self.now + lasts;
        self.end_primary_of_source(
            is_clean,
            loses.map_or(Phase::Stopped, |loses| Phase::Changes { loses }),
        )
    }

    /// The source's WAL, if this member can stream it now.
    pub(super) fn wal_of_source(&self, name: &MemberName) -> Option<&Wal> {
        let source = self.foreign.as_ref().filter(|it| it.phase == Phase::Runs)?;
        self.reaches_source(name).then_some(&source.wal)
    }

    fn reaches_source(&self, name: &MemberName) -> bool {
        !self.machines[name].is_cut(self.now)
            && self.foreign.as_ref().is_some_and(|it| self.now >= it.cut_until)
    }

    pub(super) fn run_source(&mut self) -> Option<()> {
        let may_start = self.state.is_standby_cluster() && self.state.pending_promotion().is_none();
        self.foreign.as_ref()?;
        let more = self.chance.between(1, 1000).max(1);
        let source = self.foreign.as_mut()?;
        if source.phase == Phase::Runs {
            source.wal.end.lsn.0 += more;
        } else if self.now >= source.phase_until
            && !source.is_retired
            && (may_start || source.phase != Phase::Stopped)
        {
            source.continue_after_pause();
            let end = source.wal.end;
            self.record(format!("source: it continues at {end}"));
        }
        Some(())
    }

    /// Called in each step of the faults.
    pub(super) fn disturb_source(&mut self) -> Option<()> {
        let runs =
            self.foreign.as_ref().filter(|_| self.state.is_standby_cluster())?.phase == Phase::Runs;
        if self.chance.once_in(if runs { 200 } else { 120 }) {
            self.request_promotion();
        }
        if !runs || !self.chance.once_in(150) {
            return None;
        }
        let (until, loses) = (self.now + self.steps(10, 120), self.chance.between(0, 5000));
        self.foreign.as_mut()?.phase_until = until;
        match self.chance.between(0, 4) {
            0 => self.end_primary_of_source(true, Phase::Changes { loses: 0 }),
            1 => self.end_primary_of_source(false, Phase::Changes { loses }),
            2 => self.end_primary_of_source(true, Phase::Stopped),
            3 => self.end_primary_of_source(false, Phase::Stopped),
            _ => {
                self.foreign.as_mut()?.cut_until = until;
                self.record("source: isolated".to_owned());
                Some(())
            }
        }
    }

    /// As in a fast shutdown, connected standbys receive the checkpoint.
    fn end_primary_of_source(&mut self, is_clean: bool, next: Phase) -> Option<()> {
        if is_clean {
            let source = self.foreign.as_mut()?;
            source.wal.end.lsn.0 += CHECKPOINT;
            source.shutdowns.insert(source.wal.end);
            self.write_and_stream();
        }
        let source = self.foreign.as_mut()?;
        source.phase = next;
        let (how, end) = (if is_clean { "stopped" } else { "crashed" }, source.wal.end);
        self.record(format!("source: its primary {how} at {end}; {next:?}"));
        Some(())
    }

    pub(crate) fn request_promotion(&mut self) {
        if let Some(attempt) = self.state.bootstrap.attempt().filter(|_| self.has_majority()) {
            let step = PromotionStep::Request { accepts: Risk::Nothing, by: "operator".into() };
            self.commit(AdvancePromotion { attempt, step, at: WallTime(0) }.into());
        }
    }

    /// After the faults, all members must stream again, and then a promotion must succeed.
    pub(super) fn complete_migration(&mut self) -> Option<()> {
        let source = self.foreign.as_ref().filter(|_| self.state.is_standby_cluster())?;
        let is_current = |name| {
            self.machines[name]
                .server
                .as_ref()
                .is_some_and(|it| it.streaming && it.admits_clients())
                && self.machines[name].disk.wal.is_prefix_of(&source.wal)
        };
        let leader = &self.machines[self.state.standby_leader()?];
        let refusal = self.state.promotion.as_ref().and_then(|it| it.refusal.as_ref());
        if source.is_retired
            && source.streams_since.is_none()
            && refusal == Some(&StandbyRefusal::NotWatched)
        {
            // A fault has outlasted the others. The operator follows the hint, and starts the source again.
            self.foreign.as_mut()?.is_retired = false;
        } else if source.is_retired && self.state.pending_promotion().is_none() {
            self.request_promotion();
            self.foreign.as_mut()?.streams_since = None;
        } else if source.phase != Phase::Runs
            || leader.disk.wal != source.wal
            || !self.state.members.keys().all(is_current)
        {
            self.foreign.as_mut()?.streams_since = None;
        } else if self.now.since(*self.foreign.as_mut()?.streams_since.get_or_insert(self.now))
            >= WATCHED
        {
            self.end_primary_of_source(true, Phase::Stopped);
            self.foreign.as_mut()?.is_retired = true;
        }
        Some(())
    }

    pub(super) fn copy_source(&mut self, name: &MemberName) -> Result {
        let wal =
            self.wal_of_source(name).ok_or_else(|| refused("the source is unavailable"))?.clone();
        if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.copy = Some(wal);
        }
        Ok(Answer::Copied { wal_saved: false })
    }

    pub(super) fn examine_source(&self, name: &MemberName) -> Result {
        let source = self.foreign.as_ref().ok_or_else(|| refused("there is no source"))?;
        let Wal { end, history, .. } = self.machines[name].disk.wal.clone();
        let states = if self.reaches_source(name) {
            source.states()
        } else {
            [HostState::Silent, HostState::Silent]
        };
        Ok(Answer::Source(Box::new(SourceReport {
            system_identifier: self.machines[name].disk.system.unwrap_or_default(),
            own: WalLine { end, history },
            shutdown: source.shutdowns.contains(&end).then(|| Lsn(end.lsn.0 - CHECKPOINT)),
            hosts: hosts().into_iter().zip(states).collect(),
            ..SourceReport::default()
        })))
    }

    /// Rules P1 and P2. Called after the first grant of the lease.
    pub(super) fn check_promotion(&mut self) -> Option<()> {
        let (source, leader) = (self.foreign.clone()?, self.state.held()?.holder.clone());
        let wal = self.machines[&leader].disk.wal.clone();
        if source.phase != Phase::Stopped {
            self.fail(format!("{leader} is promoted while the source runs"));
        } else if !source.shutdowns.contains(&wal.end) {
            self.fail(format!(
                "{leader} is promoted at {}, where the source has not stopped",
                wal.end
            ));
        } else if wal != source.wal {
            // Nothing can tell that the source was started and stopped again between two examinations.
            self.note_situation(&leader, "it is promoted at an earlier stop of the source");
        } else if !source.is_retired {
            self.note_situation(&leader, "it is promoted during the faults");
        }
        self.keep_commits_of(&wal);
        Some(())
    }
}
