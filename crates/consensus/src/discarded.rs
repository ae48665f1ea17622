//! Finds out what became of a command that this node appended as the Raft leader, and that the log of a later leader
//! has replaced.
//!
//! Another node may still have the entry, and may commit it if it is elected. This becomes impossible once an entry of
//! the later leader is committed, because no entry of an earlier leader can follow it.

use openraft::{EntryPayload, RaftLogReader};

use crate::node::NodeCore;
use crate::types::{Entry, LogId, Logged};

/// Whether this Raft group will certainly never apply the command; `false` if that cannot be shown. `first_index` is the
/// lowest index that its entry can have had.
///
/// Waits until this node has applied an entry of a later leader, so the caller must set a time limit.
pub(crate) async fn is_lost(core: &NodeCore, logged: &Logged, first_index: u64) -> bool {
    // The metrics may still show this node's own term.
    let Ok(successor) = core.raft.with_raft_state(|state| state.vote_ref().leader_id).await else {
        return false;
    };
    let wait = core.raft.wait(None);
    let has_applied = wait.metrics(
        |metrics| metrics.last_applied.is_some_and(|id| id.leader_id >= successor),
        "an entry of a later leader",
    );
    let Some(applied) = has_applied.await.ok().and_then(|metrics| metrics.last_applied) else {
        return false;
    };
    let entries = core.log.clone().try_get_log_entries(first_index..=applied.index).await;
    entries.is_ok_and(|entries| is_absent(logged, &entries, first_index, applied))
}

/// Whether `entries` are the whole log from `first_index` to `last`, and do not contain the command. A snapshot may have
/// replaced some of them.
fn is_absent(logged: &Logged, entries: &[Entry], first_index: u64, last: LogId) -> bool {
    entries.iter().map(|entry| entry.log_id.index).eq(first_index..=last.index)
        && entries.last().is_some_and(|entry| entry.log_id == last)
        && !entries
            .iter()
            .any(|entry| matches!(&entry.payload, EntryPayload::Normal(entry) if entry == logged))
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: 1 }, index)
    }

    fn command(json: &str) -> Logged {
        Logged::from_json(json.into())
    }

    #[test]
    fn only_a_complete_log_shows_that_a_command_is_absent() {
        let log = [
            Entry { log_id: id(1, 5), payload: EntryPayload::Normal(command("1")) },
            Entry { log_id: id(2, 6), payload: EntryPayload::Blank },
        ];
        assert!(is_absent(&command("2"), &log, 5, id(2, 6)));
        assert!(!is_absent(&command("1"), &log, 5, id(2, 6)), "another node has committed it");
        assert!(!is_absent(&command("2"), &log, 4, id(2, 6)), "a snapshot covers entry 4");
        assert!(!is_absent(&command("2"), &[], 5, id(2, 6)), "a snapshot covers all entries");
        assert!(!is_absent(&command("2"), &log, 5, id(3, 6)), "other entries were applied");
    }
}
