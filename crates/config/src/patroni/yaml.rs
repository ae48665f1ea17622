//! Writes a tree as YAML.

use std::fmt::Write as _;

use crate::schema::value::{Entry, Node, Value, joined};

pub(super) fn write_section(
    text: &mut String,
    entries: &[Entry],
    (section, depth): (&str, usize),
    left_out: &[&str],
) {
    let indent = "  ".repeat(depth);
    for Entry { key, node, .. } in entries {
        let path = joined(section, key);
        let key = scalar(key);
        // Writing to a string cannot fail.
        let _ = match &node.value {
            Value::Null if !section.ends_with("slots") => continue,
            _ if left_out.contains(&path.as_str()) => continue,
            Value::Map(entries) if !entries.is_empty() => {
                let _ = writeln!(text, "{indent}{key}:");
                write_section(text, entries, (&path, depth + 1), left_out);
                continue;
            }
            Value::List(items) if !items.is_empty() => {
                let items: String =
                    items.iter().map(|node| format!("\n{indent}  - {}", inline(node))).collect();
                writeln!(text, "{indent}{key}:{items}")
            }
            _ => writeln!(text, "{indent}{key}: {}", inline(node)),
        };
    }
}

fn inline(node: &Node) -> String {
    let entry = |entry: &Entry| format!("{}: {}", scalar(&entry.key), inline(&entry.node));
    match &node.value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Text(text) => scalar(text),
        Value::List(items) => {
            format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", "))
        }
        Value::Map(entries) => {
            format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
    }
}

/// A string in JSON's form is valid YAML.
fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !["true", "false", "null"].contains(&text.to_ascii_lowercase().as_str());
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}
