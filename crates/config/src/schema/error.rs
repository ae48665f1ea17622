//! Errors and warnings about a configuration.

use std::fmt;
use std::path::{Path, PathBuf};

use howdah_pki::text::EncodingError;

use super::reader::{is_invisible, one_line};
use super::value::Place;

/// An error or a warning about a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file or directory that the user has specified.
    pub file: PathBuf,
    /// The position. If it is in a file, it contains the path of that file.
    pub place: Place,
    /// The full name of the key, for example `postgresql.listen`. It can be empty.
    pub key: String,
    pub what: String,
    pub remedy: String,
    /// Whether `howdah config check` fails. This is also true for some warnings: a configuration that an earlier
    /// version has accepted must not prevent the start.
    pub fails_check: bool,
    /// The key has no effect, but nothing is lost by that.
    pub not_needed: bool,
    /// The value is valid and may be intended, so `howdah doctor` only advises on it.
    pub is_advice: bool,
}

/// A finding that does not prevent the start.
pub type Warning = Finding;

impl Finding {
    /// The key, the problem and the remedy, without the position.
    pub fn message(&self) -> String {
        let separator = if self.key.is_empty() { "" } else { ": " };
        format!("{}{separator}{}; {}", self.key, self.what, self.remedy)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Place::Whole => write!(f, "{}", self.file.display())?,
            place => write!(f, "{place}")?,
        }
        write!(f, ": {}", self.message())
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Whole => f.write_str("the configuration"),
            Place::Line { file, line, column } => write!(f, "{}:{line}:{column}", file.display()),
            Place::Env(name) => write!(f, "environment variable {}", one_line(name)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "{} does not exist; specify another file with -c, or create a configuration with `howdah init`",
        file.display()
    )]
    Missing { file: PathBuf },
    #[error("{}: cannot be read ({source}); check the path and its permissions", file.display())]
    Read { file: PathBuf, source: std::io::Error },
    #[error(
        "{}: this directory contains no *.yml file; copy the configuration there, or specify a file",
        file.display()
    )]
    Empty { file: PathBuf },
    #[error("{}: is larger than {limit} bytes and cannot be a configuration; specify another file", file.display())]
    Large {
        file: PathBuf,
        /// In bytes.
        limit: u64,
    },
    /// The file is not valid YAML.
    #[error("{}:{line}:{column}: {message}; {}", file.display(), remedy(message))]
    Syntax {
        file: PathBuf,
        /// The first line is 1.
        line: u64,
        /// The first column is 1.
        column: u64,
        message: String,
    },
    /// The file is valid YAML, but contains invalid keys or values.
    #[error("{}", join(findings))]
    Invalid {
        file: PathBuf,
        /// At least one.
        findings: Vec<Finding>,
        warnings: Vec<Warning>,
    },
}

impl ConfigError {
    /// Whether each mistake is in a key that names a file, which may not exist yet.
    pub fn concerns_only_files(&self) -> bool {
        let names_file =
            |key: &str| key.ends_with("file") || key.ends_with("_ca") || key.ends_with(".ca");
        matches!(self, Self::Invalid { findings, .. } if findings.iter().all(|finding| names_file(&finding.key)))
    }

    pub(crate) fn read(file: &Path, source: std::io::Error) -> Self {
        let file = file.to_owned();
        match source.kind() {
            std::io::ErrorKind::NotFound => Self::Missing { file },
            _ => Self::Read { file, source },
        }
    }

    pub(crate) fn encoding(file: &Path, EncodingError { line, column }: EncodingError) -> Self {
        ConfigError::Syntax { file: file.to_owned(), line, column, message: NOT_UTF8.to_owned() }
    }

    pub(crate) fn syntax(file: &Path, text: &str, error: &serde_saphyr::Error) -> Self {
        let (line, column) = error.location().map_or((0, 0), |at| (at.line(), at.column()));
        if let Some((line, column, found)) = false_space(text, line) {
            let message = format!("{NOT_A_SPACE} U+{:04X}", u32::from(found));
            return ConfigError::Syntax { file: file.to_owned(), line, column, message };
        }
        // Only the parser's message, without the excerpt of the file that the parser appends to it.
        let text = error.without_snippet().to_string();
        let first = text.lines().next().unwrap_or("cannot be parsed");
        // The position is reported separately.
        let place = format!(" at line {line}, column {column}");
        let message = explained(first.strip_suffix(place.as_str()).unwrap_or(first));
        // If the parser does not know the position, report the beginning of the file.
        let line = line.max(1);
        let column = column.max(1);
        ConfigError::Syntax { file: file.to_owned(), line, column, message }
    }
}

const NOT_UTF8: &str = "this character is not valid UTF-8";
const NOT_A_SPACE: &str = "YAML needs an ordinary space here, but this is the character";

/// Finds the last character up to `last_line` that looks like a space, in a place where YAML needs one. The parser
/// reads it as text, and notices the error only in a later line. Returns the line, the column and the character.
fn false_space(text: &str, last_line: u64) -> Option<(u64, u64, char)> {
    let in_line = |(number, line): (u64, &str)| {
        let (at, found) = line.char_indices().find(|(_, c)| is_invisible(*c) || *c == '#')?;
        let before = &line[..at];
        let needs_space = matches!(before.trim_start(), "" | "-") || before.ends_with(':');
        (found != '#' && needs_space).then(|| (number, before.chars().count() as u64 + 1, found))
    };
    (1..=last_line).zip(text.lines()).filter_map(in_line).last()
}

/// Replaces messages about the parser's limits and options by messages about the file.
fn explained(message: &str) -> String {
    let known = [
        ("multiple YAML documents", "a second document begins here"),
        ("budget breached: Depth", "sections and lists are nested too deeply"),
        ("budget breached", "the file is too complex"),
        ("non-finite float", "infinity and NaN are not allowed"),
        ("recursive references", "an alias refers to a section that contains it"),
    ];
    let found = known.iter().find(|(theirs, _)| message.starts_with(theirs));
    found.map_or(message, |(_, ours)| ours).to_owned()
}

fn remedy(message: &str) -> &'static str {
    if message == NOT_UTF8 {
        "save the file as UTF-8, or convert it, for example with `iconv -f WINDOWS-1252 -t UTF-8`"
    } else if message.starts_with(NOT_A_SPACE) {
        "replace it by a space; text from web pages often contains such characters"
    } else if message.starts_with("a second document") {
        "write a single document; to use several files, specify their directory"
    } else if message.starts_with("sections and lists") || message.starts_with("the file is too") {
        "no key requires this; simplify the file"
    } else if message.starts_with("infinity") {
        "write a number"
    } else {
        "write valid YAML, with quotes around strings that contain special characters"
    }
}

fn join(findings: &[Finding]) -> String {
    findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n")
}
