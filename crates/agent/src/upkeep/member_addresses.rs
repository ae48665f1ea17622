//! Tells the local PostgreSQL which IP addresses the members have.
//!
//! A member may connect from the addresses to which its names resolve, and from the one from which its agent has
//! connected. The latter differs behind NAT, and on a machine with several addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::ClusterState;
use howdah_os::lookup::Lookup;
use howdah_pgdata::conf::settings::MemberAddresses;

use crate::context::Context;

/// Names are resolved again at this interval.
const INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_LIMIT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let mut applied = context.node.log.applied();
    let mut sources = context.node.statuses.sources();
    let mut lookups = BTreeMap::new();
    loop {
        let state = context.node.state();
        let mut addresses = resolve(&state, &mut lookups).await;
        let seen = sources.borrow_and_update().clone();
        addresses.sources.extend(state.members.keys().filter_map(|name| seen.get(name)));
        let mut pause = INTERVAL;
        if let Err(why) = context.postgres.configuration.set_addresses(addresses).await {
            tracing::debug!(%why, "cannot give PostgreSQL the addresses of the members yet");
            pause = RETRY_PAUSE;
        }
        tokio::select! {
            _ = applied.wait_for(|applied| applied.state.members != state.members) => {}
            _ = sources.changed() => {}
            () = tokio::time::sleep_until(howdah_node::clock::next_tick(pause)) => {}
        }
    }
}

async fn resolve(state: &ClusterState, lookups: &mut BTreeMap<String, Lookup>) -> MemberAddresses {
    let names = state
        .members
        .values()
        .flat_map(|member| [&member.postgres_address, &member.control_address]);
    *lookups = names
        .map(|name| (name.clone(), lookups.get(name).cloned().unwrap_or_else(|| Lookup::new(name))))
        .collect();
    let found =
        futures::future::join_all(lookups.values().map(|lookup| lookup.addresses(LOOKUP_LIMIT)))
            .await;
    let mut addresses = MemberAddresses::default();
    for ((name, lookup), found) in lookups.iter().zip(found) {
        let found = found.unwrap_or_default();
        addresses.sources.extend(found.iter().map(SocketAddr::ip));
        if let Some(last) = found.first().filter(|_| lookup.is_failing()) {
            let host = name.rsplit_once(':').map_or(name.as_str(), |(host, _)| host);
            addresses.unresolved.insert(host.to_owned(), last.ip());
        }
    }
    addresses
}
