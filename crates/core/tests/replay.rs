//! Each earlier rule still gives the state that its release has calculated.
//!
//! A line of `released/replay.jsonl` has a small state, log entries after it whose result depends on one rule, and the checksum
//! that the code of the named release has calculated for that result. Most rules have two lines: one from their last release,
//! and one from the next. The store's tests replay the complete logs that the releases have written.

use howdah_core::cluster::earlier::Earlier;
use howdah_core::{ClusterState, Command};

#[derive(serde::Deserialize)]
struct Log {
    rule: String,
    release: String,
    checksum: u32,
    state: ClusterState,
    log: Vec<(u64, Command)>,
}

impl Log {
    fn replayed_checksum(&self) -> u32 {
        let mut state = self.state.clone();
        for (index, command) in &self.log {
            state.apply(*index, command.clone());
        }
        crc32fast::hash(&serde_json::to_vec(&state).expect("a state can be encoded"))
    }

    fn pins(&self, rule: Earlier) -> bool {
        self.rule == format!("{rule:?}")
    }
}

fn logs() -> Vec<Log> {
    let lines = include_str!("released/replay.jsonl").lines();
    lines.map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn each_log_gives_the_checksum_of_its_release() {
    for log in logs() {
        assert_eq!(log.replayed_checksum(), log.checksum, "{} in {}", log.rule, log.release);
    }
}

#[test]
fn each_rule_has_a_log_from_its_last_release() {
    let logs = logs();
    for &rule in Earlier::ALL {
        let is_own = |log: &Log| log.pins(rule) && log.state.feature_level == rule.last_level();
        assert!(logs.iter().any(is_own), "{rule:?}");
    }
}

#[cfg(feature = "fault-injection")]
#[test]
fn the_opposite_of_any_condition_changes_a_checksum() {
    for log in logs() {
        let rule = Earlier::ALL.iter().find(|rule| log.pins(**rule)).expect("the rule exists");
        let inverted = rule.inverted(|| log.replayed_checksum());
        assert_ne!(inverted, log.checksum, "{} in {}", log.rule, log.release);
    }
}
