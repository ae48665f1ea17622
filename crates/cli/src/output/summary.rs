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

/// Empty for a member before version 0.3.0.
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
