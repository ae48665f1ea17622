//! `howdah config check`: reports errors and warnings about a configuration and this machine.
//! `howdah config explain`: shows where a key is set.
//! `howdah config history`: lists the versions of the cluster-wide configuration.

pub mod explain;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use howdah_config::{
    Config, ConfigError, Finding, FindingKind, Place, SeparateProxyConfig, Sources,
};
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState};
use howdah_guard::environment;
use howdah_pki::TlsStore;
use howdah_rpc::control::{
    ConfigHistoryRequest, EditConfigRequest, GetConfigRequest, GetConfigResponse,
};
use serde::Serialize;

use super::proxy::members::{Unreached, try_members};
use crate::args::{CheckArgs, ConfigCommand, Global};
use crate::client::{self, Client, Endpoints, Reached};
use crate::failure::{DONE, Failure, USAGE};
use crate::output;
use crate::output::settings::VersionView;
use crate::own_files::config_file;
use crate::proxy_machine::{EXPIRED, has_expired};

pub(super) async fn run(global: &Global, command: ConfigCommand) -> Result<u8, Failure> {
    match command {
        ConfigCommand::Check(args) => check(global, &args).await,
        ConfigCommand::Explain { key } => explain::explain(global, &key).await,
        ConfigCommand::History => history(global).await,
        ConfigCommand::Rollback { version, review } => {
            let request = EditConfigRequest { rollback_to: version, ..Default::default() };
            super::edit_config::review(global, &review, request).await
        }
    }
}

async fn history(global: &Global) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let versions =
        reached.client.config_history(ConfigHistoryRequest {}).await?.into_inner().versions;
    let views: Vec<VersionView> = versions.iter().map(Into::into).collect();
    output::print(&output::render(global.output, &views, || {
        output::settings::history(&versions)
    })?)?;
    Ok(DONE)
}

/// The output for programs. Fields may be added, but not renamed.
#[derive(Serialize)]
pub struct Verdict {
    file: String,
    fine: bool,
    /// `static` or `machine`.
    checked: &'static str,
    errors: Vec<FindingView>,
    warnings: Vec<FindingView>,
}

/// An error or a warning. Fields that do not apply are null.
#[derive(Serialize)]
pub struct FindingView {
    file: Option<String>,
    line: Option<u64>,
    column: Option<u64>,
    variable: Option<String>,
    key: Option<String>,
    what: String,
    pub(super) remedy: String,
    /// The key has no effect, but nothing is lost by that.
    pub(super) not_needed: bool,
    #[serde(skip)]
    pub(super) is_advice: bool,
    /// The complete message: position, key, problem and remedy.
    #[serde(skip)]
    text: String,
}

impl Verdict {
    /// An example for docs/cli.md.
    pub(crate) fn example() -> Self {
        let error = FindingView {
            file: Some("/etc/howdah/howdah.yml".to_owned()),
            line: Some(2),
            column: Some(1),
            variable: None,
            key: Some("nmae".to_owned()),
            what: "unknown key".to_owned(),
            remedy: "did you mean `name`?".to_owned(),
            not_needed: false,
            is_advice: false,
            text: String::new(),
        };
        Verdict {
            file: "/etc/howdah/howdah.yml".to_owned(),
            fine: false,
            checked: "static",
            errors: vec![error],
            warnings: Vec::new(),
        }
    }
}

impl FindingView {
    pub(super) fn from_finding(finding: &Finding) -> Self {
        let (file, line, column, variable) = position(&finding.place);
        FindingView {
            file: match &finding.place {
                Place::Whole => Some(finding.file.display().to_string()),
                _ => file,
            },
            line,
            column,
            variable,
            key: Some(finding.key.clone()).filter(|key| !key.is_empty()),
            what: finding.what.clone(),
            remedy: finding.remedy.clone(),
            not_needed: finding.kind == FindingKind::NotNeeded,
            is_advice: finding.kind == FindingKind::Doubtful,
            text: finding.to_string(),
        }
    }

    /// For an error that concerns the whole file, such as invalid YAML.
    pub(super) fn from_error(error: &ConfigError) -> Self {
        let text = error.to_string();
        let (file, line, column) = match error {
            ConfigError::Syntax { file, line, column, .. } => (file, Some(*line), Some(*column)),
            ConfigError::Missing { file }
            | ConfigError::Read { file, .. }
            | ConfigError::Empty { file }
            | ConfigError::Large { file, .. }
            | ConfigError::Invalid { file, .. } => (file, None, None),
        };
        let remedy = error.remedy();
        let what = text.strip_suffix(&format!("; {remedy}")).unwrap_or(&text);
        FindingView {
            file: Some(file.display().to_string()),
            line,
            column,
            variable: None,
            key: None,
            what: what.to_owned(),
            remedy: remedy.to_owned(),
            not_needed: false,
            is_advice: false,
            text,
        }
    }

    /// The text with the position and the key, but without the remedy.
    pub(super) fn problem(&self) -> &str {
        let problem = self.text.strip_suffix(self.remedy.as_str());
        problem.and_then(|text| text.strip_suffix("; ")).unwrap_or(&self.text)
    }
}

/// Returns file, line, column and variable.
fn position(place: &Place) -> (Option<String>, Option<u64>, Option<u64>, Option<String>) {
    match place {
        Place::Whole => (None, None, None, None),
        Place::Line { file, line, column } => {
            (Some(file.display().to_string()), Some(*line), Some(*column), None)
        }
        Place::Env(name) => (None, None, None, Some(name.clone())),
    }
}

async fn check(global: &Global, args: &CheckArgs) -> Result<u8, Failure> {
    let file = args.file.clone().unwrap_or_else(|| config_file(global));
    let (errors, warnings) = match findings(global, &file, args).await {
        Ok(findings) => {
            let views = |fails_check: bool| {
                let selected = findings.iter().filter(|finding| finding.fails_check == fails_check);
                selected.map(FindingView::from_finding).collect::<Vec<_>>()
            };
            (views(true), views(false))
        }
        Err(error) => (vec![FindingView::from_error(&error)], Vec::new()),
    };
    let verdict = Verdict {
        file: file.display().to_string(),
        fine: errors.is_empty(),
        checked: if args.only_static { "static" } else { "machine" },
        errors,
        warnings,
    };
    let is_of_proxy = crate::proxy_machine::is_file_of_proxy(&file);
    output::print(&output::render(global.output, &verdict, || for_people(&verdict, is_of_proxy))?)?;
    Ok(if verdict.fine { DONE } else { USAGE })
}

/// Returns the errors and warnings. Fails if the files cannot be read as YAML.
async fn findings(
    global: &Global,
    file: &Path,
    args: &CheckArgs,
) -> Result<Vec<Finding>, ConfigError> {
    let sources = Sources { ask_postgres: !args.only_static, ..Sources::for_listening(file)? };
    if SeparateProxyConfig::is_meant_by(&sources) {
        return of_proxy(sources, file, args).await;
    }
    let (config, mut findings) = match Config::from_sources(&sources) {
        Ok(read) => read,
        Err(ConfigError::Invalid { findings, warnings, .. }) => {
            return Ok([findings, warnings].concat());
        }
        Err(error) => return Err(error),
    };
    let mut of_access = Vec::from_iter(config.check_proxy_access(!args.only_static));
    sources.locate(&mut of_access);
    findings.extend(of_access);
    if !args.only_static {
        let (errors, warnings) = config.check_network(args.running);
        let mut of_machine = [config.check(), errors, warnings].concat();
        of_machine.extend(config.check_takeover());
        of_machine.extend(withheld_variables(&config).await);
        if args.running && config.bootstrap.has_settings() {
            let global = Global { config: Some(file.to_owned()), ..global.clone() };
            match async { cluster_settings(&client::endpoints(&global)?).await }.await {
                Ok(cluster) => of_machine.extend(config.check_cluster(Ok(&cluster))),
                Err(why) => of_machine.extend(config.check_cluster(Err(why.to_string()))),
            }
        }
        sources.locate(&mut of_machine);
        findings.extend(of_machine);
    }
    Ok(findings)
}

/// The same for the file of a separate proxy.
async fn of_proxy(
    sources: Sources,
    file: &Path,
    args: &CheckArgs,
) -> Result<Vec<Finding>, ConfigError> {
    let (config, mut findings) = match SeparateProxyConfig::from_sources(sources) {
        Err(ConfigError::Invalid { findings, warnings, .. }) => {
            return Ok([findings, warnings].concat());
        }
        read => read?,
    };
    if args.only_static {
        return Ok(findings);
    }
    let finding = |key: &str, what: String, remedy: &str, fails_check| Finding {
        file: file.to_owned(),
        place: Place::Whole,
        key: key.to_owned(),
        what,
        remedy: remedy.to_owned(),
        fails_check,
        kind: FindingKind::Ordinary,
    };
    let unusable =
        config.tls.clone().and_then(|paths| TlsStore::load(paths, Some(&config.scope)).err());
    findings.extend(match unusable {
        Some(why) => {
            let why = if has_expired(&config) { EXPIRED.to_owned() } else { why.to_string() };
            Some(finding("tls", why, "run `howdah proxy --install NAME=HOST`", true))
        }
        None => match try_members(&config).await {
            Ok(()) => None,
            Err(Unreached::Rejected(why)) => {
                Some(finding("tls", why, "run `howdah proxy --install NAME=HOST` with another name", true))
            }
            Err(Unreached::NoAnswer(why)) => {
                let remedy = "start the members, let this machine through their firewall, or correct the addresses";
                Some(finding("raft.members", format!("no member answers ({why})"), remedy, false))
            }
            Err(Unreached::Servers(servers)) => {
                let what = format!("this machine does not reach PostgreSQL on {}", servers.join(", "));
                Some(finding("proxy", what, "let it through the firewall of these members", false))
            }
        },
    });
    Ok(findings)
}

/// Warns of the variables that PostgreSQL does not inherit. A service usually has other variables than this command, so those
/// of a running agent count, too.
async fn withheld_variables(config: &Config) -> Vec<Finding> {
    if config.is_witness {
        return Vec::new();
    }
    let mut names = BTreeSet::from_iter(environment::withheld_libpq_variables());
    if let Some(agent) = running_agent(config).await {
        names.extend(environment::withheld_libpq_variables_of(agent));
    }
    let finding = |name| {
        Finding {
        file: config.file.clone(),
        place: Place::Env(name),
        key: String::new(),
        what: "PostgreSQL does not inherit this variable".to_owned(),
        remedy: "if a subscription, a foreign server or a command in a parameter relies on it, write the value there".to_owned(),
        fails_check: false,
        kind: FindingKind::Ordinary,
    }
    };
    names.into_iter().map(finding).collect()
}

/// The process id of the agent that runs with this configuration.
pub(super) async fn running_agent(config: &Config) -> Option<i32> {
    let socket = tokio::net::UnixStream::connect(config.control_socket()).await.ok()?;
    socket.peer_cred().ok()?.pid()
}

/// Asks a member for the cluster-wide settings in the replicated log.
async fn cluster_settings(endpoints: &Endpoints) -> Result<serde_json::Value, Failure> {
    let Reached { mut client, status, .. } = client::reach(endpoints).await?;
    if status.members.is_empty() {
        return Err(Failure::Refused("the cluster has no members yet".to_owned()));
    }
    document(&client.get_config(GetConfigRequest::default()).await?.into_inner().json)
}

/// Asks each server for its configuration. Members that do not answer are left out.
pub(super) async fn configurations<'a>(
    status: &'a ClusterReport,
    endpoints: &Endpoints,
    request: GetConfigRequest,
) -> Vec<(&'a MemberReport, GetConfigResponse)> {
    let mut all = Vec::new();
    for member in status.members.iter().filter(|member| member.state != MemberState::Unreachable) {
        let ask = async |client: &mut Client| client.get_config(request).await;
        all.extend(
            client::ask_one(&member.control_address, endpoints, ask)
                .await
                .map(|answer| (member, answer)),
        );
    }
    all
}

/// The values with which each member overrides the cluster's.
pub(super) async fn overrides(
    status: &ClusterReport,
    endpoints: &Endpoints,
) -> Vec<(String, BTreeMap<String, String>)> {
    let all = configurations(status, endpoints, GetConfigRequest::default()).await.into_iter();
    all.filter_map(|(member, answer)| {
        Some((
            member.name.0.clone(),
            howdah_config::cluster::values(&document(&answer.overrides_json).ok()?),
        ))
    })
    .collect()
}

/// The warning for a cluster-wide key that has no effect on this member.
pub(super) fn overridden(key: &str, member: &str) -> String {
    format!(
        "{key}: {member} uses the value in its own configuration; remove the key there, and run `howdah reload`"
    )
}

pub(super) fn document(json: &str) -> Result<serde_json::Value, Failure> {
    serde_json::from_str(json)
        .map_err(|error| Failure::Error(format!("the member's answer is not valid JSON: {error}")))
}

/// The settings without the values that follow from the members, so that a replacement does not fix them.
pub(super) fn written_document(
    config: &howdah_rpc::control::GetConfigResponse,
) -> Result<serde_json::Value, Failure> {
    let mut written = document(&config.json)?;
    if let Some(keys) = written.as_object_mut() {
        keys.retain(|key, _| !config.derived_keys.contains(key));
    }
    Ok(written)
}

fn for_people(verdict: &Verdict, is_of_proxy: bool) -> String {
    let mut text = String::new();
    for error in &verdict.errors {
        text += &format!("error: {}\n", error.text);
    }
    let (not_needed, others): (Vec<_>, Vec<_>) =
        verdict.warnings.iter().partition(|finding| finding.not_needed);
    let groups = [("You lose this, or should check it", &others), ("Not needed here", &not_needed)];
    for (heading, warnings) in groups.into_iter().filter(|(_, warnings)| !warnings.is_empty()) {
        if !not_needed.is_empty() {
            text += &format!("{heading}:\n");
        }
        text.extend(warnings.iter().map(|warning| format!("warning: {}\n", warning.text)));
    }
    if verdict.fine {
        let purpose = if is_of_proxy { " for `howdah proxy`" } else { "" };
        text += &format!("{}: fine{purpose}\n", verdict.file);
    }
    output::wrap::fitted(&text)
}
