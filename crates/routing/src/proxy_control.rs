//! Keeps the proxy and the PgBouncers up to date.
//!
//! A task beside the control loop creates a new [`Topology`] when the log, a member's status, this
//! member's lease, or the proxy's old sessions change. It passes the topology to the proxy, and
//! reports to the other members how far the proxy has processed it. The state is in memory only.
//!
//! If the task is delayed, the proxy continues with the last topology. The topology contains the
//! primary's deadline, after which the proxy forwards no data from it to clients.

use std::sync::Arc;
use std::time::Duration;

use howdah_node::{NodeHandle, clock};
use howdah_proxy::route::Topology;
use howdah_proxy::{LOGIN_CHECK_INTERVAL, Proxy};
use tokio::sync::watch;

use crate::pgbouncer::PgBouncers;
use crate::topology::{self, RecordTimes, old_sessions_limit};

/// Runs until the agent ends.
pub async fn run(
    node: Arc<NodeHandle>,
    proxy: Option<Arc<Proxy>>,
    mut pgbouncers: Option<PgBouncers>,
    topologies: watch::Sender<Topology>,
) {
    let mut changes = node.changes();
    let mut lease = node.statuses.lease();
    let mut old_sessions_ended = proxy.as_ref().map(|proxy| proxy.old_sessions_ended());
    let mut record_times = RecordTimes::new(clock::boot());
    loop {
        let own_lease = *lease.borrow_and_update();
        let (topology, now, cut_off_at) = node.with_view(|view| {
            record_times.take_in(view.state.leader.as_ref(), view.now);
            let cut_off_at = record_times.take_in_contact(view);
            (
                topology::create(view, &node.config.proxy, own_lease, &record_times),
                view.now,
                cut_off_at,
            )
        });
        topologies.send_replace(topology.clone());
        if let Some(proxy) = &proxy {
            proxy.update(&PgBouncers::for_proxy(pgbouncers.as_ref(), &topology));
            if node.statuses.own().stopping && node.config.proxy.stop_delay.is_zero() {
                proxy.stop_accepting();
            }
        }
        if let Some(pgbouncers) = &pgbouncers {
            pgbouncers.follow(&topology);
        }
        let handing_over = topology.leader.as_ref().is_some_and(|leader| leader.handing_over);
        let awaits_logins =
            handing_over && proxy.as_ref().is_some_and(|proxy| proxy.logins_make_progress());
        let pgbouncers_have_paused =
            pgbouncers.as_ref().is_none_or(|pgbouncers| pgbouncers.have_paused(record_times.epoch));
        let has_old_sessions = proxy.as_ref().is_some_and(|proxy| proxy.has_old_sessions());
        let holds_clients = handing_over && !awaits_logins && pgbouncers_have_paused;
        let epoch = topology.leader.as_ref().map(|leader| leader.epoch);
        node.statuses.update_proxy(|report| {
            if !has_old_sessions && epoch.is_some() {
                report.epoch = epoch;
            }
            report.hold_epoch = if holds_clients { epoch } else { None };
            report.awaits_logins = awaits_logins;
        });
        // The topology also changes when the lease expires, when the time limit for sessions
        // with the old primary has passed, and when this member counts as cut off.
        let lease_end = topology.leader.as_ref().and_then(|leader| leader.until);
        let old_sessions_end = record_times.begun + old_sessions_limit(&node.state());
        let times = [Some(old_sessions_end), lease_end, cut_off_at].into_iter().flatten();
        let next = times.filter(|at| *at > now).map(|at| at.since(now)).min();
        let interval =
            if awaits_logins { LOGIN_CHECK_INTERVAL } else { next.unwrap_or(Duration::MAX) };
        tokio::select! {
            () = changes.next() => {}
            _ = lease.changed() => {}
            () = proxy_changed(&mut old_sessions_ended) => {}
            () = PgBouncers::changed(&mut pgbouncers) => {}
            () = tokio::time::sleep(interval) => {}
        }
    }
}

async fn proxy_changed(old_sessions_ended: &mut Option<watch::Receiver<u64>>) {
    match old_sessions_ended {
        // The sender exists as long as the proxy.
        Some(old_sessions_ended) => drop(old_sessions_ended.changed().await),
        None => std::future::pending().await,
    }
}
