//! The REST API, with the paths, status codes, JSON documents and messages of Patroni. docs/rest.md
//! describes it and the differences.
//!
//! A member answers GET requests from its own data, so that they succeed even if the Raft group has
//! no majority. Commands use the same code as the gRPC services, and their bodies are validated
//! before anything is changed.

pub mod answer;
mod authorization;
mod body;
mod commands;
mod config;
mod health;
pub mod metrics;
pub(crate) mod own_certificates;
mod restrictions;
pub mod serve;
pub mod shapes;
mod ui;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use howdah_config::RestConfig;
use howdah_core::status::ClusterView;
use howdah_core::text::plain;
use howdah_node::NodeHandle;
use howdah_operations::local::Local;
use howdah_operations::tokens::TokenStore;
use howdah_postgres::check_results::statistics::Statistics;
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::{Caller, Principal};
use howdah_rpc::log_throttle::LogThrottle;
use http_body_util::{BodyExt, LengthLimitError, Limited};

use crate::metrics::Metrics;
use crate::ui::serve::OpenPages;
use answer::Answer;
pub use authorization::is_cross_site;
use authorization::{Admitted, Authorization, Rejected, RequestKind};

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
    /// A witness has none.
    pub postgres: Option<Arc<LocalPostgres>>,
    pub pages: Arc<OpenPages>,
    pub config: Arc<RestConfig>,
    /// Every client may do everything.
    pub insecure: bool,
    /// Logs rejected requests.
    pub log_throttle: Arc<LogThrottle>,
}

impl Rest {
    fn get(&self, path: &str, query: &BTreeMap<String, String>) -> Answer {
        let respond = |statistics: &Statistics| {
            self.node.with_view(|view| {
                respond_to_get(
                    view,
                    (&self.node.config.scope, &self.metrics, statistics),
                    path,
                    query,
                )
            })
        };
        match &self.postgres {
            Some(postgres) => postgres.checks.with_statistics(respond),
            None => respond(&Statistics::default()),
        }
    }

    fn authorize(&self, parts: &Parts, kind: RequestKind) -> Result<Admitted, Rejected> {
        let caller = parts.extensions.get::<Caller>().cloned();
        let mut caller = caller.unwrap_or(Caller { principal: Principal::Anonymous, from: None });
        let certificate = parts.extensions.get::<restrictions::ClientCertificate>();
        certificate.inspect(|certificate| certificate.authenticate(self, &mut caller));
        if self.insecure {
            caller.principal = Principal::Unrestricted;
        }
        let authorization = Authorization {
            tokens: &TokenStore(self.node.clone()),
            password: self.config.authentication.as_ref(),
            anonymous: self.config.anonymous,
            encrypted: self.config.is_encrypted(),
        };
        let admitted = authorization.admit(caller, kind, &parts.headers)?;
        let relies_on_loopback = kind == RequestKind::Read
            && !self.config.anonymous.questions
            && matches!(admitted.caller.principal, Principal::Anonymous);
        match relies_on_loopback {
            true => authorization::check_host(&parts.headers, &self.config.connect_address)
                .map(|()| admitted),
            false => Ok(admitted),
        }
    }

    fn local(&self) -> Local {
        Local { node: self.node.clone(), postgres: self.postgres.clone() }
    }

    /// Like [`Self::authorize`], but logs a rejection, and delays it if the credentials were wrong.
    async fn admit(&self, parts: &Parts, kind: RequestKind) -> Result<Admitted, Answer> {
        let rejected = match self.authorize(parts, kind) {
            Ok(admitted) => return Ok(admitted),
            Err(rejected) => rejected,
        };
        let client = parts.extensions.get::<Caller>().map(Caller::address).unwrap_or_default();
        let method = &parts.method;
        let path = plain(parts.uri.path().trim_matches('/'));
        let code = rejected.answer.code;
        self.log_throttle
            .warn(&format!("rejected REST request from {client}: {method} /{path}: {code}"));
        if rejected.guessed {
            tokio::time::sleep(GUESS_DELAY).await;
        }
        Err(rejected.answer)
    }
}

pub fn router(rest: Rest) -> Router {
    Router::new().fallback(any(handle)).with_state(rest)
}

async fn handle(State(rest): State<Rest>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    match crate::ui::serve::route(&parts.uri.clone()) {
        Some(Ok(name)) => ui::answer(&rest, name, parts, body).await,
        Some(Err(response)) => response,
        None => {
            answer(&rest, &parts, body).await.unwrap_or_else(|rejected| rejected).into_response()
        }
    }
}

async fn answer(rest: &Rest, parts: &Parts, body: Body) -> Result<Answer, Answer> {
    let path = parts.uri.path().trim_matches('/');
    let kind = RequestKind::of(&parts.method, path);
    let admitted = rest.admit(parts, kind).await?;
    let query = Query::<BTreeMap<String, String>>::try_from_uri(&parts.uri);
    let Query(query) = query
        .map_err(|_| Answer::bad("invalid query parameters", "write ?name=value&name=value"))?;
    if kind == RequestKind::Read
        && path == "config"
        && config::check_permission(&admitted.caller).is_ok()
    {
        return Ok(Answer::json(200, howdah_config::cluster::to_json(&rest.node.state())));
    }
    if kind != RequestKind::Command {
        let answer = rest.get(path, &query);
        return Ok(match &rest.config.patroni_version {
            _ if admitted.brief => answer.briefly(),
            Some(version) if kind == RequestKind::Health || path == "patroni" => {
                shapes::as_patroni(answer, version)
            }
            _ => answer,
        });
    }
    let has_certificate = parts.extensions.get::<restrictions::ClientCertificate>().is_some();
    restrictions::check(rest, &admitted.caller, has_certificate).await?;
    Ok(commands::execute(rest, &admitted.caller, &parts.method, path, &read_body(body).await?)
        .await)
}

async fn read_body(body: Body) -> Result<Bytes, Answer> {
    let body = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY).collect()).await;
    let body = body.map_err(|_| {
        Answer::error(408, "the body did not arrive in time", "send the request again")
    })?;
    body.map(|collected| collected.to_bytes()).map_err(|why| match why.is::<LengthLimitError>() {
        true => Answer::too_large(MAX_BODY),
        false => Answer::bad(&why.to_string(), "send the request again"),
    })
}

/// Returns the response to a GET request. It contacts neither PostgreSQL nor another member.
pub(crate) fn respond_to_get(
    view: &ClusterView<'_>,
    (scope, counters, statistics): (&str, &Metrics, &Statistics),
    path: &str,
    query: &BTreeMap<String, String>,
) -> Answer {
    match path {
        "patroni" => Answer::json(200, shapes::member(view, counters.local())),
        "cluster" => Answer::json(200, shapes::cluster(view)),
        "history" => Answer::json(200, shapes::history(view.state)),
        "config" => Answer::json(200, howdah_config::cluster::to_public_json(view.state)),
        "events" => shapes::events(view.state, query),
        "explain" => shapes::explain(view, query),
        "sessions" => shapes::sessions(&counters.proxy_sessions()),
        "metrics" => Answer::metrics(metrics::render(view, scope, counters, statistics)),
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
