//! `PATCH /config` and `PUT /config`.

use std::sync::Arc;

use howdah_config::sections::standby_cluster::KEY as SOURCE;
use howdah_config::{Finding, cluster};
use howdah_core::Rejection;
use howdah_core::cluster::operation::OperationError;
use howdah_core::cluster::standby_cluster::Risk;
use howdah_node::NodeHandle;
use howdah_operations::commands::pause::Pause;
use howdah_operations::commands::settings::EditError;
use howdah_operations::commands::standby_cluster::Promote;
use howdah_operations::runner;
use howdah_pki::Role;
use howdah_rpc::access::{AuthMethod, Caller, Principal};
use howdah_rpc::control::EditConfigRequest;
use serde_json::{Value, json};

use super::answer::Answer;
use super::body::Fields;

/// Responds with the new configuration. As in Patroni, the key `pause` switches maintenance mode, and
/// `standby_cluster: null` promotes the cluster.
pub(super) async fn edit(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    replace: bool,
    body: &[u8],
) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let pause = fields.has("pause").then(|| fields.flag("pause")).transpose()?;
    let mut document = fields.rest();
    let promotes = !replace && document.get(SOURCE).is_some_and(Value::is_null);
    document.retain(|key, _| !promotes || key != SOURCE);
    if document.is_empty() && (replace || pause.is_none() && !promotes) {
        return Err(Answer::bad(
            "the body contains no setting",
            "send, for example, {\"ttl\": 10}",
        ));
    }
    // A script that sends back what `GET /config` has shown does not mean to fix a value that follows the members.
    let state = node.state();
    let repeats = document.get(cluster::STRICT) == Some(&state.shown_strict().into());
    if replace && repeats && state.settings.is_strict_unset() {
        document.insert(cluster::STRICT.to_owned(), Value::Null);
    }
    let mut warnings = Vec::new();
    if !document.is_empty() {
        check_permission(caller)?;
        let json = Value::Object(document).to_string();
        let request = EditConfigRequest { json, replace, ..EditConfigRequest::default() };
        warnings = runner::run(node, caller, request).await.map_err(refused)?.warnings;
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    if promotes && node.state().is_standby_cluster() {
        check_permission(caller)?;
        let promote = Promote { accepts: Risk::LostCommits, waits: false };
        let result = runner::ending(runner::start(node, caller, promote)).await.result;
        result.map_err(|error| refused(EditError::Failed(error)))?;
    }
    if let Some(paused) = pause.filter(|paused| *paused != node.state().pause_wanted) {
        let result = runner::ending(runner::start(node, caller, Pause { paused })).await.result;
        result.map_err(|error| refused(EditError::Failed(error)))?;
    }
    let shown =
        if check_permission(caller).is_ok() { cluster::to_json } else { cluster::to_public_json };
    Ok(Answer::json(200, shown(&node.state())))
}

/// Parameters such as `archive_command` run programs on all members. In Patroni, the password permits this.
pub(super) fn check_permission(caller: &Caller) -> Result<(), Answer> {
    let has_password =
        matches!(&caller.principal, Principal::Authenticated(it) if it.by == AuthMethod::Password);
    if has_password || caller.has_role(Role::Admin) {
        return Ok(());
    }
    let error = format!("{} lacks the permission to change the configuration", caller.name());
    Err(Answer::error(403, &error, "use the role admin, or the password in restapi.authentication"))
}

fn refused(error: EditError) -> Answer {
    match error {
        EditError::Invalid(findings) => {
            let all: Vec<String> = findings.iter().map(Finding::message).collect();
            let first =
                findings.first().map(|finding| (&finding.what, &finding.key, &finding.remedy));
            let (error, field, remedy) =
                first.map_or_else(Default::default, |(a, b, c)| (a.clone(), b.clone(), c.clone()));
            Answer::json(
                422,
                json!({ "error": error, "field": field, "remedy": remedy, "errors": all }),
            )
        }
        EditError::Malformed(error) => Answer::bad(&error, "correct the body"),
        EditError::Failed(error) => {
            let is_conflict =
                matches!(error, OperationError::Rejected(Rejection::OtherSettings(_)));
            Answer::error(
                if is_conflict { 409 } else { 503 },
                &error.to_string(),
                "check GET /config, and try again",
            )
        }
    }
}
