//! Reads typed values from a [`Node`] tree and collects the errors.
//!
//! Each section of the configuration has a function that reads it through a [`Section`]. The keys that this function
//! requests are the known keys; [`Section::finish`] reports all others, with the most similar known key. Messages never
//! contain the value of a secret key ([`super::keys::is_secret`]).

mod report;
mod similar;
mod unknown;

use std::cell::RefCell;
use std::time::Duration;

use howdah_core::access_control::plain;
pub(super) use report::{Origin, Report};
pub(super) use similar::nearest;

use super::units;
use super::value::{Entry, Node, Place, Value};

/// A section of the configuration.
pub(super) struct Section<'a> {
    pub(super) report: &'a Report,
    /// The value is not a section. This has been reported, so errors about its keys are suppressed.
    broken: bool,
    path: String,
    place: Place,
    entries: &'a [Entry],
    /// The keys that the reader of the section has requested.
    asked: RefCell<Vec<&'a str>>,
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
        super::value::joined(&self.path, key)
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

    /// Returns a subsection whose name the user has chosen.
    pub(super) fn named_section(&self, name: &str) -> Option<Section<'a>> {
        let entry = self.find(name).filter(|it| !self.asked.borrow().contains(&it.key.as_str()))?;
        self.asked.borrow_mut().push(&entry.key);
        Some(Section::of(self.report, self.path(name), &entry.node))
    }

    /// The entries that no reader has requested.
    pub(super) fn other_entries(&self) -> Vec<&'a Entry> {
        let asked = self.asked.borrow();
        self.entries.iter().filter(|entry| !asked.contains(&entry.key.as_str())).collect()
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
            // In Patroni's variables, each item can be in quotes.
            let quotes: &[char] =
                if matches!(node.place, Place::Env(_)) { &['\'', '"'] } else { &[] };
            let parts = text.split(',').map(|part| part.trim().trim_matches(quotes));
            let parts = parts.filter(|part| !part.is_empty());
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
