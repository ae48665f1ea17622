//! A client of the API of Kubernetes, for the objects in the namespace of this pod. A `path` is relative to this namespace,
//! such as `pods/main-1`.

pub mod labels;
pub mod pod;
pub mod release;
pub mod secrets;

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
const TIME_LIMIT: Duration = Duration::from_secs(5);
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

/// `None` if the object does not exist.
pub async fn get(path: &str) -> Result<Option<Value>, ApiError> {
    match call(Method::GET, path, None).await {
        Err(ApiError::Status(StatusCode::NOT_FOUND, _)) => Ok(None),
        result => result.map(Some),
    }
}

pub async fn create(path: &str, object: &Value) -> Result<(), ApiError> {
    call(Method::POST, path, Some(object)).await.map(drop)
}

/// Merges the JSON object `changes` into the object, unless that has changed since it was `seen`. Null removes a key.
pub async fn patch(path: &str, seen: &Value, mut changes: Value) -> Result<(), ApiError> {
    changes["metadata"]["resourceVersion"] = seen["metadata"]["resourceVersion"].clone();
    call(Method::PATCH, path, Some(&changes)).await.map(drop)
}

pub async fn delete(path: &str) -> Result<(), ApiError> {
    call(Method::DELETE, path, None).await.map(drop)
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
    if let Err(why) = create("events", &event).await {
        tracing::warn!(%why, "cannot record an event in Kubernetes");
    }
}

/// The kubelet replaces the token regularly, so it is read for each call.
async fn call(method: Method, path: &str, body: Option<&Value>) -> Result<Value, ApiError> {
    let variable = |name| std::env::var(format!("KUBERNETES_SERVICE_{name}")).ok();
    let address = variable("HOST").zip(variable("PORT").and_then(|port| port.parse().ok()));
    let (host, port) = address.ok_or(ApiError::NoPod)?;
    let file = |name| Path::new(ACCOUNT).join(name);
    let namespace = files::read(&file("namespace"))?;
    let token = files::read(&file("token"))?;
    let format = if method == Method::PATCH { "merge-patch+json" } else { "json" };
    let group = if path.starts_with("endpointslices") { "apis/discovery.k8s.io" } else { "api" };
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
        time_limit: TIME_LIMIT,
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
