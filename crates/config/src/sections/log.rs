//! The section `log`.

use std::path::PathBuf;

use crate::schema::paths;
use crate::schema::reader::Section;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `error`, `warn`, `info`, `debug` or `trace`.
    pub level: String,
    /// Whether to write each log line as a JSON object.
    pub json: bool,
    /// Whether the log gets a copy of PostgreSQL's.
    pub with_postgresql: bool,
    pub files: Option<LogFiles>,
}

/// The files that get a copy of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFiles {
    pub dir: PathBuf,
    /// The number of full files that are kept.
    pub kept: u32,
    pub max_bytes: u64,
    pub mode: u32,
}

pub(crate) fn read(top: &Section<'_>) -> LogConfig {
    let section = top.section("log");
    let json = section.value::<String>("type") == "json";
    LogConfig {
        level: section.value("level"),
        json,
        with_postgresql: section.value("postgresql"),
        files: files(&section),
    }
}

/// Version 0.1.0 has ignored these keys, so values out of range are not errors.
fn files(section: &Section<'_>) -> Option<LogFiles> {
    let kept = section.resolved("file_num", section.value::<i64>("file_num").clamp(1, 1000) as u32);
    let max_bytes = section.resolved("file_size", section.value::<u64>("file_size").max(1 << 16));
    let text: String = section.value("mode");
    let mode = file_mode(&text).or_else(|| {
        section.fail_check(
            "mode",
            format!("invalid file mode `{text}`"),
            "write 0640, for example",
        );
        file_mode(section.default("mode")?)
    })?;
    section.resolved("mode", format!("{mode:04o}"));
    let dir = paths::from_working_dir(section, "dir", &section.text("dir")?);
    Some(LogFiles { dir, kept, max_bytes, mode })
}

/// Without a leading zero, Patroni reads a decimal number.
fn file_mode(text: &str) -> Option<u32> {
    let octal = text.strip_prefix("0o").or_else(|| text.strip_prefix('0'));
    let mode = u32::from_str_radix(octal.unwrap_or(text), if octal.is_some() { 8 } else { 10 });
    mode.ok().filter(|mode| *mode <= 0o777)
}
