//! The replicated state together with the last status of each member.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    BackupFacts, GroupNode, MemberState, MemberStatus, Problem, RaftStatus, ReceivedStatus,
    Reported, StoreFacts, Voters,
};
use crate::cluster::ClusterState;
use crate::cluster::backup::Archive;
use crate::cluster::history::journal::{OutageCause, WriteRefusal};
use crate::cluster::operation::{OperationError, Success};
use crate::cluster::rules::peer::PeerView;
use crate::cluster::sync::Standby;
use crate::ids::{BootInstant, Epoch, Incarnation, Lsn, MemberName, WallTime};
use crate::member::reason::Reason;
use crate::member::view::WaitingCommits;

/// Why the cluster cannot accept writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotWritable {
    NoData,
    StandbyCluster,
    NoMajority(Voters),
    /// The lease of the old Raft group has not expired yet, or these survivors have not joined the new one.
    Recovering(Vec<MemberName>),
    ElectionOpen(Epoch),
    NoLeader {
        paused: bool,
    },
    LeaderUnreachable(MemberName),
    LeaderNotReady {
        leader: MemberName,
        reason: Reported<Reason>,
    },
    LeaderStalled(MemberName),
    /// The leader's checks fail, as this problem describes.
    ChecksFail(MemberName, Problem),
    LeaderSuspended(MemberName),
    CommitsWait {
        why: Reported<WaitingCommits>,
        waited: Duration,
    },
    /// These synchronous standbys are connected, but confirm no WAL.
    StandbysSilent(Vec<MemberName>),
    Refused {
        leader: MemberName,
        why: WriteRefusal,
    },
}

/// Everything that one member knows about the cluster at one moment.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    pub state: &'a ClusterState,
    pub me: &'a MemberName,
    /// The status of this member.
    pub own: &'a MemberStatus,
    /// The last status of each other member.
    pub peers: &'a BTreeMap<MemberName, ReceivedStatus>,
    pub raft: &'a RaftStatus,
    pub now: BootInstant,
}

impl<'a> ClusterView<'a> {
    /// The last status of a member, and its age.
    pub fn status_of(&self, name: &MemberName) -> Option<(&'a MemberStatus, Duration)> {
        if name == self.me {
            return Some((self.own, Duration::ZERO));
        }
        let report = self.peers.get(name).filter(|_| !self.is_other_node(name))?;
        Some((&*report.status, self.now.since(report.at)))
    }

    /// Whether the last status under this name is from a node of another Raft group, or of none.
    pub(crate) fn is_other_node(&self, name: &MemberName) -> bool {
        let recorded = self.state.any_member(name).map(|member| member.node_id);
        self.peers.get(name).is_some_and(|report| Some(report.status.node_id) != recorded)
    }

    /// The status of a member, unless it is older than `ttl`. Decisions require a newer one, see [`Self::recent_peer`].
    pub fn recent_status(&self, name: &MemberName) -> Option<&'a MemberStatus> {
        let (status, age) = self.status_of(name)?;
        (age <= self.state.settings.timings().status_valid).then_some(status)
    }

    /// The last status of a member, if it is recent enough for decisions.
    pub fn recent_peer(&self, name: &MemberName) -> Option<PeerView> {
        let (status, age) = self.status_of(name)?;
        let peer = status.peer_view(age);
        let standby = peer.standby(name);
        let mut senders =
            self.last_status_of_leader().into_iter().flat_map(|status| &status.wal_senders);
        let flushed =
            senders.find(|sender| sender.serves(&standby)).and_then(|sender| sender.flushed);
        let peer = peer.with_flushed(flushed);
        peer.is_recent(&self.state.settings.timings()).then_some(peer)
    }

    /// The other members whose status is recent, with their incarnations.
    pub fn received_members(&self) -> BTreeMap<MemberName, Incarnation> {
        let received =
            |name: &MemberName| Some((name.clone(), self.recent_status(name)?.incarnation));
        self.peers.keys().filter_map(received).collect()
    }

    /// The leader, unless its lease was released or revoked.
    pub fn leader(&self) -> Option<&'a MemberName> {
        self.state.held().map(|record| &record.holder)
    }

    /// The last status that the leader has sent, even if it is too old to count as recent.
    pub fn last_status_of_leader(&self) -> Option<&'a MemberStatus> {
        self.status_of(self.leader()?).map(|(status, _)| status)
    }

    /// The end of the leader's WAL according to its status, or else to its last renewal.
    pub fn leader_lsn(&self) -> Option<Lsn> {
        let record = self.state.held()?;
        let primary = self.recent_status(&record.holder).filter(|status| status.is_primary());
        Some(primary.map_or(record.wal_lsn, |status| status.position.lsn))
    }

    /// Why a client cannot write, as far as this member knows; `None` if it can.
    pub fn why_not_writable(&self) -> Option<NotWritable> {
        self.why_not_serving().or_else(|| {
            let leader = self.leader()?.clone();
            if let Some(why) = self.write_refusal() {
                return Some(NotWritable::Refused { leader, why });
            }
            if let Some(problem @ Problem::CommitsFail(_)) = self.failed_checks(&leader) {
                return Some(NotWritable::ChecksFail(leader, problem.clone()));
            }
            match &self.recent_status(&leader)?.outage.as_ref()?.cause {
                OutageCause::StandbysSilent(standbys) => {
                    Some(NotWritable::StandbysSilent(standbys.clone()))
                }
                _ => None,
            }
        })
    }

    fn failed_checks(&self, member: &MemberName) -> Option<&'a Problem> {
        let mut problems = self.recent_status(member)?.problems.iter().filter_map(Reported::known);
        problems
            .find(|problem| matches!(problem, Problem::SessionsFail(_) | Problem::CommitsFail(_)))
    }

    pub(crate) fn write_refusal(&self) -> Option<WriteRefusal> {
        let problems = &self.last_status_of_leader()?.problems;
        problems.iter().find_map(|problem| problem.known()?.refuses_writes())
    }

    /// Whether the commits of some sessions or subscriptions wait for no standby. The leader does not report the subscriptions
    /// that the settings name.
    pub(crate) fn has_bypassing_commits(&self) -> bool {
        let named = self.state.settings.asynchronous_subscriptions.as_ref();
        if named.is_some_and(|names| !names.is_empty()) {
            return true;
        }
        let mut problems =
            self.last_status_of_leader().into_iter().flat_map(|status| &status.problems);
        problems.any(|problem| matches!(problem.known(), Some(Problem::SyncCommitBypassed { .. })))
    }

    /// Why no primary serves clients; `None` if one does. It may refuse their writes nevertheless, which must not keep
    /// proxies and operations from using it.
    pub fn why_not_serving(&self) -> Option<NotWritable> {
        let why = self.why_no_primary()?;
        let voters = self.voters();
        let is_minority = !voters.has_quorum && voters.reachable * 2 <= voters.total;
        let has_data = why != NotWritable::NoData;
        Some(if is_minority && voters.total > 0 && has_data {
            NotWritable::NoMajority(voters)
        } else {
            why
        })
    }

    fn why_no_primary(&self) -> Option<NotWritable> {
        if self.state.is_standby_cluster() {
            return Some(NotWritable::StandbyCluster);
        }
        if self.state.system_identifier().is_none() {
            return Some(NotWritable::NoData);
        }
        if let Some(open) = &self.state.election {
            return Some(NotWritable::ElectionOpen(open.epoch));
        }
        let Some(leader) = self.leader() else {
            return Some(NotWritable::NoLeader { paused: self.state.paused() });
        };
        if self
            .state
            .held()
            .is_some_and(|record| record.incarnation == Incarnation(0) && record.evicted)
        {
            let mut awaited = self.state.awaited_survivors();
            awaited.retain(|name| name != self.me);
            return Some(NotWritable::Recovering(awaited));
        }
        let Some(status) = self.recent_status(leader) else {
            return Some(NotWritable::LeaderUnreachable(leader.clone()));
        };
        if status.facts.is_suspended {
            return Some(NotWritable::LeaderSuspended(leader.clone()));
        }
        if let Some(problem @ Problem::SessionsFail(_)) = self.failed_checks(leader) {
            return Some(NotWritable::ChecksFail(leader.clone(), problem.clone()));
        }
        if !(status.is_primary() && status.admits_clients) {
            let leader = leader.clone();
            let reason = status.reason.clone();
            return Some(NotWritable::LeaderNotReady { leader, reason });
        }
        if status.state == MemberState::Stalled {
            return Some(NotWritable::LeaderStalled(leader.clone()));
        }
        let (why, waited) = status.waiting_commits.clone()?;
        Some(NotWritable::CommitsWait { why, waited })
    }

    /// The result of a change of leader that was requested in `epoch`; `None` until a member serves in a later epoch, or
    /// the change was cancelled.
    pub fn leader_change(
        &self,
        epoch: Epoch,
        candidate: Option<&MemberName>,
    ) -> Option<Result<Success, OperationError>> {
        let state = self.state;
        if let Some(record) = state.held().filter(|record| record.epoch > epoch)
            && self.why_not_serving().is_none()
        {
            let leader = record.holder.clone();
            let epoch = record.epoch;
            return Some(match candidate.filter(|candidate| **candidate != leader).cloned() {
                Some(candidate) => Err(OperationError::OtherWinner { leader, candidate }),
                None => match self
                    .write_refusal()
                    .filter(|_| state.feature_level >= crate::level::V0_7_0)
                {
                    Some(why) => Ok(Success::LeaderRefusesWrites { leader, why }),
                    None => Ok(Success::LeaderChanged { leader, epoch }),
                },
            });
        }
        let is_pending =
            state.switchover.is_some() || state.failover.is_some() || state.election.is_some();
        // A failed switchover can have ended PostgreSQL, and an election can then follow.
        let status = self.last_status_of_leader();
        let stays = status.is_some_and(MemberStatus::is_primary);
        (state.epoch() == epoch && !is_pending && stays)
            .then_some(Err(OperationError::LeaderUnchanged))
    }

    pub fn voters(&self) -> Voters {
        let name = |node: &GroupNode| MemberName::from(node.member.as_str());
        let voters: Vec<MemberName> = self.raft.voters.iter().map(name).collect();
        let reachable = voters.iter().filter(|name| self.recent_status(name).is_some()).count();
        // A member that has just started has not received any status yet, so only an old one proves a loss.
        let lost = voters.iter().filter(|name| self.status_of(name).is_some()).count() - reachable;
        // Raft can still name a leader for a moment after most voters are lost.
        let has_quorum = self.raft.quorum && lost * 2 < voters.len().max(1);
        Voters { reachable, total: voters.len(), has_quorum }
    }

    /// Whether the member `name` is a synchronous standby. An election may then need its ballot to find all
    /// acknowledged commits.
    pub fn is_sync_standby(&self, name: &MemberName) -> bool {
        let Some((sync, (status, _))) = self.state.sync.record().zip(self.status_of(name)) else {
            return false;
        };
        sync.elections.voters.contains(&Standby { member: name.clone(), data_id: status.data_id })
    }

    /// The number of complete WAL segments that no store has yet.
    pub fn waiting_segments(&self) -> u64 {
        self.state.backups.foremost().map_or(0, |archive| self.segments_waiting_for(archive))
    }

    pub fn segments_waiting_for(&self, archive: &Archive) -> u64 {
        self.leader_lsn().map_or(0, |end| archive.segments_until(end))
    }

    /// What this member says about the store with this destination.
    pub fn store_facts(&self, member: &MemberName, destination: &str) -> Option<&StoreFacts> {
        self.recent_status(member)?.backups.as_ref()?.store(destination)
    }

    /// Whether the leader can read this store, and keeps its archive up to date.
    pub fn store_works(&self, archive: &Archive) -> bool {
        let facts = self.store_facts(self.leader().unwrap_or(self.me), &archive.destination);
        facts.is_some_and(|facts| {
            facts.can_use_store && facts.archive_error.is_none() && !facts.is_slow
        }) && !self.state.backups.catches_up(archive)
    }

    /// The earliest time from which each later one can be restored now. A store counts only while a member can read it, and it gets the WAL.
    pub fn recoverable_since(&self) -> Option<WallTime> {
        let is_usable = |archive: &&Archive| {
            let mut all = self
                .state
                .members
                .keys()
                .filter_map(|name| self.store_facts(name, &archive.destination));
            all.clone().any(|facts| facts.can_use_store)
                && all.all(|facts| facts.archive_error.is_none())
        };
        let usable = self.state.backups.archives().filter(is_usable);
        usable.filter_map(|archive| archive.recoverable_since).filter(|since| since.0 > 0).min()
    }

    /// The facts of the members whose status is recent, and which have a section `backup`.
    pub fn backup_facts(&self) -> BTreeMap<MemberName, BackupFacts> {
        let facts =
            |name: &MemberName| Some((name.clone(), self.recent_status(name)?.backups.clone()?));
        self.state.members.keys().filter_map(facts).collect()
    }
}
