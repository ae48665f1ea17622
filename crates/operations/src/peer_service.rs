//! `howdah.peer.v1`, the API for other members: this member's status, and commands for it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use howdah_core::{MemberName, Timeline, WallTime};
use howdah_node::{LocalCommand, clock};
use howdah_postgres::actions::fetch_wal::{self, Piece};
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::Caller;
use howdah_rpc::error_reason::ErrorReason;
use howdah_rpc::peer::peer_server::Peer;
use howdah_rpc::peer::{
    self, BlockingQueriesResponse, CheckUpgradeRequest, CheckUpgradeResponse, EndSessionRequest,
    FetchUpgradeRequest, FetchWalRequest, FilePart, Parcel, ProvisionRequest, ReinitRequest,
    ReinitResponse, ReloadRequest, ReloadResponse, RestartRequest, RestartResponse, TaskResponse,
    WatchRequest,
};
use howdah_rpc::status_stream::StatusSender;
use howdah_transfer::Incoming;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_stream::Stream;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::commands::enable_backups::Step;
use crate::local::Local;

/// No member has a longer name.
const MAX_NAME_BYTES: usize = 63;
/// The shortest time between two messages with a status.
const STATUS_INTERVAL: Duration = Duration::from_millis(2);
/// The size of a message with a part of a file.
const PART_BYTES: usize = 256 << 10;

type Answer<T> = Result<Response<T>, Status>;
type FileParts = Pin<Box<dyn Stream<Item = Result<FilePart, Status>> + Send>>;

fn parts_of(file: tokio::io::Take<tokio::fs::File>) -> FileParts {
    Box::pin(futures::stream::try_unfold(file, |mut file| async move {
        let mut bytes = Vec::with_capacity(PART_BYTES);
        Ok((file.read_buf(&mut bytes).await? > 0).then_some((FilePart { bytes }, file)))
    }))
}

fn file_parts(messages: Incoming) -> Response<FileParts> {
    Response::new(Box::pin(messages.map_ok(|bytes| FilePart { bytes }).map_err(Status::aborted)))
}

#[derive(Clone)]
pub struct PeerService {
    pub local: Local,
}

impl PeerService {
    /// Rejects a request that was sent to the wrong member, for example because of a wrong address.
    fn check_target(&self, scope: &str, member: &str) -> Result<(), Status> {
        self.check_cluster(scope)?;
        if member == self.local.node.me.0 {
            return Ok(());
        }
        Err(ErrorReason::OtherMember
            .status(format!("this is member {}, not {member}", self.local.node.me)))
    }

    fn postgres(&self) -> Result<&Arc<LocalPostgres>, Status> {
        self.local.postgres.as_ref().ok_or_else(|| Status::failed_precondition("it has no data"))
    }

    fn unpack<T: serde::de::DeserializeOwned>(
        &self,
        request: Request<Parcel>,
    ) -> Result<T, Status> {
        let Parcel { scope, member, bytes } = request.into_inner();
        self.check_target(&scope, &member)?;
        serde_json::from_slice(&bytes).map_err(|why| Status::invalid_argument(why.to_string()))
    }

    fn check_cluster(&self, scope: &str) -> Result<(), Status> {
        let own = &self.local.node.config.scope;
        if scope == own {
            return Ok(());
        }
        Err(ErrorReason::OtherMember.status(format!("this is cluster {own}, not {scope}")))
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<peer::Status, Status>> + Send>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Answer<Self::WatchStream> {
        let from = request.extensions().get::<Caller>().and_then(|caller| caller.from);
        let request = request.into_inner();
        let node = self.local.node.clone();
        self.check_cluster(&request.scope)?;
        let mut messages = StatusSender::new(&request);
        if let Some(from) = from.filter(|_| request.member.len() <= MAX_NAME_BYTES) {
            node.statuses.record_source(MemberName(request.member), from.ip());
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let mut own = node.statuses.own_changes();
        tokio::spawn(async move {
            loop {
                node.statuses.wait_while_silent().await;

                let sent = Instant::now();
                let status = messages.encode(&own.borrow_and_update(), sent.into_std());
                let status = peer::Status { sent_at_ms: clock::wall().0, ..status };
                if sender.send(Ok(status)).await.is_err() {
                    return;
                }
                // If nothing changes, a message shows that this member is alive.
                match timeout_at(clock::next_tick(messages.every), own.changed()).await {
                    Ok(Ok(())) if sent.elapsed() < STATUS_INTERVAL => {
                        sleep_until(sent + STATUS_INTERVAL).await
                    }
                    Ok(Err(_)) => return,
                    _ => {}
                }
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver))))
    }

    async fn reinit(&self, request: Request<ReinitRequest>) -> Answer<ReinitResponse> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        Ok(Response::new(self.local.node.commands.send(LocalCommand::Reinit).await.into()))
    }

    async fn restart(&self, request: Request<RestartRequest>) -> Answer<RestartResponse> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        Ok(Response::new(self.local.node.commands.send(LocalCommand::Restart).await.into()))
    }

    async fn fail_for_drill(&self, request: Request<RestartRequest>) -> Answer<RestartResponse> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        Ok(Response::new(self.local.node.commands.send(LocalCommand::FailForDrill).await.into()))
    }

    async fn restart_agent(&self, request: Request<RestartRequest>) -> Answer<TaskResponse> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        Ok(Response::new(self.local.node.commands.task(LocalCommand::RestartAgent).await.into()))
    }

    async fn provision(&self, request: Request<ProvisionRequest>) -> Answer<TaskResponse> {
        let ProvisionRequest { scope, member, objects, dry_run } = request.into_inner();
        self.check_target(&scope, &member)?;
        let objects = crate::commands::provision::decode(&objects)?;
        let command = |result| LocalCommand::Provision { objects, dry_run, result };
        Ok(Response::new(self.local.node.commands.task(command).await.into()))
    }

    async fn blocking_queries(
        &self,
        request: Request<RestartRequest>,
    ) -> Answer<BlockingQueriesResponse> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        let queries = crate::queries::overview::own_queries(self.local.postgres.as_deref())
            .into_iter()
            .collect();
        Ok(Response::new(BlockingQueriesResponse { queries }))
    }

    async fn end_session(&self, request: Request<EndSessionRequest>) -> Answer<TaskResponse> {
        let EndSessionRequest { scope, member, pid, began_ms, only_statement } =
            request.into_inner();
        self.check_target(&scope, &member)?;
        let transaction = (pid, WallTime(began_ms));
        let result = crate::commands::end_session::on_this_member(
            self.local.postgres.as_deref(),
            transaction,
            only_statement,
        );
        Ok(Response::new(result.await.into()))
    }

    async fn check_upgrade(
        &self,
        request: Request<CheckUpgradeRequest>,
    ) -> Answer<CheckUpgradeResponse> {
        let CheckUpgradeRequest { scope, member, question } = request.into_inner();
        self.check_target(&scope, &member)?;
        let question = serde_json::from_slice(&question)
            .map_err(|why| Status::invalid_argument(why.to_string()))?;
        let local = Local { node: self.local.node.clone(), postgres: self.local.postgres.clone() };
        Ok(Response::new(
            match Box::pin(crate::commands::upgrade::questions::answer(&local, question)).await {
                Ok(answer) => CheckUpgradeResponse { answer, error: String::new() },
                Err(why) => CheckUpgradeResponse { answer: Vec::new(), error: why.0 },
            },
        ))
    }

    type FetchUpgradeStream = FileParts;

    async fn fetch_upgrade(
        &self,
        request: Request<FetchUpgradeRequest>,
    ) -> Answer<Self::FetchUpgradeStream> {
        let FetchUpgradeRequest { scope, member, id } = request.into_inner();
        self.check_target(&scope, &member)?;
        let path = howdah_postgres::upgrade::bundle_file(self.local.node.data_dir(), id)
            .map_err(|why| Status::not_found(why.to_string()))?;
        Ok(Response::new(parts_of(tokio::fs::File::open(path).await?.take(u64::MAX))))
    }

    type FetchWalStream = FileParts;

    async fn fetch_wal(&self, request: Request<FetchWalRequest>) -> Answer<FileParts> {
        let FetchWalRequest { scope, member, data_id, timeline, start_lsn, end_lsn } =
            request.into_inner();
        self.check_target(&scope, &member)?;
        let postgres = self
            .local
            .postgres
            .as_ref()
            .filter(|_| self.local.node.statuses.own().data_id.0 == data_id);
        let postgres =
            postgres.ok_or_else(|| Status::failed_precondition("its data was replaced"))?;
        let piece = Piece {
            timeline: Timeline(timeline),
            range: (end_lsn > 0).then_some(start_lsn..end_lsn),
        };
        let opened = fetch_wal::open(postgres, &piece).await;
        Ok(Response::new(parts_of(opened.map_err(|why| Status::not_found(why.to_string()))?)))
    }

    type FetchUnloggedStream = FileParts;

    async fn fetch_unlogged(&self, request: Request<peer::UnloggedRequest>) -> Answer<FileParts> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        let postgres = self.postgres()?;
        let parts = crate::unlogged::send(postgres)
            .await
            .map_err(|why| Status::not_found(why.to_string()))?;
        Ok(Response::new(Box::pin(parts.map_ok(|bytes| FilePart { bytes }).map_err(Status::from))))
    }

    async fn take_unlogged(&self, request: Request<peer::UnloggedRequest>) -> Answer<TaskResponse> {
        let peer::UnloggedRequest { scope, member, source } = request.into_inner();
        self.check_target(&scope, &member)?;
        let node = &self.local.node;
        let postgres = self.postgres()?;
        let fetched = crate::unlogged::fetch(
            node,
            postgres,
            &MemberName(source),
            node.timings().target_catch_up,
        )
        .await;
        fetched
            .map(|()| Response::new(TaskResponse::default()))
            .map_err(|why| Status::aborted(why.to_string()))
    }

    type RestoreObjectsStream = FileParts;

    async fn restore_objects(&self, request: Request<Parcel>) -> Answer<FileParts> {
        let order = self.unpack(request)?;
        let install = self.postgres()?.install();
        let reports = howdah_objects::start(self.local.node.clone(), install.clone(), order);
        let encode =
            |report| Ok(FilePart { bytes: serde_json::json!(report).to_string().into_bytes() });
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(reports).map(encode))))
    }

    type TunnelStream = FileParts;

    async fn tunnel(&self, request: Request<Streaming<Parcel>>) -> Answer<FileParts> {
        let mut parcels = request.into_inner();
        let first = parcels.message().await?.unwrap_or_default();
        self.check_target(&first.scope, &first.member)?;
        let node = &self.local.node;
        if node.state().held().is_none_or(|record| record.holder != node.me) {
            return Err(Status::failed_precondition("it is not the leader"));
        }
        let received =
            tokio_stream::StreamExt::map_while(parcels, |parcel| Some(parcel.ok()?.bytes));
        let (dir, port) = (node.config.socket_dir(), node.config.postgresql.port);
        let answers = howdah_objects::tunnel::to_postgres((&dir, port), received.boxed()).await?;
        Ok(Response::new(Box::pin(
            answers.map_ok(|bytes| FilePart { bytes }).map_err(Status::from),
        )))
    }

    type CopyDataStream = FileParts;

    async fn copy_data(&self, request: Request<Streaming<Parcel>>) -> Answer<FileParts> {
        let mut parcels = request.into_inner();
        let first = parcels.message().await?.unwrap_or_default();
        self.check_target(&first.scope, &first.member)?;
        if self.local.node.config.tls.is_none() {
            return Err(Status::permission_denied(
                "without certificates, anyone could ask for the data",
            ));
        }
        let requests =
            parcels.map_ok(|parcel| parcel.bytes).map_err(|why| why.message().to_owned());
        Ok(file_parts(crate::copies::serve(self.postgres()?.clone(), requests.boxed())))
    }

    type CachedPagesStream = FileParts;

    async fn cached_pages(&self, request: Request<Parcel>) -> Answer<FileParts> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        let files = crate::warming::cached_pages(self.postgres()?).await;
        let parts = (0..files.len()).map(move |index| Ok(files[index].clone()));
        Ok(file_parts(futures::stream::iter(parts).boxed()))
    }

    type WarmUpStream = FileParts;

    async fn warm_up(&self, request: Request<Parcel>) -> Answer<FileParts> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        let postgres = self.postgres()?.clone();
        Ok(file_parts(crate::warming::at_once(self.local.node.clone(), postgres)))
    }

    async fn change_store(&self, request: Request<Parcel>) -> Answer<TaskResponse> {
        let step: Step = self.unpack(request)?;
        let result = Box::pin(step.on_this_member(&self.local.node)).await;
        Ok(Response::new(result.map(|()| Vec::new()).into()))
    }

    async fn reload(&self, request: Request<ReloadRequest>) -> Answer<ReloadResponse> {
        self.check_target(&request.get_ref().scope, &request.get_ref().member)?;
        Ok(Response::new(self.local.node.commands.reload().await.into()))
    }
}
