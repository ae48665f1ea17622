//! The keys that name the user's scripts. Each method that creates data has a section with its name.

use std::collections::BTreeMap;

use howdah_pgdata::hooks::{Callback, Hooks, Method, Script};

use crate::schema::keys::Kind;
use crate::schema::reader::Section;
use crate::schema::value::{Entry, Value};

/// Keys of a method for standbys that have no effect, and what happens instead.
const WITHOUT_EFFECT: [(&str, &str); 3] = [
    ("keep_data", "the method is used only for an empty data directory"),
    ("no_leader", "a new standby waits for a leader nevertheless"),
    ("no_master", "a new standby waits for a leader nevertheless"),
];

pub(crate) fn read(postgresql: &Section<'_>, bootstrap: &Section<'_>) -> Hooks {
    let callbacks = postgresql.section("callbacks");
    let callback = |callback: Callback| Some((callback, callbacks.get(callback.name())?));
    Hooks {
        callbacks: Callback::ALL.into_iter().filter_map(callback).collect(),
        pre_promote: postgresql.get("pre_promote"),
        before_stop: postgresql.get("before_stop"),
        post_bootstrap: bootstrap.get("post_bootstrap"),
        bootstrap: bootstrap_method(bootstrap),
        replica_methods: replica_methods(postgresql, postgresql),
        source_methods: replica_methods(
            &bootstrap.section("dcs").section(crate::sections::standby_cluster::KEY),
            postgresql,
        ),
    }
}

fn bootstrap_method(bootstrap: &Section<'_>) -> Option<Method> {
    const KEEP: &str = "keep_existing_recovery_conf";
    let name = bootstrap.text("method").filter(|name| name != "initdb")?;
    let section = bootstrap.named_section(&name);
    if name == "pg_createcluster" {
        let what = "howdah runs initdb instead, so Debian's tools will not list a new cluster";
        bootstrap.warn("method", what, "remove it");
        return None;
    }
    let Some(section) = section else {
        let remedy = format!("add the section `bootstrap.{name}` with `command`");
        bootstrap.error("method", format!("`{name}` is not defined"), &remedy);
        return None;
    };
    if !section.has("command") {
        section.error("command", "is missing", "write a program and its arguments");
    }
    Some(Method {
        recovery: recovery(&section.section("recovery_conf")),
        keeps_recovery: is_on(&section, KEEP),
        ..method(name, &section, &[KEEP, "recovery_conf"])?
    })
}

fn is_on(section: &Section<'_>, key: &str) -> bool {
    section.get_as(key, Kind::Boolean).unwrap_or(false)
}

fn recovery(section: &Section<'_>) -> BTreeMap<String, String> {
    let parameter = |entry: &Entry| {
        let name = entry.key.to_ascii_lowercase();
        if crate::schema::parameters::exists(&name) {
            let value = section.single(&entry.key, &entry.node)?.trim().to_owned();
            if howdah_pgdata::conf::settings::quote(&name, &value).is_err() {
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
    section.entries.iter().filter_map(parameter).collect()
}

/// The methods before `basebackup`, which Howdah always tries last. `listing` has their names.
fn replica_methods(listing: &Section<'_>, postgresql: &Section<'_>) -> Vec<Method> {
    const KEY: &str = "create_replica_methods";
    let names: Vec<String> = match listing.node(KEY).map(|node| &node.value) {
        Some(Value::Map(entries)) => entries.iter().map(|entry| entry.key.clone()).collect(),
        _ => listing.list(KEY).into_iter().map(|(name, _)| name).collect(),
    };
    let mut methods = Vec::new();
    let mut is_late = false;
    for name in names {
        if name == "basebackup" {
            is_late = true;
            continue;
        }
        let section = postgresql.named_section(&name).unwrap_or_else(|| postgresql.empty(&name));
        if is_late {
            let what = format!("`{name}` is never used, because howdah repeats `basebackup`");
            listing.warn(KEY, what, "put it before `basebackup`");
            continue;
        }
        for (key, what) in WITHOUT_EFFECT.into_iter().filter(|(key, _)| is_on(&section, key)) {
            section.warn(key, what, "remove it");
        }
        methods.extend(method(name, &section, &WITHOUT_EFFECT.map(|(key, _)| key)));
    }
    methods
}

/// As in Patroni, the name is that of the program unless `command` is set, and unknown keys become its options.
fn method(name: String, section: &Section<'_>, known: &[&str]) -> Option<Method> {
    let command = section.get_as("command", Kind::Command);
    let script = command.or_else(|| Script::new(vec![name.clone()]))?;
    let is_known = |key: &str| ["command", "no_params"].contains(&key) || known.contains(&key);
    let option =
        |Entry { key, node, .. }: &Entry| Some(format!("--{key}={}", section.single(key, node)?));
    let options =
        section.entries.iter().filter(|entry| !is_known(&entry.key)).filter_map(option).collect();
    let no_params = is_on(section, "no_params");
    let recovery = BTreeMap::new();
    Some(Method { name, script, options, no_params, recovery, keeps_recovery: false })
}
