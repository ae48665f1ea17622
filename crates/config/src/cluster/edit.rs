//! Checks a change of the cluster-wide settings, with the readers of `bootstrap.dcs`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::Settings;
use howdah_pgdata::conf::hba::may_admit_other_machines;
use serde_json::{Map, Value as Json, json};

use super::{MODE, STRICT, SUBSCRIPTIONS, changes, document, omissions};
use crate::desired::remove_nulls;
use crate::schema::error::{ConfigError, Finding};
use crate::schema::parameters;
use crate::schema::reader::{Origin, Report, Section};
use crate::schema::secret::{NOT_SHOWN, shown_parameter, without_secrets};
use crate::schema::value::{Entry, Node, Place, Value};
use crate::sections::{Config, bootstrap, standby_cluster};
use crate::sources::{SourceFile, translate};

pub(super) const PREFIX: &str = "bootstrap.dcs.";
pub(super) const PARAMETERS: &str = "postgresql.parameters.";
/// After a mistake such as 5000 for 5 s, a failover would take hours.
const MAX_TTL: Duration = Duration::from_secs(3600);
/// PostgreSQL has about 400 parameters. With thousands, each reload keeps all of its sessions busy for seconds.
const MAX_PARAMETERS: usize = 1000;
const MAX_NAME_BYTES: usize = 200;

#[derive(Clone, Debug)]
pub enum Edit {
    /// Sections are merged, other values are replaced, and null removes a key (RFC 7386).
    Patch(Json),
    /// Keys that are missing get their defaults, unless that is a [risk](super::Change::risk). Null removes a key in any case.
    Replace(Json),
    /// The settings of an earlier version.
    Restore(Box<Settings>),
}

#[derive(Clone, Debug)]
pub struct Edited {
    pub settings: Settings,
    pub warnings: Vec<Finding>,
}

/// Returns the settings after the change. `config` is that of this member, whose PostgreSQL judges the parameters;
/// without it, only the rules that hold for all versions are checked.
///
/// # Errors
/// The mistakes that the change introduces. Those that the current settings have, too, do not prevent it.
pub fn edit(
    current: &Settings,
    edit: Edit,
    config: Option<&Config>,
) -> Result<Edited, Vec<Finding>> {
    let is_replacement = matches!(edit, Edit::Replace(_));
    let is_untouched =
        |key| matches!(&edit, Edit::Patch(patch) if !omissions::mentions(patch, key));
    let (keeps_mode, keeps_strict) = (is_untouched(MODE), is_untouched(STRICT));
    let keeps_subscriptions = is_untouched(SUBSCRIPTIONS);
    let mut wanted = match edit {
        Edit::Patch(patch) => merged(document(current), with_usual_names(patch)),
        Edit::Replace(new) => with_usual_names(new),
        // An earlier version neither undoes a promotion nor causes one.
        Edit::Restore(mut settings) => {
            if settings.standby_cluster.is_some() != current.standby_cluster.is_some() {
                settings.standby_cluster.clone_from(&current.standby_cluster);
            }
            document(&settings)
        }
    };
    check_limits(&wanted, current)?;
    restore_secrets(&mut wanted, current);
    let mut kept = Vec::new();
    if is_replacement {
        let as_written = read(&merged(json!({}), wanted.clone()), current, None).0;
        kept = omissions::keep(&mut wanted, current, &as_written);
        remove_nulls(&mut wanted);
    }
    let known = read(&document(current), current, config).1;
    let (mut settings, mut findings) = read(&wanted, current, config);
    findings.extend(reports_of_kept(&kept));
    // A change of other keys does not confirm an inherited value.
    if keeps_mode {
        settings.is_off_written = current.is_off_written;
    }
    if keeps_strict {
        settings.not_strict = current.not_strict;
    }
    if keeps_subscriptions {
        settings.asynchronous_subscriptions.clone_from(&current.asynchronous_subscriptions);
        settings.inherits_subscriptions = current.inherits_subscriptions;
    }
    // Another spelling is no change.
    for (name, value) in &mut settings.parameters {
        if let Some(old) = current
            .parameters
            .get(name)
            .filter(|old| old.eq_ignore_ascii_case(value) && parameters::is_same(name, old, value))
        {
            value.clone_from(old);
        }
    }
    findings.retain(|finding| !known.contains(finding));
    let (errors, warnings): (Vec<_>, Vec<_>) =
        findings.into_iter().partition(|finding| finding.fails_check);
    if errors.is_empty() { Ok(Edited { settings, warnings }) } else { Err(errors) }
}

fn reports_of_kept(keys: &[String]) -> Vec<Finding> {
    let report = Report::new(PathBuf::new(), BTreeMap::new());
    for key in keys {
        let remedy = format!(
            "write its value; to give it up, write null, or run `howdah edit-config -s {key}=null`"
        );
        report.warn(&Place::Whole, key, "is omitted, and keeps its value", &remedy);
    }
    report.into_findings().1
}

/// Comes before the other checks, whose time grows with the input. What the cluster has already may stay.
fn check_limits(wanted: &Json, current: &Settings) -> Result<(), Vec<Finding>> {
    let Some(Json::Object(parameters)) = wanted.pointer("/postgresql/parameters") else {
        return Ok(());
    };
    let report = Report::new(PathBuf::new(), BTreeMap::new());
    let key = "postgresql.parameters";
    if parameters.len() > MAX_PARAMETERS.max(current.parameters.len()) {
        let what =
            format!("has {} parameters, but the limit is {MAX_PARAMETERS}", parameters.len());
        report.error(&Place::Whole, key, what, "keep the application's values in a table");
    }
    let is_too_long =
        |name: &&String| name.len() > MAX_NAME_BYTES && !current.parameters.contains_key(*name);
    if let Some(name) = parameters.keys().find(is_too_long) {
        let what = format!("a name has {} bytes, but the limit is {MAX_NAME_BYTES}", name.len());
        report.error(&Place::Whole, key, what, "correct the name");
    }
    let (errors, _) = report.into_findings();
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn read(document: &Json, current: &Settings, config: Option<&Config>) -> (Settings, Vec<Finding>) {
    let mut report = Report::new(PathBuf::new(), BTreeMap::new());
    report.origin.set(Origin::Edit);
    let pg = config.map(|config| (&config.postgresql.bin_dir, &config.user));
    report.server_parameters =
        pg.and_then(|(dir, user)| howdah_pgdata::conf::judge::parameter_names(dir, user));
    let mut root = node(&json!({ "bootstrap": { "dcs": document } }));
    translate::cluster_wide(&mut root, &report);
    let section = Section::root(&report, &root).section("bootstrap");
    let settings = bootstrap::read_settings(&section.section("dcs"), current.profile);
    bootstrap::check_size(&section, &settings);
    section.report_unknown_keys();
    check_rules(&settings, &report);
    super::overruled::warn(&settings, config, &report);
    let major =
        config.and_then(|config| howdah_pgdata::install::data_major(&config.postgresql.data_dir));
    if !major.is_some_and(howdah_pgdata::versions::decodes_on_demand) {
        check_wal_level(&settings, current, &report);
    }
    check_source(&settings, current, config, &report);
    check_hba(&settings, current, &report);
    let of_archive = crate::sections::backup::PARAMETERS
        .into_iter()
        .filter(|_| config.is_some_and(|config| config.backup.is_some()));
    for name in of_archive.filter(|name| settings.parameters.contains_key(*name)) {
        report.error(
            &Place::Whole,
            &format!("{PREFIX}{PARAMETERS}{name}"),
            "is controlled by the section `backup`",
            "remove it",
        );
    }
    if !settings.backup.is_empty() && config.is_some_and(|config| config.backup.is_none()) {
        let key = format!("{PREFIX}backup");
        let what = "has no effect without a store";
        report.warn(&Place::Whole, &key, what, "run `howdah backup enable`");
    }
    let (errors, warnings) = report.into_findings();
    let mut findings = [errors, warnings].concat();
    if let Some(config) = config.filter(|_| {
        changes(current, &settings).iter().any(|change| change.key.starts_with(PARAMETERS))
    }) {
        let is_changed = |name: &str| current.parameters.get(name) != settings.parameters.get(name);
        let of_change = |finding: &Finding| {
            finding.key.rsplit_once(PARAMETERS).is_some_and(|(_, name)| is_changed(name))
        };
        findings.extend(config.check_parameters(&settings).into_iter().filter(of_change));
        if !findings.iter().any(|finding| finding.fails_check && of_change(finding)) {
            findings.extend(config.try_parameters(current, &settings));
        }
    }
    for finding in &mut findings {
        finding.key = finding.key.strip_prefix(PREFIX).unwrap_or("").to_owned();
        finding.remedy = finding.remedy.replace(PREFIX, "");
    }
    (settings, findings)
}

/// Rules that concern several keys, or only changes.
fn check_rules(settings: &Settings, report: &Report) {
    let error = |key: &str, what: String, remedy: &str| {
        report.error(&Place::Whole, &format!("{PREFIX}{key}"), what, remedy)
    };
    if settings.ttl() > MAX_TTL {
        error("ttl", "is longer than an hour".to_owned(), "write seconds, for example 5");
    }
    if let Err((what, remedy)) = parameters::check_reserved(&settings.parameters.iter().collect()) {
        error(&format!("{PARAMETERS}max_connections"), what, &remedy);
    }
    let parameters =
        settings.parameters.iter().map(|(name, value)| (format!("{PARAMETERS}{name}"), value));
    let lines = settings.pg_hba.iter().map(|line| ("postgresql.pg_hba".to_owned(), line));
    for (key, _) in parameters.chain(lines).filter(|(_, value)| value.contains(NOT_SHOWN)) {
        error(&key, format!("contains `{NOT_SHOWN}`, but was changed"), "write the whole value");
    }
}

/// A script can empty the list by mistake, for example with a variable that is not set.
fn check_hba(settings: &Settings, current: &Settings, report: &Report) {
    if may_admit_other_machines(&current.pg_hba) && !may_admit_other_machines(&settings.pg_hba) {
        report.warn(
            &Place::Whole,
            &format!("{PREFIX}postgresql.pg_hba"),
            "no line is left that admits applications on other machines",
            "if this is not intended, write the whole list; `howdah config rollback` undoes a change",
        );
    }
}

fn check_wal_level(settings: &Settings, current: &Settings, report: &Report) {
    let is_logical = |settings: &Settings| {
        settings
            .parameters
            .get("wal_level")
            .is_some_and(|level| level.eq_ignore_ascii_case("logical"))
    };
    let unsupported =
        settings.slots.iter().find(|(_, slot)| slot.is_logical() && !is_logical(settings));
    if let Some((name, _)) = unsupported.filter(|_| is_logical(current)) {
        let what = format!("PostgreSQL would not start, because the slot {name} needs `logical`");
        report.error(
            &Place::Whole,
            &format!("{PREFIX}{PARAMETERS}wal_level"),
            what,
            &format!("remove the slot, too, with `--set slots.{name}=null`"),
        );
    } else if unsupported.is_some() {
        let key = format!("{PREFIX}slots");
        let what = "logical slots need `wal_level: logical`";
        report.warn(&Place::Whole, &key, what, "set it, unless all members do");
    }
}

fn check_source(settings: &Settings, current: &Settings, config: Option<&Config>, report: &Report) {
    let key = &format!("{PREFIX}{}", standby_cluster::KEY);
    let mistake = match (&current.standby_cluster, &settings.standby_cluster) {
        (None, None) => None,
        (None, Some(_)) => Some((
            "cannot be added to an existing cluster",
            "stop all members, add it to their files, and run `howdah adopt`; see docs/standby-clusters.md",
        )),
        (Some(_), None) => {
            Some(("cannot be removed by a change of the settings", "run `howdah promote`"))
        }
        (Some(_), Some(source)) => config
            .and_then(|config| standby_cluster::mistake(source, config))
            .map(|(_, what, remedy)| (what, remedy)),
    };
    if let Some((what, remedy)) = mistake {
        report.error(&Place::Whole, key, what, remedy);
    }
}

/// Replaces what `show-config` prints for a secret by the current value.
fn restore_secrets(wanted: &mut Json, current: &Settings) {
    let of_source =
        current.standby_cluster.iter().map(|source| ("/standby_cluster", &source.parameters));
    for (section, values) in of_source.chain([("/postgresql/parameters", &current.parameters)]) {
        let Some(Json::Object(parameters)) = wanted.pointer_mut(section) else { continue };
        for (name, value) in values {
            if let Some(given) = parameters
                .get_mut(name)
                .filter(|given| **given == shown_parameter(name, value) || **given == NOT_SHOWN)
            {
                *given = json!(value);
            }
        }
    }
    if let Some(Json::Array(lines)) = wanted.pointer_mut("/postgresql/pg_hba") {
        for line in current.pg_hba.iter().filter(|line| without_secrets(line) != **line) {
            let shown = without_secrets(line);
            lines
                .iter_mut()
                .filter(|candidate| **candidate == shown)
                .take(1)
                .for_each(|hidden| *hidden = json!(line));
        }
    }
}

/// Otherwise, the current value would remain beside the new one.
fn with_usual_names(mut document: Json) -> Json {
    if let Json::Object(keys) = &mut document
        && let Some(value) = keys.remove("master_start_timeout")
    {
        keys.entry("primary_start_timeout").or_insert(value);
    }
    if let Some(Json::Object(parameters)) = document.pointer_mut("/postgresql/parameters") {
        let all = std::mem::take(parameters).into_iter();
        parameters.extend(all.map(|(name, value)| (name.to_ascii_lowercase(), value)));
    }
    document
}

pub(crate) fn merged(target: Json, patch: Json) -> Json {
    let Json::Object(patch) = patch else { return patch };
    let mut target = if let Json::Object(target) = target { target } else { Map::new() };
    for (key, value) in patch {
        let old = target.remove(&key).unwrap_or_default();
        if !value.is_null() {
            target.insert(key, merged(old, value));
        }
    }
    Json::Object(target)
}

fn node(json: &Json) -> Node {
    let entry = |(key, value): (&String, &Json)| Entry {
        key: key.clone(),
        place: Place::Whole,
        node: node(value),
    };
    let value = match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => Value::Text(number.to_string()),
        Json::String(text) => Value::Text(text.clone()),
        Json::Array(items) => Value::List(items.iter().map(node).collect()),
        Json::Object(entries) => Value::Map(entries.iter().map(entry).collect()),
    };
    Node { place: Place::Whole, value }
}

fn json(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Bool(value) => json!(value),
        Value::Text(text) => json!(text),
        Value::List(items) => items.iter().map(json).collect(),
        Value::Map(entries) => {
            entries.iter().map(|entry| (entry.key.clone(), json(&entry.node))).collect()
        }
    }
}

/// Parses YAML or JSON. Numbers become strings, because their spelling can matter. `name` is used in messages.
///
/// # Errors
/// If the syntax is wrong, if a key occurs twice, or if YAML would drop a part of a value.
pub fn from_yaml(name: &Path, text: &str) -> Result<Json, ConfigError> {
    let file = SourceFile { path: name.to_owned(), text: text.to_owned(), mode: 0 };
    let mut root = file.parse()?;
    let report = Report::new(name.to_owned(), BTreeMap::new());
    let mut duplicates = Vec::new();
    root.remove_duplicates("", &mut duplicates);
    for (key, place) in duplicates {
        report.error(&place, &key, "duplicate key", "remove one of them");
    }
    for (place, what) in file.dropped_text() {
        report.error(&place, "", what, crate::schema::value::QUOTE_IT);
    }
    match report.into_findings() {
        (findings, _) if findings.is_empty() => Ok(json(&root)),
        (findings, warnings) => {
            Err(ConfigError::Invalid { file: name.to_owned(), findings, warnings })
        }
    }
}

/// Adds a value to a patch. `key` is a path such as `postgresql.parameters.auto_explain.log_format`.
pub fn patch_for(patch: &mut Json, key: &str, value: Json) {
    let place = steps(key).into_iter().fold(patch, |at, step| {
        if !at.is_object() {
            *at = json!({});
        }
        &mut at[step]
    });
    *place = value;
}

/// The name of a parameter can contain dots.
pub(super) fn steps(key: &str) -> Vec<&str> {
    let key = key.strip_prefix(PREFIX).unwrap_or(key);
    key.splitn(if key.starts_with(PARAMETERS) { 3 } else { 8 }, '.').collect()
}

#[cfg(test)]
mod tests;
