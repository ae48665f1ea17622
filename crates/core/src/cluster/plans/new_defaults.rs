//! What becomes of `synchronous_mode: off` and `synchronous_mode_strict: false` from a release before 0.7.0.
//!
//! Those releases stored a missing key as these values. A value that no user has written gets today's default. If that
//! is unknown, it stays until an operator chooses.

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::settings::{NotStrict, Settings};
use crate::cluster::sync::Mode;

/// What one source says about an inherited value. Of several sources, the highest variant counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mention {
    /// For example, the member's file has no cluster-wide settings.
    #[default]
    None,
    Omitted,
    /// The value may be written in a place that the members do not know.
    Unclear,
    Written,
    /// It is in the file, but `howdah init` has put it there.
    Generated,
}

/// What the files of one member say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileMentions {
    pub off: Mention,
    pub not_strict: Mention,
}

/// The inherited values that can lose commits with the present members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unchosen {
    Off,
    NotStrict,
    Subscriptions,
}

/// The settings with each inherited value either marked as written, or replaced by the default, as far as that is known.
/// `files` has one entry for each server.
pub fn with_new_defaults(state: &ClusterState, files: &[FileMentions]) -> Settings {
    let mut settings = state.settings.clone();
    if settings.inherits_off() {
        let of_files = files.iter().map(|file| file.off);
        match verdict(state, of_files, |settings| settings.synchronous_mode == Mode::Off) {
            Mention::Omitted => settings.synchronous_mode = Mode::Quorum,
            Mention::Written => settings.is_off_written = true,
            Mention::None | Mention::Unclear | Mention::Generated => {}
        }
    }
    if settings.inherits_not_strict() {
        let of_files = files.iter().map(|file| file.not_strict);
        match verdict(state, of_files, |settings| !settings.synchronous_mode_strict) {
            Mention::Omitted => settings.not_strict = NotStrict::Unset,
            Mention::Written => settings.not_strict = NotStrict::Written,
            Mention::None | Mention::Unclear | Mention::Generated => {}
        }
    }
    settings
}

fn verdict(
    state: &ClusterState,
    of_files: impl Iterator<Item = Mention>,
    has_value: impl Fn(&Settings) -> bool,
) -> Mention {
    // The log shows neither what the file of `howdah apply` has omitted, nor what it has repeated without a change.
    let of_log = if state.applying.is_some() { Mention::Unclear } else { Mention::None };
    let of_files = of_files.fold(of_log, Mention::max);
    let versions = state.settings_history.all(&state.settings);
    let last_change = versions
        .array_windows()
        .rfind(|[old, new]| !has_value(&old.settings) && has_value(&new.settings));
    let Some([old, new]) = last_change else { return of_files };
    // A document that was sent for the sake of other keys may have caused the change by an omission.
    let is_deliberate =
        old.number + 1 == new.number && differ_only_in_mode(&old.settings, &new.settings);
    if is_deliberate && of_files != Mention::Unclear {
        Mention::Written
    } else {
        of_files.max(Mention::Unclear)
    }
}

fn differ_only_in_mode(old: &Settings, new: &Settings) -> bool {
    let Settings { synchronous_mode, synchronous_mode_strict, .. } = *new;
    Settings { synchronous_mode, synchronous_mode_strict, ..old.clone() } == *new
}

/// What an operator must still choose.
pub fn unchosen(state: &ClusterState) -> Option<Unchosen> {
    let settings = &state.settings;
    let leader = &state.leader.as_ref()?.holder;
    if settings.synchronous_mode == Mode::Off {
        return (settings.inherits_off() && !state.is_only_server(leader)).then_some(Unchosen::Off);
    }
    if settings.inherits_subscriptions && !state.is_only_server(leader) {
        return Some(Unchosen::Subscriptions);
    }
    (settings.inherits_not_strict() && state.has_spare_standby(leader))
        .then_some(Unchosen::NotStrict)
}

#[cfg(test)]
mod tests {
    use super::Mention::{Generated, Omitted, Unclear, Written};
    use super::*;
    use crate::cluster::command::Command;
    use crate::cluster::settings_history::ChangeSettings;
    use crate::ids::WallTime;

    /// The mode, and whether it is still inherited.
    fn result(state: &ClusterState, files: &[Mention]) -> (Mode, bool) {
        let file = |off: &Mention| FileMentions { off: *off, not_strict: *off };
        let settings = with_new_defaults(state, &files.iter().map(file).collect::<Vec<_>>());
        (settings.synchronous_mode, settings.inherits_off())
    }

    #[test]
    fn only_a_value_that_no_file_has_gets_the_default() {
        let state = ClusterState::default();
        assert_eq!(result(&state, &[Omitted, Mention::None]), (Mode::Quorum, false));
        assert_eq!(result(&state, &[Omitted, Written]), (Mode::Off, false));
        for files in [[Omitted, Unclear], [Written, Generated], [Mention::None; 2]] {
            assert_eq!(result(&state, &files), (Mode::Off, true), "{files:?}");
        }
        let file = FileMentions { off: Written, not_strict: Omitted };
        assert!(with_new_defaults(&state, &[file]).is_strict_unset());
    }

    #[test]
    fn a_change_of_only_the_mode_was_a_choice_and_one_among_others_may_have_been_an_omission() {
        for (ttl_ms, is_inherited) in [(5000, false), (6000, true)] {
            let mut state = ClusterState::default();
            state.settings.synchronous_mode = Mode::Quorum;
            let settings = Settings { ttl_ms, ..Settings::default() };
            let (keys, by) = Default::default();
            let change =
                ChangeSettings { seen: 1, settings, keys, by, at: WallTime(0), is_of_data: false };
            state.apply(1, Command::from(change));
            assert_eq!(result(&state, &[Omitted]), (Mode::Off, is_inherited));
        }
    }
}
