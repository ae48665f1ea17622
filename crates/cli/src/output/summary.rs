//! The summary at the end of `list` and `doctor`.

use howdah_core::report::{Level, Summary};

use super::push_line;

/// Each level has its own shape, so that it does not depend on color.
pub fn symbol(level: Level) -> &'static str {
    match level {
        Level::Ok => "●",
        Level::Info => "■",
        Level::Warning => "▲",
        Level::Error => "◆",
    }
}

/// The summary below a list that has these problems, without the sentences that only repeat one of them.
pub fn below<'a>(
    problems: impl Iterator<Item = &'a str> + Clone,
    summary: Option<&Summary>,
) -> String {
    let Some(mut summary) = summary.cloned() else { return String::new() };
    summary.details.retain(|detail| {
        let what = detail.split_once(": ").and_then(|(_, what)| what.strip_suffix('.'));
        !what.is_some_and(|what| problems.clone().any(|shown| shown.starts_with(what)))
    });
    text(Some(&summary))
}

pub fn text(summary: Option<&Summary>) -> String {
    let Some(summary) = summary else { return String::new() };
    let mut text = "\n".to_owned();
    push_line(&mut text, format_args!("{} {}", symbol(summary.level), summary.headline));
    for line in summary.details.iter().chain([&summary.outlook]).filter(|line| !line.is_empty()) {
        push_line(&mut text, format_args!("  {line}"));
    }
    if !summary.command.is_empty() {
        push_line(&mut text, format_args!("  $ {}", summary.command));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_shown_once() {
        let details =
            vec!["n1: the volume is full.".to_owned(), "n2: its clock is wrong.".to_owned()];
        let text = below(
            ["the volume is full: enlarge it"].into_iter(),
            Some(&Summary { details, ..Summary::default() }),
        );
        assert!(!text.contains("volume") && text.contains("clock"), "{text}");
    }
}
