//! Asks the members for the routes, tells them about this proxy, and remembers them for its next start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::SeparateProxyConfig;
use howdah_core::status::ProxySelfReport;
use howdah_core::text::plain;
use howdah_node::clock;
use howdah_operations::rule_watch;
use howdah_proxy::route::{Topology, Write, routes};
use howdah_proxy::{LOGIN_CHECK_INTERVAL, Proxy};
use howdah_routing::pgbouncer::PgBouncers;
use howdah_rpc::access::Access;
use howdah_rpc::channel;
use howdah_rpc::control::RoutesRequest;
use howdah_rpc::control::control_client::ControlClient;
use howdah_rpc::known_members::KnownMembers;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::answers::Answers;
use super::{ANSWER_TIMEOUT, CONNECT_TIMEOUT};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// For an address that no member has any more.
const LONG_PAUSE: Duration = Duration::from_secs(5);
/// Answers also change their meaning by becoming old.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The members of the last answer, also of one before the last start.
struct Memory {
    file: Option<KnownMembers>,
    addresses: Vec<String>,
}

impl Memory {
    fn new(config: &SeparateProxyConfig) -> Self {
        let file = config.state_dir().map(|dir| KnownMembers::new(&dir, &config.members));
        Self { addresses: file.iter().flat_map(KnownMembers::read).collect(), file }
    }

    /// A slow disk must not delay the routes.
    fn keep(&mut self, addresses: &[String]) {
        if addresses == self.addresses {
            return;
        }
        self.addresses = addresses.to_vec();
        let (file, addresses) = (self.file.clone(), self.addresses.clone());
        let write = move || {
            if let Some(Err(why)) = file.map(|file| file.write(&addresses)) {
                tracing::info!("after a restart, this proxy will know only raft.members: {why}");
            }
        };
        tokio::spawn(howdah_os::spawn_blocking(write));
    }
}

/// Asks each member that is configured or that the others name, and passes the topology to the proxy.
pub(super) async fn run(
    config: &SeparateProxyConfig,
    access: &Access,
    proxy: &Arc<Proxy>,
    mut pgbouncers: Option<PgBouncers>,
    (answers, mut report): (&watch::Sender<Answers>, watch::Receiver<ProxySelfReport>),
) {
    let mut memory = Memory::new(config);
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
            let before = request.clone();
            report_hold(request, proxy, pgbouncers.as_ref(), &topology);
            request.report_json = serde_json::json!(*report.borrow_and_update()).to_string();
            *request != before
        });
        log_change(routes(&topology).write, &mut last_route);
        if let Some(addresses) = changes.borrow().confirmed_addresses(now) {
            memory.keep(addresses);
        }
        let members =
            [&config.members, &memory.addresses, changes.borrow().control_addresses(now)].concat();
        let ended =
            asked.extract_if(.., |address, task| !members.contains(address) || task.is_finished());
        ended.for_each(|(_, task)| task.abort());
        while tasks.try_join_next().is_some() {}
        for address in members {
            asked.entry(address.clone()).or_insert_with(|| {
                let (access, proxy) = (access.clone(), proxy.clone());
                tasks.spawn(ask(address, access, proxy, request.subscribe(), answers.clone()))
            });
        }
        let lease_left =
            topology.leader.and_then(|leader| leader.until).map(|until| until.since(now));
        let interval =
            if request.borrow().awaits_logins { LOGIN_CHECK_INTERVAL } else { CHECK_INTERVAL };
        tokio::select! {
            _ = changes.changed() => {}
            _ = report.changed() => {}
            () = PgBouncers::changed(&mut pgbouncers) => {}
            () = sleep(lease_left.unwrap_or(interval).min(interval)) => {}
        }
    }
}

/// Tells the leader whether it has to wait for this proxy.
fn report_hold(
    request: &mut RoutesRequest,
    proxy: &Proxy,
    pgbouncers: Option<&PgBouncers>,
    topology: &Topology,
) {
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
}

fn log_change(route: Write, last: &mut Option<Write>) {
    match &route {
        _ if last.as_ref() == Some(&route) => {}
        Write::To(primary) => {
            tracing::info!("the primary is {} at {}", primary.name, primary.address)
        }
        Write::Wait(why) => tracing::info!("connections to the primary wait: {}", plain(why)),
    }
    *last = Some(route);
}

/// Asks one member for the routes and for its lines of `pg_hba`, over one connection.
async fn ask(
    address: String,
    access: Access,
    proxy: Arc<Proxy>,
    request: watch::Receiver<RoutesRequest>,
    answers: watch::Sender<Answers>,
) {
    let client = match channel::lazy(&address, CONNECT_TIMEOUT, &access) {
        Ok(channel) => ControlClient::new(channel),
        Err(why) => return tracing::warn!("{why}"),
    };
    tokio::join!(
        rule_watch::follow(client.clone(), proxy),
        ask_for_routes(address, client, request, answers)
    );
}

async fn ask_for_routes(
    address: String,
    mut client: ControlClient<Channel>,
    mut request: watch::Receiver<RoutesRequest>,
    answers: watch::Sender<Answers>,
) {
    let mut known_version = 0;
    let mut known_report = String::new();
    loop {
        let sent = clock::boot();
        let mut message = RoutesRequest { known_version, ..request.borrow_and_update().clone() };
        let report = message.report_json.clone();
        if known_version != 0 && report == known_report {
            message.report_json.clear();
        }
        let answer = tokio::select! {
            answer = timeout(ANSWER_TIMEOUT, client.routes(message)) => answer,
            Ok(()) = request.changed() => {
                // The member may have received this report.
                known_report.clear();
                continue;
            }
        };
        let failure = match answer {
            Ok(Ok(response)) => {
                (known_version, known_report) = (response.get_ref().version, report);
                answers.send_modify(|answers| {
                    answers.record(address.clone(), response.into_inner(), sent)
                });
                continue;
            }
            Ok(Err(status)) => plain(&channel::root_cause(&status)),
            Err(_) => "no answer".to_owned(),
        };
        let is_former =
            answers.borrow().confirmed_addresses(sent).is_some_and(|all| !all.contains(&address));
        if answers.send_if_modified(|answers| answers.record_failure(&address, &failure))
            && !is_former
        {
            tracing::warn!("cannot get the routes from {address}: {failure}");
        }
        known_version = 0;
        sleep(if is_former { LONG_PAUSE } else { RETRY_PAUSE }).await;
    }
}
