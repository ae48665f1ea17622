//! Collects errors and warnings.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_pki::Container;

use super::one_line;
use crate::schema::error::{ConfigError, Finding, FindingKind};
use crate::schema::keys::patroni::{self, Advice};
use crate::schema::value::{Entry, Place};

/// For what a document was written. This decides how strictly it is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    #[default]
    Howdah,
    /// It may have worked for years, so what Patroni ignores is not an error.
    Patroni,
    /// It is a change of the cluster-wide settings.
    Edit,
}

/// Errors and warnings about a configuration.
#[derive(Default)]
pub(crate) struct Report {
    file: PathBuf,
    modes: BTreeMap<Arc<Path>, u32>,
    pub(crate) errors: RefCell<Vec<Finding>>,
    pub(crate) warnings: RefCell<Vec<Finding>>,
    /// The values that apply, by the paths of their keys.
    pub(crate) values: RefCell<BTreeMap<String, String>>,
    /// What a file for Howdah must contain in the place of a value that only one for Patroni may have.
    pub(crate) corrections: RefCell<BTreeMap<String, String>>,
    /// The paths of the sections that the user has named, for example after a method.
    pub(crate) named_sections: RefCell<BTreeSet<String>>,
    /// The parameters of the installed PostgreSQL, if it was asked.
    pub(crate) server_parameters: Option<BTreeSet<String>>,
    /// Whether the configuration contains a parameter that only the installed PostgreSQL can know.
    pub(crate) has_unknown_parameter: Cell<bool>,
    pub(crate) origin: Cell<Origin>,
    pub(crate) container: Container,
    /// See `Sources::has_both_families`.
    pub(crate) has_both_families: bool,
    /// See `Config::missing_secrets`.
    pub(crate) missing_secrets: RefCell<Vec<PathBuf>>,
}

/// What becomes of a mistake with which Patroni starts.
#[derive(Clone, Copy)]
pub(crate) enum Effect<'a> {
    Ignored,
    /// The parameter is not passed to PostgreSQL.
    LeftOut,
    /// This value takes its place.
    Uses(&'a str),
    /// Of several values for one key.
    LastApplies,
}

impl Report {
    pub(crate) fn new(file: PathBuf, modes: BTreeMap<Arc<Path>, u32>) -> Self {
        Self { file, modes, ..Self::default() }
    }

    /// Whether all users can read the file that contains `place`.
    pub(crate) fn readable_by_all(&self, place: &Place) -> bool {
        match place {
            Place::Line { file, .. } => self.modes.get(file).is_some_and(|mode| mode & 0o004 != 0),
            Place::Whole | Place::Env(_) => false,
        }
    }

    fn finding(&self, place: &Place, key: &str, what: String, remedy: &str) -> Finding {
        // Messages contain values in backticks.
        let what = without_password(what, Some('`'));
        Finding {
            file: self.file.clone(),
            place: place.clone(),
            key: one_line(&without_password(key.to_owned(), None)),
            what: one_line(&what),
            remedy: one_line(remedy),
            fails_check: true,
            kind: FindingKind::Ordinary,
        }
    }

    /// Reports an error, which prevents the start.
    pub(crate) fn error(&self, place: &Place, key: &str, what: impl Into<String>, remedy: &str) {
        self.errors.borrow_mut().push(self.finding(place, key, what.into(), remedy));
    }

    /// Reports a key of Patroni that has no effect here.
    pub(crate) fn advise(&self, entry: &Entry, path: &str, advice: &Advice) {
        match advice {
            // No message if the value disables the function: howdah then does what the user expects.
            Advice::Refuse { .. } | Advice::Warn { .. } if patroni::is_disabled(&entry.node) => {}
            Advice::NotNeeded { what, remedy } => self.not_needed(&entry.place, path, what, remedy),
            Advice::Refuse { what, remedy } => self.error(&entry.place, path, *what, remedy),
            Advice::Warn { what, remedy } => self.warn(&entry.place, path, *what, remedy),
        }
    }

    /// Reports a warning.
    pub(crate) fn warn(&self, place: &Place, key: &str, what: impl Into<String>, remedy: &str) {
        self.warn_as(FindingKind::Ordinary, place, key, &what.into(), remedy);
    }

    pub(crate) fn warn_as(
        &self,
        kind: FindingKind,
        place: &Place,
        key: &str,
        what: &str,
        remedy: &str,
    ) {
        let finding = self.finding(place, key, what.to_owned(), remedy);
        self.warnings.borrow_mut().push(Finding { fails_check: false, kind, ..finding });
    }

    /// Reports a valid value that is probably not meant as it is written.
    pub(crate) fn doubt(&self, place: &Place, key: &str, what: &str, remedy: &str) {
        self.warn_as(FindingKind::Doubtful, place, key, what, remedy);
    }

    /// Reports a key that has no effect, although nothing is lost by that.
    pub(crate) fn not_needed(&self, place: &Place, key: &str, what: &str, remedy: &str) {
        self.warn_as(FindingKind::NotNeeded, place, key, what, remedy);
    }

    /// Reports a mistake with which Patroni starts. In a file that was written for Patroni, it is only a warning, which
    /// also states the `effect`.
    pub(crate) fn tolerated(
        &self,
        place: &Place,
        key: &str,
        (what, effect): (&str, Effect<'_>),
        remedy: &str,
    ) {
        if self.origin.get() != Origin::Patroni {
            return self.error(place, key, what, remedy);
        }
        let (kind, result) = match effect {
            Effect::Ignored => (FindingKind::Ignored, "it is ignored".to_owned()),
            Effect::LeftOut => (FindingKind::Ignored, "it is left out".to_owned()),
            Effect::Uses(value) => (FindingKind::Ordinary, format!("{value} is used")),
            Effect::LastApplies => (FindingKind::Ordinary, "the last one applies".to_owned()),
        };
        self.warn_as(kind, place, key, &format!("{what}: {result}, as in Patroni"), remedy);
    }

    /// Notes the value that is used in the place of a tolerated one, and returns it.
    pub(crate) fn corrected(&self, key: &str, value: String) -> String {
        self.corrections.borrow_mut().insert(key.to_owned(), value.clone());
        value
    }

    /// Returns the errors and the warnings, in the order of their positions. Warnings about keys that are not needed are
    /// last.
    pub(crate) fn into_findings(self) -> (Vec<Finding>, Vec<Finding>) {
        let sorted = |mut all: Vec<Finding>| {
            all.sort_by_key(|finding| {
                (finding.kind == FindingKind::NotNeeded, finding.place.clone())
            });
            all.dedup();
            all
        };
        (sorted(self.errors.into_inner()), sorted(self.warnings.into_inner()))
    }

    /// Fails if an error was reported.
    pub(crate) fn into_warnings(self) -> Result<Vec<Finding>, ConfigError> {
        let file = self.file.clone();
        let (findings, warnings) = self.into_findings();
        if findings.is_empty() {
            Ok(warnings)
        } else {
            Err(ConfigError::Invalid { file, findings, warnings })
        }
    }

    /// Reports a mistake that an earlier version has accepted. It is an error for `howdah config check`, and otherwise a
    /// warning.
    pub(crate) fn fail_check(
        &self,
        place: &Place,
        key: &str,
        what: impl Into<String>,
        remedy: &str,
    ) {
        self.warnings.borrow_mut().push(self.finding(place, key, what.into(), remedy));
    }
}

/// If the space after the colon is missing, YAML treats `password:SECRET` as one string, which a message can contain.
/// Removes the secret: everything between the colon and the last `quote`, or the end of the text.
fn without_password(text: String, quote: Option<char>) -> String {
    const KEY: &str = "password:";
    let Some(start) = text.find(KEY).map(|at| at + KEY.len()) else { return text };
    let end = quote.and_then(|quote| text[start..].rfind(quote));
    let end = end.map_or(text.len(), |end| start + end);
    format!("{}(not shown){}", &text[..start], &text[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_hidden_if_the_space_after_the_colon_is_missing() {
        let shown = |what: &str| without_password(what.to_owned(), Some('`'));
        assert_eq!(
            shown("invalid value `password:hunter2` here"),
            "invalid value `password:(not shown)` here"
        );
        assert_eq!(shown("invalid name `x`"), "invalid name `x`");
        assert_eq!(shown("a password:hunter2"), "a password:(not shown)");
        let key = "a.password:hun`ter2".to_owned();
        assert_eq!(without_password(key, None), "a.password:(not shown)");
    }
}
