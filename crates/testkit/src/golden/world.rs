//! The replicated state of a golden script.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;

use howdah_core::cluster::sync::names;
use howdah_core::{ClusterState, Command, DataId, Incarnation, MemberName, Outcome};

use crate::invariant;

type Output = Result<String, Box<dyn Error>>;

/// The ids that a member's commands contain.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemberIds {
    pub incarnation: Incarnation,
    pub data_id: DataId,
}

#[derive(Default)]
pub(super) struct World {
    pub state: ClusterState,
    pub index: u64,
    pub members: BTreeMap<MemberName, MemberIds>,
}

impl World {
    pub(super) fn ids(&self, name: &MemberName) -> Result<MemberIds, String> {
        self.members.get(name).copied().ok_or_else(|| format!("no member {name}"))
    }

    /// Applies a command, and returns the resulting events or the reason for its rejection.
    pub(super) fn commit(&mut self, command: Command) -> Output {
        let before = self.state.clone();
        self.index += 1;
        let outcome = self.state.apply(self.index, command.clone());
        self.check(&before, &command, &outcome)?;
        let mut output = String::new();
        match outcome {
            Outcome::Applied => {
                let new = self.state.events.iter().filter(|event| event.index == self.index);
                for event in new {
                    writeln!(output, "{}: {}", event.detail.kind(), event.text())?;
                }
            }
            Outcome::Rejected(why) => writeln!(output, "rejected: {why}")?,
        }
        Ok(output)
    }

    fn check(
        &self,
        before: &ClusterState,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), String> {
        let violations = invariant::violations(before, &self.state);
        if !violations.is_empty() {
            return Err(format!("{command:?}: {}", violations.join("; ")));
        }
        if matches!(outcome, Outcome::Rejected(_)) && *before != self.state {
            return Err(format!("{command:?} was rejected but changed the state"));
        }
        let text = serde_json::to_string(&self.state).map_err(|err| err.to_string())?;
        let back: ClusterState = serde_json::from_str(&text).map_err(|err| err.to_string())?;
        if back != self.state {
            return Err("the state is different after it was saved and loaded".into());
        }
        // A repeated command must not change who leads. A renewal is excluded, because it increases
        // the number of renewals; its nonce makes this harmless.
        if !matches!(command, Command::Renew(_)) {
            let mut again = self.state.clone();
            again.apply(self.index + 1, command.clone());
            if again.leader != self.state.leader || again.election != self.state.election {
                return Err(format!("{command:?} changed who leads when it was applied twice"));
            }
        }
        Ok(())
    }

    /// A summary of the replicated state.
    pub(super) fn state(&self) -> String {
        let mut out = String::new();
        if let Some(record) = &self.state.leader {
            let _ = writeln!(
                out,
                "leader {} epoch={} renewals={} {:?} timeline={} wal={}",
                record.holder,
                record.epoch,
                record.renewals,
                record.state,
                record.reserved,
                record.wal_lsn
            );
        }
        if let Some(sync) = self.state.sync.record() {
            let _ = writeln!(
                out,
                "sync generation={} epoch={} votes={} or {} alone",
                sync.generation,
                sync.epoch,
                sync.elections,
                names(&sync.complete)
            );
        }
        if let Some(open) = &self.state.election {
            let voted: Vec<&str> = open.ballots.keys().map(MemberName::as_str).collect();
            let _ = writeln!(out, "election epoch={} ballots={voted:?}", open.epoch);
        }
        for (number, record) in &self.state.timelines.recorded {
            let fork = record.parent.map_or_else(
                || "the first".to_owned(),
                |parent| format!("from {} at {}", parent.timeline, parent.end),
            );
            let _ = writeln!(out, "timeline {number} epoch={} {fork}", record.epoch);
        }
        if let Some(change) = self.state.changes.back() {
            for verdict in &change.verdicts {
                let why = match (&verdict.ineligible, verdict.chosen) {
                    (Some(why), _) => why.to_string(),
                    (None, true) => "chosen".to_owned(),
                    (None, false) => "eligible".to_owned(),
                };
                let _ = writeln!(out, "ballot {} {}: {why}", verdict.member, verdict.position);
            }
        }
        out
    }
}
