//! `howdah proxy`: a proxy that is not a member. It has no PostgreSQL and no vote, and asks all members for
//! the routes.

mod answers;
mod certificate;
mod follow;
mod page;
mod reach;
mod sockets;

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Extension, Router};
use howdah_api::metrics::Metrics;
use howdah_api::rest::answer::Answer;
use howdah_api::{ServeError, rest};
use howdah_config::SeparateProxyConfig;
use howdah_core::Problem;
use howdah_core::status::ProxySelfReport;
use howdah_node::clock;
use howdah_proxy::Proxy;
use howdah_proxy::route::Topology;
use howdah_routing::pgbouncer::{Controller, PgBouncers, version};
use howdah_rpc::access::{Access, Caller};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use answers::Answers;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for the sessions that have begun while the proxy was stopping.
const LAST_SESSIONS: Duration = Duration::from_millis(500);
/// Within this time, the members hear that it stops.
const FAREWELL: Duration = Duration::from_millis(50);

/// `None` if the default port is in use, which may be the application's.
async fn open_page(config: &SeparateProxyConfig) -> Result<Option<TcpListener>, ServeError> {
    let address = config.rest_listen;
    match TcpListener::bind(address).await {
        Ok(listener) => {
            tracing::info!("listening on {address} (restapi.listen)");
            Ok(Some(listener))
        }
        Err(source) if config.needs_rest => {
            Err(ServeError::Listen { address: format!("{address} (restapi.listen)"), source })
        }
        Err(why) => {
            tracing::warn!(
                "cannot listen on {address} ({why}), so there is no page and no metrics; choose a port with restapi.listen"
            );
            Ok(None)
        }
    }
}

/// Gives the open sessions time to end. Those of a pool never do, so new clients are served meanwhile.
async fn drain(proxy: &Proxy, limit: Duration) {
    let began = Instant::now();
    let has_earlier = || proxy.sessions().iter().any(|session| session.age >= began.elapsed());
    sleep(FAREWELL).await;
    while has_earlier() && began.elapsed() + LAST_SESSIONS < limit {
        sleep(FAREWELL).await;
    }
    proxy.drain(LAST_SESSIONS.min(limit)).await;
}

/// Serves clients until `stop` returns.
///
/// # Errors
/// If a port cannot be used.
pub async fn run(
    config: &SeparateProxyConfig,
    access: Access,
    stop: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let proxy = Arc::new(sockets::open(&config.proxy.options())?);
    tracing::info!("Howdah {} starts as a separate proxy", env!("CARGO_PKG_VERSION"));
    let listener = open_page(config).await?;
    certificate::encrypt_errors(config, &proxy);
    for port in proxy.status() {
        tracing::info!("listening on {} ({})", port.address, port.kind.name());
    }
    let answers = watch::Sender::new(Answers::default());
    let report = watch::Sender::new(ProxySelfReport {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        port: proxy.status().first().map_or(0, |port| port.address.port()),
        ..ProxySelfReport::default()
    });
    let expiry = Arc::new(Metrics::default());
    let members = || [&config.members, answers.borrow().control_addresses(clock::boot())].concat();
    let mut controls = JoinSet::new();
    let pgbouncers = config.pgbouncer.as_ref().and_then(|config| {
        PgBouncers::start(config, Controller::SeparateProxy, |pgbouncer| {
            controls.spawn(pgbouncer.run());
        })
    });
    if let Some(config) = config.pgbouncer.clone() {
        let log = |problem: Option<Problem>| {
            problem.iter().for_each(|problem| tracing::warn!("{problem}"))
        };
        controls.spawn(async move { version::watch(&config, log).await });
    }
    let serve = async {
        let router =
            router(config, access.clone(), proxy.clone(), answers.subscribe(), expiry.clone());
        let page = async {
            match listener {
                Some(listener) => {
                    rest::serve::serve(listener, Access::Insecure, None, router).await
                }
                None => pending().await,
            }
        };
        tokio::select! {
            () = page => {}
            () = stop => {}
        }
        tracing::info!("the proxy stops; its sessions have proxy.drain_timeout to end");
        report.send_modify(|report| report.is_stopping = true);
        tokio::time::sleep(config.proxy.stop_delay).await;
        if let Some(pgbouncers) = &pgbouncers {
            pgbouncers.release().await;
        }
        drain(&proxy, config.proxy.drain_timeout).await;
    };
    let on_reload = || certificate::encrypt_errors(config, &proxy);
    tokio::select! {
        () = serve => {}
        () = follow::run(config, &access, &proxy, pgbouncers.clone(), (&answers, report.subscribe())) => {}
        () = reach::watch(answers.subscribe(), &report) => {}
        () = certificate::keep_valid(&access, members, (&expiry, &report), on_reload) => {}
    }
    Ok(())
}

/// Gives each client this reason, until `stop` returns. A closed port would tell the application nothing.
///
/// # Errors
/// If a port cannot be used.
pub async fn refuse(
    config: &SeparateProxyConfig,
    reason: &str,
    stop: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let mut options = config.proxy.options();
    options.limits.hold_timeout = Duration::ZERO;
    let proxy = sockets::open(&options)?;
    certificate::encrypt_errors(config, &proxy);
    proxy.update(&Topology { why_none: reason.to_owned(), ..Topology::default() });
    tracing::error!("{reason}");
    stop.await;
    Ok(())
}

fn router(
    config: &SeparateProxyConfig,
    access: Access,
    proxy: Arc<Proxy>,
    answers: watch::Receiver<Answers>,
    expiry: Arc<Metrics>,
) -> Router {
    let web_page = Arc::new(page::Page {
        scope: config.scope.clone(),
        is_public: config.has_public_page,
        is_in_container: config.container.is_some(),
        access,
        answers: answers.clone(),
        channels: Default::default(),
        open: Default::default(),
    });
    let scope = config.scope.clone();
    let name = config.name.clone();
    let why_not = move || answers.borrow().why_not_ready(clock::boot()).map(str::to_owned);
    let of_sessions = proxy.clone();
    let is_public = config.has_public_page;
    let sessions = move |Extension(caller): Extension<Caller>| {
        ready(match is_public || caller.from.is_some_and(|from| from.ip().is_loopback()) {
            true => rest::shapes::sessions(&of_sessions.sessions()),
            false => {
                Answer::error(403, "the sessions are not public", "ask on the proxy's machine")
            }
        })
    };
    let page = move || rest::metrics::of_proxy(&scope, &name, &proxy.status(), &expiry);
    Router::new()
        .route("/ready", get(move || ready(Answer::readiness(why_not()))))
        .route("/metrics", get(move || ready(Answer::metrics(page()))))
        .route("/sessions", get(sessions))
        .fallback(move |request| web_page.clone().answer(request))
}
