//! Frees the locks of sessions that came through the proxy of a failed member.
//!
//! Their clients connect through another member, and repeat their transactions. These would wait for the locks of the
//! first attempt, because the primary does not notice that a machine has failed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::status::ClusterView;
use howdah_node::clock;
use howdah_postgres::actions::end_sessions::end_orphans;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let node = &context.node;
    let sources = context.node.statuses.sources();
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        let silent = node.with_view(silent_members);
        for (name, addresses) in &silent {
            // Members on one machine, or behind one router, can have the same address.
            let is_own = |address: &IpAddr| {
                let is_silent = |other| silent.iter().any(|(name, _)| name == other);
                sources.borrow().iter().all(|(other, ip)| ip != address || is_silent(other))
            };
            let address = sources.borrow().get(name).copied();
            let Some(address) = address.filter(is_own) else { continue };
            // A firewall can close one port, and a hanging process can let its queue fill.
            let has_failed = async {
                let ports = addresses.iter().map(|address| howdah_proxy::is_silent(address));
                futures::future::join_all(ports).await.into_iter().all(|is_silent| is_silent)
            };
            if let Err(why) = end_orphans(&context.postgres, address, has_failed).await {
                tracing::debug!(%why, "cannot end the sessions from the machine of {name}");
            }
        }
    }
}

/// On the primary: the members without a recent status, with the addresses of their agents and their servers.
fn silent_members(view: &ClusterView<'_>) -> Vec<(MemberName, [String; 2])> {
    let members = view.state.members.iter().filter(|_| view.own.is_primary());
    let silent = members.filter(|(name, _)| *name != view.me && view.recent_peer(name).is_none());
    silent
        .map(|(name, member)| {
            (name.clone(), [member.control_address.clone(), member.postgres_address.clone()])
        })
        .collect()
}
