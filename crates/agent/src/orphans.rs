//! Frees the locks of sessions that came through the proxy of a failed member.
//!
//! Their clients connect through another member, and repeat their transactions. These would wait for the locks of the
//! first attempt, because the primary does not notice that a machine has failed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::report::ClusterView;
use howdah_node::clock;
use howdah_postgres::actions::end_sessions::end_orphans;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let (node, sources) = (&context.node, context.node.statuses.sources());
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        let silent = node.with_view(silent_members);
        for (name, control_address) in &silent {
            // Members on one machine, or behind one router, can have the same address.
            let is_own = |address: &IpAddr| {
                let is_silent = |other| silent.iter().any(|(name, _)| name == other);
                sources.borrow().iter().all(|(other, it)| it != address || is_silent(other))
            };
            let address = sources.borrow().get(name).copied();
            let Some(address) = address.filter(is_own) else { continue };
            let has_failed = howdah_proxy::is_silent(control_address);
            if let Err(why) = end_orphans(&context.postgres, address, has_failed).await {
                tracing::debug!(%why, "cannot end the sessions from the machine of {name}");
            }
        }
    }
}

/// On the primary: the members without a recent status, with their control addresses.
fn silent_members(view: &ClusterView<'_>) -> Vec<(MemberName, String)> {
    let members = view.state.members.iter().filter(|_| view.own.is_primary());
    let silent = members.filter(|(name, _)| *name != view.me && view.recent_peer(name).is_none());
    silent.map(|(name, member)| (name.clone(), member.control_address.clone())).collect()
}
