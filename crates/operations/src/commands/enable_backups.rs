//! Switches backups on, or to another store. No member keeps the store unless all can use it.
//!
//! The section goes to the members directly, so that the replicated log never has its secrets.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_backup::pgbackrest::PgBackRest;
use howdah_backup::{Engine as _, store};
use howdah_config::sections::backup::BackupConfig;
use howdah_config::{Config, ConfigError, Finding, StoreTrial};
use howdah_core::MemberName;
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::text::Diagnostic;
use howdah_node::NodeHandle;
use howdah_rpc::control::EnableBackupsRequest;
use serde::{Deserialize, Serialize};

use crate::runner::{Outcome, Perform, Run};

/// Each call of pgBackRest in a step has its own limit.
const STEP_LIMIT: Duration = Duration::from_secs(300);

/// What one member does.
#[derive(Serialize, Deserialize)]
pub(crate) struct Step {
    /// Distinguishes the files and the archive of this trial.
    id: u32,
    /// The member that creates the archive of the trial, and removes it.
    first: MemberName,
    action: Action,
}

#[derive(Clone, Serialize, Deserialize)]
enum Action {
    Try { section: serde_json::Value, files: BTreeMap<String, String> },
    End { keeps: bool },
}

impl Perform for EnableBackupsRequest {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::EnableBackups)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let section = serde_json::from_str(&self.section_json).map(serde_json::Value::Object);
        let section = section.map_err(|_| OperationError::InvalidRequest)?;
        let servers = Vec::from_iter(run.node.state().members.keys().cloned());
        let first = servers.first().ok_or(OperationError::InvalidRequest)?;
        let id = rand::random();
        let on = async |member: &MemberName, action: Action| {
            let step = serde_json::json!(Step { id, first: first.clone(), action }).to_string();
            let result =
                run.node.remote(member)?.change_store(step.into_bytes(), STEP_LIMIT).await?;
            result
                .map(drop)
                .map_err(|cause| OperationError::FailedOn { member: member.clone(), cause })
        };
        let trial = Action::Try { section, files: self.files.into_iter().collect() };
        let mut result = Ok(());
        for member in &servers {
            if result.is_ok() {
                result = on(member, trial.clone()).await;
            }
        }
        let keeps = result.is_ok();
        for member in &servers {
            result = result.and(on(member, Action::End { keeps }).await);
        }
        result.map(|()| Success::StoreConfigured)
    }
}

/// The file of the trial is gone when the operator reads the message, so its positions would not help.
fn without_positions(findings: &[Finding]) -> Diagnostic {
    let text = |finding: &Finding| format!("{}: {}; {}", finding.key, finding.what, finding.remedy);
    Diagnostic(Vec::from_iter(findings.iter().map(text)).join("; "))
}

fn failed(why: impl ToString) -> Diagnostic {
    Diagnostic(why.to_string())
}

impl Step {
    pub async fn on_this_member(self, node: &NodeHandle) -> Result<(), Diagnostic> {
        let present = node.configured();
        let id = self.id;
        let action = self.action.clone();
        let prepare = move || {
            let trial = StoreTrial(&present);
            if let Action::Try { section, files } = action {
                trial.begin(section, (id, &files)).map_err(failed)?;
            }
            let config = trial.config().map_err(|why| match why {
                ConfigError::Invalid { findings, .. } => without_positions(&findings),
                other => failed(other),
            })?;
            let findings = Vec::from_iter(
                config.check_backup().into_iter().filter(|finding| finding.fails_check),
            );
            if findings.is_empty() { Ok(config) } else { Err(without_positions(&findings)) }
        };
        let config = howdah_os::spawn_blocking(prepare).await.map_err(failed)?;
        let Action::End { keeps } = self.action else {
            for (store, engine, is_first) in self.engines(node, &config?)? {
                engine.try_store(is_first).await.map_err(|why| unusable(&store, &why))?;
                require_known_archive(node, &store, &engine).await?;
            }
            return Ok(());
        };
        for (store, engine, is_first) in
            config.and_then(|config| self.engines(node, &config)).unwrap_or_default()
        {
            if let Err(why) = engine.end_trial(is_first).await {
                tracing::debug!(%why, "cannot remove the trial from {}", store.destination);
            }
        }
        StoreTrial(&node.configured()).end(keeps).map_err(failed)
    }

    /// The stores that this member can try, and whether it is the first one to do so. The directory of another member is served only
    /// when that member uses it.
    fn engines(
        &self,
        node: &NodeHandle,
        config: &Config,
    ) -> Result<Vec<(BackupConfig, PgBackRest, bool)>, Diagnostic> {
        let mut engines = Vec::new();
        for store in config.backup.iter().flat_map(BackupConfig::stores) {
            if let Some(host) =
                store.host().filter(|host| !node.state().members.contains_key(*host))
            {
                return Err(failed(format!(
                    "the host {host} is no member with PostgreSQL; see `howdah list`"
                )));
            }
            if store.host().is_none_or(|host| *host == node.me) {
                // The cluster may not have generated its key yet.
                let mut store = store.clone();
                store.is_encrypted = false;
                let local = store::local(node, &store, 0).map_err(failed)?;
                let engine = PgBackRest::for_trial(&format!("howdah-trial-{:08x}", self.id), local)
                    .map_err(failed)?;
                let is_first = *store.host().unwrap_or(&self.first) == node.me;
                engines.push((store, engine, is_first));
            }
        }
        Ok(engines)
    }
}

/// An archive begins only in a new destination, because an empty one may be a volume that is not mounted.
async fn require_known_archive(
    node: &NodeHandle,
    config: &BackupConfig,
    engine: &PgBackRest,
) -> Result<(), Diagnostic> {
    let state = node.state();
    if store::archive(config, &state).is_none() {
        return Ok(());
    }
    let archives = engine.archives().await.map_err(|why| unusable(config, &why))?;
    if archives.contains(&store::archive_name(&state)) {
        return Ok(());
    }
    Err(failed(format!(
        "{} is the present store, but no longer has the archive; mount its volume or, if the archive is lost, name another path, such \
         as a new subdirectory, to begin a new archive",
        config.destination
    )))
}

fn unusable(store: &BackupConfig, why: &howdah_backup::BackupError) -> Diagnostic {
    let is_read_only = store.is_directory() && why.0.contains("Read-only");
    let hint =
        if is_read_only { "; allow the service to write there (docs/systemd.md)" } else { "" };
    Diagnostic(format!("cannot use {}: {why}{hint}", store.destination))
}
