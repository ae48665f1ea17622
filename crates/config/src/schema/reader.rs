//! Reads the values in a [`Node`] tree as the schema describes them, and collects the errors.
//!
//! Messages never contain the value of a secret key ([`keys::is_secret`]).

mod report;
mod scalar;
mod unknown;

use std::fmt::Display;

use howdah_core::text::plain;
pub(crate) use report::{Effect, Origin, Report};

use super::error::FindingKind;
use super::keys::{self, Unset};
use super::value::{Entry, Node, Place, Value, joined};

/// A section of the configuration. A missing one is empty, so that its keys have their defaults.
pub(crate) struct Section<'a> {
    pub(crate) report: &'a Report,
    /// The section is missing, or its value is not a section. Messages about its keys are suppressed.
    is_absent: bool,
    path: String,
    place: Place,
    pub(crate) entries: &'a [Entry],
}

/// Returns what `read` makes of a configuration without any key.
pub(crate) fn defaults<T>(read: impl FnOnce(&Section<'_>) -> T) -> T {
    read(&Section::root(&Report::default(), &Node { place: Place::Whole, value: Value::Null }))
}

impl<'a> Section<'a> {
    /// The whole document.
    pub(crate) fn root(report: &'a Report, node: &'a Node) -> Self {
        Self::of(report, String::new(), node)
    }

    fn of(report: &'a Report, path: String, node: &'a Node) -> Self {
        let is_absent = !matches!(node.value, Value::Map(_) | Value::Null);
        if is_absent {
            let remedy = match path.as_str() {
                "" => "write keys and values, for example `scope: demo`",
                _ => "write the keys below it, indented",
            };
            let what = format!("expected a section, found {}", node.kind());
            report.error(&node.place, &path, what, remedy);
        }
        Self { report, is_absent, path, place: node.place.clone(), entries: node.entries() }
    }

    pub(crate) fn section(&self, key: &str) -> Section<'a> {
        let node = self.node(key);
        node.map_or_else(|| self.empty(key), |node| Self::of(self.report, self.path(key), node))
    }

    /// A subsection without keys.
    pub(crate) fn empty(&self, key: &str) -> Section<'a> {
        let report = self.report;
        let path = self.path(key);
        let place = self.place.clone();
        Self { report, is_absent: true, path, place, entries: &[] }
    }

    /// Returns a subsection whose name the user has chosen, if it exists.
    pub(crate) fn named_section(&self, name: &str) -> Option<Section<'a>> {
        let entry = self.find(name).filter(|_| !keys::children(&self.path).contains(&name))?;
        self.report.named_sections.borrow_mut().insert(self.path(name));
        Some(Section::of(self.report, self.path(name), &entry.node))
    }

    /// Returns the full path of a key in this section.
    pub(crate) fn path(&self, key: &str) -> String {
        joined(&self.path, key)
    }

    /// Returns the position of the key's value, or of the section if the key is missing.
    pub(crate) fn place(&self, key: &str) -> Place {
        self.find(key).map_or_else(|| self.place.clone(), |entry| entry.node.place.clone())
    }

    fn find(&self, key: &str) -> Option<&'a Entry> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    /// Returns the value of a key. Null is treated as missing.
    pub(crate) fn node(&self, key: &str) -> Option<&'a Node> {
        self.find(key).map(|entry| &entry.node).filter(|node| !matches!(node.value, Value::Null))
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.node(key).is_some()
    }

    /// Reports an error about a key.
    pub(crate) fn error(&self, key: &str, what: impl Into<String>, remedy: &str) {
        if !self.is_absent {
            self.report.error(&self.place(key), &self.path(key), what, remedy);
        }
    }

    /// Reports a warning about a key.
    pub(crate) fn warn(&self, key: &str, what: impl Into<String>, remedy: &str) {
        self.warn_as(FindingKind::Ordinary, key, &what.into(), remedy);
    }

    pub(crate) fn warn_as(&self, kind: FindingKind, key: &str, what: &str, remedy: &str) {
        if !self.is_absent {
            self.report.warn_as(kind, &self.place(key), &self.path(key), what, remedy);
        }
    }

    /// Reports a secret that other users can read. Docker and Kubernetes provide secrets in this way.
    pub(crate) fn exposed(&self, key: &str, what: impl Into<String>, remedy: &str) {
        if self.report.container.is_some() {
            self.warn(
                key,
                what,
                "this is accepted in a container, but protect the file on its host",
            );
        } else {
            self.error(key, what, remedy);
        }
    }

    /// Reports a mistake about a key; see [`Report::fail_check`].
    pub(crate) fn fail_check(&self, key: &str, what: impl Into<String>, remedy: &str) {
        if !self.is_absent {
            self.report.fail_check(&self.place(key), &self.path(key), what, remedy);
        }
    }

    /// Records the value that applies for a key, and returns it. A later call replaces it.
    pub(crate) fn resolved<T: Display>(&self, key: &str, value: T) -> T {
        self.report.values.borrow_mut().insert(self.path(key), value.to_string());
        value
    }

    fn unset(&self, key: &str) -> Unset {
        keys::find(&self.path(key)).map_or(Unset::Nothing, |key| key.unset)
    }

    /// The default of a key, if it is a fixed value.
    pub(crate) fn default(&self, key: &str) -> Option<&'static str> {
        if let Unset::Fixed(text) = self.unset(key) { Some(text) } else { None }
    }

    /// Reads a scalar as a string, or its default.
    pub(crate) fn text(&self, key: &str) -> Option<String> {
        let written = self.node(key).and_then(|node| self.single(key, node));
        if let Unset::Required(remedy) = self.unset(key) {
            match written.as_deref() {
                None if !self.has(key) => self.error(key, "is missing", remedy),
                Some("") => self.error(key, "is empty", remedy),
                _ => return written.map(|text| self.resolved(key, text)),
            }
            return None;
        }
        let text = written.or_else(|| self.default(key).map(str::to_owned))?;
        Some(self.resolved(key, text))
    }

    /// Returns a scalar that belongs to `key`, and reports a list or a section.
    pub(crate) fn single(&self, key: &str, node: &Node) -> Option<String> {
        if matches!(node.value, Value::List(_) | Value::Map(_)) {
            let what = format!("expected a single value, found {}", node.kind());
            self.report.error(&node.place, &self.path(key), what, "write a single value");
        }
        node.text()
    }

    /// Reads a list of scalars. A single scalar is split at commas.
    pub(crate) fn list(&self, key: &str) -> Vec<(String, Place)> {
        // In Patroni's variables, each item can be in quotes.
        let is_variable = matches!(self.place(key), Place::Env(_));
        let quotes: &[char] = if is_variable { &['\'', '"'] } else { &[] };
        let items = self.items(key, ',', quotes);
        self.resolved(key, items.iter().map(|item| item.0.as_str()).collect::<Vec<_>>().join(", "));
        items
    }

    /// Reads a list of lines. A single scalar is split at line breaks.
    pub(crate) fn lines(&self, key: &str) -> Vec<(String, Place)> {
        self.items(key, '\n', &[])
    }

    fn items(&self, key: &str, separator: char, quotes: &[char]) -> Vec<(String, Place)> {
        let item = |item: &Node| {
            if item.text().is_none() {
                let what = format!("expected a list of single values, found {} in it", item.kind());
                let remedy = "write a single value for each item";
                self.report.error(&item.place, &self.path(key), what, remedy);
            }
            Some((item.text()?, item.place.clone()))
        };
        match self.node(key).map(|node| &node.value) {
            Some(Value::List(items)) => items.iter().filter_map(item).collect(),
            Some(Value::Map(_)) => {
                let remedy = "write a list, with `- ` before each item";
                self.error(key, "expected a list, found a section", remedy);
                Vec::new()
            }
            _ => {
                let text = self.text(key).unwrap_or_default();
                let parts = text.split(separator).map(|part| part.trim().trim_matches(quotes));
                let parts = parts.filter(|part| !part.is_empty());
                parts.map(|part| (part.to_owned(), self.place(key))).collect()
            }
        }
    }
}

/// Returns the most similar known name, if it is similar enough.
pub(crate) fn nearest<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    // The distance is at least the difference of the lengths, and slow to calculate for a very long name.
    let may_fit = |candidate: &&&str| name.len() <= 2 * candidate.len() + 2;
    let scored = known
        .iter()
        .filter(may_fit)
        .map(|candidate| (strsim::osa_distance(name, candidate), *candidate));
    let (score, best) = scored.min_by_key(|(score, _)| *score)?;
    (score <= name.len().max(best.len()) / 3 + 1 && score < name.len()).then_some(best)
}

/// Whether a character is displayed as a space or not at all, but is not white space for YAML and PostgreSQL.
pub(crate) fn is_invisible(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii())
        || matches!(c, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Escapes control characters, which could disguise a message, and invisible ones, which can be the cause of an error.
pub(crate) fn one_line(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in plain(text).chars() {
        if is_invisible(c) { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

/// Parses a boolean as in YAML and PostgreSQL.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}
