//! The REST API, with the paths, status codes, JSON documents and messages of Patroni. docs/rest.md
//! describes it and the differences.
//!
//! A member answers GET requests from its own data, so that they succeed even if the Raft group has
//! no majority. Commands use the same code as the gRPC services, and their bodies are validated
//! before anything is changed.

pub(crate) mod answer;
mod authorization;
mod body;
mod commands;
mod config;
mod health;
pub(crate) mod metrics;
mod restrictions;
pub mod serve;
mod shapes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use howdah_config::RestConfig;
use howdah_core::report::ClusterView;
use howdah_core::text::plain;
use howdah_node::NodeHandle;
use howdah_rpc::access::{Caller, Principal};
use howdah_rpc::log_throttle::LogThrottle;
use http_body_util::{BodyExt, LengthLimitError, Limited};

use crate::metrics::Metrics;
use crate::tokens::TokenStore;
use answer::Answer;
use authorization::{Authorization, RequestKind};

/// Maximum size of a body, in bytes.
const MAX_BODY: usize = 64 << 10;

/// Paths with their own methods. All others support GET, HEAD and OPTIONS.
const OTHER_METHODS: [(&str, &str); 6] = [
    ("switchover", "POST, DELETE"),
    ("failover", "POST"),
    ("restart", "POST, DELETE"),
    ("reload", "POST"),
    ("reinitialize", "POST"),
    ("failsafe", "GET"),
];

/// Time limit for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The response to a wrong token or password is delayed, to slow down guessing.
const GUESS_DELAY: Duration = Duration::from_millis(500);

/// What the REST API needs from the agent. Cheap to clone.
#[derive(Clone)]
pub struct Rest {
    pub node: Arc<NodeHandle>,
    pub metrics: Arc<Metrics>,
    pub config: Arc<RestConfig>,
    /// Every client may do everything.
    pub insecure: bool,
    /// Logs rejected requests.
    pub log_throttle: Arc<LogThrottle>,
}

impl Rest {
    fn get(&self, path: &str, query: &BTreeMap<String, String>) -> Answer {
        self.node.with_view(|view| respond_to_get(view, &self.metrics, path, query))
    }
}

pub fn router(rest: Rest) -> Router {
    Router::new().fallback(any(handle)).with_state(rest)
}

async fn handle(State(rest): State<Rest>, request: Request) -> Response {
    answer(&rest, request).await.unwrap_or_else(|rejected| rejected).into_response()
}

async fn answer(rest: &Rest, request: Request) -> Result<Answer, Answer> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().trim_matches('/');
    let caller = parts.extensions.get::<Caller>().cloned();
    let mut caller = caller.unwrap_or(Caller { principal: Principal::Anonymous, from: None });
    let certificate = parts.extensions.get::<restrictions::ClientCertificate>();
    certificate.inspect(|certificate| certificate.authenticate(rest, &mut caller));
    if rest.insecure {
        caller.principal = Principal::Unrestricted;
    }
    let authorization = Authorization {
        tokens: &TokenStore(rest.node.clone()),
        password: rest.config.authentication.as_ref(),
        anonymous: rest.config.anonymous,
        encrypted: rest.config.is_encrypted(),
    };
    let client = caller.address();
    let kind = RequestKind::of(&parts.method, path);
    let admitted = match authorization.admit(caller, kind, &parts.headers) {
        Ok(admitted) => admitted,
        Err(rejected) => {
            let (method, path, code) = (&parts.method, plain(path), rejected.answer.code);
            rest.log_throttle
                .warn(&format!("rejected REST request from {client}: {method} /{path}: {code}"));
            if rejected.guessed {
                tokio::time::sleep(GUESS_DELAY).await;
            }
            return Err(rejected.answer);
        }
    };
    let query = Query::<BTreeMap<String, String>>::try_from_uri(&parts.uri);
    let Query(query) = query
        .map_err(|_| Answer::bad("invalid query parameters", "write ?name=value&name=value"))?;
    if kind != RequestKind::Command {
        let answer = rest.get(path, &query);
        return Ok(if admitted.brief { answer.briefly() } else { answer });
    }
    restrictions::check(rest, &admitted.caller, certificate.is_some()).await?;
    let body = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY).collect()).await;
    let body = body.map_err(|_| {
        Answer::error(408, "the body did not arrive in time", "send the request again")
    })?;
    let body = body.map_err(|why| match why.is::<LengthLimitError>() {
        true => Answer::too_large(MAX_BODY),
        false => Answer::bad(&why.to_string(), "send the request again"),
    })?;
    Ok(commands::execute(rest, &admitted.caller, &parts.method, path, &body.to_bytes()).await)
}

/// Returns the response to a GET request. This function performs no I/O.
pub(crate) fn respond_to_get(
    view: &ClusterView<'_>,
    counters: &Metrics,
    path: &str,
    query: &BTreeMap<String, String>,
) -> Answer {
    match path {
        "patroni" => Answer::json(200, shapes::member(view, counters.local())),
        "cluster" => Answer::json(200, shapes::cluster(view)),
        "history" => Answer::json(200, shapes::history(view.state)),
        "config" => Answer::json(200, howdah_config::cluster::to_json(view.state)),
        "events" => shapes::events(view.state, query),
        "explain" => shapes::explain(view, query),
        "metrics" => Answer::metrics(metrics::render(view, counters)),
        "failsafe" => {
            Answer::error(502, "failsafe mode is off", "it is not needed without an external store")
        }
        path => match health::check(view, counters, path, query) {
            Some(answer) => answer,
            None => match OTHER_METHODS.iter().find(|(other, _)| *other == path) {
                Some((_, allowed)) => Answer::not_allowed(allowed),
                None => Answer::no_such_path(path),
            },
        },
    }
}

#[cfg(test)]
mod tests;
