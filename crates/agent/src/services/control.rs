//! `howdah.control.v1`, the API for operators and programs. Every member serves it: the state is
//! the same on all members, and commands are forwarded to the Raft leader or to the member that
//! they concern.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use howdah_consensus::{Applied, Node};
use howdah_core::operation::{Operation, OperationError, Success};
use howdah_core::{ClusterState, Epoch, MemberName, Timings, WallTime};
use howdah_rpc::access::Caller;
use howdah_rpc::control::control_server::Control;
use howdah_rpc::control::{
    AuditRequest, AuditResponse, BackupKeyRequest, BackupKeyResponse, BackupTask, BackupsRequest,
    BackupsResponse, ClusterStatus, ConfigHistoryRequest, ConfigHistoryResponse,
    CreateTokenRequest, CreateTokenResponse, EditConfigRequest, EditConfigResponse, Event,
    EventsRequest, ExplainRequest, ExplainResponse, FailoverRequest, FenceRequest, FlushRequest,
    GetConfigRequest, GetConfigResponse, HistoryRequest, HistoryResponse, ListTokensRequest,
    ListTokensResponse, LogRequest, LogResponse, LostRequest, LostResponse, PauseRequest, Progress,
    ReinitRequest, ReloadRequest, ReloadResponse, RestartRequest, RestoreRequest, RestoreResponse,
    ResumeRequest, RevokeTokenRequest, RevokeTokenResponse, RotateSecretsRequest, ScheduleRequest,
    StartBackupTaskRequest, StatusRequest, SwitchoverRequest, UnfenceRequest,
};
use howdah_rpc::error_reason::ErrorReason;
use howdah_rpc::peer;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use super::access_control::Failure;
use super::audit::OperationScope;
use super::progress::{ProgressReceiver, ProgressSender};
use super::{
    access_control, audit, backups, log, lost, maintenance, operations, restore, schedule, settings,
};
use crate::clock;
use crate::explain;
use crate::local_commands::{LocalCommands, ReloadError};
use crate::metrics::Metrics;
use crate::peer_status::PeerStatusStore;
use crate::status::ClusterView;
use howdah_config::Config;

/// The parts of the agent that gRPC and REST use. Cheap to clone.
#[derive(Clone)]
pub struct ApiState {
    pub me: MemberName,
    pub node: Arc<Node>,
    pub peers: Arc<PeerStatusStore>,
    pub commands: LocalCommands,
    /// Those of the configuration. See [`ApiState::ttl`].
    pub timings: Timings,
    pub metrics: Arc<Metrics>,
    /// The local data directory. Diverged WAL that was saved is next to it.
    pub data_dir: PathBuf,
    /// The configuration, with the changes of all reloads.
    pub configured: watch::Receiver<Arc<Config>>,
}

impl ApiState {
    /// Whether this member's configuration sets the password for replication or for pg_rewind.
    pub fn has_configured_passwords(&self) -> bool {
        self.configured.borrow().has_configured_passwords()
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.state().timings().unwrap_or(self.timings).ttl
    }

    /// The replicated state as this member has applied it.
    pub fn state(&self) -> Arc<ClusterState> {
        self.node.applied().borrow().state.clone()
    }

    /// Calls `read` with the current state of the cluster.
    pub fn with_view<T>(&self, read: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let (state, own, peers) =
            (self.state(), self.peers.own().borrow().clone(), self.peers.all());
        let raft = self.node.status();
        let now = clock::boot();
        read(&ClusterView {
            state: &state,
            me: &self.me,
            own: &own,
            peers: &peers,
            raft: &raft,
            metrics: &self.metrics,
            loop_age: self.metrics.loop_age(now),
            now,
        })
    }

    /// Notifies of changes to the replicated state and to the status of any member, including this
    /// one.
    pub(crate) fn changes(&self) -> Changes {
        let peers = self.peers.changes();
        Changes { applied: self.node.applied(), peers, own: self.peers.own() }
    }

    /// The status of the cluster from this member's point of view.
    pub fn cluster(&self) -> ClusterStatus {
        self.with_view(|view| view.cluster())
    }
}

/// See [`ApiState::changes`].
pub(crate) struct Changes {
    applied: watch::Receiver<Applied>,
    peers: watch::Receiver<u64>,
    own: watch::Receiver<peer::Status>,
}

impl Changes {
    /// Waits for the next change. Returns `false` if there is none before `deadline`.
    pub(crate) async fn next(&mut self, deadline: tokio::time::Instant) -> bool {
        let change = async {
            tokio::select! {
                _ = self.applied.changed() => {}
                _ = self.peers.changed() => {}
                _ = self.own.changed() => {}
            }
        };
        tokio::time::timeout_at(deadline, change).await.is_ok()
    }
}

/// Operations that are available over gRPC and REST.
impl ApiState {
    pub(crate) fn switchover(
        &self,
        caller: &Caller,
        request: SwitchoverRequest,
    ) -> ProgressReceiver {
        let (api, dry_run) = (self.clone(), request.dry_run);
        let operation = Operation::Switchover { candidate: named(&request.candidate) };
        let work = |to| operations::switchover(api, request, to);
        self.run(caller, dry_run, operation, work)
    }

    pub(crate) fn failover(&self, caller: &Caller, request: FailoverRequest) -> ProgressReceiver {
        let (api, dry_run) = (self.clone(), request.dry_run);
        let operation = Operation::Failover {
            candidate: named(&request.candidate),
            allow_data_loss: request.allow_data_loss,
            holder_is_stopped: request.holder_is_stopped,
        };
        let work = |to| operations::failover(api, request, to);
        self.run(caller, dry_run, operation, work)
    }

    pub(crate) fn restart(&self, caller: &Caller, request: RestartRequest) -> ProgressReceiver {
        let (api, member) = (self.clone(), request.member.clone());
        let operation = (Operation::Restart { member }, OperationScope::Member);
        audit::streamed(self, caller, operation, |to| maintenance::restart(api, request, to))
    }

    pub(crate) fn set_pause(&self, caller: &Caller, paused: bool) -> ProgressReceiver {
        let (api, operation) =
            (self.clone(), if paused { Operation::Pause } else { Operation::Resume });
        self.run(caller, false, operation, move |to| maintenance::set_pause(api, paused, to))
    }

    /// Starts an operation. It is recorded in the audit log, unless it is a dry run, which changes
    /// nothing.
    fn run<W>(
        &self,
        caller: &Caller,
        dry_run: bool,
        operation: Operation,
        work: impl FnOnce(ProgressSender) -> W + Send + 'static,
    ) -> ProgressReceiver
    where
        W: Future<Output = ()> + Send + 'static,
    {
        if !dry_run {
            return audit::streamed(self, caller, (operation, OperationScope::Cluster), work);
        }
        let (sender, receiver) = ProgressSender::channel();
        tokio::spawn(work(sender));
        receiver
    }
}

/// Returns `None` for an empty name, which means that the request names no member.
fn named(name: &str) -> Option<String> {
    (!name.is_empty()).then(|| name.to_owned())
}

/// The result of `create_token` for the audit log, without the token.
fn created(result: &Result<CreateTokenResponse, Failure>) -> Result<Success, OperationError> {
    result.as_ref().map(|_| Success::TokenCreated).map_err(|failure| failure.error.clone())
}

/// The result of `revoke_token` for the audit log.
fn revoked(result: &Result<(), Failure>) -> Result<Success, OperationError> {
    result.as_ref().map(|()| Success::TokenRevoked).map_err(|failure| failure.error.clone())
}

/// The progress of an operation as gRPC messages.
fn progress(receiver: ProgressReceiver) -> Response<Streaming<Progress>> {
    let messages = ReceiverStream::new(receiver).map(|progress| Ok(Progress::from(progress)));
    Response::new(Box::pin(messages))
}

type Streaming<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn streaming<T: Send + 'static>(
    receiver: mpsc::Receiver<Result<T, Status>>,
) -> Response<Streaming<T>> {
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

#[tonic::async_trait]
impl Control for ApiState {
    type StatusStream = Streaming<ClusterStatus>;
    type EventsStream = Streaming<Event>;
    type SwitchoverStream = Streaming<Progress>;
    type FailoverStream = Streaming<Progress>;
    type ReinitStream = Streaming<Progress>;
    type RestartStream = Streaming<Progress>;
    type ScheduleStream = Streaming<Progress>;
    type FlushStream = Streaming<Progress>;
    type PauseStream = Streaming<Progress>;
    type ResumeStream = Streaming<Progress>;
    type FenceStream = Streaming<Progress>;
    type UnfenceStream = Streaming<Progress>;
    type RotateSecretsStream = Streaming<Progress>;

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<Self::StatusStream>, Status> {
        let (sender, receiver) = mpsc::channel(4);
        let (api, watch) = (self.clone(), request.into_inner().watch);
        tokio::spawn(async move {
            let (mut applied, mut peer_changes, mut own) =
                (api.node.applied(), api.peers.changes(), api.peers.own());
            let mut last = None;
            loop {
                let now = api.cluster();
                if last.as_ref() != Some(&now) {
                    if sender.send(Ok(now.clone())).await.is_err() || !watch {
                        return;
                    }
                    last = Some(now);
                }
                let change = async {
                    tokio::select! {
                        changed = applied.changed() => changed.is_ok(),
                        changed = peer_changes.changed() => changed.is_ok(),
                        changed = own.changed() => changed.is_ok(),
                    }
                };
                if let Ok(false) = tokio::time::timeout(Duration::from_secs(1), change).await {
                    return;
                }
                // At most five messages per second.
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
        Ok(streaming(receiver))
    }

    async fn history(
        &self,
        _: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let state = self.state();
        let changes = state.changes.iter().map(|change| explain::change(&state, change)).collect();
        Ok(Response::new(HistoryResponse { changes }))
    }

    async fn lost(&self, _: Request<LostRequest>) -> Result<Response<LostResponse>, Status> {
        lost::answer(self).await.map(Response::new)
    }

    async fn log(&self, _: Request<LogRequest>) -> Result<Response<LogResponse>, Status> {
        let applied = self.node.applied().borrow().clone();
        log::answer(&self.me, &applied).map(Response::new)
    }

    async fn explain(
        &self,
        request: Request<ExplainRequest>,
    ) -> Result<Response<ExplainResponse>, Status> {
        let epoch = Epoch(request.into_inner().epoch);
        let mut answer = explain::explain(&self.state(), epoch).ok_or_else(|| {
            ErrorReason::NoSuchEpoch
                .status(format!("epoch {epoch} is not in the history; see `howdah history`"))
        })?;
        // 0 means the current epoch.
        if epoch == Epoch(0) {
            answer.lines.extend(self.with_view(|view| {
                view.why_not_writable().map(|why| format!("The cluster accepts no writes: {why}."))
            }));
        }
        Ok(Response::new(answer))
    }

    async fn events(
        &self,
        request: Request<EventsRequest>,
    ) -> Result<Response<Self::EventsStream>, Status> {
        let (sender, receiver) = mpsc::channel(64);
        let (mut applied, follow) = (self.node.applied(), request.into_inner().follow);
        tokio::spawn(async move {
            // The index of the last event that the client has received.
            let mut sent = 0;
            loop {
                let state = applied.borrow_and_update().state.clone();
                for event in state.events.iter().filter(|event| event.index > sent) {
                    if sender.send(Ok(explain::event(event))).await.is_err() {
                        return;
                    }
                }
                sent = state.events.back().map_or(sent, |event| event.index.max(sent));
                if !follow || applied.changed().await.is_err() {
                    return;
                }
            }
        });
        Ok(streaming(receiver))
    }

    async fn switchover(
        &self,
        request: Request<SwitchoverRequest>,
    ) -> Result<Response<Self::SwitchoverStream>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        Ok(progress(self.switchover(&caller, request)))
    }

    async fn failover(
        &self,
        request: Request<FailoverRequest>,
    ) -> Result<Response<Self::FailoverStream>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        Ok(progress(self.failover(&caller, request)))
    }

    async fn reinit(
        &self,
        request: Request<ReinitRequest>,
    ) -> Result<Response<Self::ReinitStream>, Status> {
        let (caller, request, api) =
            (Caller::from_request(&request), request.into_inner(), self.clone());
        let operation = Operation::Reinit { member: request.member.clone() };
        let work = |to| maintenance::reinit(api, request, to);
        Ok(progress(audit::streamed(self, &caller, (operation, OperationScope::Observed), work)))
    }

    async fn restart(
        &self,
        request: Request<RestartRequest>,
    ) -> Result<Response<Self::RestartStream>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        Ok(progress(self.restart(&caller, request)))
    }

    async fn schedule(
        &self,
        request: Request<ScheduleRequest>,
    ) -> Result<Response<Self::ScheduleStream>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        let missing = || Status::invalid_argument("the request contains no operation");
        let operation = request.operation.ok_or_else(missing)?;
        Ok(progress(schedule::add(self, &caller, WallTime(request.at_ms), operation)))
    }

    async fn flush(
        &self,
        request: Request<FlushRequest>,
    ) -> Result<Response<Self::FlushStream>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        Ok(progress(schedule::cancel(self, &caller, named(&request.restart_of))))
    }

    async fn reload(
        &self,
        request: Request<ReloadRequest>,
    ) -> Result<Response<ReloadResponse>, Status> {
        let (caller, member) = (Caller::from_request(&request), request.into_inner().member);
        let operation = (Operation::Reload { member: member.clone() }, OperationScope::Member);
        let work = maintenance::reload(self.clone(), member);
        let result =
            audit::once(self, &caller, operation, work, ReloadError::summary, ReloadError::Failed);
        match result.await {
            Ok(reloaded) => Ok(Response::new(maintenance::reload_response(reloaded))),
            Err(error) => Err(maintenance::reload_status(&error)),
        }
    }

    async fn pause(
        &self,
        request: Request<PauseRequest>,
    ) -> Result<Response<Self::PauseStream>, Status> {
        Ok(progress(self.set_pause(&Caller::from_request(&request), true)))
    }

    async fn resume(
        &self,
        request: Request<ResumeRequest>,
    ) -> Result<Response<Self::ResumeStream>, Status> {
        Ok(progress(self.set_pause(&Caller::from_request(&request), false)))
    }

    async fn fence(
        &self,
        request: Request<FenceRequest>,
    ) -> Result<Response<Self::FenceStream>, Status> {
        let (caller, member, api) =
            (Caller::from_request(&request), request.into_inner().member, self.clone());
        let operation = Operation::Fence { member: member.clone() };
        let work = |to| maintenance::set_fence(api, member, true, to);
        Ok(progress(audit::streamed(self, &caller, (operation, OperationScope::Cluster), work)))
    }

    async fn unfence(
        &self,
        request: Request<UnfenceRequest>,
    ) -> Result<Response<Self::UnfenceStream>, Status> {
        let (caller, member, api) =
            (Caller::from_request(&request), request.into_inner().member, self.clone());
        let operation = Operation::Unfence { member: member.clone() };
        let work = |to| maintenance::set_fence(api, member, false, to);
        Ok(progress(audit::streamed(self, &caller, (operation, OperationScope::Cluster), work)))
    }

    async fn audit(&self, _: Request<AuditRequest>) -> Result<Response<AuditResponse>, Status> {
        Ok(Response::new(audit::answer(self)))
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        let (name, role) = (request.name.clone(), request.role.clone());
        let operation = (Operation::CreateToken { name, role }, OperationScope::Cluster);
        let work = access_control::create(self.clone(), caller.clone(), request);
        let result = audit::once(self, &caller, operation, work, created, Failure::from);
        result.await.map(Response::new).map_err(|failure| failure.status)
    }

    async fn list_tokens(
        &self,
        _: Request<ListTokensRequest>,
    ) -> Result<Response<ListTokensResponse>, Status> {
        Ok(Response::new(access_control::list(self)))
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<RevokeTokenResponse>, Status> {
        let (caller, name) = (Caller::from_request(&request), request.into_inner().name);
        // The audit log would show it to everyone.
        if howdah_pki::token::scope(name.trim()).is_some() {
            let text = "this is a token instead of its name; `howdah token list` shows the names";
            return Err(Status::invalid_argument(text));
        }
        let operation = (Operation::RevokeToken { name: name.clone() }, OperationScope::Cluster);
        let work = access_control::revoke(self.clone(), name);
        let result = audit::once(self, &caller, operation, work, revoked, Failure::from);
        result.await.map_err(|failure| failure.status)?;
        Ok(Response::new(RevokeTokenResponse {}))
    }

    async fn rotate_secrets(
        &self,
        request: Request<RotateSecretsRequest>,
    ) -> Result<Response<Self::RotateSecretsStream>, Status> {
        let (caller, api) = (Caller::from_request(&request), self.clone());
        let operation = Operation::ReplacePasswords;
        let work = |to| access_control::rotate(api, to);
        Ok(progress(audit::streamed(self, &caller, (operation, OperationScope::Cluster), work)))
    }

    async fn get_config(
        &self,
        _: Request<GetConfigRequest>,
    ) -> Result<Response<GetConfigResponse>, Status> {
        Ok(Response::new(settings::current(self)))
    }

    async fn edit_config(
        &self,
        request: Request<EditConfigRequest>,
    ) -> Result<Response<EditConfigResponse>, Status> {
        let (caller, request) = (Caller::from_request(&request), request.into_inner());
        Ok(Response::new(settings::edit(self, &caller, request).await?))
    }

    async fn config_history(
        &self,
        _: Request<ConfigHistoryRequest>,
    ) -> Result<Response<ConfigHistoryResponse>, Status> {
        Ok(Response::new(settings::history(self)))
    }

    async fn backups(
        &self,
        request: Request<BackupsRequest>,
    ) -> Result<Response<BackupsResponse>, Status> {
        backups::list(self, request.into_inner().tasks_only).await.map(Response::new)
    }

    async fn start_backup_task(
        &self,
        request: Request<StartBackupTaskRequest>,
    ) -> Result<Response<BackupTask>, Status> {
        backups::start(self, &Caller::from_request(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn restore(
        &self,
        request: Request<RestoreRequest>,
    ) -> Result<Response<RestoreResponse>, Status> {
        restore::answer(self, &Caller::from_request(&request), request.into_inner())
            .await
            .map(Response::new)
    }

    async fn backup_key(
        &self,
        request: Request<BackupKeyRequest>,
    ) -> Result<Response<BackupKeyResponse>, Status> {
        backups::key(self, &Caller::from_request(&request)).await.map(Response::new)
    }
}
