//! The types of the keys, their ranges and their defaults.

use std::time::Duration;

use crate::schema::units;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    /// The lowest and the highest value.
    Number(i64, i64),
    /// A duration, and its lowest and highest value in milliseconds.
    Millis(u64, u64),
    Size,
    /// One of these words. Other spellings of a word follow it after `|`.
    Choice(&'static [&'static str]),
    /// The name of a cluster or member, and its maximum length. It appears in file names, SQL names and metrics.
    Name(usize),
    Path,
    /// The path of a certificate or key. Messages do not repeat it, because it can be the key itself.
    Pem,
    /// An address to listen on.
    Listen,
    Command,
    /// A value in the described form, which the module of the section interprets.
    Text(&'static str),
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Boolean => "boolean",
            Self::Number(..) => "whole number",
            Self::Millis(..) => "duration",
            Self::Size => "size",
            Self::Choice(_) => "word",
            Self::Name(_) => "name",
            Self::Path | Self::Pem => "absolute path",
            Self::Listen => "IP:PORT",
            Self::Command => "command",
            Self::Text(form) => form,
        }
    }

    /// The permitted values; empty if all values of the type are permitted.
    pub fn range(self) -> String {
        let span = |ms| units::written(Duration::from_millis(ms));
        match self {
            Self::Number(i64::MIN, _) | Self::Millis(0, u64::MAX) => String::new(),
            Self::Number(min, i64::MAX) => format!("{min} or more"),
            Self::Number(min, max) => format!("{min} to {max}"),
            Self::Millis(min, u64::MAX) => format!("{} or more", span(min)),
            Self::Millis(min, max) => format!("{} to {}", span(min), span(max)),
            Self::Name(max) => {
                format!("at most {max} letters, digits, dashes, underscores and dots")
            }
            Self::Choice(words) => {
                let all: Vec<&str> =
                    words.iter().filter_map(|word| word.split('|').next()).collect();
                let (last, others) = all.split_last().unwrap_or((&"", &[]));
                format!("{} or {last}", others.join(", "))
            }
            _ => String::new(),
        }
    }
}

/// What applies if a key is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unset {
    /// An error with this remedy, if the section of the key exists.
    Required(&'static str),
    Nothing,
    /// This value, which is read like one in a file.
    Fixed(&'static str),
    /// Describes a value that the module of the section derives from other keys or from the machine.
    Derived(&'static str),
}

impl std::fmt::Display for Unset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Required(_) => f.write_str("required"),
            Self::Nothing => f.write_str("none"),
            Self::Fixed(value) => write!(f, "`{value}`"),
            Self::Derived(description) => f.write_str(description),
        }
    }
}

/// What is necessary before a change of a key takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRequires {
    /// A reload of howdah.
    Reload,
    /// A restart of howdah.
    Restart,
    /// A new cluster: an existing one has the value in its replicated log or its data.
    NewCluster,
}

impl ChangeRequires {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reload => "reload",
            Self::Restart => "restart",
            Self::NewCluster => "new cluster",
        }
    }
}
