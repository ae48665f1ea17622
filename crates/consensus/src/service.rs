//! The gRPC service `howdah.raft.v1.Raft`, which other nodes call.
//!
//! A message is accepted only if it is addressed to this group and this node, and if the sender was not removed from
//! the group. The sender is the node that the message names, and the caller is the member that has authenticated. If
//! the sender is a known node, it must belong to the caller. Unknown senders are accepted, because the new Raft leader
//! may still be unknown to a node that lags; Raft itself checks votes and terms. Messages that cannot be decoded are
//! rejected.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::membership::JoinRefusal;
use howdah_core::options::raft::MAX_COMMAND_BYTES;
use howdah_core::{MemberName, NodeId};
use howdah_rpc::access::Caller;
use howdah_rpc::raft::raft_server::Raft;
use howdah_rpc::raft::{Answer, Envelope, HelloRequest, HelloResponse, JoinRequest, JoinResponse};
use openraft::Snapshot as RaftSnapshot;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::context::{ENCODING, REMOVED_KEY, greeting};
use crate::membership;
use crate::node::NodeCore;
use crate::propose::propose_here;
use crate::succession::LogCopy;
use crate::types::{Logged, SnapshotMeta, Types, Vote};
use crate::wire::{AppendAnswer, Candidacy, last_entry};

/// Time limit for commands from other nodes. The caller usually has a shorter one.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct RaftService(pub(crate) Arc<NodeCore>);

pub(crate) fn decode<T: DeserializeOwned>(envelope: &Envelope) -> Result<T, Status> {
    postcard::from_bytes(&envelope.payload).map_err(|error| {
        Status::invalid_argument(format!("the payload cannot be decoded: {error}"))
    })
}

fn answer<T: Serialize>(value: &T) -> Result<Response<Answer>, Status> {
    let payload = postcard::to_vec(value)
        .map_err(|error| Status::internal(format!("the response cannot be encoded: {error}")))?;
    Ok(Response::new(Answer { payload }))
}

fn stopped(error: impl ToString) -> Status {
    Status::unavailable(format!("this node has stopped: {}", error.to_string()))
}

impl RaftService {
    /// Checks whether a message may be accepted, and returns its envelope.
    fn check(&self, request: Request<Envelope>) -> Result<Envelope, Status> {
        let caller = Caller::from_request(&request);
        let envelope = request.into_inner();
        let context = &self.0.context;
        let core = &self.0;
        let ours = context.cluster_id();
        if ours == 0 {
            context.heard.lock().note_message(envelope.cluster_id);
            return Err(Status::unavailable("this node has not joined a group yet"));
        }
        if context.is_stopped() {
            return Err(Status::unavailable("this node belongs to a side that has stopped"));
        }
        if envelope.cluster_id != ours {
            return Err(Status::permission_denied(format!(
                "this node belongs to group {ours:016x}, not {:016x}",
                envelope.cluster_id
            )));
        }
        if envelope.target != context.me {
            return Err(Status::permission_denied(format!(
                "this is node {:016x}, not {:016x}",
                context.me, envelope.target
            )));
        }
        // The name of an unknown sender arrives with the log, so it cannot be checked yet.
        if let Some(member) = core.member_of(envelope.sender) {
            caller.require_member(&member)?;
        }
        if envelope.sender == context.me {
            return Err(Status::permission_denied("this node has received its own message"));
        }
        let has_regressed = context.ack_history().has_regressed(envelope.sender);
        let why = if has_regressed {
            ", because its log lacks entries that it had acknowledged"
        } else {
            ""
        };
        if core.is_removed(envelope.sender) {
            let mut status = Status::failed_precondition(format!(
                "node {:016x} was removed from cluster `{}`{why}",
                envelope.sender, context.options.scope
            ));
            status.metadata_mut().insert(REMOVED_KEY, MetadataValue::from_static("1"));
            return Err(status);
        }
        if has_regressed {
            return Err(Status::failed_precondition(format!(
                "node {:016x} will be removed{why}",
                envelope.sender
            )));
        }
        if envelope.encoding != ENCODING {
            return Err(Status::unimplemented(format!(
                "this version of Howdah does not support encoding {}, only {ENCODING}",
                envelope.encoding
            )));
        }
        Ok(envelope)
    }

    async fn vote_request(&self, envelope: &Envelope) -> Result<VoteRequest<Types>, Status> {
        let candidacy: Candidacy = decode(envelope)?;
        let own_vote = self.0.raft.with_raft_state(|state| *state.vote_ref()).await;
        Ok(candidacy.request(own_vote.map_err(stopped)?))
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    async fn append(&self, request: Request<Envelope>) -> Result<Response<Answer>, Status> {
        let envelope = self.check(request)?;
        let rpc: AppendEntriesRequest<Types> = decode(&envelope)?;
        let last = last_entry(&rpc);
        let result = self.0.raft.append_entries(rpc).await.map_err(stopped)?;
        self.0.record_leader_contact(envelope.sender);
        answer(&AppendAnswer::new(result, last))
    }

    async fn vote(&self, request: Request<Envelope>) -> Result<Response<Answer>, Status> {
        let rpc = self.vote_request(&self.check(request)?).await?;
        answer(&self.0.raft.vote(rpc).await.map_err(stopped)?)
    }

    async fn pre_vote(&self, request: Request<Envelope>) -> Result<Response<Answer>, Status> {
        let envelope = self.check(request)?;
        let rpc = self.vote_request(&envelope).await?;
        self.0.candidate.send_replace(envelope.sender);
        answer(&self.0.raft.pre_vote(rpc).await.map_err(stopped)?)
    }

    async fn snapshot(&self, request: Request<Envelope>) -> Result<Response<Answer>, Status> {
        let envelope = self.check(request)?;
        let (vote, meta, snapshot): (Vote, SnapshotMeta, Vec<u8>) = decode(&envelope)?;
        let snapshot = RaftSnapshot { meta, snapshot };
        let response = self.0.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        self.0.record_leader_contact(envelope.sender);
        answer(&response)
    }

    async fn transfer_leader(
        &self,
        request: Request<Envelope>,
    ) -> Result<Response<Answer>, Status> {
        let rpc: TransferLeaderRequest<Types> = decode(&self.check(request)?)?;
        answer(&self.0.raft.handle_transfer_leader(rpc).await.map_err(stopped)?)
    }

    async fn propose(&self, request: Request<Envelope>) -> Result<Response<Answer>, Status> {
        let envelope = self.check(request)?;
        if envelope.payload.len() > MAX_COMMAND_BYTES {
            return Err(Status::invalid_argument(format!(
                "the command has {} bytes; the maximum is {MAX_COMMAND_BYTES}",
                envelope.payload.len()
            )));
        }
        let logged = Logged::from_json(envelope.payload);
        // A command that this node does not support must not reach the log, because it would stop all nodes of this
        // version when they apply it.
        logged.command().map_err(|error| {
            Status::invalid_argument(format!("this node does not support the command: {error}"))
        })?;

        let result = propose_here(&self.0, logged, PROPOSE_TIMEOUT).await;
        let payload = serde_json::to_vec(&result).map_err(|error| {
            Status::internal(format!("the response cannot be encoded: {error}"))
        })?;
        Ok(Response::new(Answer { payload }))
    }

    async fn hello(
        &self,
        request: Request<HelloRequest>,
    ) -> Result<Response<HelloResponse>, Status> {
        let caller = Caller::from_request(&request);
        let request = request.into_inner();
        let context = &self.0.context;
        let member = MemberName(request.member);
        caller.require_member(&member)?;
        let identity = context.identity();
        let state = context.state();
        let is_in_scope = request.scope == identity.scope;
        if is_in_scope {
            let greeting = greeting::greeting(&member.0, &request.succession, &request.standing);
            context.react(&greeting, &request.address).await;
        }
        if request.cluster_id != 0
            && (identity.cluster_id == 0 || identity.founding)
            && !request.address.is_empty()
        {
            context
                .heard
                .lock()
                .note_caller(request.cluster_id, is_in_scope.then_some(request.address));
        }
        let same_group = identity.cluster_id != 0 && request.cluster_id == identity.cluster_id;
        let removed = same_group && self.0.is_removed(request.node_id);
        let is_replaced =
            state.any_member(&member).is_some_and(|member| member.node_id.0 != request.node_id);
        let is_free = !is_replaced && !state.membership.removed.contains(&member);
        // No other node founds a group while this one knows that there is one.
        let seeks_group = identity.cluster_id == 0 && identity.referral.is_some();
        Ok(Response::new(HelloResponse {
            leader_address: self.0.leader_address().unwrap_or_default(),
            removed,
            may_return: removed && is_free,
            founding: identity.founding || seeks_group,
            scope: identity.scope,
            member: identity.member,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            bootstrap_token: context.bootstrap_token(),
            address: context.options.self_addr.clone(),
            succession: greeting::encode(context.succession()),
            standing: greeting::encode(Some(context.standing())),
        }))
    }

    async fn survey(&self, request: Request<HelloRequest>) -> Result<Response<Answer>, Status> {
        let caller = Caller::from_request(&request);
        let request = request.into_inner();
        let member = MemberName(request.member);
        caller.require_member(&member)?;
        let is_member = self.0.member_of(request.node_id) == Some(member);
        if request.cluster_id != self.0.context.cluster_id() || !is_member {
            return Err(Status::permission_denied("the sender is no node of this group"));
        }
        let copy = LogCopy::of(&self.0).await.map_err(stopped)?;
        Ok(Response::new(Answer { payload: serde_json::to_vec(&copy).map_err(stopped)? }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let caller = Caller::from_request(&request);
        let request = request.into_inner();
        let member = MemberName(request.member.clone());
        caller.require_member(&member)?;
        let identity = self.0.context.identity();
        let refusal = if request.scope != identity.scope {
            Some(JoinRefusal::OtherCluster {
                scope: identity.scope,
                requested: request.scope.clone(),
            })
        } else if identity.cluster_id == 0 || identity.founding || identity.rival.is_some() {
            Some(JoinRefusal::NotFounded)
        } else if self.0.is_removed(request.node_id) {
            Some(JoinRefusal::NodeWasRemoved(NodeId(request.node_id)))
        } else if self.0.context.state().membership.removed.contains(&member) {
            Some(JoinRefusal::MemberWasRemoved(member))
        } else if self.0.is_replaced_machine(&member, &request) {
            Some(JoinRefusal::MachineWasReplaced(member))
        } else {
            None
        };
        Ok(Response::new(match refusal {
            Some(refusal) => membership::refuse(&refusal),
            None => membership::join(&self.0, request).await,
        }))
    }
}
