//! Breaks long lines for a terminal. In a pipe, each message stays on one line, so that `grep` finds it.

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use howdah_core::text::plain;

/// With less room than this beside a prefix, the terminal's own line breaks are easier to read.
const MIN_COLUMNS: usize = 24;

static COLUMNS: OnceLock<usize> = OnceLock::new();

/// Lets all later output fit the terminal, if stdout is one.
pub fn fit_terminal() {
    if std::io::stdout().is_terminal()
        && let Ok((columns @ 1.., _)) = ratatui::crossterm::terminal::size()
    {
        COLUMNS.get_or_init(|| columns.into());
    }
}

/// `None` if the output does not go to a terminal.
pub fn columns() -> Option<usize> {
    COLUMNS.get().copied()
}

/// Adds `prefix` and `body` to `text`, with control characters escaped. Further lines of `body` begin below its first.
pub(crate) fn push_wrapped(text: &mut String, prefix: &str, body: &str) {
    let indent = prefix.chars().count();
    let lines = lines(&plain(body), columns().map(|columns| columns.saturating_sub(indent)));
    *text += &plain(prefix);
    *text += &lines.join(&format!("\n{:indent$}", ""));
    text.push('\n');
}

/// Breaks each line of `text`.
pub(crate) fn fitted(text: &str) -> String {
    text.split('\n').flat_map(|line| lines(line, columns())).collect::<Vec<_>>().join("\n")
}

/// A command in backticks is not broken, so that it can be copied.
pub(super) fn lines(text: &str, width: Option<usize>) -> Vec<String> {
    let Some(width) = width.filter(|width| *width >= MIN_COLUMNS) else {
        return vec![text.to_owned()];
    };
    let mut is_quoted = false;
    let words = text.split(|character| {
        is_quoted ^= character == '`';
        character == ' ' && !is_quoted
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_fit_and_commands_stay_whole() {
        let text = "if it will not return, run `howdah member replace n2` or wait";
        assert_eq!(
            lines(text, Some(30)),
            ["if it will not return, run", "`howdah member replace n2` or", "wait"]
        );
        assert_eq!(lines(text, None), [text]);
        assert_eq!(lines(text, Some(3)), [text]);
        assert_eq!(lines("", Some(30)), [""]);
    }
}
