//! A client of the API of Kubernetes, for the objects in the namespace of this pod. A `path` is relative to this namespace,
//! such as `pods/main-1`.

pub mod labels;
pub mod placement;
pub mod pod;
pub mod release;
pub mod replacement;
pub mod secrets;
pub mod volumes;

use std::path::Path;
use std::time::Duration;

use axum::http::{Method, Request, StatusCode, header};
use howdah_config::HostPort;
use howdah_core::MemberName;
use howdah_core::status::ClusterView;
use howdah_http::{HttpError, Server};
use howdah_pki::files::{self, FileError};
use serde_json::{Value, json};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The time limit of the first attempt. That of each repetition is twice as long.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// A call is repeated for this long, which covers the restart of an API server.
const PATIENCE: Duration = Duration::from_secs(120);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// Kubernetes stores no larger object.
const MAX_BODY_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set, so this is no pod")]
    NoPod,
    #[error("this pod has no service account: {0}")]
    NoAccount(#[from] FileError),
    #[error("cannot reach the API of Kubernetes: {0}")]
    Http(#[from] HttpError),
    #[error("the API of Kubernetes answers {0}: {1}")]
    Status(StatusCode, String),
}

impl ApiError {
    /// Whether the same call can succeed later.
    fn is_temporary(&self) -> bool {
        match self {
            Self::NoPod | Self::NoAccount(_) => false,
            Self::Http(_) => true,
            Self::Status(status, _) => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
        }
    }

    /// Whether the object is not as it was read. The cause can be an attempt of the same call whose answer was lost.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Status(StatusCode::CONFLICT, _))
    }
}

/// Whether the member belongs to the release of this one. Each site is a release.
pub(crate) fn is_of_own_release(view: &ClusterView<'_>, member: &MemberName) -> bool {
    view.state.are_at_same_site(view.me, member)
}

/// Whether the leader is at another site, and this member looks after the pods of its own. It is the first reachable server there.
pub(crate) fn stands_in_for_leader(view: &ClusterView<'_>) -> bool {
    let mut servers = view.state.members.keys().filter(|name| is_of_own_release(view, name));
    view.voters().has_quorum
        && view.state.first_upstream().is_some_and(|leader| !is_of_own_release(view, leader))
        && servers.find(|name| view.recent_status(name).is_some()) == Some(view.me)
}

/// `None` if the object does not exist. This and the other public calls are repeated after a temporary failure.
pub async fn get(path: &str) -> Result<Option<Value>, ApiError> {
    found(call_patiently(Method::GET, path, None).await)
}

/// For a task that has its own repetitions, because what it wants can change meanwhile.
async fn get_once(path: &str) -> Result<Option<Value>, ApiError> {
    found(call(Method::GET, path, None, TIME_LIMIT).await)
}

fn found(answer: Result<Value, ApiError>) -> Result<Option<Value>, ApiError> {
    match answer {
        Err(ApiError::Status(StatusCode::NOT_FOUND, _)) => Ok(None),
        result => result.map(Some),
    }
}

pub async fn create(path: &str, object: &Value) -> Result<(), ApiError> {
    call_patiently(Method::POST, path, Some(object)).await.map(drop)
}

/// Merges the JSON object `changes` into the object, unless that has changed since it was `seen`. Null removes a key.
pub async fn patch(path: &str, seen: &Value, changes: Value) -> Result<(), ApiError> {
    call_patiently(Method::PATCH, path, Some(&if_unchanged(seen, changes))).await.map(drop)
}

async fn patch_once(path: &str, seen: &Value, changes: Value) -> Result<(), ApiError> {
    call(Method::PATCH, path, Some(&if_unchanged(seen, changes)), TIME_LIMIT).await.map(drop)
}

fn if_unchanged(seen: &Value, mut changes: Value) -> Value {
    changes["metadata"]["resourceVersion"] = seen["metadata"]["resourceVersion"].clone();
    changes
}

/// Deletes the object, unless it has changed since it was `seen`. What it owns remains, if `keeps_dependents`. The call is not
/// repeated, because the reason for it may have passed by then.
pub async fn delete(path: &str, seen: &Value, keeps_dependents: bool) -> Result<(), ApiError> {
    let metadata = &seen["metadata"];
    let options = json!({
        "preconditions": { "uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"] },
        "propagationPolicy": if keeps_dependents { "Orphan" } else { "Background" },
    });
    found(call(Method::DELETE, path, Some(&options), TIME_LIMIT * 4).await).map(drop)
}

/// The condition of this type in the status of an object.
fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    object["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == kind)
}

/// Records an event about this object, for `kubectl get events`.
pub(crate) async fn record_event(object: &Value, is_warning: bool, reason: &str, message: &str) {
    let about = &object["metadata"];
    let now = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
    let event = json!({
        "metadata": { "generateName": format!("{}-", about["name"].as_str().unwrap_or("howdah")) },
        "involvedObject": {
            "apiVersion": object["apiVersion"], "kind": object["kind"],
            "namespace": about["namespace"], "name": about["name"], "uid": about["uid"],
        },
        "type": if is_warning { "Warning" } else { "Normal" },
        "reason": reason, "message": message, "source": { "component": "howdah" },
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    if let Err(why) = call(Method::POST, "events", Some(&event), TIME_LIMIT).await {
        tracing::warn!(%why, "cannot record an event in Kubernetes");
    }
}

async fn call_patiently(
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, ApiError> {
    repeat(|time_limit| call(method.clone(), path, body, time_limit)).await
}

async fn repeat<T, F>(attempt: impl Fn(Duration) -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let began = tokio::time::Instant::now();
    let (mut time_limit, mut pause) = (TIME_LIMIT, FIRST_PAUSE);
    loop {
        let why = match attempt(time_limit).await {
            Err(why) if why.is_temporary() && began.elapsed() < PATIENCE => why,
            result => return result,
        };
        tracing::debug!(%why, "repeating a call to Kubernetes");
        if matches!(why, ApiError::Http(HttpError::TimedOut(_))) {
            time_limit *= 2;
        }
        tokio::time::sleep(pause).await;
        pause = LONGEST_PAUSE.min(pause * 2);
    }
}

/// The kubelet replaces the token regularly, so it is read for each call.
async fn call(
    method: Method,
    path: &str,
    body: Option<&Value>,
    time_limit: Duration,
) -> Result<Value, ApiError> {
    let variable = |name| std::env::var(format!("KUBERNETES_SERVICE_{name}")).ok();
    let address = variable("HOST").zip(variable("PORT").and_then(|port| port.parse().ok()));
    let (host, port) = address.ok_or(ApiError::NoPod)?;
    let file = |name| Path::new(ACCOUNT).join(name);
    let namespace = files::read(&file("namespace"))?;
    let token = files::read(&file("token"))?;
    let format = if method == Method::PATCH { "merge-patch+json" } else { "json" };
    let group = match path.split(['/', '?']).next() {
        Some("endpointslices") => "apis/discovery.k8s.io",
        Some("statefulsets") => "apis/apps",
        _ => "api",
    };
    let request = Request::builder()
        .method(method)
        .uri(format!("/{group}/v1/namespaces/{}/{path}", namespace.trim()))
        .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()))
        .header(header::CONTENT_TYPE, format!("application/{format}"));
    let address = HostPort { host, port };
    let ca = file("ca.crt");
    let server = Server {
        address: &address,
        is_encrypted: true,
        ca: Some(&ca),
        time_limit,
        max_body_bytes: Some(MAX_BODY_BYTES),
    };
    let (head, body) = server.send(request, body.map(Value::to_string).unwrap_or_default()).await?;
    let status = head.status;
    match serde_json::from_slice::<Value>(&body) {
        Ok(object) if status.is_success() => Ok(object),
        Ok(refusal) => Err(ApiError::Status(
            status,
            refusal["message"].as_str().unwrap_or_default().to_owned(),
        )),
        Err(_) => Err(ApiError::Status(status, "the body is not JSON".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    async fn attempts(failure: impl Fn(Duration) -> Option<ApiError>) -> (bool, u32) {
        let count = Cell::new(0);
        let attempt = |limit| {
            count.set(count.get() + 1);
            std::future::ready(failure(limit).map_or(Ok(()), Err))
        };
        (repeat(attempt).await.is_ok(), count.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_is_awaited_and_a_refusal_is_final() {
        let slow =
            |limit: Duration| (limit.as_secs() < 12).then(|| HttpError::TimedOut(limit).into());
        assert_eq!(attempts(slow).await, (true, 3));
        let status = |code| move |_| Some(ApiError::Status(code, String::new()));
        assert_eq!(attempts(status(StatusCode::FORBIDDEN)).await, (false, 1));
        assert_eq!(attempts(status(StatusCode::TOO_MANY_REQUESTS)).await, (false, 35));
    }
}
