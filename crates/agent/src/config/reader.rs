//! Reads typed values from a [`Node`] tree and collects the errors.
//!
//! Each section of the configuration has a function that reads it through a [`Section`]. The keys that this function
//! requests are the known keys; [`Section::finish`] reports all others, with the most similar known key. Messages never
//! contain the value of a secret key ([`super::keys::is_secret`]).

mod similar;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use howdah_core::access_control::plain;
pub(super) use similar::nearest;

use super::error::Finding;
use super::keys;
use super::patroni_keys::{self, Advice};
use super::units;
use super::value::{Entry, Node, Place, Value};

/// Errors and warnings about a configuration.
pub(super) struct Report {
    file: PathBuf,
    modes: BTreeMap<Arc<Path>, u32>,
    pub(super) errors: RefCell<Vec<Finding>>,
    pub(super) warnings: RefCell<Vec<Finding>>,
    /// The paths of all keys that the readers have requested.
    pub(super) asked: RefCell<BTreeSet<String>>,
    /// The parameters of the installed PostgreSQL, if it was asked.
    pub(super) server_parameters: Option<BTreeSet<String>>,
    /// Whether the configuration contains a parameter that only the installed PostgreSQL can know.
    pub(super) has_unknown_parameter: Cell<bool>,
}

impl Report {
    pub(super) fn new(file: PathBuf, modes: BTreeMap<Arc<Path>, u32>) -> Self {
        Self {
            file,
            modes,
            errors: RefCell::default(),
            warnings: RefCell::default(),
            asked: RefCell::default(),
            server_parameters: None,
            has_unknown_parameter: Cell::default(),
        }
    }

    /// Whether all users can read the file that contains `place`.
    pub(super) fn readable_by_all(&self, place: &Place) -> bool {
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
        }
    }

    /// Reports an error, which prevents the start.
    pub(super) fn error(&self, place: &Place, key: &str, what: impl Into<String>, remedy: &str) {
        self.errors.borrow_mut().push(self.finding(place, key, what.into(), remedy));
    }

    /// Reports a key of Patroni that has no effect here.
    pub(super) fn advise(&self, entry: &Entry, path: &str, advice: &Advice) {
        match advice {
            // No message if the value disables the function: howdah then does what the user expects.
            Advice::Refuse { .. } if patroni_keys::is_disabled(&entry.node) => {}
            Advice::Refuse { what, remedy } => self.error(&entry.place, path, *what, remedy),
            Advice::Warn { what, remedy } => self.warn(&entry.place, path, *what, remedy),
        }
    }

    /// Reports a warning.
    pub(super) fn warn(&self, place: &Place, key: &str, what: impl Into<String>, remedy: &str) {
        let finding = self.finding(place, key, what.into(), remedy);
        self.warnings.borrow_mut().push(Finding { fails_check: false, ..finding });
    }

    /// Reports a mistake that version 0.1.0 has accepted. It is an error for `howdah config check`, and otherwise a
    /// warning.
    pub(super) fn fail_check(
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

/// A section of the configuration.
pub(super) struct Section<'a> {
    pub(super) report: &'a Report,
    /// The value is not a section. This has been reported, so errors about its keys are suppressed.
    broken: bool,
    path: String,
    place: Place,
    entries: &'a [Entry],
    /// The keys that the reader of the section has requested.
    asked: RefCell<Vec<&'static str>>,
}

impl<'a> Section<'a> {
    /// The whole document.
    pub(super) fn root(report: &'a Report, node: &'a Node) -> Self {
        Self::of(report, String::new(), node)
    }

    fn of(report: &'a Report, path: String, node: &'a Node) -> Self {
        let broken = !matches!(node.value, Value::Map(_) | Value::Null);
        let entries = match &node.value {
            Value::Map(entries) => entries.as_slice(),
            Value::Null => &[],
            _ => {
                let what = format!("expected a section, found {}", node.kind());
                let remedy = if path.is_empty() {
                    "write keys and values, for example `scope: demo`"
                } else {
                    "write the keys below it, indented"
                };
                report.error(&node.place, &path, what, remedy);
                &[]
            }
        };
        let (place, asked) = (node.place.clone(), RefCell::default());
        Self { report, broken, path, place, entries, asked }
    }

    /// Returns the full path of a key in this section.
    pub(super) fn path(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    /// Returns the position of the key's value, or of the section if the key is missing.
    pub(super) fn place(&self, key: &str) -> Place {
        self.find(key).map_or_else(|| self.place.clone(), |entry| entry.node.place.clone())
    }

    /// Returns the position of a key in a subsection, or of the nearest existing parent.
    pub(super) fn place_of(&self, section: &str, key: &str) -> Place {
        let Some(entry) = self.find(section) else { return self.place.clone() };
        let node = entry.node.at(&[key]).unwrap_or(&entry.node);
        node.place.clone()
    }

    fn find(&self, key: &str) -> Option<&'a Entry> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    /// Returns the value of a key, which is a known key from then on. Null is treated as missing.
    pub(super) fn take(&self, key: &'static str) -> Option<&'a Node> {
        self.asked.borrow_mut().push(key);
        self.report.asked.borrow_mut().insert(self.path(key));
        self.find(key).map(|entry| &entry.node).filter(|node| !matches!(node.value, Value::Null))
    }

    /// All entries, for sections in which the user chooses the names of the keys, such as `tags`.
    pub(super) fn entries(&self) -> &'a [Entry] {
        self.entries
    }

    /// Returns a subsection, or `None` if it is missing.
    pub(super) fn section(&self, key: &'static str) -> Option<Section<'a>> {
        self.take(key).map(|node| Section::of(self.report, self.path(key), node))
    }

    /// Reports an error about a key.
    pub(super) fn error(&self, key: &str, what: impl Into<String>, remedy: &str) {
        if !self.broken {
            self.report.error(&self.place(key), &self.path(key), what, remedy);
        }
    }

    /// Reports a warning about a key.
    pub(super) fn warn(&self, key: &str, what: impl Into<String>, remedy: &str) {
        if !self.broken {
            self.report.warn(&self.place(key), &self.path(key), what, remedy);
        }
    }

    /// Reports a mistake about a key; see [`Report::fail_check`].
    pub(super) fn fail_check(&self, key: &str, what: impl Into<String>, remedy: &str) {
        if !self.broken {
            self.report.fail_check(&self.place(key), &self.path(key), what, remedy);
        }
    }

    /// Reads a scalar as a string.
    pub(super) fn text(&self, key: &'static str) -> Option<String> {
        let node = self.take(key)?;
        let text = node.text();
        if text.is_none() {
            self.error(
                key,
                format!("expected a single value, found {}", node.kind()),
                "write a single value",
            );
        }
        text
    }

    /// Reads a required scalar. If it is missing, reports an error and returns an empty string.
    pub(super) fn required(&self, key: &'static str, remedy: &str) -> String {
        if self.take(key).is_none() {
            self.error(key, "is missing", remedy);
            return String::new();
        }
        let text = self.text(key);
        if text.as_deref() == Some("") {
            self.error(key, "is empty", remedy);
        }
        text.unwrap_or_default()
    }

    fn parsed<T>(
        &self,
        key: &'static str,
        expected: &str,
        remedy: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(key)?;
        let value = parse(&text);
        if value.is_none() {
            self.error(key, format!("invalid {expected} `{text}`"), remedy);
        }
        value
    }

    pub(super) fn boolean(&self, key: &'static str) -> Option<bool> {
        self.parsed(key, "boolean", "write true or false", boolean)
    }

    pub(super) fn integer(&self, key: &'static str) -> Option<i64> {
        self.parsed(key, "whole number", "use only digits", |text| text.trim().parse().ok())
    }

    pub(super) fn duration(&self, key: &'static str) -> Option<Duration> {
        self.parsed(
            key,
            "duration",
            "write seconds, or use a unit: 500ms, 5s, 5min",
            units::duration,
        )
    }

    pub(super) fn bytes(&self, key: &'static str) -> Option<u64> {
        self.parsed(key, "size", "write bytes, or use a unit: 16kB, 1MB, 1GB", units::bytes)
    }

    /// Reads a list of scalars. A single scalar is split at commas.
    pub(super) fn list(&self, key: &'static str) -> Option<Vec<(String, Place)>> {
        let node = self.take(key)?;
        let Value::List(items) = &node.value else {
            let text = self.only_item(key, node)?;
            let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
            return Some(parts.map(|part| (part.to_owned(), node.place.clone())).collect());
        };
        Some(self.items(key, items))
    }

    /// Reads the value of a list that is written as a single scalar.
    fn only_item(&self, key: &'static str, node: &Node) -> Option<String> {
        if matches!(node.value, Value::Map(_)) {
            let remedy = "write a list, with `- ` before each item";
            self.error(key, "expected a list, found a section", remedy);
            return None;
        }
        self.text(key)
    }

    /// Reads a list of lines. A single scalar is split at line breaks, not at commas.
    pub(super) fn lines(&self, key: &'static str) -> Option<Vec<(String, Place)>> {
        let node = self.take(key)?;
        if let Value::List(items) = &node.value {
            return Some(self.items(key, items));
        }
        let text = self.only_item(key, node)?;
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        Some(lines.map(|line| (line.to_owned(), node.place.clone())).collect())
    }

    /// Reads a value that messages must not contain. Rejects booleans, because their original spelling is unknown.
    pub(super) fn secret(&self, key: &'static str) -> Option<String> {
        if matches!(self.take(key)?.value, Value::Bool(_)) {
            self.error(key, "is a boolean", "write the password in quotes");
            return None;
        }
        self.text(key)
    }

    fn items(&self, key: &str, items: &[Node]) -> Vec<(String, Place)> {
        let mut texts = Vec::new();
        for item in items {
            match item.text() {
                Some(text) => texts.push((text, item.place.clone())),
                None => {
                    let what =
                        format!("expected a list of single values, found {} in it", item.kind());
                    self.report.error(
                        &item.place,
                        &self.path(key),
                        what,
                        "write a single value for each item",
                    );
                }
            }
        }
        texts
    }

    /// Reads one of several values. If a value has several names, messages contain only the first one.
    pub(super) fn choice<T: Copy + PartialEq>(
        &self,
        key: &'static str,
        what: &str,
        words: &[(&str, T)],
    ) -> Option<T> {
        let text = self.text(key)?;
        let found = words.iter().find(|(word, _)| text.trim().eq_ignore_ascii_case(word));
        if found.is_none() {
            let mut names = Vec::new();
            for (nth, (name, value)) in words.iter().enumerate() {
                let is_alias = words[..nth].iter().any(|(_, earlier)| earlier == value);
                if !is_alias {
                    names.push(*name);
                }
            }
            let remedy = format!("write {}", either(&names));
            self.error(key, format!("invalid {what} `{text}`"), &remedy);
        }
        found.map(|(_, value)| *value)
    }

    /// Reports unknown keys.
    pub(super) fn finish(self) {
        let asked = self.asked.borrow();
        for entry in self.entries {
            if asked.contains(&entry.key.as_str()) {
                continue;
            }
            let path = self.path(&entry.key);
            if let Some(advice) = patroni_keys::advice(&path) {
                self.report.advise(entry, &path, &advice);
                continue;
            }
            // In `{password: a,b}`, the end of the password becomes a key without a value.
            let has_password = self.entries.iter().any(|entry| entry.key == "password");
            if has_password && matches!(entry.node.value, Value::Null) {
                let what = "an unknown key without a value is next to the password";
                let remedy = "if the password contains a comma, put it in quotes";
                self.report.error(&entry.place, &self.path("password"), what, remedy);
                continue;
            }
            let remedy = match (keys::in_another_section(&entry.key), nearest(&entry.key, &asked)) {
                (Some(known), _) => format!("this key belongs to another section: `{known}`"),
                (None, Some(known)) => format!("did you mean `{known}`?"),
                (None, None) => "remove it".to_owned(),
            };
            self.report.error(&entry.place, &path, "unknown key", &remedy);
        }
    }
}

/// Whether a character is displayed as a space or not at all, but is not white space for YAML and PostgreSQL.
pub(super) fn is_invisible(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii())
        || matches!(c, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Escapes control characters, which could disguise a message, and invisible ones, which can be the cause of an error.
pub(super) fn one_line(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in plain(text).chars() {
        if is_invisible(c) { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

/// Formats `a, b or c`.
fn either(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [all @ .., last] => format!("{} or {last}", all.join(", ")),
    }
}

/// Parses a boolean as in YAML and PostgreSQL.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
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
