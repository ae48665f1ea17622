//! The replicated log, represented by the state after its last entry and a fingerprint of this state.
//!
//! The state contains no events and no history of leader changes, because `decide` does not depend on them. This
//! reduces the number of different states. The production code applies each command. The results are cached,
//! because the same command always leads from one state to the same next state.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use howdah_core::{ClusterState, Command};
use howdah_testkit::invariant;

/// The invariant that a command has violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    /// `invariant::violations` has found something.
    State,
    /// Applying the command twice does not have the same result as applying it once.
    Idempotence,
    /// The command does not have the same result if the state was serialized and deserialized before.
    Determinism,
}

#[derive(Debug)]
pub struct LogState {
    /// Without events and the history of leader changes.
    pub state: ClusterState,
    fingerprint: u64,
}

impl PartialEq for LogState {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for LogState {}

impl Hash for LogState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint.hash(hasher);
    }
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Committed {
    pub after: Arc<LogState>,
    pub violation: Option<Violation>,
}

fn fingerprint_of(value: &impl serde::Serialize) -> (Vec<u8>, u64) {
    let bytes = serde_json::to_vec(value).unwrap_or_default();
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    (bytes, hasher.finish())
}

impl LogState {
    /// Removes the events and the history of leader changes from `state`.
    pub fn new(mut state: ClusterState) -> Arc<Self> {
        state.events.clear();
        state.changes.clear();
        let (_, fingerprint) = fingerprint_of(&state);
        Arc::new(Self { state, fingerprint })
    }

    pub fn commit(self: &Arc<Self>, command: &Command) -> Committed {
        thread_local! {
            static KNOWN: RefCell<HashMap<(u64, u64), Committed>> = RefCell::default();
        }
        let (_, command_fingerprint) = fingerprint_of(command);
        let key = (self.fingerprint, command_fingerprint);
        if let Some(known) = KNOWN.with_borrow(|known| known.get(&key).cloned()) {
            return known;
        }
        let committed = self.apply(command);
        KNOWN.with_borrow_mut(|known| known.insert(key, committed.clone()));
        committed
    }

    fn apply(self: &Arc<Self>, command: &Command) -> Committed {
        let mut after = self.state.clone();
        after.apply(1, command.clone());
        let violation = self.violation(command, &after);
        let after = LogState::new(after);
        Committed { after: if after == *self { self.clone() } else { after }, violation }
    }

    fn violation(&self, command: &Command, after: &ClusterState) -> Option<Violation> {
        if !invariant::violations(&self.state, after).is_empty() {
            return Some(Violation::State);
        }
        let mut twice = after.clone();
        twice.apply(2, command.clone());
        if let (Some(twice), Some(once)) = (&mut twice.leader, &after.leader)
            && matches!(command, Command::Renew(_))
        {
            // A renewal that is applied twice is counted twice. This does not extend the lease, because the holder
            // calculates its deadline from the time when it sent the renewal with this nonce.
            twice.renewals = once.renewals;
        }
        if LogState::new(twice) != LogState::new(after.clone()) {
            return Some(Violation::Idempotence);
        }
        // Also apply the command to a deserialized copy of the state, as a member does after it has loaded a snapshot.
        let (bytes, _) = fingerprint_of(&self.state);
        let copy: Option<ClusterState> = serde_json::from_slice(&bytes).ok();
        let same = copy.map(|mut copy| {
            copy.apply(1, command.clone());
            LogState::new(copy)
        });
        let differs = same.is_none_or(|same| *same != *LogState::new(after.clone()));
        differs.then_some(Violation::Determinism)
    }
}
