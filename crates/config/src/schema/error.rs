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
    pub kind: FindingKind,
}

/// What commands need to know about a finding, so that none reads its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingKind {
    Ordinary,
    /// The key has no effect, but nothing is lost by that.
    NotNeeded,
    /// The key has no effect, and a file that was not written for Patroni must not have it.
    Ignored,
    /// Like `Ignored`, but Patroni has used the key.
    Lost,
    /// The value is valid and may be intended, so `howdah doctor` only advises on it.
    Doubtful,
    /// The file names no other member.
    NoPartners,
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
        "{} does not exist; {}", file.display(), self.remedy()
    )]
    Missing { file: PathBuf },
    #[error("{}: cannot be read ({source}); {}", file.display(), self.remedy())]
    Read { file: PathBuf, source: std::io::Error },
    #[error(
        "{}: this directory contains no *.yml file; {}", file.display(), self.remedy()
    )]
    Empty { file: PathBuf },
    #[error("{}: is larger than {limit} bytes and cannot be a configuration; {}", file.display(), self.remedy())]
    Large {
        file: PathBuf,
        /// In bytes.
        limit: u64,
    },
    /// The file is not valid YAML.
    #[error("{}:{line}:{column}: {message}; {remedy}", file.display())]
    Syntax {
        file: PathBuf,
        /// The first line is 1.
        line: u64,
        /// The first column is 1.
        column: u64,
        message: String,
        remedy: &'static str,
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
    /// The end of the message. For `Invalid`, each finding has its own.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Missing { .. } => {
                "specify another file with -c, or create a configuration with `howdah init`"
            }
            Self::Read { .. } => "check the path and its permissions",
            Self::Empty { .. } => "copy the configuration there, or specify a file",
            Self::Large { .. } => "specify another file",
            Self::Syntax { remedy, .. } => remedy,
            Self::Invalid { .. } => "",
        }
    }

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
        let message = "this character is not valid UTF-8".to_owned();
        let remedy = "save the file as UTF-8, or convert it, for example with `iconv -f WINDOWS-1252 -t UTF-8`";
        ConfigError::Syntax { file: file.to_owned(), line, column, message, remedy }
    }

    pub(crate) fn syntax(file: &Path, text: &str, error: &serde_saphyr::Error) -> Self {
        let (line, column) = error.location().map_or((0, 0), |at| (at.line(), at.column()));
        if let Some((line, column, found)) = false_space(text, line) {
            let message = format!(
                "YAML needs an ordinary space here, but this is the character U+{:04X}",
                u32::from(found)
            );
            let remedy =
                "replace it by a space; text from web pages often contains such characters";
            return ConfigError::Syntax { file: file.to_owned(), line, column, message, remedy };
        }
        // Only the parser's message, without the excerpt of the file that the parser appends to it.
        let text = error.without_snippet().to_string();
        let first = text.lines().next().unwrap_or("cannot be parsed");
        // The position is reported separately.
        let place = format!(" at line {line}, column {column}");
        let of_parser = first.strip_suffix(place.as_str()).unwrap_or(first);
        let (message, remedy) = explained(error).unwrap_or((of_parser, VALID_YAML));
        // If the parser does not know the position, report the beginning of the file.
        let line = line.max(1);
        let column = column.max(1);
        ConfigError::Syntax {
            file: file.to_owned(),
            line,
            column,
            message: message.to_owned(),
            remedy,
        }
    }
}

const VALID_YAML: &str =
    "write valid YAML, with quotes around strings that contain special characters";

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

/// A message about the file and a remedy, if the parser's own message is about its limits and options.
fn explained(error: &serde_saphyr::Error) -> Option<(&'static str, &'static str)> {
    use serde_saphyr::Error;
    use serde_saphyr::budget::BudgetBreach;

    const SIMPLIFY: &str = "no key requires this; simplify the file";
    Some(match error.original_error() {
        Error::MultipleDocuments { .. } => (
            "a second document begins here",
            "write a single document; to use several files, specify their directory",
        ),
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } => {
            ("sections and lists are nested too deeply", SIMPLIFY)
        }
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => {
            ("the file is too complex", SIMPLIFY)
        }
        Error::NonFiniteFloat { .. } => ("infinity and NaN are not allowed", "write a number"),
        Error::RecursiveReferencesRequireWeakTypes { .. } => {
            ("an alias refers to a section that contains it", VALID_YAML)
        }
        _ => return None,
    })
}

fn join(findings: &[Finding]) -> String {
    findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n")
}
