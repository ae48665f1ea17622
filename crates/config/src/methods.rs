//! `bootstrap.method` and `postgresql.create_replica_methods`. Each method has a section with its name.

use std::collections::BTreeMap;

use howdah_postgres::hooks::{Method, Script};

use crate::hooks::script;
use crate::reader::Section;
use crate::value::{Entry, Value};

/// Call this after the other keys of the section were read.
pub(super) fn of_bootstrap(bootstrap: &Section<'_>) -> Option<Method> {
    let name = bootstrap.text("method").filter(|name| name != "initdb")?;
    if name == "pg_createcluster" {
        bootstrap.named_section(&name);
        let what = "howdah runs initdb instead, so Debian's tools will not list a new cluster";
        bootstrap.warn("method", what, "remove it");
        return None;
    }
    let Some(section) = bootstrap.named_section(&name) else {
        let remedy = format!("add the section `bootstrap.{name}` with `command`");
        bootstrap.error("method", format!("`{name}` is not defined"), &remedy);
        return None;
    };
    let keeps_recovery = section.boolean("keep_existing_recovery_conf").unwrap_or(false);
    let recovery = section.section("recovery_conf").map(|it| recovery(&it)).unwrap_or_default();
    if section.take("command").is_none() {
        section.error("command", "is missing", "write a program and its arguments");
    }
    Some(Method { recovery, keeps_recovery, ..method(name, Some(section))? })
}

fn recovery(section: &Section<'_>) -> BTreeMap<String, String> {
    let parameter = |entry: &Entry| {
        let name = entry.key.to_ascii_lowercase();
        if crate::parameters::exists(&name) {
            let value = single_value(section, entry)?.trim().to_owned();
            if howdah_postgres::settings::quote(&name, &value).is_err() {
                let what = "contains a line break, or ends with a backslash";
                section.error(&entry.key, what, "write it on one line");
            }
            return Some((name, value));
        }
        if name != "standby_mode" {
            section.error(&entry.key, "is not a parameter of PostgreSQL", "correct or remove it");
        }
        None
    };
    section.entries().iter().filter_map(parameter).collect()
}

/// The methods before `basebackup`, which Howdah always tries last. Call this after the other keys were read.
pub(super) fn for_replicas(postgresql: &Section<'_>) -> Vec<Method> {
    const KEY: &str = "create_replica_methods";
    let names: Vec<String> = match postgresql.take(KEY).map(|node| &node.value) {
        Some(Value::Map(entries)) => entries.iter().map(|entry| entry.key.clone()).collect(),
        _ => postgresql.list(KEY).into_iter().flatten().map(|(name, _)| name).collect(),
    };
    let (mut methods, mut is_late) = (Vec::new(), false);
    for name in names {
        if name == "basebackup" {
            is_late = true;
            continue;
        }
        let section = postgresql.named_section(&name);
        if is_late {
            let what = format!("`{name}` is never used, because howdah repeats `basebackup`");
            postgresql.warn(KEY, what, "put it before `basebackup`");
            continue;
        }
        if let Some(section) = &section {
            warn_about_replica_method(section);
        }
        methods.extend(method(name, section));
    }
    methods
}

fn warn_about_replica_method(section: &Section<'_>) {
    const WAITS: &str = "a new standby waits for a leader nevertheless";
    for (key, what) in [
        ("keep_data", "the method is used only for an empty data directory"),
        ("no_leader", WAITS),
        ("no_master", WAITS),
    ] {
        if section.boolean(key) == Some(true) {
            section.warn(key, what, "remove it");
        }
    }
}

/// Without `command`, the name is that of the program, as in Patroni.
fn method(name: String, section: Option<Section<'_>>) -> Option<Method> {
    let command = section.as_ref().and_then(|it| script(it, "command"));
    let script = command.or_else(|| Script::new(vec![name.clone()]))?;
    let no_params = section.as_ref().and_then(|it| it.boolean("no_params")).unwrap_or(false);
    let options = section.iter().flat_map(|section| {
        let option =
            move |entry: &Entry| Some(format!("--{}={}", entry.key, single_value(section, entry)?));
        section.other_entries().into_iter().filter_map(option)
    });
    let (options, recovery) = (options.collect(), BTreeMap::new());
    Some(Method { name, script, options, no_params, recovery, keeps_recovery: false })
}

fn single_value(section: &Section<'_>, entry: &Entry) -> Option<String> {
    if matches!(entry.node.value, Value::List(_) | Value::Map(_)) {
        let what = format!("expected a single value, found {}", entry.node.kind());
        section.error(&entry.key, what, "write a single value");
    }
    entry.node.text()
}
