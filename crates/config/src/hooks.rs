//! The keys that name the user's scripts.

use howdah_postgres::hooks::{Callback, Hooks, Script};

use crate::reader::Section;

/// Reads the scripts in the section `postgresql`.
pub(super) fn read(postgresql: &Section<'_>) -> Hooks {
    let mut hooks = Hooks {
        pre_promote: script(postgresql, "pre_promote"),
        before_stop: script(postgresql, "before_stop"),
        ..Hooks::default()
    };
    if let Some(section) = postgresql.section("callbacks") {
        let read = |callback: Callback| Some((callback, script(&section, callback.name())?));
        hooks.callbacks = Callback::ALL.into_iter().filter_map(read).collect();
        section.finish();
    }
    hooks
}

/// Splits a command into words as a shell does, but expands nothing.
pub(super) fn script(section: &Section<'_>, key: &'static str) -> Option<Script> {
    let words = shlex::split(&section.text(key)?);
    if words.is_none() {
        section.error(key, "has a quote that is not closed", "write a program and its arguments");
    }
    Script::new(words?)
}
