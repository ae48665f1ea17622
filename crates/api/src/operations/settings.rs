//! Reads and changes the cluster-wide settings, for gRPC and REST.

use std::time::Duration;

use howdah_config::Finding;
use howdah_config::cluster::{self, Change, Edit};
use howdah_core::access_control::clip;
use howdah_core::format1::TYPED_FACTS;
use howdah_core::operation::{Operation, OperationError, Success};
use howdah_core::{ClusterState, Command, Rejection};
use howdah_rpc::access::Caller;
use howdah_rpc::control::{
    ConfigHistoryResponse, ConfigVersion, EditConfigRequest, EditConfigResponse, GetConfigResponse,
    SettingChange,
};
use howdah_rpc::error_reason::ErrorReason;
use serde_json::Value;

use super::audit::{self, OperationScope};
use super::control::ApiState;
use super::operations::apply;
use crate::clock;
use crate::status_facts::settings_version;

/// How long a change waits for the members that are reachable.
const IN_FORCE_LIMIT: Duration = Duration::from_secs(10);
/// The limit of a request's document, in bytes.
const MAX_DOCUMENT: usize = 256 << 10;

pub(crate) enum EditError {
    /// At least one.
    Invalid(Vec<Finding>),
    Malformed(String),
    Failed(OperationError),
}

impl From<EditError> for tonic::Status {
    fn from(error: EditError) -> Self {
        match error {
            EditError::Invalid(findings) => {
                // The message is sent as a header, whose size is limited.
                let lines: Vec<String> = findings.iter().take(8).map(Finding::message).collect();
                ErrorReason::WrongConfiguration
                    .status(lines.join("\n").chars().take(2000).collect::<String>())
            }
            EditError::Malformed(text) => Self::invalid_argument(text),
            EditError::Failed(error) => ErrorReason::Refused.status(error.to_string()),
        }
    }
}

pub(super) fn current(api: &ApiState) -> GetConfigResponse {
    let state = api.state();
    GetConfigResponse {
        json: cluster::to_json(&state).to_string(),
        version: state.settings_history.version(),
        overrides_json: cluster::overrides(&api.configured.borrow()).to_string(),
    }
}

pub(super) fn history(api: &ApiState) -> ConfigHistoryResponse {
    let state = api.state();
    let all = state.settings_history.all(&state.settings);
    let previous = all.iter().take(1).chain(&all);
    let versions = all.iter().zip(previous).map(|(version, previous)| ConfigVersion {
        version: version.number,
        at_ms: version.at.0,
        by: version.by.clone(),
        changes: cluster::changes(&previous.settings, &version.settings)
            .into_iter()
            .map(shown)
            .collect(),
        json: cluster::shown(&version.settings).to_string(),
    });
    ConfigHistoryResponse { versions: versions.collect() }
}

fn shown(Change { key, old, new, needs_restart }: Change) -> SettingChange {
    SettingChange { key, old, new, needs_restart }
}

pub(crate) async fn edit(
    api: &ApiState,
    caller: &Caller,
    request: EditConfigRequest,
) -> Result<EditConfigResponse, EditError> {
    let (dry_run, work) = (request.dry_run, check_and_change(api.clone(), caller.name(), request));
    if dry_run {
        return work.await;
    }
    let summary = |result: &Result<EditConfigResponse, EditError>| match result {
        Ok(response) => Ok(Success::SettingsInForce { version: response.version }),
        Err(EditError::Invalid(_)) => Err(OperationError::InvalidConfiguration),
        Err(EditError::Malformed(_)) => Err(OperationError::InvalidRequest),
        Err(EditError::Failed(error)) => Err(error.clone()),
    };
    let operation = (Operation::EditConfig, OperationScope::Cluster);
    audit::once(api, caller, operation, work, summary, EditError::Failed).await
}

async fn check_and_change(
    api: ApiState,
    by: String,
    request: EditConfigRequest,
) -> Result<EditConfigResponse, EditError> {
    // The audit entry was written before, so this member's state is recent.
    let (state, config) = (api.state(), api.configured.borrow().clone());
    let seen = state.settings_history.version();
    if state.feature_level < TYPED_FACTS {
        return Err(EditError::Failed(OperationError::MembersTooOld));
    }
    if ![0, seen].contains(&request.expected_version) {
        return Err(EditError::Failed(OperationError::Rejected(Rejection::OtherSettings(seen))));
    }
    let (edit, old) = (requested(&state, &request)?, state.settings.clone());
    // PostgreSQL's programs judge the parameters.
    let checked =
        tokio::task::spawn_blocking(move || cluster::edit(&old, edit, Some(&config))).await;
    let edited = checked
        .map_err(|_| EditError::Failed(OperationError::Interrupted))?
        .map_err(EditError::Invalid)?;
    let changes = cluster::changes(&state.settings, &edited.settings);
    let mut response = EditConfigResponse {
        version: seen,
        changes: changes.iter().cloned().map(shown).collect(),
        warnings: edited.warnings.iter().map(Finding::message).collect(),
        json: cluster::shown(&edited.settings).to_string(),
        pending_members: Vec::new(),
    };
    if request.dry_run || changes.is_empty() {
        return Ok(response);
    }
    let mut keys = changes.iter().map(|it| it.key.as_str()).collect::<Vec<_>>().join(", ");
    clip(&mut keys);
    let command =
        Command::ChangeSettings { seen, settings: edited.settings, keys, by, at: clock::wall() };
    apply(&api, command).await.map_err(EditError::Failed)?;
    response.version = seen + 1;
    response.pending_members = until_in_force(&api, response.version).await;
    Ok(response)
}

fn requested(state: &ClusterState, request: &EditConfigRequest) -> Result<Edit, EditError> {
    if request.rollback_to > 0 {
        let (all, number) = (state.settings_history.all(&state.settings), request.rollback_to);
        let found = all.into_iter().find(|version| version.number == number);
        let missing = || {
            EditError::Malformed(format!(
                "version {number} is not kept; see `howdah config history`"
            ))
        };
        return Ok(Edit::Restore(Box::new(found.ok_or_else(missing)?.settings)));
    }
    if request.json.len() > MAX_DOCUMENT {
        return Err(EditError::Malformed(format!(
            "the document is larger than {MAX_DOCUMENT} bytes"
        )));
    }
    let Ok(Value::Object(mut document)) = serde_json::from_str(&request.json) else {
        return Err(EditError::Malformed(
            "the document is not a section with keys and values".to_owned(),
        ));
    };
    // `show-config` prints this key, so it is accepted as long as it is unchanged.
    if document.remove("pause").is_some_and(|pause| (pause == true) != state.pause_wanted) {
        return Err(EditError::Malformed(
            "pause: use `howdah pause` or `howdah resume`".to_owned(),
        ));
    }
    Ok(if request.replace { Edit::Replace(document.into()) } else { Edit::Patch(document.into()) })
}

/// Returns the members that have not put this version in force.
async fn until_in_force(api: &ApiState, version: u64) -> Vec<String> {
    let (mut changes, deadline) = (api.changes(), tokio::time::Instant::now() + IN_FORCE_LIMIT);
    loop {
        let (mut pending, mut is_awaited) = (Vec::new(), false);
        api.with_view(|cluster| {
            for name in cluster.state.members.keys() {
                let status = cluster.status_of(name).filter(|(_, age)| cluster.is_recent(*age));
                if status.is_none_or(|(status, _)| settings_version(status) < version) {
                    pending.push(name.0.clone());
                    is_awaited |= status.is_some();
                }
            }
        });
        if !is_awaited || !changes.next(deadline).await {
            return pending;
        }
    }
}
