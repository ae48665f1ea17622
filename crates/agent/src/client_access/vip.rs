//! Requests the virtual address from the guard while this member's primary accepts clients, and
//! releases it afterwards.
//!
//! Runs if `vip` is configured. After a restart of the agent, the address is requested again; the
//! guard holds it in the meantime. The guard releases the address itself when the lease or the
//! server ends, so nothing depends on the timing of this task.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::{Epoch, MemberName};
use howdah_proxy::route::Topology;
use tokio::sync::watch;

use crate::context::Context;

/// The request is repeated this often, because the address is lost when the server crashes, and
/// needed again after its restart.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>, mut topologies: watch::Receiver<Topology>) {
    let mut held = None;
    loop {
        let wanted = wanted(&topologies.borrow_and_update(), &context.node.me);
        if wanted.is_some() || held.is_some() {
            match context.postgres.server.vip(wanted).await {
                Ok(()) => held = wanted,
                // The lease may have just ended. The guard reports lasting problems.
                Err(why) => tracing::debug!(%why, "cannot change the virtual address"),
            }
        }
        tokio::select! {
            changed = topologies.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(REQUEST_INTERVAL) => {}
        }
    }
}

/// The epoch under which this member may hold the address.
fn wanted(topology: &Topology, me: &MemberName) -> Option<Epoch> {
    let leader = topology.leader.as_ref().filter(|leader| leader.name == *me)?;
    (leader.open && !leader.handing_over).then_some(leader.epoch)
}

#[cfg(test)]
mod tests {
    use howdah_proxy::route::Leader;

    use super::*;

    #[test]
    fn only_a_primary_that_accepts_clients_requests_the_address() {
        let leader = Leader { name: "n1".into(), epoch: Epoch(4), open: true, ..Leader::default() };
        let mut topology = Topology { leader: Some(leader), ..Topology::default() };
        assert_eq!(wanted(&topology, &"n1".into()), Some(Epoch(4)));
        assert_eq!(wanted(&topology, &"n2".into()), None);
        topology.leader.as_mut().unwrap().handing_over = true;
        assert_eq!(wanted(&topology, &"n1".into()), None);
        let leader = topology.leader.as_mut().unwrap();
        (leader.handing_over, leader.open) = (false, false);
        assert_eq!(wanted(&topology, &"n1".into()), None);
        topology.leader = None;
        assert_eq!(wanted(&topology, &"n1".into()), None);
    }
}
