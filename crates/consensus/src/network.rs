//! Sends openraft's messages to other nodes over gRPC.
//!
//! openraft creates a [`Link`] for each peer and purpose. Each call has a time limit. `Unreachable` makes openraft wait
//! before the next attempt; all other failures are `Network` errors. If the peer rejects a vote or append request, this
//! is a normal response, not an error.
//!
//! A slow answer counts as long as it can still save a lease, for example if WAL fills the link. The next heartbeat must
//! not wait for it, so a heartbeat fails after one interval, and its answer is reported with a later one.
//!
//! If a peer responds that the group has removed this node, this node stops. If a peer has lost acknowledged entries,
//! its responses to vote requests, entries and snapshots are replaced by errors: openraft would count them as votes or
//! acknowledgements, or panic.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::NodeId;
use howdah_rpc::raft::raft_client::RaftClient;
use howdah_rpc::raft::{Answer, Envelope};
use openraft::OptionalSend;
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::{Notify, oneshot};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::context::NodeContext;
use crate::types::{LogId, Peer, Snapshot, Types, Vote};
use crate::wire::{AppendAnswer, Candidacy, last_entry};

/// Time limit for sending one snapshot.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

type Error = RPCError<Types>;

pub(crate) struct Network(pub Arc<NodeContext>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Link {
        self.0.set_address(target, &node.address);
        Link {
            context: Arc::clone(&self.0),
            target,
            late_answer: Arc::default(),
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Link {
        Link { is_for_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// Sends messages to one node. All links to a node share one connection.
#[derive(Clone)]
pub(crate) struct Link {
    context: Arc<NodeContext>,
    target: u64,
    late_answer: Arc<LateAnswer>,
    is_for_heartbeats: bool,
}

/// The last answer that arrived after its heartbeat had failed, with the vote of that heartbeat.
#[derive(Default)]
struct LateAnswer {
    answer: Mutex<Option<(Vote, AppendAnswer)>>,
    arrived: Notify,
}

impl LateAnswer {
    fn put(&self, vote: Vote, answer: AppendAnswer) {
        *self.answer.lock() = Some((vote, answer));
        self.arrived.notify_one();
    }

    /// Each answer is reported once, so a peer that has fallen silent does not seem to respond.
    async fn take(&self, vote: Vote) -> AppendAnswer {
        loop {
            let known = self.answer.lock().take().filter(|(of, _)| *of == vote);
            match known {
                Some((_, answer)) => return answer,
                None => self.arrived.notified().await,
            }
        }
    }
}

fn unreachable(why: impl ToString) -> Error {
    RPCError::Unreachable(Unreachable::from_string(why))
}

fn network(why: impl ToString) -> Error {
    RPCError::Network(NetworkError::from_string(why))
}

impl Link {
    async fn append(&self, rpc: &AppendEntriesRequest<Types>) -> Result<AppendAnswer, Error> {
        let limit = self.context.options.timings.slowest_answer;
        let acknowledged = self.context.ack_history().acknowledged(self.target, rpc.vote);
        let sent = self.call(rpc, limit, |mut to, request| async move { to.append(request).await });
        self.record_append(rpc, acknowledged, sent.await?)
    }

    /// Sends a message that asks for nothing but what the node has already acknowledged. If its answer is slow, that to an
    /// earlier one takes its place. openraft concludes from it only that it still leads, which no read of the state relies on.
    async fn heartbeat(&self, rpc: AppendEntriesRequest<Types>) -> Result<AppendAnswer, Error> {
        use AppendAnswer::{HigherVote, Success};
        let link = self.clone();
        let vote = rpc.vote;
        let (sender, own) = oneshot::channel();
        tokio::spawn(async move {
            if let Err(Ok(answer @ (Success | HigherVote(_)))) =
                sender.send(link.append(&rpc).await)
            {
                link.late_answer.put(vote, answer);
            }
        });
        let earlier = async {
            tokio::time::sleep(self.context.options.timings.heartbeat / 2).await;
            self.late_answer.take(vote).await
        };
        tokio::select! {
            biased;
            answer = own => {
                self.late_answer.answer.lock().take();
                answer.map_err(network)?
            }
            answer = earlier => self.check_regressed().map(|()| answer),
        }
    }

    async fn call<Q, A, F, R>(&self, request: &Q, limit: Duration, send: F) -> Result<A, Error>
    where
        Q: Serialize + Sync,
        A: DeserializeOwned,
        F: FnOnce(RaftClient<Channel>, tonic::Request<Envelope>) -> R + Send,
        R: Future<Output = Result<Response<Answer>, Status>> + Send,
    {
        if !self.context.may_send.load(Ordering::Relaxed) {
            return Err(unreachable("this node has not checked its address yet"));
        }
        let client = self.context.client_for_node(self.target).map_err(unreachable)?;
        let payload = postcard::to_vec(request).map_err(network)?;
        let mut request = tonic::Request::new(self.context.envelope(self.target, payload));
        request.set_timeout(limit);
        let answer = match tokio::time::timeout(limit, send(client, request)).await {
            Err(_) => return Err(network("no response in time")),
            Ok(Err(status)) => return Err(self.status_error(&status)),
            Ok(Ok(answer)) => answer.into_inner(),
        };
        postcard::from_bytes(&answer.payload).map_err(network)
    }

    /// Records what the node has acknowledged, and detects whether it has lost acknowledged entries. `acknowledged` is
    /// the last entry that it had acknowledged when the request was sent.
    fn record_append(
        &self,
        rpc: &AppendEntriesRequest<Types>,
        acknowledged: Option<LogId>,
        answer: AppendAnswer,
    ) -> Result<AppendAnswer, Error> {
        self.check_regressed()?;
        let mut history = self.context.ack_history();
        match answer {
            AppendAnswer::Success => {
                history.record_ack(self.target, rpc.vote, last_entry(rpc));
            }
            AppendAnswer::PartialSuccess(upto) => {
                history.record_ack(self.target, rpc.vote, upto);
            }
            AppendAnswer::Conflict => {
                let has_regressed =
                    history.record_missing(self.target, acknowledged, rpc.prev_log_id);
                drop(history);
                if has_regressed {
                    tracing::error!(
                        node = %NodeId(self.target),
                        acknowledged = acknowledged.map(|entry| entry.index),
                        "a node lacks entries that it had acknowledged, possibly because an old copy of its Raft \
                         directory was restored; its votes and acknowledgements are ignored, and it will be removed from the group"
                    );
                }
                self.check_regressed()?;
            }
            AppendAnswer::HigherVote(_) => {}
        }
        Ok(answer)
    }

    /// Returns an error if the node has lost acknowledged entries, because its responses must then be ignored.
    fn check_regressed(&self) -> Result<(), Error> {
        if self.context.ack_history().has_regressed(self.target) {
            return Err(network("the node has lost log entries that it had acknowledged"));
        }
        Ok(())
    }

    fn status_error(&self, status: &Status) -> Error {
        self.context.check_removed(status);
        let why = format!("{}: {}", status.code(), status.message());
        match status.code() {
            Code::Unavailable => unreachable(why),
            _ => network(why),
        }
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, Error> {
        let acknowledged = self.context.ack_history().acknowledged(self.target, rpc.vote);
        let is_heartbeat = rpc.entries.is_empty() && rpc.prev_log_id <= acknowledged;
        let sent = async {
            if is_heartbeat { self.heartbeat(rpc.clone()).await } else { self.append(&rpc).await }
        };
        let answer = match self.is_for_heartbeats {
            true => tokio::time::timeout(option.hard_ttl(), sent).await.map_err(network)?,
            false => sent.await,
        };
        answer?.result(&rpc).ok_or_else(|| network("the answer does not fit the request"))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, Error> {
        let rpc = Candidacy::from(rpc);
        // A vote is written to disk first. It counts for as long as this node remains a candidate in the same term.
        let limit = option.hard_ttl().max(self.context.options.timings.slowest_answer);
        let sent = self.call(&rpc, limit, |mut to, request| async move { to.vote(request).await });
        let answer = sent.await?;
        self.check_regressed().map(|()| answer)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, Error> {
        let rpc = Candidacy::from(rpc);
        let limit = option.hard_ttl();
        self.call(&rpc, limit, |mut to, request| async move { to.pre_vote(request).await }).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let upto = snapshot.meta.last_log_id;
        let rpc = (vote, snapshot.meta, snapshot.snapshot);
        let call = self.call(&rpc, SNAPSHOT_TIMEOUT, |mut to, request| async move {
            to.snapshot(request).await
        });
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            answer = call => {
                let answer: SnapshotResponse<Types> = answer?;
                self.check_regressed()?;
                if answer.vote == vote {
                    self.context.ack_history().record_ack(self.target, vote, upto);
                }
                Ok(answer)
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, Error> {
        let limit = option.hard_ttl().max(self.context.options.timings.rpc_timeout);
        self.call(&rpc, limit, |mut to, request| async move { to.transfer_leader(request).await })
            .await
    }

    fn backoff(&self) -> Option<Backoff> {
        // Short enough that a peer that returns receives a heartbeat before it starts an election.
        Some(Backoff::new(std::iter::repeat(self.context.options.timings.heartbeat)))
    }
}
