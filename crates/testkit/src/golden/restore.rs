//! A restore of the cluster that begins and is cancelled. The simulation has no store, so it cannot succeed.

use howdah_core::backup::{BackupCommand, RestorePlan, Run, Target, Task};
use howdah_core::reason::Diagnostic;
use howdah_core::{Command, Lsn, MemberName, Position, Timeline, WallTime};

use crate::sim::Sim;

pub(super) fn begin(sim: &mut Sim, runner: MemberName) {
    let (at, from) = (WallTime(0), Position::default());
    sim.commit_operator_command(|state| {
        let (epoch, destination) = (state.epoch(), "/backups".to_owned());
        Command::Backup(BackupCommand::Open { epoch, destination, segment_size: 1 << 24, from, at })
    });
    let plan = RestorePlan {
        target: Target::Latest,
        backup: "b".to_owned(),
        timeline: Timeline(1),
        must_reach: Lsn(0),
    };
    sim.commit_operator_command(|state| {
        let (id, epoch, task) = (state.backups.begun + 1, state.epoch(), Task::Restore(plan));
        Command::Backup(BackupCommand::Begin(Run {
            id,
            task,
            runner,
            epoch,
            at,
            slot: None,
            attempt: 0,
        }))
    });
}

pub(super) fn cancel(sim: &mut Sim) {
    let result = Err(Diagnostic("cancelled".to_owned()));
    sim.commit_operator_command(|state| {
        Command::Backup(BackupCommand::End {
            id: state.backups.begun,
            result,
            recoverable_since: None,
            at: WallTime(0),
        })
    });
}
