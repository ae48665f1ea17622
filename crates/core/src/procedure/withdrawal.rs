//! A supporter's part in an early election (docs/protocol.md, "Early elections"). When the leader is silent, the supporter's guard
//! first agrees to answer it no more, and only then the agent proposes the withdrawal.

use std::time::Duration;

use super::{Memory, Next, Procedure};
use crate::cluster::ClusterState;
use crate::cluster::command::Withdraw;
use crate::cluster::rules::election::support::SupportReport;
use crate::ids::{Epoch, Incarnation, MemberName, WallTime};
use crate::status::ClusterView;
use crate::timings::Timings;

/// The withdrawal of support for one renewal of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Withdrawal {
    pub epoch: Epoch,
    pub renewals: u64,
}

/// Asks the guard to answer no more beats for this renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AskGuard(pub Withdrawal);

impl Withdrawal {
    /// `None` unless `me` is a supporter that has not withdrawn yet, and its guard reports that the leader is silent.
    pub fn due(state: &ClusterState, me: &MemberName, report: &SupportReport) -> Option<Self> {
        let record = state.held().filter(|record| report.silent_epoch == Some(record.epoch))?;
        let support = record.support.as_ref()?;
        let supports = support.terms.supporters.contains_key(me) && !support.withdrawn.contains(me);
        supports.then_some(Self { epoch: record.epoch, renewals: record.renewals })
    }
}

impl Procedure for Withdrawal {
    type Action = AskGuard;
    /// The guard that has agreed; `None` if it has refused or not answered.
    type Answer = Option<Incarnation>;

    /// Clients cannot write until the withdrawal is applied.
    const PAUSE: Duration = Duration::from_millis(25);

    /// The proposal may have gone to a Raft leader that has failed. After this time, there is another one.
    fn proposal_limit(timings: &Timings) -> Duration {
        timings.election_max
    }

    fn next(&self, view: &ClusterView<'_>, memory: &Memory<Self>) -> Option<Next<Self>> {
        let Some(Some(incarnation)) = memory.answer else {
            return Some(Next::Perform(AskGuard(*self)));
        };
        let Self { epoch, renewals } = *self;
        let member = view.me.clone();
        let at = WallTime::default();
        Some(Next::propose(Withdraw { epoch, renewals, member, incarnation, has_ended: false, at }))
    }
}
