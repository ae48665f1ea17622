//! `howdah edit-config` and `howdah config rollback`: change the cluster-wide configuration.

mod editor;

use std::io::Read;
use std::path::Path;

use howdah_config::cluster::{from_yaml, patch_for};
use howdah_config::schema::conf_syntax;
use howdah_rpc::control::{EditConfigRequest, EditConfigResponse};
use serde::Serialize;
use serde_json::{Value, json};

use super::act::{Confirm, confirm};
use super::config::{overridden, overrides};
use crate::args::{EditConfigArgs, Format, Global, ReviewArgs};
use crate::client::{self, Reached};
use crate::failure::{DONE, Failure};
use crate::output::{self, settings};

/// Maximum size of a file, in bytes.
const MAX_FILE: u64 = 1 << 20;

/// The output for programs. Fields may be added, but not renamed.
#[derive(Default, Serialize)]
pub struct EditView {
    pub dry_run: bool,
    /// The version that is in force.
    pub version: u64,
    pub changes: Vec<settings::ChangeView>,
    pub warnings: Vec<String>,
    /// Members that have not put the change in force yet.
    pub pending_members: Vec<String>,
}

pub(super) async fn run(global: &Global, args: &EditConfigArgs) -> Result<u8, Failure> {
    let file = args.apply.as_ref().or(args.replace.as_ref());
    if file.is_none() && args.set.is_empty() && args.pg.is_empty() {
        return editor::run(global, &args.review).await;
    }
    let mut document =
        file.map_or(Ok(json!({})), |file| read_change(file, args.replace.is_some()))?;
    let parameters =
        args.pg.iter().map(|(name, text)| (format!("postgresql.parameters.{name}"), text));
    for (key, text) in args.set.iter().map(|(key, text)| (key.clone(), text)).chain(parameters) {
        patch_for(&mut document, &key, value(&key, text)?);
    }
    let json = document.to_string();
    let replace = args.replace.is_some();
    review(global, &args.review, EditConfigRequest { json, replace, ..Default::default() }).await
}

/// A parameter's value is text, as in `postgresql.conf`. Other keys can have a list or a section in YAML.
fn value(key: &str, text: &str) -> Result<Value, Failure> {
    match text.trim() {
        _ if text == "null" => Ok(Value::Null),
        _ if let Some((_, name)) = key.split_once("postgresql.parameters.") => {
            Ok(json!(conf_syntax::value_of(name, text)))
        }
        "null" => Ok(Value::Null),
        text if text.starts_with(['[', '{']) => {
            from_yaml(Path::new(key), text).map_err(|why| Failure::Usage(why.to_string()))
        }
        text => Ok(json!(text)),
    }
}

fn mistake_in(file: &Path, why: &dyn std::fmt::Display) -> Failure {
    Failure::Usage(format!("{}: {why}", file.display()))
}

/// Reads YAML, or parameters as pgtune prints them.
fn read_change(file: &Path, replaces_all: bool) -> Result<Value, Failure> {
    let text = read_text(file)?;
    match conf_syntax::parameters(&text) {
        None => keys_in(file, &text),
        Some(_) if replaces_all => Err(mistake_in(
            file,
            &"contains only parameters, so all other settings would be reset; use --apply",
        )),
        Some(Ok(parameters)) => Ok(json!({ "postgresql": { "parameters": parameters } })),
        Some(Err(why)) => Err(mistake_in(file, &why)),
    }
}

pub(super) fn read(file: &Path) -> Result<Value, Failure> {
    keys_in(file, &read_text(file)?)
}

pub(super) fn read_text(file: &Path) -> Result<String, Failure> {
    let usage = |why: &dyn std::fmt::Display| mistake_in(file, why);
    let source: Box<dyn Read> = match file.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(file).map_err(|why| usage(&why))?),
    };
    let mut bytes = Vec::new();
    if source.take(MAX_FILE + 1).read_to_end(&mut bytes).map_err(|why| usage(&why))? as u64
        > MAX_FILE
    {
        return Err(usage(&format!("is larger than {MAX_FILE} bytes")));
    }
    howdah_pki::text::decode(&bytes).map_err(|why| usage(&why))
}

fn keys_in(file: &Path, text: &str) -> Result<Value, Failure> {
    match from_yaml(file, text).map_err(|why| Failure::Usage(why.to_string()))? {
        Value::Object(keys) if !keys.is_empty() => Ok(keys.into()),
        _ => Err(mistake_in(file, &"contains no keys; write them as `howdah show-config` does")),
    }
}

/// Checks the change, shows it, and makes it after a confirmation, unless the configuration has changed meanwhile.
pub(super) async fn review(
    global: &Global,
    args: &ReviewArgs,
    request: EditConfigRequest,
) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let Reached { mut client, status, .. } = client::reach(&endpoints).await?;
    let check = EditConfigRequest { dry_run: true, ..request.clone() };
    let mut answer = client.edit_config(check).await?.into_inner();
    let mut warnings = std::mem::take(&mut answer.warnings);
    for (member, own) in overrides(&status, &endpoints).await {
        let ignored = answer.changes.iter().filter(|change| own.contains_key(&change.key));
        warnings.extend(ignored.map(|change| overridden(&change.key, &member)));
    }
    if global.output == Format::Table {
        output::print(&settings::review(&answer.changes, &warnings))?;
    }
    let is_made = !args.dry_run && !answer.changes.is_empty();
    if is_made {
        confirm("Apply these changes?", &Confirm::Yes, args.yes)?;
        let request = EditConfigRequest { expected_version: answer.version, ..request };
        answer = client::reach(&endpoints).await?.client.edit_config(request).await?.into_inner();
    }
    let changes = answer.changes.iter().map(Into::into).collect();
    let version = answer.version;
    let pending_members = answer.pending_members.clone();
    let view = EditView { dry_run: args.dry_run, version, changes, warnings, pending_members };
    output::print(&output::render(global.output, &view, || result(&answer, is_made))?)?;
    Ok(DONE)
}

fn result(answer: &EditConfigResponse, is_made: bool) -> String {
    if !is_made {
        return format!("Nothing was changed; the configuration has version {}.\n", answer.version);
    }
    let mut text = format!("The configuration has version {} now.\n", answer.version);
    if !answer.pending_members.is_empty() {
        text += &format!(
            "It is not in force yet on {}; see `howdah doctor`.\n",
            answer.pending_members.join(", ")
        );
    }
    if answer.changes.iter().any(|change| change.needs_restart) {
        text += "To complete the change, run `howdah restart --pending --rolling`.\n";
    }
    text
}
