//! The audit log.
//!
//! An operation or a result that not all members can decode is stored as its text, so every command can be audited.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::access_control::{AUDITS_KEPT, Audit};
use crate::cluster::earlier::Earlier;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{AuditEnd, ClusterState, EventDetail};
use crate::ids::WallTime;

/// An operator's command is about to be carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginAudit {
    pub audit: Audit,
    /// The caller is the Job of the Helm chart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_chart: bool,
}

impl Apply for BeginAudit {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        if !state.replays(Earlier::ForgetsRequests) {
            state.requested.note(&self.audit, self.is_of_chart);
        }
        begin(state, self.audit.clipped());
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.audit.at = now;
    }
}

/// Records how an operator's command has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndAudit {
    pub id: u64,
    pub end: AuditEnd,
}

impl Apply for EndAudit {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { id, end } = self;
        let known = state.audits.iter_mut().rev().find(|audit| audit.id == id);
        let audit = known.ok_or(Rejection::NoSuchAudit)?;
        // The end is recorded only once, so a repeated command changes nothing.
        if audit.end.is_some() {
            return Ok(());
        }
        let end = end.clipped();
        audit.end = Some(end.clone());
        let at = end.at;
        let through = audit.through.clone();
        let who = audit.who.clone();
        let from = audit.from.clone();
        let event =
            EventDetail::OperationEnded { who, from, operation: audit.operation.clone(), end };
        entry.record(state, at, &through, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.end.at = now;
    }
}

/// Adds an entry to the audit log, unless it has one with this id, and keeps the log within its limit.
fn begin(state: &mut ClusterState, audit: Audit) {
    if state.audits.iter().any(|known| known.id == audit.id) {
        return;
    }
    state.audits.push_back(audit);
    while state.audits.len() > AUDITS_KEPT {
        let at = eviction_index(&state.audits);
        state.audits.remove(at);
    }
}

/// The index of the entry to remove. If possible, it belongs to the caller with the most entries, so that no caller can
/// displace the entries of others by sending many commands. Of this caller's commands, failed ones are removed first,
/// then others that have ended. If there are none, the oldest ended command of any caller is removed. Commands that
/// have not ended are removed last.
fn eviction_index(audits: &VecDeque<Audit>) -> usize {
    let mut given: BTreeMap<&str, usize> = BTreeMap::new();
    for audit in audits {
        *given.entry(&audit.who).or_default() += 1;
    }
    let most = given.iter().max_by_key(|(_, count)| **count).map(|(who, _)| *who);
    let first = |fits: &dyn Fn(&Audit, &AuditEnd) -> bool| {
        audits.iter().position(|audit| audit.end.as_ref().is_some_and(|end| fits(audit, end)))
    };
    first(&|audit, end| Some(audit.who.as_str()) == most && !end.done)
        .or_else(|| first(&|audit, _| Some(audit.who.as_str()) == most))
        .or_else(|| first(&|_, _| true))
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::operation::{Operation, OperationError, Success};
    use crate::ids::MemberName;

    fn ended(id: u64, done: bool) -> AuditEnd {
        let result = if done { Ok(Success::Paused) } else { Err(OperationError::NoLeader) };
        AuditEnd::new(WallTime(id), result)
    }

    fn audit(id: u64, who: &str, done: Option<bool>) -> Audit {
        Audit {
            id,
            at: WallTime(id),
            who: who.to_owned(),
            from: "10.0.0.1:4711".to_owned(),
            through: MemberName::from("n1"),
            operation: Operation::Pause,
            end: done.map(|done| ended(id, done)),
        }
    }

    #[test]
    fn entries_of_the_most_active_caller_are_removed_first() {
        // Caller and result of each entry; the index of the entry that is removed.
        let table = [
            (vec![("a", Some(true)), ("b", Some(true)), ("b", Some(true))], 1),
            (vec![("b", Some(true)), ("a", Some(false)), ("b", Some(false))], 2),
            (vec![("b", None), ("b", None), ("a", Some(true))], 2),
            (vec![("b", None), ("b", Some(true)), ("a", Some(true))], 1),
            (vec![("b", None), ("a", None)], 0),
        ];
        for (entries, removed) in table {
            let audits = entries.iter().zip(1..).map(|((who, done), id)| audit(id, who, *done));
            assert_eq!(eviction_index(&audits.collect()), removed, "{entries:?}");
        }
    }

    #[test]
    fn many_failed_commands_do_not_remove_the_entries_of_other_callers() {
        let mut state = ClusterState::default();
        begin(&mut state, audit(1, "alice", Some(true)));
        begin(&mut state, audit(2, "mallory", None));
        for id in 3..3000 {
            begin(&mut state, audit(id, "mallory", None));
            state.audits.back_mut().unwrap().end = Some(ended(id, false));
        }
        assert_eq!(state.audits.len(), AUDITS_KEPT);
        assert_eq!(state.audits[0].who, "alice");
        assert_eq!((state.audits[1].id, state.audits[1].end.is_none()), (2, true));
    }
}
