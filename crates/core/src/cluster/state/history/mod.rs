//! What the log remembers of the past, for users: events, outages, drills and incidents.

pub mod event;
pub mod incident;
pub mod journal;

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

/// An event or a reason as version 0.1.0 has stored it: as a sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Format1Text(pub String);

impl Format1Text {
    pub(crate) fn of(text: impl Display) -> Self {
        Self(text.to_string())
    }
}

impl Display for Format1Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
