//! `howdah doctor`: lists the problems of the cluster and, on a member, of its configuration.

use std::collections::BTreeMap;

use howdah_config::{Config, ConfigError, common, default_path};
use howdah_core::Problem;
use howdah_core::cluster::history::journal::Severity;
use howdah_core::report::{AppliedLog, ClusterReport, Summary, different_states};
use howdah_core::status::MemberReport;
use howdah_core::text::Diagnostic;
use howdah_rpc::control::{ConfigHistoryRequest, GetConfigRequest, GetConfigResponse, LogRequest};
use serde::Serialize;

use super::config::{FindingView, configurations, document};
use crate::args::Global;
use crate::client::{self, Client, Endpoints};
use crate::failure::{DONE, Failure, REFUSED};
use crate::output;
use crate::output::doctor::{self, ProblemView};

/// The output for programs.
#[derive(Debug, Serialize)]
pub struct DoctorView {
    /// There are no problems, apart from advice.
    pub healthy: bool,
    pub findings: Vec<ProblemView>,
    /// What a change of leader would lose, apart from WAL. This may be intended, so it is not a problem.
    pub left_behind: Vec<String>,
    /// `None` if no member has answered.
    pub summary: Option<Summary>,
}

impl DoctorView {
    pub fn text(&self) -> String {
        let summary = self.summary.clone().map(|summary| match summary.command.as_str() {
            "howdah doctor" => Summary { command: String::new(), ..summary },
            _ => summary,
        });
        doctor::for_people(&self.findings)
            + &doctor::left_behind(&self.left_behind)
            + &output::summary::below(
                self.findings.iter().map(|problem| &*problem.what),
                summary.as_ref(),
            )
    }
}

pub(super) async fn run(global: &Global) -> Result<u8, Failure> {
    let view = Box::pin(examine(global)).await?;
    output::print(&output::render(global.output, &view, || view.text())?)?;
    Ok(if view.healthy { DONE } else { REFUSED })
}

pub(super) async fn examine(global: &Global) -> Result<DoctorView, Failure> {
    let (config, mut findings) = local_problems(global);
    let mut summary = None;
    let mut left_behind = Vec::new();
    match client::endpoints(global) {
        Ok(endpoints) => match client::reach(&endpoints).await {
            Ok(mut reached) => {
                summary = reached.status.summary.clone();
                left_behind.extend(reached.status.left_behind.iter().map(ToString::to_string));
                findings.extend(reached.status.problems.iter().cloned().map(ProblemView::from));
                let logs = logs(&reached.status, &endpoints).await;
                findings.extend(different_states(&logs).iter().map(ProblemView::of_cluster));
                let advice = configuration_advice(&reached.status, &endpoints)
                    .await
                    .into_iter()
                    .chain(default_memory(&reached.status))
                    .chain(preferred_member(&reached.status))
                    .chain(no_backups(&reached.status))
                    .chain(clients_rejected(&reached.status))
                    .chain(reached.status.members.iter().filter_map(withheld_variables));
                findings.extend(advice.map(|problem| ProblemView::of_cluster(&problem)));
                if let Some(config) = config.filter(|_| !reached.status.members.is_empty()) {
                    findings.extend(ignored_settings(&config, &mut reached.client).await);
                }
            }
            Err(why) => findings.push(ProblemView::of_cluster(&Problem::NoAnswer(why.to_string()))),
        },
        // `local_problems` has reported the error, with its position in the file.
        Err(_) if findings.iter().any(|problem| problem.severity == Severity::Error) => {}
        Err(why) => return Err(why),
    }
    findings.sort_by_key(|problem| (problem.severity, problem.advice));
    Ok(DoctorView { healthy: doctor::is_healthy(&findings), findings, left_behind, summary })
}

fn preferred_member(status: &ClusterReport) -> Option<Problem> {
    let failback = status.members.iter().find(|member| member.leads())?.facts.failback.clone()?;
    let is_left = failback.stage == howdah_core::status::FailbackStage::LeftToOperator;
    is_left.then_some(Problem::PreferredMemberWaits { member: failback.member })
}

fn default_memory(status: &ClusterReport) -> Option<Problem> {
    // A machine with 4 GB has somewhat less for programs.
    const LARGE_MB: u64 = 3500;
    let memory_mb = status.members.iter().map(|member| member.facts.untuned_memory_mb).min()??;
    (memory_mb >= LARGE_MB).then_some(Problem::DefaultMemory { memory_mb })
}

fn no_backups(status: &ClusterReport) -> Option<Problem> {
    let leader = status.members.iter().find(|member| member.leads())?;
    let is_own_data = !status.is_standby_cluster();
    (is_own_data && !leader.facts.settings.as_ref()?.archives).then_some(Problem::NoBackups)
}

fn clients_rejected(status: &ClusterReport) -> Option<Problem> {
    let leader = status.members.iter().find(|member| member.leads())?;
    let is_local = ["127.", "[::1]", "localhost:"].iter().any(|host| leader.host.starts_with(host));
    let rejects = leader.facts.settings.as_ref()?.rejects_other_machines;
    (rejects && !is_local).then_some(Problem::ClientsRejected)
}

fn withheld_variables(member: &MemberReport) -> Option<Problem> {
    let names = member.facts.withheld_variables.clone();
    (!names.is_empty()).then(|| Problem::VariablesWithheld { member: member.name.clone(), names })
}

async fn configuration_advice(status: &ClusterReport, endpoints: &Endpoints) -> Vec<Problem> {
    let answers = configurations(status, endpoints, GetConfigRequest { compare_files: true }).await;
    let unloaded = answers.iter().flat_map(|(member, answer)| unloaded_changes(member, answer));
    unloaded.chain(differences(&answers)).collect()
}

/// What someone has changed in the member's files, but has not put in force.
fn unloaded_changes(member: &MemberReport, answer: &GetConfigResponse) -> Vec<Problem> {
    let changes = answer.unloaded.clone().unwrap_or_default();
    let mut found = Vec::new();
    if !changes.error.is_empty() {
        let cause = Diagnostic(changes.error);
        found.push(Problem::NotLoadable { member: member.name.clone(), cause });
    }
    for (keys, needs_restart) in [(changes.needs_reload, false), (changes.needs_restart, true)] {
        if !keys.is_empty() {
            found.push(Problem::NotLoaded { member: member.name.clone(), keys, needs_restart });
        }
    }
    found
}

/// Compares each member that may lead with the leader.
fn differences(answers: &[(&MemberReport, GetConfigResponse)]) -> Vec<Problem> {
    let all: Vec<(_, BTreeMap<String, String>)> = answers
        .iter()
        .filter_map(|(member, answer)| {
            Some((member, serde_json::from_str(&answer.common_json).ok()?))
        })
        .collect();
    let Some((leader, of_leader)) = all.iter().find(|(member, _)| member.leads()) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for (member, values) in all.iter().filter(|(member, _)| !member.has_tag("nofailover")) {
        let keys = common::differences(values, of_leader);
        if !keys.is_empty() {
            found.push(Problem::ConfigurationDiffers {
                member: member.name.clone(),
                leader: leader.name.clone(),
                keys,
            });
        }
    }
    found
}

/// The cluster-wide values in the file that the cluster has never had. Someone has probably edited the file, and expects
/// them to be in force.
async fn ignored_settings(config: &Config, client: &mut Client) -> Vec<ProblemView> {
    let Ok(history) = client.config_history(ConfigHistoryRequest {}).await else {
        return Vec::new();
    };
    let versions = history
        .into_inner()
        .versions
        .into_iter()
        .filter_map(|version| document(&version.json).ok());
    let ignored = versions.map(|version| config.check_cluster(Ok(&version)));
    let in_all = ignored
        .reduce(|all, more| all.into_iter().filter(|finding| more.contains(finding)).collect());
    let views = in_all.iter().flatten().map(FindingView::from_finding);
    views.map(|view| local_problem(Severity::Warning, view)).collect()
}

/// Asks each member for the state of its replicated log. Errors are ignored: the problems include members that
/// do not answer, and callers without the role admin are not permitted to read this state.
async fn logs(status: &ClusterReport, endpoints: &Endpoints) -> Vec<AppliedLog> {
    let mut logs = Vec::new();
    for member in status.all_members() {
        let ask = async |client: &mut Client| client.log(LogRequest {}).await;
        logs.extend(
            client::ask_one(&member.control_address, endpoints, ask).await.map(AppliedLog::from),
        );
    }
    logs
}

/// Checks the configuration on this machine, if there is one. With `--endpoint`, only the file that `--config` names.
pub(super) fn local_problems(global: &Global) -> (Option<Config>, Vec<ProblemView>) {
    let default = default_path().filter(|_| global.endpoint.is_none());
    let Some(file) = global.config.as_deref().or(default) else { return (None, Vec::new()) };
    let (config, severity, local): (_, _, Vec<FindingView>) = match Config::load(file) {
        Ok((config, warnings)) => {
            // The file that the leader keeps in force says how many members there should be.
            let is_moot = |finding: &&howdah_config::Finding| {
                config.apply_file.is_some()
                    && finding.kind == howdah_config::FindingKind::NoPartners
            };
            let warnings = warnings.iter().filter(|finding| !is_moot(finding));
            let views = warnings.map(FindingView::from_finding).collect();
            (Some(config), Severity::Warning, views)
        }
        Err(_) if crate::proxy_machine::on_this_machine(global).is_some() => {
            return (None, Vec::new());
        }
        Err(ConfigError::Invalid { findings, .. }) => {
            (None, Severity::Error, findings.iter().map(FindingView::from_finding).collect())
        }
        Err(error) => (None, Severity::Error, vec![FindingView::from_error(&error)]),
    };
    (
        config,
        local
            .into_iter()
            .filter(|view| !view.not_needed)
            .map(|view| local_problem(severity, view))
            .collect(),
    )
}

fn local_problem(severity: Severity, view: FindingView) -> ProblemView {
    let what = view.problem().to_owned();
    if view.is_advice {
        return ProblemView::of_this_machine(&Problem::DoubtfulValue { what, remedy: view.remedy });
    }
    let is_error = severity == Severity::Error;
    ProblemView::of_this_machine(&Problem::Configuration { is_error, what, remedy: view.remedy })
}
