//! While the cluster has no primary, one member archives its complete segments. A repaired store can then make room on a full
//! volume, and the last commits get a copy outside the cluster.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::{Ballot, LeaderRecord};
use howdah_core::status::ClusterView;
use tokio::time::sleep;

use super::Worker;

/// An ordinary change of leader ends sooner, and a former leader that is cut off has noticed that by then.
const DELAY: Duration = Duration::from_secs(5);
/// The member that has archived before needs a moment to end its programs.
const HANDOVER: Duration = Duration::from_millis(500);

fn has_primary(view: &ClusterView<'_>) -> bool {
    let is_open = |record: &LeaderRecord| {
        view.recent_status(&record.holder)
            .is_some_and(|status| status.open_epoch == Some(record.epoch))
    };
    view.state.held().is_some_and(is_open)
}

/// The last leader or, if that is unreachable, the reachable member whose ballot has the most WAL.
fn archiver<'a>(view: &ClusterView<'a>) -> Option<&'a MemberName> {
    let state = view.state;
    let is_reachable = |name: &MemberName| view.recent_status(name).is_some();
    let holder = &state.leader.as_ref()?.holder;
    if is_reachable(holder) {
        return Some(holder);
    }
    let ballots = state.election.as_ref()?.ballots.iter();
    let known = ballots.filter(|(name, ballot)| is_reachable(name) && !ballot.unknown_origin);
    let end = |(name, ballot): (&'a MemberName, &Ballot)| {
        Some((state.timelines.last_on_chain(ballot.position, &ballot.history)?, name))
    };
    known.filter_map(end).max().map(|(_, name)| name)
}

impl Worker {
    /// A restore and an upgrade complete the archive themselves. After a recovery, the log may not know the archive's history.
    fn stands_in(&self, view: &ClusterView<'_>) -> bool {
        let state = view.state;
        state.backups.archive.is_some()
            && archiver(view) == Some(view.me)
            && state.backups.restoring.is_none()
            && state.upgrades.attempt.is_none()
            && !state.awaits_first_election()
            && self.node.log.status().quorum
    }

    pub(super) async fn stand_in(&self) {
        loop {
            self.node.until(|view| (!has_primary(view)).then_some(())).await;
            tokio::select! {
                biased;
                () = self.node.until(|view| has_primary(view).then_some(())) => {}
                never = self.take_turns() => match never {},
            }
            self.stores().for_each(Self::report_success);
        }
    }

    /// While promotions fail, the lease moves from one member to the next every few seconds.
    async fn take_turns(&self) -> ! {
        sleep(DELAY).await;
        loop {
            self.node.until(|view| self.stands_in(view).then_some(())).await;
            let archive = async {
                sleep(HANDOVER).await;
                self.in_each_store(|store| store.archive(None)).await;
            };
            tokio::select! {
                biased;
                () = self.node.until(|view| (!self.stands_in(view)).then_some(())) => {}
                () = archive => {}
            }
        }
    }
}
