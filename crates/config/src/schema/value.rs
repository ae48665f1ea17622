//! The YAML document as a tree. Each value has its position.
//!
//! A tree is used instead of derived structs, because one pass can then report all errors with their lines, and can
//! give advice for Patroni's keys. Numbers keep their original spelling, because `007` can be a password.

mod parse;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

pub(crate) use parse::{QUOTE_IT, WITH_SEVERAL_VALUES, dropped_text, parse};

/// The position of a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// No position: for example, the value is missing, or a message is about the whole configuration.
    Whole,
    Line {
        file: Arc<Path>,
        /// The first line is 1.
        line: u64,
        /// The first column is 1.
        column: u64,
    },
    /// The name of an environment variable.
    Env(String),
}

/// A value and its position.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) place: Place,
    pub(crate) value: Value,
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    /// A string or a number.
    Text(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: String,
    /// The position of the key. `node` contains that of the value.
    pub(crate) place: Place,
    pub(crate) node: Node,
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// The path of `key` in the section `path`.
pub(crate) fn joined(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

impl Node {
    /// Returns a scalar in PostgreSQL's spelling, and `None` for null, lists and maps.
    pub(crate) fn text(&self) -> Option<String> {
        match &self.value {
            Value::Bool(true) => Some("on".to_owned()),
            Value::Bool(false) => Some("off".to_owned()),
            Value::Text(text) => Some(text.clone()),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    /// Describes the type for messages.
    pub(crate) fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "nothing",
            Value::Bool(_) => "a boolean",
            Value::Text(_) => "a string or number",
            Value::List(_) => "a list",
            Value::Map(_) => "a section",
        }
    }

    /// Returns the node at a path of keys.
    pub(crate) fn at(&self, path: &[&str]) -> Option<&Node> {
        let Some((first, rest)) = path.split_first() else { return Some(self) };
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|entry| entry.key == *first)?.node.at(rest)
    }

    /// Returns the node of a key such as `postgresql.parameters.auto_explain.log_format`. The name of a parameter can
    /// contain a dot and capital letters.
    pub(crate) fn find(&self, key: &str) -> Option<&Node> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find_map(|entry| {
            match key.strip_prefix(&entry.key.to_ascii_lowercase())? {
                "" => Some(&entry.node),
                rest => entry.node.find(rest.strip_prefix('.')?),
            }
        })
    }

    /// Sets the value at a path, and creates missing sections.
    pub(crate) fn set(&mut self, path: &[String], text: &str, place: &Place) {
        let path: Vec<&str> = path.iter().map(String::as_str).collect();
        self.put(&path, Node { place: place.clone(), value: Value::Text(text.to_owned()) });
    }

    /// Like [`Node::set`], with any value.
    pub(crate) fn put(&mut self, path: &[&str], new: Node) {
        let Some((first, rest)) = path.split_first() else {
            *self = new;
            return;
        };
        if !matches!(self.value, Value::Map(_)) {
            self.value = Value::Map(Vec::new());
        }
        let Value::Map(entries) = &mut self.value else { return };
        let at = entries.iter().position(|entry| entry.key == *first).unwrap_or_else(|| {
            let node = Node { place: new.place.clone(), value: Value::Null };
            entries.push(Entry { key: (*first).to_owned(), place: new.place.clone(), node });
            entries.len() - 1
        });
        entries[at].node.put(rest, new);
    }

    /// Whether a key such as `raft.self_addr` has a value.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.find(key).is_some_and(|node| !matches!(node.value, Value::Null))
    }

    /// Sets such a key, unless it has a value. A mistaken value in the place of a section stays, so that it is reported.
    pub(crate) fn set_default(&mut self, key: &str, value: impl Into<Value>, place: &Place) {
        let path: Vec<&str> = key.split('.').collect();
        let mut sections = (0..path.len()).filter_map(|length| self.at(&path[..length]));
        if !self.has(key) && sections.all(|node| matches!(node.value, Value::Map(_) | Value::Null))
        {
            self.put(&path, Node { place: place.clone(), value: value.into() });
        }
    }

    /// Removes the entry at a path, and returns it.
    pub(crate) fn remove(&mut self, path: &[&str]) -> Option<Entry> {
        let (Value::Map(entries), (first, rest)) = (&mut self.value, path.split_first()?) else {
            return None;
        };
        let at = entries.iter().position(|entry| entry.key == *first)?;
        if rest.is_empty() { Some(entries.remove(at)) } else { entries[at].node.remove(rest) }
    }

    /// The entries of a section; none for other values.
    pub(crate) fn entries(&self) -> &[Entry] {
        if let Value::Map(entries) = &self.value { entries } else { &[] }
    }

    /// Keeps only the last entry of each key, and adds the path and the position of each repetition to `found`.
    pub(crate) fn remove_duplicates(&mut self, path: &str, found: &mut Vec<(String, Place)>) {
        match &mut self.value {
            Value::List(items) => {
                items.iter_mut().for_each(|node| node.remove_duplicates(path, found))
            }
            Value::Map(entries) => {
                let mut positions = BTreeMap::new();
                for mut entry in std::mem::take(entries) {
                    let path = joined(path, &entry.key);
                    entry.node.remove_duplicates(&path, found);
                    let at = *positions.entry(entry.key.clone()).or_insert(entries.len());
                    if let Some(earlier) = entries.get_mut(at) {
                        found.push((path, entry.place.clone()));
                        *earlier = entry;
                    } else {
                        entries.push(entry);
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Text(_) => {}
        }
    }

    /// Merges `other` into this node. Sections are merged key by key, other values are replaced. Null values in `other`
    /// are ignored.
    pub(crate) fn merge(&mut self, other: Node) {
        let Value::Map(theirs) = other.value else {
            if !matches!(other.value, Value::Null) {
                *self = other;
            }
            return;
        };
        let Value::Map(ours) = &mut self.value else {
            *self = Node { place: other.place, value: Value::Map(theirs) };
            return;
        };
        for entry in theirs {
            match ours.iter_mut().find(|known| known.key == entry.key) {
                Some(known) => known.node.merge(entry.node),
                None => ours.push(entry),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(name: &str, text: &str) -> Node {
        parse(&Arc::from(Path::new(name)), text).unwrap()
    }

    fn file_line_column(place: &Place) -> (String, u64, u64) {
        match place {
            Place::Line { file, line, column } => (file.display().to_string(), *line, *column),
            other => panic!("no line: {other:?}"),
        }
    }

    #[test]
    fn variable_replaces_a_value_or_creates_its_section() {
        let mut root = parsed("f", "raft:\n  data_dir: /a\n");
        let place = Place::Env("X".to_owned());
        let path = |text: &str| text.split('.').map(str::to_owned).collect::<Vec<_>>();
        root.set(&path("raft.data_dir"), "/b", &place);
        root.set(&path("restapi.listen"), "127.0.0.1:8008", &place);
        assert_eq!(root.at(&["raft", "data_dir"]).unwrap().text().as_deref(), Some("/b"));
        assert_eq!(root.at(&["restapi", "listen"]).unwrap().place, place);
    }

    #[test]
    fn later_file_replaces_single_values() {
        let mut root = parsed("a.yml", "scope: one\nraft:\n  data_dir: /a\n  list: [1, 2]\n");
        root.merge(parsed("b.yml", "raft:\n  list: [3]\n  self_addr:\nname: n1\n"));
        assert_eq!(root.at(&["scope"]).unwrap().text().as_deref(), Some("one"));
        assert_eq!(root.at(&["raft", "data_dir"]).unwrap().text().as_deref(), Some("/a"));
        let list = root.at(&["raft", "list"]).unwrap();
        assert_eq!(file_line_column(&list.place), ("b.yml".to_owned(), 2, 9));
        let Value::List(items) = &list.value else { panic!("no list") };
        assert_eq!(items.len(), 1, "lists are not joined");
        assert_eq!(file_line_column(&root.at(&["name"]).unwrap().place).0, "b.yml");
    }
}
