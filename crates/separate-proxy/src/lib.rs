//! `howdah proxy`: a proxy that is not a member. It has no PostgreSQL and no vote, and asks all members for
//! the routes.

mod answers;
mod certificate;
mod page;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Extension, Router};
use howdah_api::metrics::Metrics;
use howdah_api::rest::answer::Answer;
use howdah_api::{ServeError, rest};
use howdah_config::SeparateProxyConfig;
use howdah_core::text::plain;
use howdah_node::clock;
use howdah_proxy::route::{Topology, Write, routes};
use howdah_proxy::{LOGIN_CHECK_INTERVAL, Proxy};
use howdah_routing::pgbouncer::{Controller, PgBouncers};
use howdah_rpc::access::{Access, Caller};
use howdah_rpc::channel;
use howdah_rpc::control::RoutesRequest;
use howdah_rpc::control::control_client::ControlClient;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use answers::Answers;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Answers also change their meaning by becoming old.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Serves clients until `stop` returns.
///
/// # Errors
/// If a port cannot be used.
pub async fn run(
    config: &SeparateProxyConfig,
    access: Access,
    stop: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let proxy = Arc::new(Proxy::open(&config.proxy.options())?);
    let listener = TcpListener::bind(config.rest_listen).await.map_err(|source| {
        ServeError::Listen { address: format!("{} (restapi.listen)", config.rest_listen), source }
    })?;
    tracing::info!("Howdah {} starts as a separate proxy", env!("CARGO_PKG_VERSION"));
    for port in proxy.status() {
        tracing::info!("listening on {} ({})", port.address, port.kind.name());
    }
    let answers = watch::Sender::new(Answers::default());
    let expiry = Arc::new(Metrics::default());
    let members = || [&config.members, answers.borrow().control_addresses(clock::boot())].concat();
    let mut controls = JoinSet::new();
    let pgbouncers = config.pgbouncer.as_ref().and_then(|config| {
        PgBouncers::start(config, Controller::SeparateProxy, |pgbouncer| {
            controls.spawn(pgbouncer.run());
        })
    });
    let serve = async {
        let router =
            router(config, access.clone(), proxy.clone(), answers.subscribe(), expiry.clone());
        tokio::select! {
            () = rest::serve::serve(listener, Access::Insecure, None, router) => {}
            () = stop => {}
        }
        tokio::time::sleep(config.proxy.stop_delay).await;
        if let Some(pgbouncers) = &pgbouncers {
            pgbouncers.release().await;
        }
        proxy.drain(config.proxy.drain_timeout).await;
    };
    tokio::select! {
        () = serve => {}
        () = follow(config, &access, &proxy, pgbouncers.clone(), &answers) => {}
        () = certificate::keep_valid(&access, members, &expiry) => {}
    }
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

/// Asks each member that is configured or that the others name, and passes the topology to the proxy.
async fn follow(
    config: &SeparateProxyConfig,
    access: &Access,
    proxy: &Proxy,
    mut pgbouncers: Option<PgBouncers>,
    answers: &watch::Sender<Answers>,
) {
    let mut changes = answers.subscribe();
    let mut last_route = None;
    let (mut tasks, mut asked) = (JoinSet::new(), BTreeMap::<String, AbortHandle>::new());
    let request = watch::Sender::new(RoutesRequest {
        max_lag_bytes: config.proxy.max_lag_bytes,
        proxy_id: rand::random_range(1..u64::MAX),
        ..RoutesRequest::default()
    });
    loop {
        let now = clock::boot();
        let known = changes.borrow_and_update().topology(now);
        let topology = Topology {
            primary_reads: config.proxy.primary_reads,
            zone: config.zone.clone(),
            site: config.site.clone(),
            ..known
        };
        proxy.update(&PgBouncers::for_proxy(pgbouncers.as_ref(), &topology));
        if let Some(pgbouncers) = &pgbouncers {
            pgbouncers.follow(&topology);
        }
        request.send_if_modified(|request| {
            report_hold(request, proxy, pgbouncers.as_ref(), &topology)
        });
        log_change(routes(&topology).write, &mut last_route);
        let members = [&config.members, changes.borrow().control_addresses(now)].concat();
        let ended =
            asked.extract_if(.., |address, task| !members.contains(address) || task.is_finished());
        ended.for_each(|(_, task)| task.abort());
        while tasks.try_join_next().is_some() {}
        for address in members {
            asked.entry(address.clone()).or_insert_with(|| {
                tasks.spawn(ask(address, access.clone(), request.subscribe(), answers.clone()))
            });
        }
        let lease_left =
            topology.leader.and_then(|leader| leader.until).map(|until| until.since(now));
        let interval =
            if request.borrow().awaits_logins { LOGIN_CHECK_INTERVAL } else { CHECK_INTERVAL };
        tokio::select! {
            _ = changes.changed() => {}
            () = PgBouncers::changed(&mut pgbouncers) => {}
            () = sleep(lease_left.unwrap_or(interval).min(interval)) => {}
        }
    }
}

/// Tells the leader whether it has to wait for this proxy. Returns whether the request has changed.
fn report_hold(
    request: &mut RoutesRequest,
    proxy: &Proxy,
    pgbouncers: Option<&PgBouncers>,
    topology: &Topology,
) -> bool {
    let before = *request;
    request.lacks_pgbouncer = !pgbouncers.is_some_and(PgBouncers::can_pause);
    request.awaits_logins = false;
    request.hold_epoch = 0;
    if let Some(leader) = topology.leader.as_ref().filter(|leader| leader.handing_over) {
        request.awaits_logins = proxy.logins_make_progress();
        let has_paused = pgbouncers.is_none_or(|pgbouncers| pgbouncers.have_paused(leader.epoch));
        if has_paused && !request.awaits_logins {
            request.hold_epoch = leader.epoch.0;
        }
    }
    *request != before
}

fn log_change(route: Write, last: &mut Option<Write>) {
    match &route {
        _ if last.as_ref() == Some(&route) => {}
        Write::To(it) => {
            tracing::info!("the primary is {} at {}", it.name, it.address)
        }
        Write::Wait(why) => tracing::info!("connections to the primary wait: {}", plain(why)),
    }
    *last = Some(route);
}

async fn ask(
    address: String,
    access: Access,
    mut request: watch::Receiver<RoutesRequest>,
    answers: watch::Sender<Answers>,
) {
    let mut client = match channel::lazy(&address, CONNECT_TIMEOUT, &access) {
        Ok(channel) => ControlClient::new(channel),
        Err(why) => return tracing::warn!("{why}"),
    };
    let mut known_version = 0;
    let mut last_failure = String::new();
    loop {
        let sent = clock::boot();
        let call = client.routes(RoutesRequest { known_version, ..*request.borrow_and_update() });
        let answer = tokio::select! {
            answer = timeout(ANSWER_TIMEOUT, call) => answer,
            Ok(()) = request.changed() => continue,
        };
        let failure = match answer {
            Ok(Ok(response)) => {
                known_version = response.get_ref().version;
                answers.send_modify(|answers| {
                    answers.record(address.clone(), response.into_inner(), sent)
                });
                last_failure.clear();
                continue;
            }
            Ok(Err(status)) => channel::root_cause(&status),
            Err(_) => "no answer".to_owned(),
        };
        if failure != last_failure {
            tracing::warn!("cannot get the routes from {address}: {}", plain(&failure));
        }
        (known_version, last_failure) = (0, failure);
        sleep(RETRY_PAUSE).await;
    }
}
