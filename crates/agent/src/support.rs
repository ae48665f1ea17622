//! The agent's part in early elections and grace: it gives the guard the addresses for beats, and proposes the guard's withdrawals.
//! Witnesses do the same.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::rules::election::support::SupportReport;
use howdah_core::procedure::{AskGuard, Withdrawal};
use howdah_core::status::Detector;
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, Incarnation, MemberName, NodeId, Problem};
use howdah_guard::client::GuardClient;
use howdah_guard::support::Pace;
use howdah_guard::support::datagram::Key;
use howdah_guard::wire::{GraceNetwork, Network, Reply, Request};
use howdah_node::NodeHandle;
use howdah_os::lookup::Lookup;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

const GUARD_LIMIT: Duration = Duration::from_secs(2);
/// Names are resolved again, and problems are updated, at this interval.
const INTERVAL: Duration = Duration::from_secs(2);
const LOOKUP_LIMIT: Duration = Duration::from_secs(1);

type Reports = watch::Receiver<SupportReport>;

/// Returns the sender for the guard's reports.
pub fn start(node: &Arc<NodeHandle>, guard: GuardClient) -> watch::Sender<SupportReport> {
    let (sender, reports) = watch::channel(SupportReport::default());
    let input = (node.clone(), guard, reports);
    node.tasks.spawn("addresses for beats", input.clone(), configure);
    node.tasks.spawn("withdrawals", input, withdraw);
    sender
}

/// Suspends PostgreSQL whenever the guard is too late for that.
pub fn watch_guard(guard: GuardClient, data_dir: PathBuf) -> std::io::Result<()> {
    howdah_guard::watchdog::start(guard, data_dir, |result| match result {
        Ok(()) => tracing::warn!("the guard is late, so the agent has suspended PostgreSQL"),
        Err(why) => tracing::error!(%why, "the guard is late, and PostgreSQL cannot be suspended"),
    })
}

async fn ask(guard: &GuardClient, request: Request) -> Result<Reply, String> {
    let (sender, reply) = oneshot::channel();
    let id = guard
        .submit(request, move |reply| drop(sender.send(reply)))
        .map_err(|why| why.to_string())?;
    match timeout(GUARD_LIMIT, reply).await {
        Ok(Ok(Reply::Refused(why))) => Err(why.to_string()),
        Ok(Ok(reply)) => Ok(reply),
        _ => Err(guard.timed_out(id, GUARD_LIMIT).to_string()),
    }
}

/// Returns the guard's incarnation, if it agrees.
async fn ask_to_withdraw(guard: &GuardClient, withdrawal: Withdrawal) -> Option<Incarnation> {
    let Withdrawal { epoch, renewals } = withdrawal;
    let Ok(Reply::Status(status)) = ask(guard, Request::Withdraw { epoch, renewals }).await else {
        return None;
    };
    tracing::warn!("the leader has missed its heartbeats, so this member agrees to a failover");
    Some(status.incarnation)
}

async fn withdraw((node, guard, mut reports): (Arc<NodeHandle>, GuardClient, Reports)) {
    let mut applied = node.log.applied();
    let due_now = |reports: &Reports| Withdrawal::due(&node.state(), &node.me, &reports.borrow());
    loop {
        let due = due_now(&reports);
        let changed = async {
            while due_now(&reports) == due {
                let is_silent = reports.borrow().silent_epoch >= Some(node.state().epoch());
                tokio::select! {
                    Ok(()) = reports.changed() => {}
                    Ok(()) = applied.changed(), if is_silent => {}
                    else => std::future::pending().await,
                }
            }
        };
        let Some(withdrawal) = due else {
            changed.await;
            continue;
        };
        let perform = |AskGuard(withdrawal)| ask_to_withdraw(&guard, withdrawal);
        tokio::select! {
            biased;
            () = changed => {}
            never = node.run_procedure(withdrawal, perform) => match never {},
        }
    }
}

async fn configure((node, guard, reports): (Arc<NodeHandle>, GuardClient, Reports)) {
    let mut applied = node.log.applied();
    let mut is_silent = node.statuses.silence();
    let mut lookups = BTreeMap::new();
    let mut unanswered = BTreeMap::new();
    let mut known = None;
    let log_dir = node.config.raft.data_dir.clone();
    let log_device = howdah_os::spawn_blocking(move || Some(log_dir.metadata().ok()?.dev()));
    let log_device = log_device.await.ok().flatten();
    loop {
        let state = node.state();
        // During a drill, the leader imitates a failed machine.
        let sends = !*is_silent.borrow_and_update();
        let is_wanted = state.needs_beats();
        let mut peers =
            if sends { resolve(&node, &state, &mut lookups).await } else { BTreeMap::new() };
        let grace = state.knows_grace().then(|| GraceNetwork {
            ttl: state.settings.ttl(),
            peers: state
                .grace_receivers(&node.me)
                .filter_map(|name| peers.get(name))
                .copied()
                .collect(),
            log_device,
        });
        peers.retain(|name, _| state.beat_receivers(&node.me).any(|receiver| receiver == name));
        let is_needed = is_wanted || grace.is_some() || known.is_some();
        let network = state.secrets.as_ref().filter(|_| is_needed).map(|secrets| Network {
            is_wanted,
            listen: node.config.raft.bind_addr,
            group: state.cluster_id,
            key: Key::derive(&secrets.rewind, state.cluster_id),
            me: node.log.status().node_id,
            peers,
            pace: Pace::of(&state),
            grace,
        });
        let mut problem = None;
        if let Some(network) = network.filter(|network| known.as_ref() != Some(network)) {
            match ask(&guard, Request::Network(network.clone())).await {
                Ok(_) => known = Some(network),
                Err(why) => problem = Some(Problem::NoBeats(Diagnostic(why))),
            }
        }
        let silent = if sends { not_answering(&node, &reports) } else { Vec::new() };
        node.problems.set(Detector::Support, problem.or(overdue(&node, &mut unanswered, silent)));
        let inputs = |state: &ClusterState| {
            (
                state.epoch(),
                state.settings_history.version(),
                state.secrets.as_ref().map(|secrets| secrets.version),
            )
        };
        tokio::select! {
            Ok(_) = applied.wait_for(|applied| inputs(&applied.state) != inputs(&state)) => {}
            Ok(()) = is_silent.changed() => {}
            () = tokio::time::sleep_until(howdah_node::clock::next_tick(INTERVAL)) => {}
        }
    }
}

async fn resolve(
    node: &NodeHandle,
    state: &ClusterState,
    lookups: &mut BTreeMap<String, Lookup>,
) -> BTreeMap<MemberName, (NodeId, SocketAddr)> {
    let members: BTreeMap<_, _> = state
        .beat_receivers(&node.me)
        .chain(state.grace_receivers(&node.me))
        .filter_map(|name| Some((name, state.any_member(name)?)))
        .collect();
    lookups
        .retain(|address, _| members.iter().any(|(_, member)| member.control_address == *address));
    // A socket for IPv6 can also send to IPv4.
    let is_usable =
        |address: &SocketAddr| address.is_ipv4() || node.config.raft.bind_addr.is_ipv6();
    let has_both = node.config.raft.bind_addr.ip() == Ipv6Addr::UNSPECIFIED;
    let peers = members.into_iter().map(|(name, member)| {
        let address = &member.control_address;
        let lookup = lookups.entry(address.clone()).or_insert_with(|| Lookup::new(address)).clone();
        async move {
            let found = lookup.addresses_promptly(LOOKUP_LIMIT).await.ok()?;
            // A member whose name has both kinds of addresses may listen only with IPv4.
            let usable = found.into_iter().filter(is_usable);
            let address = usable
                .min_by_key(|address| !(has_both && address.is_ipv4() && has_route(*address)))?;
            Some((name.clone(), (member.node_id, address)))
        }
    });
    futures::future::join_all(peers).await.into_iter().flatten().collect()
}

/// Whether this machine can send to an address of IPv4. This sends nothing.
fn has_route(to: SocketAddr) -> bool {
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect(to)).is_ok()
}

/// The possible supporters whose agents run, but whose guards do not answer. In maintenance mode, no beats are sent.
fn not_answering(node: &NodeHandle, reports: &Reports) -> Vec<MemberName> {
    let answering = reports.borrow().answering.clone();
    node.with_view(|view| {
        let is_silent = |name: &&MemberName| {
            !answering.contains_key(*name) && view.recent_status(name).is_some()
        };
        view.state
            .beat_receivers(view.me)
            .filter(is_silent)
            .filter(|_| !view.state.paused())
            .cloned()
            .collect()
    })
}

/// `since` has the time from which each member has been silent.
fn overdue(
    node: &NodeHandle,
    since: &mut BTreeMap<MemberName, Instant>,
    mut silent: Vec<MemberName>,
) -> Option<Problem> {
    since.retain(|name, _| silent.contains(name));
    let limit = node.timings().beats_unanswered;
    silent.retain(|name| since.entry(name.clone()).or_insert_with(Instant::now).elapsed() >= limit);
    (!silent.is_empty()).then_some(Problem::BeatsUnanswered(silent))
}
