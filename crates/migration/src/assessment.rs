//! The result of the checks of a command.

use crate::side::some_of;

pub struct Precondition {
    pub name: &'static str,
    pub is_met: bool,
    pub detail: String,
}

#[derive(Default)]
pub struct Assessment {
    pub checks: Vec<Precondition>,
    /// What is not moved, or not as it is at the source.
    pub notes: Vec<String>,
}

impl Assessment {
    /// `unmet` says what is wrong and how to correct it.
    pub fn check(&mut self, name: &'static str, found: impl Into<String>, unmet: Option<String>) {
        self.checks.push(Precondition {
            name,
            is_met: unmet.is_none(),
            detail: unmet.unwrap_or_else(|| found.into()),
        });
    }

    pub fn first_unmet(&self) -> Option<&Precondition> {
        self.checks.iter().find(|check| !check.is_met)
    }

    /// The same for a list of the objects that are in the way.
    pub(crate) fn require_none(
        &mut self,
        name: &'static str,
        objects: Vec<String>,
        unmet: impl FnOnce(String) -> String,
    ) {
        self.check(name, "", (!objects.is_empty()).then(|| unmet(some_of(objects))));
    }
}
