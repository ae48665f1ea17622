//! Commands of the replicated log, and the state that results from them.

use std::collections::BTreeSet;

use howdah_consensus::fuzzing;
use howdah_core::cluster::command::{Command, SetSecrets};
use howdah_core::options::raft::MAX_COMMAND_BYTES;
use howdah_core::{ClusterState, Outcome};
use howdah_testkit::invariant;

use crate::parts;

const MAX_COMMANDS: usize = 60;

/// Input: commands as JSON, one per line, and optionally a state before them.
///
/// - A decoded command is encoded to JSON that gives the same command.
/// - The same commands always give the same state.
/// - A rejected command changes nothing.
/// - The invariants hold, unless the input contains a state, which can be arbitrary.
/// - No error contains a secret.
pub fn apply(bytes: &[u8]) -> bool {
    let parts = parts(bytes, 2);
    let (initial, lines) = match parts[..] {
        [state, lines] => match serde_json::from_slice::<ClusterState>(state) {
            Ok(state) => (Some(state), lines),
            Err(_) => return false,
        },
        _ => (None, bytes),
    };
    let lines = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let commands: Vec<Command> = lines.take(MAX_COMMANDS).filter_map(command).collect();
    let mut state = initial.clone().unwrap_or_default();
    for (index, command) in commands.iter().enumerate() {
        let before = state.clone();
        let outcome = state.apply(index as u64, command.clone());
        if let Outcome::Rejected(why) = outcome {
            assert_eq!(before, state, "{command:?} was rejected: {why}");
            assert!(!why.to_string().is_empty());
        } else if initial.is_none() {
            let found = invariant::violations(&before, &state);
            assert!(found.is_empty(), "{command:?}: {}", found.join("; "));
        }
    }
    let mut again = initial.unwrap_or_default();
    for (index, command) in commands.iter().enumerate() {
        again.apply(index as u64, command.clone());
    }
    assert_eq!(again, state);
    let json = serde_json::to_vec(&state).expect("states can be represented in JSON");
    assert_eq!(serde_json::from_slice(&json).ok(), Some(state));
    !commands.is_empty()
}

fn command(json: &[u8]) -> Option<Command> {
    if json.len() > MAX_COMMAND_BYTES {
        return None;
    }
    match fuzzing::command(json) {
        Ok(command) => {
            let again = serde_json::to_vec(&command).expect("commands can be represented in JSON");
            assert_eq!(fuzzing::command(&again).as_ref(), Ok(&command));
            let shown = format!("{command:?}");
            if let Command::SetSecrets(SetSecrets { secrets }) = &command {
                for secret in [&secrets.replication, &secrets.rewind] {
                    // Short texts can also occur by chance.
                    assert!(
                        secret.len() < 4
                            || !shown.contains(secret.as_str())
                            || is_shown_without_secrets(secret)
                    );
                }
            }
            Some(command)
        }
        Err(why) => {
            assert!(!why.is_empty());
            if contains(json, b"SetSecrets") {
                hides_strings(json, &why);
            }
            None
        }
    }
}

/// Whether the command's `Debug` output contains this text even if the secrets are empty.
fn is_shown_without_secrets(secret: &str) -> bool {
    format!("{:?}", Command::from(SetSecrets { secrets: Default::default() })).contains(secret)
}

fn contains(bytes: &[u8], what: &[u8]) -> bool {
    bytes.windows(what.len()).any(|window| window == what)
}

/// The error must not contain a string of a command with secrets, except the names of its fields.
/// Only strings that look like generated passwords are checked, because the error message itself can
/// contain other words.
fn hides_strings(json: &[u8], why: &str) {
    let field_names: BTreeSet<&str> =
        ["SetSecrets", "replication", "rewind", "secrets"].into_iter().collect();
    let text = String::from_utf8_lossy(json);
    for word in text.split('"').skip(1).step_by(2) {
        let is_password = word.len() >= 8
            && word.bytes().any(|byte| byte.is_ascii_digit())
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_password && !field_names.contains(word) {
            assert!(!why.contains(word), "the error contains {word}: {why}");
        }
    }
}
