//! The information that a member has about its cluster.

use std::collections::BTreeMap;

use howdah_core::status::{ClusterView, MemberStatus, RaftStatus, ReceivedStatus};
use howdah_core::{BootInstant, ClusterState, MemberName};
use howdah_rpc::peer::Status;
use prost::Message;

/// The current time of the member's clock.
pub(crate) const NOW: BootInstant = BootInstant(100_000_000_000);

/// The replicated state, the member's own status, and the status that other members have sent.
pub(crate) struct Situation {
    pub state: ClusterState,
    pub me: MemberName,
    pub own: MemberStatus,
    pub peers: BTreeMap<MemberName, ReceivedStatus>,
    raft: RaftStatus,
}

impl Situation {
    /// Reads the state as JSON, and then the status of this member and of each other one, encoded
    /// with Protocol Buffers. Returns `None` if a part is invalid.
    pub fn of(parts: &[&[u8]]) -> Option<Self> {
        let (state, statuses) = parts.split_first()?;
        let state: ClusterState = serde_json::from_slice(state).ok()?;
        let mut statuses =
            statuses.iter().map(|status| Status::decode(*status).ok().map(MemberStatus::from));
        let own = statuses.next().unwrap_or_else(|| Some(MemberStatus::default()))?;
        let mut peers = BTreeMap::new();
        for status in statuses {
            let status = status?;
            // The input contains no time of reception. The replay lag serves as the age of the
            // status.
            let at =
                BootInstant(NOW.0.saturating_sub(status.replay_lag_ms.wrapping_mul(1_000_000)));
            peers.insert(status.member.clone(), ReceivedStatus { status: status.into(), at });
        }
        let me = own.member.clone();
        let raft = RaftStatus { quorum: own.has_quorum, ..RaftStatus::default() };
        Some(Self { state, me, own, peers, raft })
    }

    /// The view from which responses are derived.
    pub fn cluster_view(&self) -> ClusterView<'_> {
        ClusterView {
            state: &self.state,
            me: &self.me,
            own: &self.own,
            peers: &self.peers,
            raft: &self.raft,
            now: NOW,
        }
    }
}
