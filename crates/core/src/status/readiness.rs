//! Whether a member is ready, for the probes of Docker and Kubernetes.
//!
//! A rolling update stops the next member as soon as this one is ready, so the first positive answer is strict. Clients
//! are sent only to ready members, so later answers outlast a failover, during which the proxy holds connections.

use serde::{Deserialize, Serialize};

use super::{ClusterView, GroupNode, MemberStatus};
use crate::cluster::plans::voters::voters_for;
use crate::ids::{BootInstant, MemberName};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    Ready,
    Stopping,
    NoMajority,
    /// The member is new, and is still waiting to become a node of the Raft group, or to get its vote.
    Joining,
    /// The leader, or a majority, does not receive its status.
    NotReached,
    /// Its PostgreSQL does not admit clients.
    NotServing,
    NotStreaming,
}

/// What [`Readiness`] needs to know of the past.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadinessHistory {
    was_ready: bool,
    had_majority: BootInstant,
    /// When PostgreSQL last served, or had no leader to follow.
    served: BootInstant,
}

impl ReadinessHistory {
    /// Must be called regularly.
    pub fn observe(&mut self, view: &ClusterView<'_>) -> Readiness {
        if view.voters().has_quorum {
            self.had_majority = view.now;
        }
        if serves(view) || view.leader().is_none() {
            self.served = view.now;
        }
        let is_long_ago = |at| view.now.since(at) > view.state.settings.timings().unready_after;
        let readiness = if view.own.stopping {
            Readiness::Stopping
        } else if !self.was_ready {
            after_start(view)
        } else if is_long_ago(self.had_majority) {
            Readiness::NoMajority
        } else if is_long_ago(self.served) {
            Readiness::NotServing
        } else {
            Readiness::Ready
        };
        self.was_ready = readiness == Readiness::Ready;
        readiness
    }
}

fn serves(view: &ClusterView<'_>) -> bool {
    let own = view.own;
    view.state.is_witness(view.me) || own.running && own.admits_clients && own.state.is_up()
}

fn after_start(view: &ClusterView<'_>) -> Readiness {
    let own = view.own;
    let raft = view.raft;
    let is_in = |nodes: &[GroupNode]| nodes.iter().any(|node| node.node_id == raft.node_id);
    let is_reachable =
        |node: &&GroupNode| view.recent_status(&node.member.as_str().into()).is_some();
    // With three sites, the number of voters also depends on how they can be spread.
    let may_vote = |node: &&GroupNode| {
        view.state.sites.is_none()
            || view
                .state
                .voting_site()
                .is_some_and(|site| view.state.site_of(&node.member.as_str().into()) == Some(site))
    };
    let available =
        raft.voters.len() + raft.learners.iter().filter(is_reachable).filter(may_vote).count();
    let is_spare = is_in(&raft.learners) && raft.voters.len() >= voters_for(available);
    let has_joined = is_in(&raft.voters) || is_spare;
    let leads = view.leader() == Some(view.me);
    let needs_no_stream = view.state.members.get(view.me).is_some_and(|me| me.tags.nostream())
        || view.state.is_witness(view.me)
        // The source can be down for any time.
        || view.state.standby_leader() == Some(view.me) || view.state.follows_archive()
        || own.peer_facts.gets_wal_of_source;
    if !view.voters().has_quorum {
        Readiness::NoMajority
    } else if !has_joined {
        Readiness::Joining
    } else if !is_reached(view) {
        Readiness::NotReached
    } else if !serves(view) || leads && !own.checkpointed {
        Readiness::NotServing
    } else if leads || needs_no_stream || own.streaming_epoch == Some(view.state.epoch()) {
        Readiness::Ready
    } else {
        Readiness::NotStreaming
    }
}

/// A member with a new address can stream, and even lead the Raft group, while no other member can connect to it.
fn is_reached(view: &ClusterView<'_>) -> bool {
    let receives = |status: &MemberStatus| {
        status.receives.as_ref().is_some_and(|all| all.get(view.me) == Some(&view.own.incarnation))
    };
    let reaches = |name: &MemberName| {
        name == view.me
            || view.recent_status(name).is_some_and(|status| status.is_known() && receives(status))
    };
    let voters = &view.raft.voters;
    let reaching = voters.iter().filter(|node| reaches(&node.member.as_str().into())).count();
    reaching * 2 > voters.len() && view.leader().is_none_or(reaches)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::cluster::{ClusterState, LeaderRecord, LeaseState};
    use crate::ids::{Epoch, Incarnation, NodeId};
    use crate::status::{MemberState, RaftStatus, ReceivedStatus};

    /// The standby n1, in incarnation 7, streams from n2.
    struct Standby {
        state: ClusterState,
        own: MemberStatus,
        raft: RaftStatus,
        received_by_leader: Option<u64>,
        history: ReadinessHistory,
    }

    impl Standby {
        fn new() -> Self {
            let mut state = ClusterState::default();
            state.settings.ttl_ms = 5000;
            state.members.insert("n2".into(), crate::cluster::MemberRecord::default());
            let (holder, epoch) = ("n2".into(), Epoch(3));
            state.leader = Some(LeaderRecord {
                holder,
                epoch,
                state: LeaseState::Held,
                ..LeaderRecord::default()
            });
            let node = |id| GroupNode {
                node_id: NodeId(id),
                member: format!("n{id}"),
                address: String::new(),
            };
            let voters = (1..=3).map(node).collect();
            let own = MemberStatus {
                incarnation: Incarnation(7),
                state: MemberState::Streaming,
                running: true,
                admits_clients: true,
                streaming_epoch: Some(epoch),
                ..MemberStatus::default()
            };
            let raft =
                RaftStatus { node_id: NodeId(1), voters, quorum: true, ..RaftStatus::default() };
            Self {
                state,
                own,
                raft,
                received_by_leader: Some(7),
                history: ReadinessHistory::default(),
            }
        }

        fn at_second(&mut self, second: u64) -> Readiness {
            let (me, now) = (MemberName::from("n1"), BootInstant(second * 1_000_000_000));
            let receives =
                self.received_by_leader.map(|number| [(me.clone(), Incarnation(number))].into());
            let status = Arc::new(MemberStatus {
                state: MemberState::Running,
                receives,
                ..MemberStatus::default()
            });
            let peers = &BTreeMap::from([("n2".into(), ReceivedStatus { status, at: now })]);
            let Self { state, own, raft, history, .. } = self;
            history.observe(&ClusterView { state, me: &me, own, peers, raft, now })
        }
    }

    #[test]
    fn the_first_answer_needs_every_condition() {
        let after = |change: fn(&mut Standby)| {
            let mut standby = Standby::new();
            change(&mut standby);
            standby.at_second(1)
        };
        assert_eq!(after(|_| ()), Readiness::Ready);
        assert_eq!(after(|member| member.received_by_leader = None), Readiness::NotReached);
        assert_eq!(after(|member| member.received_by_leader = Some(6)), Readiness::NotReached);
        assert_eq!(after(|member| member.raft.quorum = false), Readiness::NoMajority);
        assert_eq!(
            after(|member| member.raft.learners.push(member.raft.voters.remove(0))),
            Readiness::Joining
        );
        assert_eq!(after(|member| member.own.admits_clients = false), Readiness::NotServing);
        assert_eq!(
            after(|member| member.own.streaming_epoch = Some(Epoch(2))),
            Readiness::NotStreaming
        );
        assert_eq!(after(|member| member.own.stopping = true), Readiness::Stopping);
    }

    #[test]
    fn a_ready_member_outlasts_a_failover_but_not_a_long_failure() {
        let mut standby = Standby::new();
        assert_eq!(standby.at_second(100), Readiness::Ready);
        standby.raft.quorum = false;
        assert_eq!(standby.at_second(115), Readiness::Ready);
        assert_eq!(standby.at_second(116), Readiness::NoMajority);
        standby.raft.quorum = true;
        assert_eq!(standby.at_second(117), Readiness::Ready);
        standby.own.running = false;
        let leader = standby.state.leader.take();
        assert_eq!(standby.at_second(200), Readiness::Ready);
        standby.state.leader = leader;
        assert_eq!(standby.at_second(215), Readiness::Ready);
        assert_eq!(standby.at_second(216), Readiness::NotServing);
    }
}
