//! `howdah doctor`: lists the problems of the cluster and, on a member, of its configuration.

use howdah_config::{Config, ConfigError, default_path};
use howdah_core::report::{AppliedLog, ClusterReport, Severity, Summary, different_states};
use howdah_rpc::control::{ConfigHistoryRequest, LogRequest};
use serde::Serialize;

use super::config::{FindingView, document};
use crate::args::Global;
use crate::client::{self, Client, Endpoints};
use crate::failure::{DONE, Failure, REFUSED};
use crate::output;
use crate::output::doctor::{self, Finding};

/// The output for programs.
#[derive(Debug, Serialize)]
pub struct DoctorView {
    /// There are no findings.
    pub healthy: bool,
    pub findings: Vec<Finding>,
    /// What a change of leader would lose, apart from WAL. This may be intended, so it is not a finding.
    pub left_behind: Vec<String>,
    /// `None` if no member has answered, and before version 0.3.0.
    pub summary: Option<Summary>,
}

impl DoctorView {
    pub fn text(&self) -> String {
        let summary = self.summary.clone().map(|it| match it.command.as_str() {
            "howdah doctor" => Summary { command: String::new(), ..it },
            _ => it,
        });
        doctor::for_people(&self.findings)
            + &doctor::left_behind(&self.left_behind)
            + &output::summary::text(summary.as_ref())
    }
}

pub(super) async fn run(global: &Global) -> Result<u8, Failure> {
    let view = examine(global).await?;
    output::print(&output::render(global.output, &view, || view.text())?)?;
    Ok(if view.healthy { DONE } else { REFUSED })
}

pub(super) async fn examine(global: &Global) -> Result<DoctorView, Failure> {
    let ((config, mut findings), mut summary) = (local_findings(global), None);
    let mut left_behind = Vec::new();
    match client::endpoints(global) {
        Ok(endpoints) => match client::reach(&endpoints).await {
            Ok(mut reached) => {
                summary = reached.status.summary.clone();
                left_behind.extend(reached.status.left_behind.iter().map(ToString::to_string));
                findings.extend(reached.status.findings().iter().map(Finding::from));
                let is_older = |config: &&Config| {
                    reached
                        .status
                        .member(config.name.as_str())
                        .is_some_and(|it| it.howdah_version.is_none())
                };
                if let Some(config) = config.as_ref().filter(is_older) {
                    findings.extend(replaced_program(config).await);
                }
                let logs = logs(&reached.status, &endpoints).await;
                findings.extend(different_states(&logs).iter().map(Finding::from));
                if let Some(config) = config.filter(|_| !reached.status.members.is_empty()) {
                    findings.extend(ignored_settings(&config, &mut reached.client).await);
                }
            }
            Err(why) => findings.push(Finding {
                severity: Severity::Error,
                member: String::new(),
                local: false,
                what: why.to_string(),
                remedy:
                    "start howdah (`systemctl status howdah` shows its state), or use --endpoint \
                         to connect to another member"
                        .to_owned(),
            }),
        },
        // `local_findings` has reported the error, with its position in the file.
        Err(_) if findings.iter().any(|finding| finding.severity == Severity::Error) => {}
        Err(why) => return Err(why),
    }
    findings.sort_by_key(|finding| finding.severity);
    Ok(DoctorView { healthy: findings.is_empty(), findings, left_behind, summary })
}

/// An upgrade of the package does not restart the member. Members of version 0.3.0 or later report this themselves.
async fn replaced_program(config: &Config) -> Option<Finding> {
    let agent = tokio::net::UnixStream::connect(config.control_socket())
        .await
        .ok()?
        .peer_cred()
        .ok()?
        .pid()?;
    let program = std::fs::read_link(format!("/proc/{agent}/exe")).ok()?;
    Some(Finding {
        severity: Severity::Warning,
        member: String::new(),
        local: true,
        what: format!(
            "{} was replaced, but this member still runs the previous program",
            program.to_str()?.strip_suffix(" (deleted)")?
        ),
        remedy:
            "on one member at a time, run `systemctl restart howdah && howdah ready --wait 120`"
                .to_owned(),
    })
}

/// The cluster-wide values in the file that the cluster has never had. Someone has probably edited the file, and expects
/// them to be in force.
async fn ignored_settings(config: &Config, client: &mut Client) -> Vec<Finding> {
    let Ok(history) = client.config_history(ConfigHistoryRequest {}).await else {
        return Vec::new();
    };
    let versions =
        history.into_inner().versions.into_iter().filter_map(|it| document(&it.json).ok());
    let ignored = versions.map(|version| config.check_cluster(Ok(&version)));
    let in_all =
        ignored.reduce(|all, more| all.into_iter().filter(|it| more.contains(it)).collect());
    let views = in_all.iter().flatten().map(FindingView::from_finding);
    views.map(|view| local_finding(Severity::Warning, view)).collect()
}

/// Asks each member for the state of its replicated log. Errors are ignored: the findings include members that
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
pub(super) fn local_findings(global: &Global) -> (Option<Config>, Vec<Finding>) {
    let default = default_path().filter(|_| global.endpoint.is_none());
    let Some(file) = global.config.as_deref().or(default) else { return (None, Vec::new()) };
    let (config, severity, local): (_, _, Vec<FindingView>) = match Config::load(file) {
        Ok((config, warnings)) => (
            Some(config),
            Severity::Warning,
            warnings.iter().map(FindingView::from_finding).collect(),
        ),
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
            .map(|view| local_finding(severity, view))
            .collect(),
    )
}

fn local_finding(severity: Severity, view: FindingView) -> Finding {
    let what = view.problem().to_owned();
    Finding { severity, member: String::new(), local: true, what, remedy: view.remedy }
}
