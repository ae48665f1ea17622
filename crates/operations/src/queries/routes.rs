//! The method `Routes`, from which `howdah proxy` learns the topology.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use howdah_config::ProxyConfig;
use howdah_core::status::ClusterView;
use howdah_core::{BootInstant, Epoch};
use howdah_node::separate_proxies::ProxyCall;
use howdah_node::{NodeHandle, OwnLease, clock};
use howdah_proxy::route::{Backend, Leader, ReadExclusion};
use howdah_routing::topology::{self, RecordTimes};
use howdah_rpc::access::{Caller, Principal};
use howdah_rpc::control::{HeldLease, RouteServer, RoutesRequest, RoutesResponse};
use parking_lot::Mutex;
use tokio::sync::watch;

/// An unchanged answer is sent after this time, to show that the member is alive.
const WAIT_LIMIT: Duration = Duration::from_secs(1);

const EXCLUSIONS: [(Option<ReadExclusion>, &str); 6] = [
    (None, ""),
    (Some(ReadExclusion::Leads), "leads"),
    (Some(ReadExclusion::Down), "down"),
    (Some(ReadExclusion::NotStreaming), "not streaming"),
    (Some(ReadExclusion::Behind), "behind"),
    (Some(ReadExclusion::Tagged), "tagged"),
];

/// The version of the routes, for each `max_lag_bytes` with which a proxy waits. The cluster's state changes several
/// times a second, and its routes seldom, so one task compares them for all calls.
#[derive(Clone, Default)]
pub struct Versions(Arc<Mutex<BTreeMap<u64, watch::Sender<u64>>>>);

impl Versions {
    fn subscribe(&self, node: &Arc<NodeHandle>, config: &ProxyConfig) -> watch::Receiver<u64> {
        let start = || {
            let version = watch::Sender::new(0);
            tokio::spawn(self.clone().follow(node.clone(), config.clone(), version.clone()));
            version
        };
        self.0.lock().entry(config.max_lag_bytes).or_insert_with(start).subscribe()
    }

    /// Ends when no call waits.
    async fn follow(self, node: Arc<NodeHandle>, config: ProxyConfig, version: watch::Sender<u64>) {
        let mut changes = node.changes();
        let mut leases = node.statuses.lease();
        loop {
            let lease = *leases.borrow_and_update();
            let new = node.with_view(|view| encode(view, &config, lease, clock::boot())).version;
            version.send_if_modified(|old| std::mem::replace(old, new) != new);
            tokio::select! {
                () = changes.next() => {}
                Ok(()) = leases.changed() => {}
            }
            let mut all = self.0.lock();
            if version.is_closed() {
                all.remove(&config.max_lag_bytes);
                return;
            }
        }
    }
}

pub(crate) async fn answer(
    node: &Arc<NodeHandle>,
    versions: &Versions,
    request: RoutesRequest,
    caller: &Caller,
) -> RoutesResponse {
    let config = ProxyConfig { max_lag_bytes: request.max_lag_bytes, ..node.config.proxy.clone() };
    let arrived = clock::boot();
    let mut version = versions.subscribe(node, &config);
    let leases = node.statuses.lease();
    if request.proxy_id != 0 {
        let (name, host) = proxy_of(caller);
        node.statuses.proxy_reports.record(
            (name, host, request.proxy_id),
            &request.report_json,
            arrived,
        );
        node.statuses.separate_proxies.record(
            request.proxy_id,
            ProxyCall {
                at: arrived,
                from: caller.from,
                hold_epoch: Epoch(request.hold_epoch),
                awaits_logins: request.awaits_logins,
                has_pgbouncer: !request.lacks_pgbouncer,
            },
        );
    }
    loop {
        let lease = *leases.borrow();
        let response = node.with_view(|view| encode(view, &config, lease, arrived));
        let left = WAIT_LIMIT.saturating_sub(clock::boot().since(arrived));
        if response.version != request.known_version || left.is_zero() {
            return response;
        }
        tokio::select! {
            Ok(()) = version.changed() => {}
            () = tokio::time::sleep(left) => {}
        }
    }
}

/// The name and the address by which the members know a proxy.
pub(crate) fn proxy_of(caller: &Caller) -> (String, String) {
    let name = match &caller.principal {
        Principal::Authenticated(subject) => &subject.name,
        Principal::Unrestricted | Principal::Anonymous => "proxy",
    };
    (name.to_owned(), caller.from.map(|from| from.ip().to_string()).unwrap_or_default())
}

fn encode(
    view: &ClusterView<'_>,
    config: &ProxyConfig,
    lease: OwnLease,
    arrived: BootInstant,
) -> RoutesResponse {
    // The times of the record concern only the leases of other members.
    let topology = topology::create(view, config, lease, &RecordTimes::new(BootInstant(0)));
    let leader = topology.leader.filter(|leader| leader.name == *view.me);
    let epoch = view.state.epoch().0;
    let mut hasher = DefaultHasher::new();
    let held = view.state.held();
    (epoch, held.is_some(), &leader, &topology.members).hash(&mut hasher);
    let encode_lease = |leader: Leader| HeldLease {
        member: leader.name.0,
        address: leader.address,
        valid_ms: leader
            .until
            .map_or(0, |until| until.since(arrived).as_millis().try_into().unwrap_or(0)),
        unlimited: leader.until.is_none(),
        closed_because: leader.why_not,
        handing_over: leader.handing_over,
    };
    let encode_server = |backend: Backend| RouteServer {
        read_exclusion: EXCLUSIONS
            .iter()
            .find(|(why, _)| *why == backend.read_exclusion)
            .map_or("down", |(_, name)| name)
            .to_owned(),
        member: backend.name.0,
        address: backend.address,
        zone: backend.zone,
        site: backend.site,
        serves: backend.serves,
    };
    RoutesResponse {
        version: hasher.finish(),
        epoch,
        lease: leader.map(encode_lease),
        not_writable_because: view.why_not_serving().map(|why| why.to_string()).unwrap_or_default(),
        servers: topology.members.into_iter().map(encode_server).collect(),
        control_addresses: view
            .state
            .members
            .values()
            .map(|member| member.control_address.clone())
            .collect(),
        renewals: view.state.leader.as_ref().map_or(0, |record| record.renewals),
        lease_ended: held.is_none(),
        ttl_ms: held.filter(|record| !record.paused).map_or(0, |record| record.ttl_ms),
        member: view.me.0.clone(),
        quorum: view.voters().has_quorum,
    }
}

/// `sent` is a time before the request was sent, so that no delay can extend the lease.
pub fn decode_leader(response: &RoutesResponse, sent: BootInstant) -> Option<Leader> {
    let lease = response.lease.clone()?;
    Some(Leader {
        name: lease.member.as_str().into(),
        address: lease.address,
        epoch: Epoch(response.epoch),
        until: (!lease.unlimited).then(|| sent + Duration::from_millis(lease.valid_ms)),
        open: lease.closed_because.is_empty(),
        why_not: lease.closed_because,
        handing_over: lease.handing_over,
        members_with_old_sessions: Vec::new(),
    })
}

pub fn decode_server(server: &RouteServer) -> Backend {
    let known = EXCLUSIONS.iter().find(|(_, name)| *name == server.read_exclusion);
    Backend {
        name: server.member.as_str().into(),
        address: server.address.clone(),
        zone: server.zone.clone(),
        site: server.site.clone(),
        serves: server.serves,
        read_exclusion: known.map_or(Some(ReadExclusion::Down), |(why, _)| *why),
    }
}
