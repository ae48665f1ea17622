//! Waits for a state of the cluster.

use std::sync::Arc;
use std::time::Duration;

use howdah_consensus::Applied;
use howdah_core::status::{ClusterView, MemberStatus};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::handle::NodeHandle;

/// A status also changes by becoming too old, which causes no notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What [`NodeHandle::follow`] has found.
pub enum Seen<T> {
    Result(T),
    /// The time limit begins again.
    Progress,
    Nothing,
}

/// Notifies of changes to the replicated state and to the status of any member, including this one.
pub struct Changes {
    applied: watch::Receiver<Applied>,
    peers: watch::Receiver<()>,
    own: watch::Receiver<Arc<MemberStatus>>,
}

impl Changes {
    /// Returns at the next change, but after a second at the latest.
    pub async fn next(&mut self) {
        tokio::select! {
            Ok(()) = self.applied.changed() => {}
            Ok(()) = self.peers.changed() => {}
            Ok(()) = self.own.changed() => {}
            () = tokio::time::sleep_until(crate::clock::next_tick(CHECK_INTERVAL)) => {}
        }
    }
}

impl NodeHandle {
    pub fn changes(&self) -> Changes {
        let peers = self.statuses.peer_changes();
        let own = self.statuses.own_changes();
        Changes { applied: self.log.applied(), peers, own }
    }

    /// Calls `look` after each change, until it finds a result. `None` if it finds no progress for `limit`.
    pub async fn follow<T>(
        &self,
        limit: Duration,
        mut look: impl FnMut(&ClusterView<'_>) -> Seen<T>,
    ) -> Option<T> {
        let mut changes = self.changes();
        let mut progressed = Instant::now();
        loop {
            match self.with_view(&mut look) {
                Seen::Result(result) => return Some(result),
                Seen::Progress => progressed = Instant::now(),
                Seen::Nothing => {}
            }
            let left = limit.checked_sub(progressed.elapsed()).filter(|left| !left.is_zero())?;
            // After the time limit, `look` is called once more.
            let _ = tokio::time::timeout(left, changes.next()).await;
        }
    }

    /// Waits until `find` returns a value, at most for `limit`.
    pub async fn wait_until<T>(
        &self,
        limit: Duration,
        mut find: impl FnMut(&ClusterView<'_>) -> Option<T>,
    ) -> Option<T> {
        self.follow(limit, |view| find(view).map_or(Seen::Nothing, Seen::Result)).await
    }

    /// Waits until `find` returns a value, however long that takes.
    pub async fn until<T>(&self, mut find: impl FnMut(&ClusterView<'_>) -> Option<T>) -> T {
        let mut changes = self.changes();
        loop {
            if let Some(found) = self.with_view(&mut find) {
                return found;
            }
            changes.next().await;
        }
    }
}
