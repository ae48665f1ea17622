//! `howdah.peer.v1`, the API for other members: this member's status, and commands for it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::operation::{LocalRefusal, OperationError};
use howdah_rpc::access::ConnectionInfo;
use howdah_rpc::error_reason::ErrorReason;
use howdah_rpc::peer::peer_server::Peer;
use howdah_rpc::peer::{
    ReinitRequest, ReinitResponse, ReloadRequest, ReloadResponse, RestartRequest, RestartResponse,
    Status, WatchRequest,
};
use tokio_stream::Stream;
use tonic::{Request, Response};

use crate::local_commands::{LocalCommand, LocalCommands, ReloadError};
use crate::peer_status::PeerStatusStore;

/// No member has a longer name.
const MAX_NAME_BYTES: usize = 63;

pub struct PeerService {
    /// The name of this member's cluster.
    pub scope: String,
    pub me: MemberName,
    pub peers: Arc<PeerStatusStore>,
    pub commands: LocalCommands,
}

type StatusStream = Pin<Box<dyn Stream<Item = Result<Status, tonic::Status>> + Send>>;

impl PeerService {
    /// Rejects a request that was sent to the wrong member, for example because of a wrong address.
    fn check_target(&self, scope: &str, member: &str) -> Result<(), tonic::Status> {
        self.check_cluster(scope)?;
        if member == self.me.0 {
            return Ok(());
        }
        let text = format!("this is member {}, not {member}", self.me);
        Err(ErrorReason::OtherMember.status(text))
    }

    fn check_cluster(&self, scope: &str) -> Result<(), tonic::Status> {
        if scope == self.scope {
            return Ok(());
        }
        let text = format!("this is cluster {}, not {scope}", self.scope);
        Err(ErrorReason::OtherMember.status(text))
    }
}

/// Why this member refused the command, as JSON; empty if it accepted the command.
fn refusal(answer: Result<(), LocalRefusal>) -> Vec<u8> {
    answer.err().and_then(|reason| serde_json::to_vec(&reason).ok()).unwrap_or_default()
}

#[tonic::async_trait]
impl Peer for PeerService {
    type WatchStream = StatusStream;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<StatusStream>, tonic::Status> {
        let from = request.extensions().get::<ConnectionInfo>().and_then(|info| info.caller.from);
        let request = request.into_inner();
        self.check_cluster(&request.scope)?;
        if let Some(from) = from.filter(|_| request.member.len() <= MAX_NAME_BYTES) {
            self.peers.record_source(MemberName(request.member), from.ip().to_canonical());
        }
        let every = Duration::from_millis(u64::from(request.every_ms.clamp(50, 10_000)));
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let mut own = self.peers.own();
        tokio::spawn(async move {
            loop {
                let status = own.borrow_and_update().clone();
                if sender.send(Ok(status)).await.is_err() {
                    return;
                }
                // Send changes immediately, but at most 100 messages per second. If nothing
                // changes, send the status again after `every`, to show that this member is alive.
                tokio::time::sleep(Duration::from_millis(10)).await;
                if let Ok(Err(_)) = tokio::time::timeout(every, own.changed()).await {
                    return;
                }
            }
        });
        let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
        Ok(Response::new(Box::pin(stream)))
    }

    async fn reinit(
        &self,
        request: Request<ReinitRequest>,
    ) -> Result<Response<ReinitResponse>, tonic::Status> {
        let request = request.into_inner();
        self.check_target(&request.scope, &request.member)?;
        let answer = self.commands.send(LocalCommand::Reinit).await;
        Ok(Response::new(ReinitResponse {
            accepted: answer.is_ok(),
            refusal: refusal(answer),
            ..Default::default()
        }))
    }

    async fn restart(
        &self,
        request: Request<RestartRequest>,
    ) -> Result<Response<RestartResponse>, tonic::Status> {
        let request = request.into_inner();
        self.check_target(&request.scope, &request.member)?;
        let answer = self.commands.send(LocalCommand::Restart).await;
        Ok(Response::new(RestartResponse {
            accepted: answer.is_ok(),
            refusal: refusal(answer),
            ..Default::default()
        }))
    }

    async fn reload(
        &self,
        request: Request<ReloadRequest>,
    ) -> Result<Response<ReloadResponse>, tonic::Status> {
        let request = request.into_inner();
        self.check_target(&request.scope, &request.member)?;
        Ok(Response::new(match self.commands.reload().await {
            Ok(reloaded) => ReloadResponse {
                applied: reloaded.applied,
                needs_restart: reloaded.needs_restart,
                needs_howdah_restart: reloaded.needs_howdah_restart,
                ignored: reloaded.ignored,
                ..ReloadResponse::default()
            },
            Err(error) => ReloadResponse {
                reason: error.to_string(),
                partial: matches!(error, ReloadError::Partial(_)),
                refusal: match error {
                    ReloadError::Failed(OperationError::RefusedByMember(why)) => refusal(Err(why)),
                    _ => Vec::new(),
                },
                ..ReloadResponse::default()
            },
        }))
    }
}
