//! Changes and versions of the cluster-wide configuration.

use howdah_config::schema::secret::NOT_SHOWN;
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
        for (sign, line) in signed_lines(change) {
            let remark = if sign == '+' || change.new.is_none() { restart } else { "" };
            push_line(
                &mut text,
                format_args!("{sign} {}: {}{remark}", plain(&change.key), plain(line)),
            );
        }
    }
    text
}

/// The lines with which both values of a list begin and end have no sign.
fn signed_lines(change: &SettingChange) -> Vec<(char, &str)> {
    let [old, new] = [&change.old, &change.new]
        .map(|value| value.iter().flat_map(|value| value.split('\n')).collect::<Vec<_>>());
    // A secret can have changed, although both values are shown alike.
    let may_be_same = |(old, new): &(&&str, &&str)| old == new && !old.contains(NOT_SHOWN);
    let start = old.iter().zip(&new).take_while(may_be_same).count();
    let (old_rest, new_rest) = (&old[start..], &new[start..]);
    let end = old_rest.iter().rev().zip(new_rest.iter().rev()).take_while(may_be_same).count();
    let parts = [
        (' ', &old[..start]),
        ('-', &old_rest[..old_rest.len() - end]),
        ('+', &new_rest[..new_rest.len() - end]),
        (' ', &old[old.len() - end..]),
    ];
    parts.iter().flat_map(|(sign, lines)| lines.iter().map(|line| (*sign, *line))).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_changed_lines_of_a_list_have_a_sign() {
        let diff = |old: &str, new: &str| {
            let (old, new) = (Some(old.to_owned()), Some(new.to_owned()));
            differences(&[SettingChange { key: "k".into(), old, new, needs_restart: false }])
        };
        assert_eq!(diff("a\nc", "a\nb\nc"), "  k: a\n+ k: b\n  k: c\n");
        assert_eq!(diff("a\na", "a"), "  k: a\n- k: a\n");
        assert_eq!(diff("1", "2"), "- k: 1\n+ k: 2\n");
        assert_eq!(diff(NOT_SHOWN, NOT_SHOWN), "- k: (not shown)\n+ k: (not shown)\n");
    }
}
