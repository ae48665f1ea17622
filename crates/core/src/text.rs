//! Makes texts from clients and other programs safe to store and to show.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::Serialize;

use crate::ids::MemberName;

/// The longest text that the replicated state stores, in characters.
const TEXT_MAX: usize = 500;

/// Escapes characters that would move a terminal's cursor or change the direction of the text.
pub fn plain(text: &str) -> String {
    let changes_direction = |c| matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || changes_direction(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// Escapes `text` and limits its length.
pub fn clip(text: &mut String) {
    *text = plain(text);
    if let Some((at, _)) = text.char_indices().nth(TEXT_MAX) {
        text.truncate(at);
        text.push('…');
    }
}

/// Percent-encodes characters that are special in a URI.
pub fn encoded(value: &str) -> String {
    const SPECIAL: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(value, SPECIAL).to_string()
}

/// The text as one word of a command for a shell.
pub fn shell_word(text: &str) -> String {
    // Only a NUL could be an error.
    shlex::Quoter::new().allow_nul(true).quote(text).unwrap_or_default().into_owned()
}

/// The path as one word of a command for a shell.
pub fn shell_path(path: impl AsRef<std::path::Path>) -> String {
    shell_word(&path.as_ref().to_string_lossy())
}

/// An option with its value, for a shell. A value that begins with a hyphen would otherwise be taken for another option.
pub fn shell_option(option: &str, value: &str) -> String {
    format!("{option}{}{}", if value.starts_with('-') { '=' } else { ' ' }, shell_word(value))
}

/// The name as an identifier of SQL. A keyword needs the quotes, too.
pub fn sql_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The cause of a failure, usually in the words of the program or operating system that reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Diagnostic(pub String);

/// `n1, n2`
pub fn list<'a>(members: impl IntoIterator<Item = &'a MemberName>) -> String {
    let names: Vec<&str> = members.into_iter().map(MemberName::as_str).collect();
    names.join(", ")
}

/// Like [`list`], for sorted standbys. After a copy, a quorum can name a member with its old and its new data.
pub fn standbys<'a>(members: impl IntoIterator<Item = &'a MemberName>) -> String {
    let members: Vec<&MemberName> = members.into_iter().collect();
    let shown = members.chunk_by(PartialEq::eq).filter_map(|same| {
        let name = same.first()?;
        Some(match same.len() {
            1 => name.to_string(),
            times => format!("{name} (counted {times} times, because its data was replaced)"),
        })
    });
    shown.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_long_texts_are_cut() {
        assert_eq!(plain("fence n1, größer"), "fence n1, größer");
        assert_eq!(plain("x\r\n\u{1b}[2K\u{9b}"), "x\\r\\n\\u{1b}[2K\\u{9b}");
        assert_eq!(plain("a\u{202e}b"), "a\\u{202e}b");
        let mut long = "\u{1b}".repeat(TEXT_MAX);
        clip(&mut long);
        assert_eq!(long.chars().count(), TEXT_MAX + 1);
    }
}
