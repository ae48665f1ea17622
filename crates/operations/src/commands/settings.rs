//! Reads and changes the cluster-wide settings, for gRPC and REST.

use std::time::Duration;

use howdah_config::cluster::{self, Change, Edit};
use howdah_config::{Config, Finding};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::settings::NotStrict;
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::level::V0_7_0;
use howdah_core::status::ClusterView;
use howdah_core::text::clip;
use howdah_core::{ClusterState, MemberName, Rejection, Settings};
use howdah_node::{NodeHandle, clock};
use howdah_pki::Role;
use howdah_rpc::access::Caller;
use howdah_rpc::control::{
    ConfigHistoryResponse, ConfigVersion, EditConfigRequest, EditConfigResponse, GetConfigRequest,
    GetConfigResponse, SettingChange, UnloadedChanges,
};
use howdah_rpc::error_reason::ErrorReason;
use serde_json::Value;

use crate::runner::{ForAudit, Perform, Run};

/// How long a change waits for the members that are reachable.
const IN_FORCE_LIMIT: Duration = Duration::from_secs(10);
/// The limit of a request's document, in bytes.
const MAX_DOCUMENT: usize = 256 << 10;

pub enum EditError {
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

impl From<OperationError> for EditError {
    fn from(error: OperationError) -> Self {
        Self::Failed(error)
    }
}

impl ForAudit<OperationError> for EditError {
    fn for_audit(&self) -> OperationError {
        match self {
            Self::Invalid(_) => OperationError::InvalidConfiguration,
            Self::Malformed(_) => OperationError::InvalidRequest,
            Self::Failed(error) => error.clone(),
        }
    }
}

impl ForAudit<Success> for EditConfigResponse {
    fn for_audit(&self) -> Success {
        Success::SettingsInForce { version: self.version }
    }
}

pub(super) async fn current(
    node: &NodeHandle,
    caller: &Caller,
    request: &GetConfigRequest,
) -> GetConfigResponse {
    let is_admin = caller.has_role(Role::Admin);
    let unloaded =
        if is_admin && request.compare_files { unloaded_changes(node).await } else { None };
    let state = node.state();
    let json = if is_admin { cluster::to_json(&state) } else { cluster::to_public_json(&state) };
    let mut overrides = cluster::overrides(&node.configured(), is_admin);
    if let Some(own) = overrides["postgresql"].as_object_mut().filter(|_| !state.own_hba_replaces) {
        own.remove("pg_hba");
    }
    let common = is_admin
        .then(|| serde_json::json!(howdah_config::common::values(&node.configured())).to_string());
    GetConfigResponse {
        common_json: common.unwrap_or_default(),
        json: json.to_string(),
        version: state.settings_history.version(),
        overrides_json: overrides.to_string(),
        unloaded,
        derived_keys: state
            .settings
            .is_strict_unset()
            .then(|| cluster::STRICT.to_owned())
            .into_iter()
            .collect(),
    }
}

/// The member reads the files itself, because the result depends on its variables and on its rights.
async fn unloaded_changes(node: &NodeHandle) -> Option<UnloadedChanges> {
    let running = node.configured();
    let compare = move || match Config::load(&running.file) {
        Ok((written, _)) => UnloadedChanges {
            needs_reload: running.changes_by_reload(&written),
            needs_restart: running.values.changes_that_need_a_restart(&written.values),
            error: String::new(),
        },
        Err(why) => {
            let first_error = why.to_string().lines().take(1).collect();
            UnloadedChanges { error: first_error, ..UnloadedChanges::default() }
        }
    };
    howdah_os::spawn_blocking(compare).await.ok()
}

pub(super) fn history(state: &ClusterState, caller: &Caller) -> ConfigHistoryResponse {
    let mut all = state.settings_history.all(&state.settings);
    if !caller.has_role(Role::Admin) {
        all.iter_mut().for_each(|version| cluster::hide_private_parameters(&mut version.settings));
    }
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

impl Perform for EditConfigRequest {
    type Done = EditConfigResponse;
    type Error = EditError;

    fn for_audit(&self) -> Option<Operation> {
        (!self.dry_run).then_some(Operation::EditConfig)
    }

    async fn perform(self, run: &Run) -> Result<EditConfigResponse, EditError> {
        // The audit entry was written before, so this member's state is recent.
        let (mut response, change) = checked(&run.node, &self, &run.caller).await?;
        if let Some(file) = run.node.config.apply_file.as_ref().filter(|_| change.is_some()) {
            response.warnings.push(format!(
                "the leader keeps {} in force, and undoes a change that is not made there, too",
                file.display()
            ));
        }
        if let Some(change) = change.filter(|_| !self.dry_run) {
            run.apply(change).await?;
            response.version += 1;
            response.pending_members = until_in_force(&run.node, response.version).await;
        }
        Ok(response)
    }
}

/// The answer to a dry run, and the command that makes the change, unless nothing differs.
pub async fn checked(
    node: &NodeHandle,
    request: &EditConfigRequest,
    caller: &Caller,
) -> Result<(EditConfigResponse, Option<ChangeSettings>), EditError> {
    let state = node.state();
    let config = node.configured();
    let seen = state.settings_history.version();
    if ![0, seen].contains(&request.expected_version) {
        return Err(OperationError::Rejected(Rejection::OtherSettings(seen)).into());
    }
    let edit = requested(&state, request)?;
    let old = state.settings.clone();
    // PostgreSQL's programs validate the parameters.
    let check = move || {
        cluster::edit(&old, edit, (!config.is_witness).then(|| config.for_present_data()).as_ref())
    };
    let checked = howdah_os::spawn_blocking(check).await;
    let mut edited =
        checked.map_err(|_| OperationError::Interrupted)?.map_err(EditError::Invalid)?;
    let unrecorded = for_level(&mut edited.settings, &state);
    let changes = cluster::changes(&state.settings, &edited.settings);
    if !changes.is_empty() {
        state.admit(ActivityRequest::Settings)?;
    }
    let mut response = EditConfigResponse {
        version: seen,
        changes: changes.iter().cloned().map(shown).collect(),
        warnings: edited.warnings.iter().map(Finding::message).collect(),
        json: cluster::shown(&edited.settings).to_string(),
        pending_members: Vec::new(),
    };
    response.warnings.extend(unrecorded);
    response.warnings.extend(strict_warning(&state, &edited.settings));
    if state.settings.failback_after.is_off()
        && !edited.settings.failback_after.is_off()
        && node.with_view(|view| view.large_unlogged_tables().is_some())
    {
        let warning = "failback_after changes the leader without an operator, and writes pause while the unlogged tables are copied";
        response.warnings.push(warning.to_owned());
    }
    let mut keys = changes.iter().map(|change| change.key.as_str()).collect::<Vec<_>>().join(", ");
    clip(&mut keys);
    let settings = edited.settings;
    let by = caller.name();
    let change = ChangeSettings { seen, settings, keys, by, at: clock::wall(), is_of_data: false };
    Ok((response, (!changes.is_empty()).then_some(change)))
}

/// Members of 0.6.0 cannot store which values are written. Returns a warning if the upgrade would not see the choice.
fn for_level(settings: &mut Settings, state: &ClusterState) -> Option<String> {
    if state.feature_level >= V0_7_0 {
        return None;
    }
    let is_repeated = state.settings.inherits_off() && settings.is_off_written
        || state.settings.inherits_not_strict() && settings.not_strict == NotStrict::Written;
    settings.is_off_written = false;
    settings.not_strict = NotStrict::Inherited;
    settings.asynchronous_subscriptions.take_if(|names| names.is_empty());
    is_repeated.then(|| {
        "until all members have this version, the cluster cannot record that `off` or `false` is your choice; to keep \
         the value, write it below bootstrap.dcs in the file of a member, and run `howdah reload`"
            .to_owned()
    })
}

/// A request that replaces all settings. `expected_version` can be 0.
pub fn replacement(json: String, expected_version: u64) -> EditConfigRequest {
    EditConfigRequest { json, replace: true, expected_version, ..EditConfigRequest::default() }
}

/// Says so if the change makes commits depend on every standby.
fn strict_warning(state: &ClusterState, new: &Settings) -> Option<String> {
    let needs_all = |settings: &Settings| {
        settings.is_always_strict() && state.members.len() <= settings.sync_policy().count + 1
    };
    (needs_all(new) && !needs_all(&state.settings)).then(|| {
        "synchronous_mode_strict: commits wait while a standby is down, because the cluster has no spare one"
            .to_owned()
    })
}

fn requested(state: &ClusterState, request: &EditConfigRequest) -> Result<Edit, EditError> {
    if request.rollback_to > 0 {
        let all = state.settings_history.all(&state.settings);
        let number = request.rollback_to;
        let found = all.into_iter().find(|version| version.number == number);
        let missing = || {
            EditError::Malformed(format!(
                "version {number} is not kept; see `howdah config history`"
            ))
        };
        let mut settings = found.ok_or_else(missing)?.settings;
        if let Some(adopted) = &state.settings_history.adopted_hba
            && number < adopted.version
        {
            settings.pg_hba.clone_from(&adopted.lines);
        }
        return Ok(Edit::Restore(Box::new(settings)));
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
    if request.replace {
        keep_source(&mut document, state);
    }
    Ok(if request.replace { Edit::Replace(document.into()) } else { Edit::Patch(document.into()) })
}

/// A file with all settings stays valid across the promotion: it neither causes one, nor tries to undo it.
fn keep_source(document: &mut serde_json::Map<String, Value>, state: &ClusterState) {
    const KEY: &str = howdah_config::sections::standby_cluster::KEY;
    let was_promoted = state
        .settings_history
        .versions
        .iter()
        .any(|version| version.settings.standby_cluster.is_some());
    if state.is_standby_cluster() {
        document.entry(KEY).or_insert_with(|| cluster::shown(&state.settings)[KEY].take());
    } else if was_promoted {
        document.remove(KEY);
    }
}

/// Waits for the reachable members. Returns the members that have not put this version in force.
async fn until_in_force(node: &NodeHandle, version: u64) -> Vec<String> {
    let has_version = |view: &ClusterView<'_>, name: &MemberName| {
        view.recent_status(name).map(|status| status.facts.settings_version >= version)
    };
    let none_is_awaited = |view: &ClusterView<'_>| {
        view.state.members.keys().all(|name| has_version(view, name) != Some(false)).then_some(())
    };
    node.wait_until(IN_FORCE_LIMIT, none_is_awaited).await;
    node.with_view(|view| {
        let pending =
            view.state.members.keys().filter(|name| has_version(view, name) != Some(true));
        pending.map(ToString::to_string).collect()
    })
}
