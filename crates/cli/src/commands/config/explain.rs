//! `howdah config explain KEY`: shows the value of a key, and where it is set.
//!
//! Cluster-wide keys have the value in the replicated log. Environment variables, files and defaults, in this order,
//! determine only the values of a new cluster. For all other keys, the order is: environment variable, file, the
//! replicated log (only for PostgreSQL parameters), default. If no member answers, the command shows the local values.

use std::collections::BTreeMap;

use howdah_config::schema::keys;
use howdah_config::{Config, Explanation, Layer, Place, Sources};
use howdah_core::text::plain;
use serde::Serialize;
use serde_json::Value;

use super::{cluster_settings, overrides, position};
use crate::args::Global;
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure};
use crate::output;
use crate::own_files::config_file;

/// The output for programs. Fields may be added, but not renamed.
#[derive(Serialize)]
pub struct View {
    key: String,
    /// The effective value; null if there is none.
    value: Option<String>,
    /// `default`, `file`, `environment` or `cluster`.
    layer: &'static str,
    file: Option<String>,
    line: Option<u64>,
    column: Option<u64>,
    /// The variable that sets the key, or can set it.
    variable: String,
    /// For a key in the replicated log: the local value, which is only used for a new cluster.
    seed: Option<String>,
    /// Why the value in the replicated log is unknown.
    unasked: Option<String>,
    /// The members that override the cluster's value, and their values.
    members: BTreeMap<String, String>,
    default: String,
    /// `reload`, `restart` or `new cluster`.
    change_takes: &'static str,
    needs_postgresql_restart: bool,
    meaning: &'static str,
    #[serde(skip)]
    is_cluster_wide: bool,
}

impl View {
    /// An example for docs/cli.md.
    pub(crate) fn example() -> Option<Self> {
        let found = Explanation::for_cluster_setting("ttl")?;
        Some(view(&found, Some(Ok(Some("5".to_owned())))))
    }
}

pub(in crate::commands) async fn explain(global: &Global, key: &str) -> Result<u8, Failure> {
    let usage = |error: &dyn std::fmt::Display| Failure::Usage(error.to_string());
    if global.config.is_none() && !config_file(global).exists() {
        return without_a_file(global, key).await;
    }
    let sources = Sources::read(&config_file(global)).map_err(|error| usage(&error))?;
    let found = Config::explain(&sources, key).map_err(|error| usage(&error))?;
    let Some(found) = found else { return Err(no_such_key(key)) };
    let log = match &found.cluster_wide {
        Some(name) if log_can_apply(&found) => Some(value_in_log(global, &sources, name).await),
        _ => None,
    };
    show(global, view(&found, log)).await
}

async fn show(global: &Global, mut view: View) -> Result<u8, Failure> {
    let key = view.key.strip_prefix("bootstrap.dcs.").unwrap_or(&view.key).to_ascii_lowercase();
    let can_be_overridden = key.starts_with("postgresql.parameters.") || key == "postgresql.pg_hba";
    if let Some(endpoints) =
        client::endpoints(global).ok().filter(|_| can_be_overridden && view.unasked.is_none())
        && let Ok(reached) = client::reach(&endpoints).await
    {
        let all = overrides(&reached.status, &endpoints).await.into_iter();
        view.members =
            all.filter_map(|(member, mut own)| Some((member, own.remove(&key)?))).collect();
    }
    output::print(&output::render(global.output, &view, || for_people(&view))?)?;
    Ok(DONE)
}

fn no_such_key(key: &str) -> Failure {
    let remedy = match keys::suggestion(key) {
        Some(known) => format!("did you mean `{known}`?"),
        None => "docs/configuration.md lists all keys".to_owned(),
    };
    Failure::Usage(format!("unknown key `{key}`; {remedy}"))
}

/// Without a local configuration, only cluster-wide keys have a value.
async fn without_a_file(global: &Global, key: &str) -> Result<u8, Failure> {
    let Some(found) = Explanation::for_cluster_setting(key) else {
        if keys::find(key.trim()).is_none() {
            return Err(no_such_key(key));
        }
        return Err(Failure::Usage(format!(
            "`{key}` is set on each member separately, and there is no configuration at {}; use -c FILE",
            config_file(global).display()
        )));
    };
    let name = found.cluster_wide.as_deref().unwrap_or_default();
    let value = request_value(&client::endpoints(global)?, name).await?;
    show(global, view(&found, Some(Ok(value)))).await
}

/// Whether a value in the replicated log would apply. A PostgreSQL parameter that is set on this member overrides it.
fn log_can_apply(found: &Explanation) -> bool {
    found.only_for_new_cluster() || found.layer == Layer::Default
}

/// Returns the cluster's value, or the reason why it is unknown.
async fn value_in_log(
    global: &Global,
    sources: &Sources,
    name: &str,
) -> Result<Option<String>, String> {
    let text = |failure: Failure| failure.to_string();
    let endpoints = match &global.endpoint {
        Some(_) => client::endpoints(global).map_err(text)?,
        None => {
            let (config, _) = Config::from_sources(sources).map_err(|error| error.to_string())?;
            let access = client::access_in_config(&config).map_err(text)?;
            Endpoints::new(config.control_addresses(), access)
        }
    };
    request_value(&endpoints, name).await.map_err(|failure| failure.to_string())
}

async fn request_value(endpoints: &Endpoints, name: &str) -> Result<Option<String>, Failure> {
    Ok(value_at(&cluster_settings(endpoints).await?, name))
}

/// Finds a key in the cluster-wide configuration. The name of a PostgreSQL parameter can contain a dot.
fn value_at(config: &Value, name: &str) -> Option<String> {
    let mut values = howdah_config::cluster::values(config);
    // A slot is a section.
    values.remove(name).or_else(|| values.remove(&format!("{name}.type")))
}

fn view(found: &Explanation, log: Option<Result<Option<String>, String>>) -> View {
    let (file, line, column, variable) = match &found.layer {
        Layer::Default => (None, None, None, None),
        Layer::Written(place) => position(place),
    };
    let local = match &found.layer {
        Layer::Default => "default",
        Layer::Written(Place::Env(_)) => "environment",
        Layer::Written(_) => "file",
    };
    let (log_value, unasked) = match log {
        Some(Ok(value)) => (value, None),
        Some(Err(why)) => (None, Some(why)),
        None => (None, None),
    };
    let seed = found.value.clone().filter(|_| found.only_for_new_cluster() && local != "default");
    let (layer, value) = match log_value {
        Some(value) => ("cluster", Some(value)),
        None => (local, found.value.clone()),
    };
    View {
        key: found.path.clone(),
        value,
        layer,
        file,
        line,
        column,
        variable: variable.unwrap_or_else(|| found.variable.clone()),
        seed,
        unasked,
        members: BTreeMap::new(),
        is_cluster_wide: found.key.is_cluster_wide(),
        default: found.key.unset.to_string(),
        change_takes: found.key.change_requires.as_str(),
        needs_postgresql_restart: found.needs_postgresql_restart,
        meaning: found.key.meaning,
    }
}

fn for_people(view: &View) -> String {
    let value = view.value.as_deref().unwrap_or("(not set)").replace('\n', "\n  ");
    let place = match (&view.file, view.line, view.column) {
        (Some(file), Some(line), Some(column)) => format!("{file}:{line}:{column}"),
        _ => view.variable.clone(),
    };
    let layer = match view.layer {
        "default" => format!("default: {}", view.default),
        "cluster" => "the replicated log (cluster-wide)".to_owned(),
        "environment" => format!("environment variable {}", view.variable),
        _ => format!("file {place}"),
    };
    let mut text = format!("{} = {value}\n  set by:   {layer}\n", view.key);
    if let Some(seed) = &view.seed {
        text += &format!("  new cluster: {seed} ({place})\n");
    }
    if let Some(why) = &view.unasked {
        text += &format!("  cluster:  value unknown: {why}\n");
    }
    for (member, value) in &view.members {
        let value = value.split('\n').map(plain).collect::<Vec<_>>().join("\n            ");
        text += &format!("  member:   {member} has its own value: {value}\n");
    }
    if view.layer != "environment" {
        text += &format!("  variable: {}\n", view.variable);
    }
    let requires = match (view.change_takes, view.needs_postgresql_restart) {
        ("reload", true) => "a reload, and a restart of PostgreSQL",
        ("reload", false) => "a reload",
        ("restart", _) => "a restart of howdah; `howdah reload` names the command",
        (_, true) => "`howdah edit-config`, and a restart of PostgreSQL",
        _ if view.is_cluster_wide => "`howdah edit-config`",
        _ => "a new cluster",
    };
    text += &format!("  change:   requires {requires}\n  meaning:  {}\n", view.meaning);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_names_can_contain_dots() {
        let config = serde_json::json!({
            "ttl": 5,
            "postgresql": {
                "use_slots": true,
                "pg_hba": ["local all all peer", "host all all all reject"],
                "parameters": { "pg_stat_statements.max": "5000" }
            }
        });
        let at = |name| value_at(&config, name);
        assert_eq!(at("ttl").as_deref(), Some("5"));
        assert_eq!(at("postgresql.use_slots").as_deref(), Some("true"));
        assert_eq!(at("postgresql.parameters.pg_stat_statements.max").as_deref(), Some("5000"));
        assert_eq!(
            at("postgresql.pg_hba").as_deref(),
            Some("local all all peer\nhost all all all reject")
        );
        assert_eq!(at("postgresql.parameters.work_mem"), None);
    }
}
