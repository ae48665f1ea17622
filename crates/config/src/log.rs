//! The section `log`.

use std::path::PathBuf;

use crate::paths;
use crate::reader::Section;

/// The section `log`. `None` means that the key is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogConfig {
    pub level: Option<LogLevel>,
    /// Whether to write each log line as a JSON object.
    pub json: Option<bool>,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    pub fn as_str(self) -> &'static str {
        match self {
            LogLevel::Error => "error",
            LogLevel::Warn => "warn",
            LogLevel::Info => "info",
            LogLevel::Debug => "debug",
            LogLevel::Trace => "trace",
        }
    }
}

pub(super) fn read(top: &Section<'_>) -> LogConfig {
    use LogLevel::{Debug, Error, Info, Trace, Warn};
    let Some(section) = top.section("log") else { return LogConfig::default() };
    let levels = [
        ("error", Error),
        ("warn", Warn),
        ("info", Info),
        ("debug", Debug),
        ("trace", Trace),
        // Python's names, which are in Patroni's configurations.
        ("warning", Warn),
        ("critical", Error),
    ];
    let log = LogConfig {
        level: section.choice("level", "level", &levels),
        json: section.choice("type", "log type", &[("plain", false), ("json", true)]),
        files: files(&section),
    };
    section.finish();
    log
}

fn files(section: &Section<'_>) -> Option<LogFiles> {
    let kept = section.integer("file_num").map_or(4, |count| count.clamp(1, 1000) as u32);
    let max_bytes = section.bytes("file_size").unwrap_or(25_000_000).max(1 << 16);
    let mode = section.text("mode").and_then(|text| {
        // Without a leading zero, Patroni reads a decimal number.
        let digits = text.strip_prefix("0o").or_else(|| text.strip_prefix('0'));
        let mode =
            u32::from_str_radix(digits.unwrap_or(&text), if digits.is_some() { 8 } else { 10 });
        let mode = mode.ok().filter(|mode| *mode <= 0o777);
        if mode.is_none() {
            section.fail_check(
                "mode",
                format!("invalid file mode `{text}`"),
                "write 0640, for example",
            );
        }
        mode
    });
    let dir = paths::from_working_dir(section, "dir", section.text("dir")?);
    Some(LogFiles { dir, kept, max_bytes, mode: mode.unwrap_or(0o600) })
}
