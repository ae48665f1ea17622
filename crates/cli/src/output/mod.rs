//! Formats the output of commands: tables for people, JSON and YAML for programs. The types `*View` define most of the
//! JSON and YAML documents.

pub mod access_control;
pub mod backups;
pub mod changes;
pub mod doctor;
pub mod dsn;
pub mod external_proxies;
pub mod history;
pub mod lost;
pub mod progress;
pub mod settings;
pub mod status;
pub mod summary;
pub mod wrap;

use std::io::{self, IsTerminal as _, Write};

use comfy_table::presets::NOTHING;
use comfy_table::{Cell, CellAlignment, Table};
use howdah_core::text::plain;
use serde::Serialize;

use crate::args::Format;
use crate::failure::Failure;

/// Prints text to stdout.
///
/// # Errors
/// `Failure::BrokenPipe` if the reader has closed the pipe, `Failure::Error` for other errors.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::BrokenPipe,
        _ => {
            Failure::Error(format!("cannot write to stdout ({error}); check where the output goes"))
        }
    })
}

/// Prints a warning on stderr. If that is closed, the warning is lost.
pub fn warn(text: &str) {
    report("howdah: warning: ", text);
}

/// Prints a message on stderr. If that is closed, the message is lost.
pub fn report(prefix: &str, text: &str) {
    let width = wrap::columns().filter(|_| io::stderr().is_terminal());
    let message = format!("{prefix}{text}");
    // A message of several lines has a layout of its own.
    let lines = wrap::lines(
        &message,
        width.filter(|_| !text.contains('\n')).map(|width| width.saturating_sub(2)),
    );
    let _ = writeln!(io::stderr(), "{}", lines.join("\n  "));
}

/// Formats `value` as JSON or YAML, or calls `table` for the text format.
///
/// # Errors
/// `Failure::Error` if the value cannot be formatted.
pub fn render<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce() -> String,
) -> Result<String, Failure> {
    match format {
        Format::Table => Ok(table()),
        Format::Json => serde_json::to_string_pretty(value)
            .map(|text| text + "\n")
            .map_err(format_error("JSON")),
        Format::Yaml => serde_saphyr::to_string(value)
            .map(|text| if text.ends_with('\n') { text } else { text + "\n" })
            .map_err(format_error("YAML")),
    }
}

/// Formats one document of a stream. JSON documents are on one line, and YAML documents begin with `---`.
///
/// # Errors
/// As [`render`].
pub fn render_next<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce() -> String,
) -> Result<String, Failure> {
    if format == Format::Json {
        return serde_json::to_string(value).map(|line| line + "\n").map_err(format_error("JSON"));
    }
    render_one_of_several(format, value, table)
}

/// Formats one document of a command that can print several. YAML documents begin with `---`.
///
/// # Errors
/// As [`render`].
pub fn render_one_of_several<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce() -> String,
) -> Result<String, Failure> {
    let text = render(format, value, table)?;
    Ok(if format == Format::Yaml { format!("---\n{text}") } else { text })
}

fn format_error<E: std::fmt::Display>(format: &'static str) -> impl FnOnce(E) -> Failure {
    move |error| Failure::Error(format!("cannot format the answer as {format}: {error}"))
}

/// Adds a line to `text`. Control characters in the line are escaped, because users can choose parts of it, such as the
/// names of roles and tags.
pub(crate) fn push_line(text: &mut String, line: std::fmt::Arguments<'_>) {
    let line = line.to_string();
    let body = line.trim_start_matches(' ');
    wrap::push_wrapped(text, &line[..line.len() - body.len()], body);
}

/// A table without borders. `right` contains the indexes of the columns that are aligned to the right. On a terminal,
/// the last column is broken into lines.
pub fn table(header: &[&str], rows: &[Vec<String>], right: &[usize]) -> String {
    let last = header.len().saturating_sub(1);
    let width_of = |nth: usize| {
        let cells = rows.iter().filter_map(|row| row.get(nth)).map(String::as_str);
        cells.chain([header[nth]]).map(|cell| plain(cell).chars().count()).max().unwrap_or(0)
    };
    // Each cell has a space on both sides.
    let before_last: usize = (0..last).map(|nth| width_of(nth) + 2).sum();
    let room = wrap::columns().map(|columns| columns.saturating_sub(before_last + 1));
    let mut table = Table::new();
    table.load_style(NOTHING);
    let cell = |(nth, text): (usize, &str)| {
        let alignment =
            if right.contains(&nth) { CellAlignment::Right } else { CellAlignment::Left };
        Cell::new(wrap::lines(&plain(text), room.filter(|_| nth == last)).join("\n"))
            .set_alignment(alignment)
    };
    table.set_header(header.iter().copied().enumerate().map(cell).collect::<Vec<_>>());
    for row in rows {
        let cells = row.iter().map(String::as_str).enumerate();
        table.add_row(cells.map(cell).collect::<Vec<_>>());
    }
    table.trim_fmt() + "\n"
}

/// Formats a time in milliseconds since 1970; 0 means unknown.
pub fn time(ms_since_1970: u64) -> String {
    if ms_since_1970 == 0 {
        return String::new();
    }
    let ms = i64::try_from(ms_since_1970).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).map(|at| at.to_string()).unwrap_or_default()
}

/// Like [`time`], but always with three decimals, for columns.
pub fn aligned_time(ms_since_1970: u64) -> String {
    let at =
        i64::try_from(ms_since_1970).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.filter(|_| ms_since_1970 != 0).map(|at| format!("{at:.3}")).unwrap_or_default()
}

/// Formats a number of bytes: in bytes below 1 MB, else in MB.
pub fn bytes(bytes: u64) -> String {
    const MB: u64 = 1024 * 1024;
    match bytes {
        0 => "0".to_owned(),
        1..MB => format!("{bytes} B"),
        _ => format!("{} MB", bytes / MB),
    }
}

/// Formats an LSN; 0 means unknown.
pub fn lsn(lsn: u64) -> String {
    if lsn == 0 { String::new() } else { howdah_core::Lsn(lsn).to_string() }
}
