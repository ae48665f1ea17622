//! Changes and versions of the cluster-wide configuration.

use howdah_core::text::plain;
use howdah_rpc::control::{ConfigVersion, SettingChange};
use serde::Serialize;

use super::{push_line, time};

#[derive(Debug, Default, Serialize)]
pub struct ChangeView {
    key: String,
    old: Option<String>,
    new: Option<String>,
    needs_restart: bool,
}

impl From<&SettingChange> for ChangeView {
    fn from(change: &SettingChange) -> Self {
        let SettingChange { key, old, new, needs_restart } = change.clone();
        Self { key, old, new, needs_restart }
    }
}

#[derive(Debug, Serialize)]
pub struct VersionView {
    version: u64,
    /// Null for version 1, like `by`.
    at: Option<String>,
    by: Option<String>,
    changes: Vec<ChangeView>,
}

impl From<&ConfigVersion> for VersionView {
    fn from(version: &ConfigVersion) -> Self {
        Self {
            version: version.version,
            at: (version.at_ms > 0).then(|| time(version.at_ms)),
            by: Some(version.by.clone()).filter(|by| !by.is_empty()),
            changes: version.changes.iter().map(Into::into).collect(),
        }
    }
}

/// The old and the new values, with the signs of a diff.
fn differences(changes: &[SettingChange]) -> String {
    let mut text = String::new();
    for change in changes {
        let restart = if change.needs_restart { "   (needs a restart)" } else { "" };
        let sides = [
            ('-', &change.old, if change.new.is_none() { restart } else { "" }),
            ('+', &change.new, restart),
        ];
        for (sign, value, remark) in sides {
            for line in value.iter().flat_map(|value| value.split('\n')) {
                push_line(
                    &mut text,
                    format_args!("{sign} {}: {}{remark}", plain(&change.key), plain(line)),
                );
            }
        }
    }
    text
}

pub fn review(changes: &[SettingChange], warnings: &[String]) -> String {
    let warnings = warnings.iter().map(|warning| format!("warning: {}\n", plain(warning)));
    differences(changes) + &warnings.collect::<String>()
}

pub fn history(versions: &[ConfigVersion]) -> String {
    let paragraph = |version: &ConfigVersion| match version.version {
        1 => "version 1: the cluster was created with it\n".to_owned(),
        number => {
            let at = time(version.at_ms);
            let by = plain(&version.by);
            format!("version {number}: {at}, by {by}\n{}", differences(&version.changes))
        }
    };
    versions.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}
