//! Parses YAML into a tree.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::granit_parser::{Event, Parser};
use serde_saphyr::{Location, Spanned};

use super::{Entry, Node, Place, Value};

/// Limits the recursion of all functions that walk the tree. No valid configuration is deeper.
const MAX_DEPTH: usize = 32;

/// Duplicate keys remain in the tree; see [`Node::remove_duplicates`].
pub(crate) fn parse(file: &Arc<Path>, text: &str) -> Result<Node, serde_saphyr::Error> {
    let options = serde_saphyr::options! {
        // Many databases can share one anchor. The parser's limit for the expanded text remains.
        budget: serde_saphyr::budget! { max_depth: MAX_DEPTH, enforce_alias_anchor_ratio: false },
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::PassThrough,
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        reject_tagged_field_names: false,
    };
    let only_comments = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    if text.split(['\n', '\r']).all(only_comments) {
        return Ok(Node { place: Place::Whole, value: Value::Map(Vec::new()) });
    }
    let mut raw: RawNode = serde_saphyr::from_str_with_options(text, options)?;
    let source = Source { file, text };
    if let RawValue::Map(entries) = &mut raw.0.value {
        for (_, _, section) in entries.iter_mut().filter(|(key, ..)| key.is_any_of(&["settings"])) {
            source.omit_bare_settings(section);
        }
    }
    Ok(source.node(raw))
}

/// The settings that are sections or lists.
pub(crate) const WITH_SEVERAL_VALUES: [&str; 5] =
    ["slots", "backup", "postgresql", "parameters", "pg_hba"];

pub(crate) const QUOTE_IT: &str =
    "write the value in quotes; Howdah reads no variable or file in its place";

/// Finds the tags that the parser would ignore, as in `!env NAME`, and the anchors of texts that nothing uses, as in `&x y`.
/// Both can be the beginning of a password. The text must have been parsed before.
pub(crate) fn dropped_text(file: &Arc<Path>, text: &str) -> Vec<(Place, &'static str)> {
    let mut found = Vec::new();
    let mut unused = BTreeMap::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let start = span.tag_start().unwrap_or(span.start);
        let line = start.line() as u64;
        let column = start.col() as u64 + 1;
        let place = || Place::Line { file: Arc::clone(file), line, column };
        let tag = match event {
            Event::Alias { anchor_id: anchor, .. } => unused.remove(&anchor).and(None),
            Event::Scalar { anchor_id: anchor, tag, .. } => {
                unused.extend((anchor != 0).then(|| (anchor, place())));
                tag
            }
            Event::SequenceStart { tag, .. } | Event::MappingStart { tag, .. } => tag,
            _ => None,
        };
        if tag.is_some_and(|tag| !tag.is_yaml_core_schema() && tag.suffix() != "merge") {
            found.push((
                place(),
                "YAML takes the word that begins with `!` for a tag, and drops it",
            ));
        }
    }
    let what = "YAML takes the word that begins with `&` for an anchor, and drops it";
    found.extend(unused.into_values().map(|place| (place, what)));
    found
}

/// A node from the parser, without the name of the file.
struct RawNode(Spanned<RawValue>);

enum RawValue {
    Null,
    Bool(bool),
    Number(String),
    Text(String),
    List(Vec<RawNode>),
    Map(Vec<(RawKey, Location, RawNode)>),
}

enum RawKey {
    Text(String),
    /// A name can look like a number or a boolean.
    Parsed(String, Location),
}

impl RawKey {
    fn is_any_of(&self, names: &[&str]) -> bool {
        matches!(self, Self::Text(key) if names.contains(&key.as_str()))
    }
}

struct Source<'a> {
    file: &'a Arc<Path>,
    text: &'a str,
}

impl Source<'_> {
    fn place(&self, at: &Location) -> Place {
        Place::Line { file: Arc::clone(self.file), line: at.line(), column: at.column() }
    }

    fn node(&self, RawNode(spanned): RawNode) -> Node {
        let value = match spanned.value {
            RawValue::Null => Value::Null,
            RawValue::Bool(value) => Value::Bool(value),
            RawValue::Text(text) => Value::Text(text),
            // For an alias, `referenced` is its own position, and `defined` is that of the number.
            RawValue::Number(parsed) => {
                Value::Text(self.original_spelling(&spanned.defined).unwrap_or(parsed))
            }
            RawValue::List(items) => {
                Value::List(items.into_iter().map(|item| self.node(item)).collect())
            }
            RawValue::Map(entries) => {
                let entry = |(key, at, node): (RawKey, Location, RawNode)| {
                    let key = match key {
                        RawKey::Text(key) => key,
                        RawKey::Parsed(key, at) => self.original_spelling(&at).unwrap_or(key),
                    };
                    let node = if key == "slots" { self.slots(node) } else { node };
                    Entry { key, place: self.place(&at), node: self.node(node) }
                };
                Value::Map(entries.into_iter().map(entry).collect())
            }
        };
        Node { place: self.place(&spanned.referenced), value }
    }

    /// The word `null` drops a slot. A name without any value declares one, as in Patroni; comments leave such names, too.
    fn slots(&self, mut section: RawNode) -> RawNode {
        if let RawValue::Map(entries) = &mut section.0.value {
            for (_, _, RawNode(slot)) in entries {
                if self.is_bare(slot) {
                    slot.value = RawValue::Map(Vec::new());
                }
            }
        }
        section
    }

    /// In a file for `howdah apply`, the word `null` gives up a setting. A key whose value is only a comment, or an empty
    /// variable of a template, counts as omitted. Sections and lists stay, because their readers refuse them.
    fn omit_bare_settings(&self, section: &mut RawNode) {
        let RawValue::Map(entries) = &mut section.0.value else { return };
        entries.retain_mut(|(key, _, node)| {
            if !key.is_any_of(&["slots"]) {
                self.omit_bare_settings(node);
            }
            key.is_any_of(&WITH_SEVERAL_VALUES) || !self.is_bare(&node.0)
        });
    }

    /// Whether nothing follows the key, not even the word `null`.
    fn is_bare(&self, node: &Spanned<RawValue>) -> bool {
        let word = self.text_at(&node.defined).unwrap_or_default();
        matches!(node.value, RawValue::Null) && word != "~" && !word.eq_ignore_ascii_case("null")
    }

    fn text_at(&self, at: &Location) -> Option<&str> {
        let span = at.span();
        let start = usize::try_from(span.byte_offset()?).ok()?;
        let end = start.checked_add(usize::try_from(span.byte_len()?).ok()?)?;
        self.text.get(start..end).map(str::trim)
    }

    /// Returns the original spelling of a number, because `1e3` can also be a name or a password.
    fn original_spelling(&self, at: &Location) -> Option<String> {
        let text = self.text_at(at)?;
        let number = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.' | '_');
        (!text.is_empty() && text.chars().all(number)).then(|| text.to_owned())
    }
}

impl<'de> Deserialize<'de> for RawNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Spanned::deserialize(deserializer).map(RawNode)
    }
}

impl<'de> Deserialize<'de> for RawValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = RawValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar, a list or a section")
    }

    fn visit_bool<E>(self, value: bool) -> Result<RawValue, E> {
        Ok(RawValue::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<RawValue, E> {
        Ok(RawValue::Number(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<RawValue, E> {
        Ok(RawValue::Number(value.to_string()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<RawValue, E> {
        Ok(RawValue::Number(value.to_string()))
    }

    fn visit_u128<E>(self, value: u128) -> Result<RawValue, E> {
        Ok(RawValue::Number(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<RawValue, E> {
        Ok(RawValue::Number(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<RawValue, E> {
        Ok(RawValue::Text(value.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<RawValue, E> {
        Ok(RawValue::Null)
    }

    fn visit_none<E>(self) -> Result<RawValue, E> {
        Ok(RawValue::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<RawValue, D::Error> {
        RawValue::deserialize(inner)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<RawValue, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element::<RawNode>()? {
            items.push(item);
        }
        Ok(RawValue::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawValue, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<RawValue>>()? {
            let at = key.referenced;
            let key = match key.value {
                RawValue::Text(text) => RawKey::Text(text),
                RawValue::Number(parsed) => RawKey::Parsed(parsed, key.defined),
                RawValue::Bool(parsed) => RawKey::Parsed(parsed.to_string(), key.defined),
                RawValue::Null | RawValue::List(_) | RawValue::Map(_) => {
                    return Err(de::Error::custom("a key must be a string"));
                }
            };
            entries.push((key, at, map.next_value()?));
        }
        Ok(RawValue::Map(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Node, serde_saphyr::Error> {
        parse(&Arc::from(Path::new("f")), text)
    }

    fn line_column(place: &Place) -> (u64, u64) {
        match place {
            Place::Line { line, column, .. } => (*line, *column),
            other => panic!("no line: {other:?}"),
        }
    }

    #[test]
    fn nested_values_have_positions() {
        let root = parsed("a:\n  b: on\n  c:\n    - 5\n    - x: 1.5\n").unwrap();
        let Value::Map(entries) = &root.value else { panic!("no map") };
        assert_eq!((entries[0].key.as_str(), line_column(&entries[0].place)), ("a", (1, 1)));
        assert_eq!(root.at(&["a", "b"]).unwrap().text().as_deref(), Some("on"));
        let Value::List(items) = &root.at(&["a", "c"]).unwrap().value else { panic!("no list") };
        assert_eq!(line_column(&items[0].place), (4, 7));
        let inner = items[1].at(&["x"]).unwrap();
        assert_eq!((line_column(&inner.place), inner.text().as_deref()), ((5, 10), Some("1.5")));
    }

    #[test]
    fn numbers_keep_their_original_spelling() {
        for text in [
            "007",
            "1e3",
            "0x1F",
            "1_000",
            "+5",
            "1.50",
            "-0",
            "99999999999999999999",
            "-99999999999999999999",
            ".5",
        ] {
            for yaml in
                [format!("k: {text}"), format!("k: [{text}, x]"), format!("é: 1\nk: {text}")]
            {
                let root = parsed(&yaml).unwrap();
                let node = root.at(&["k"]).unwrap();
                let node = if let Value::List(items) = &node.value { &items[0] } else { node };
                assert_eq!(node.text().as_deref(), Some(text), "{yaml}");
            }
        }
        let root = parsed("a: &x 007.50\nb: *x\n").unwrap();
        assert_eq!(root.at(&["b"]).unwrap().text().as_deref(), Some("007.50"));
    }

    #[test]
    fn a_thousand_databases_can_share_an_anchor_but_aliases_cannot_multiply_without_limit() {
        let databases: String =
            (1..1000).map(|nth| format!("d{nth}: {{access: *all}}\n")).collect();
        let root = parsed(&format!("d0: {{access: &all {{app: write}}}}\n{databases}")).unwrap();
        assert_eq!(root.at(&["d999", "access", "app"]).unwrap().text().as_deref(), Some("write"));

        let level =
            |nth: u32| format!("a{nth}: &a{nth} [{}]\n", format!("*a{}, ", nth - 1).repeat(10));
        assert!(parsed(&format!("a0: &a0 x\n{}", (1..12).map(level).collect::<String>())).is_err());
    }

    #[test]
    fn lines_can_end_with_a_carriage_return() {
        let root = parsed("# comment\rscope: demo\r").unwrap();
        assert_eq!(root.at(&["scope"]).unwrap().text().as_deref(), Some("demo"));
    }

    #[test]
    fn duplicate_keys_are_found_and_deep_nesting_is_rejected() {
        let (mut root, mut found) = (parsed("s: {a: 1, b: 2, a: 3}").unwrap(), Vec::new());
        root.remove_duplicates("", &mut found);
        assert_eq!(
            (found.len(), found[0].0.as_str(), line_column(&found[0].1)),
            (1, "s.a", (1, 17))
        );
        assert_eq!(root.at(&["s", "a"]).unwrap().text().as_deref(), Some("3"));
        assert!(parsed(&"[".repeat(100_000)).is_err());
        assert!(parsed(&"a: {".repeat(5_000)).is_err());
        assert!(parsed("# nothing\n\n  # but comments\n").is_ok());
    }
}
