//! `howdah.control.v1`, the API for operators and programs, and the list of its operations.
//!
//! Every member serves it: the state is the same on all members, and commands are forwarded to the Raft leader or to
//! the member that they concern. Each operation implements [`Perform`] in a file of its own, and [`runner`] carries it
//! out. The comment of a method in the `.proto` file names the role that it requires.

pub mod actions;
mod apply;
pub(crate) mod backups;
pub(crate) mod drill;
pub(crate) mod enable_backups;
pub(crate) mod end_session;
mod failover;
pub(crate) mod fence;
mod leader_change;
pub mod members;
mod migrate;
mod passwords;
pub mod pause;
pub mod procedure;
pub mod provision;
mod recover;
pub mod reinit;
mod reload;
mod restart;
mod restart_agent;
mod restore;
mod restore_objects;
pub mod schedule;
pub mod settings;
pub mod standby_cluster;
pub(crate) mod switchover;
mod tokens;
pub mod upgrade;
mod viewers;

use std::pin::Pin;

use howdah_core::cluster::operation::{OperationError, Success};
use howdah_core::forecast::Check;
use howdah_core::{Epoch, MemberName, WallTime};
use howdah_rpc::access::Caller;
use howdah_rpc::control::control_server::Control;
use howdah_rpc::control::*;
use howdah_rpc::convert::named;
use howdah_rpc::error_reason::ErrorReason;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use crate::local::Local;
use crate::queries;
use crate::runner::{self, Perform};
use actions::Action;

type Answer<T> = Result<Response<T>, Status>;
type Streaming<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
type Steps = Streaming<Progress>;

#[derive(Clone)]
pub struct ControlService {
    local: Local,
    route_versions: queries::routes::Versions,
}

impl ControlService {
    pub fn new(local: Local) -> Self {
        Self { local, route_versions: Default::default() }
    }

    /// Starts the operation that `create` makes of the request, and responds with its progress.
    fn start<R, P>(&self, request: Request<R>, create: impl FnOnce(R) -> P) -> Answer<Steps>
    where
        P: Perform<Done = Success, Error = OperationError>,
    {
        let caller = Caller::from_request(&request);
        let progress = runner::start(&self.local.node, &caller, create(request.into_inner()));
        streaming(ReceiverStream::new(progress))
    }

    /// Carries out a request that is an operation with a single response.
    async fn run<P: Perform>(&self, request: Request<P>) -> Result<P::Done, P::Error> {
        runner::run(&self.local.node, &Caller::from_request(&request), request.into_inner()).await
    }
}

fn streaming<T: 'static>(
    items: impl Stream<Item: Into<T>> + Send + 'static,
) -> Answer<Streaming<T>> {
    Ok(Response::new(Box::pin(items.map(|item| Ok(item.into())))))
}

fn as_json(json: serde_json::Result<String>) -> Answer<OverviewResponse> {
    let json = json.map_err(|why| Status::internal(why.to_string()))?;
    Ok(Response::new(OverviewResponse { json }))
}

fn refused(error: OperationError) -> Status {
    ErrorReason::Refused.status(error.to_string())
}

fn dry_run(checks: Vec<Check>) -> Answer<Steps> {
    streaming(tokio_stream::once(howdah_core::progress::Progress::Checks(checks)))
}

#[tonic::async_trait]
impl Control for ControlService {
    type StatusStream = Streaming<ClusterStatus>;
    async fn status(&self, request: Request<StatusRequest>) -> Answer<Self::StatusStream> {
        streaming(queries::reports(self.local.node.clone(), request.into_inner().watch))
    }

    type EventsStream = Streaming<Event>;
    async fn events(&self, request: Request<EventsRequest>) -> Answer<Self::EventsStream> {
        streaming(queries::events(&self.local.node, request.into_inner().follow))
    }

    async fn routes(&self, request: Request<RoutesRequest>) -> Answer<RoutesResponse> {
        let caller = Caller::from_request(&request);
        let (node, versions) = (&self.local.node, &self.route_versions);
        let routes = queries::routes::answer(node, versions, request.into_inner(), &caller).await;
        Ok(Response::new(routes))
    }

    async fn client_rules(
        &self,
        request: Request<howdah_rpc::control::ClientRulesRequest>,
    ) -> Answer<howdah_rpc::control::ClientRulesResponse> {
        let from =
            request.extensions().get::<howdah_rpc::access::Caller>().and_then(|caller| caller.from);
        let known = request.get_ref().known_version;
        Ok(Response::new(queries::client_rules::answer(&self.local.node, known, from).await))
    }

    async fn history(&self, _: Request<HistoryRequest>) -> Answer<HistoryResponse> {
        Ok(Response::new(queries::history(&self.local.node.state())))
    }

    async fn overview(&self, request: Request<OverviewRequest>) -> Answer<OverviewResponse> {
        let caller = Caller::from_request(&request);
        let OverviewRequest { epoch, with_queries } = request.into_inner();
        as_json(serde_json::to_string(
            &queries::overview::answer(&self.local, &caller, Epoch(epoch), with_queries).await,
        ))
    }

    async fn describe_action(&self, request: Request<ActionRequest>) -> Answer<OverviewResponse> {
        as_json(serde_json::to_string(
            &Action::requested(request.get_ref())?.propose(&self.local).await,
        ))
    }

    type RunActionStream = Steps;
    async fn run_action(&self, request: Request<ActionRequest>) -> Answer<Steps> {
        streaming(
            Action::requested(request.get_ref())?
                .run(&self.local, &Caller::from_request(&request))
                .await,
        )
    }

    async fn logs(&self, _: Request<LogsRequest>) -> Answer<LogsResponse> {
        crate::logs::answer(&self.local.node).await.map(Response::new)
    }

    type DrillStream = Steps;
    async fn drill(&self, request: Request<DrillRequest>) -> Answer<Steps> {
        let drill = drill::RunDrill::requested(request.get_ref(), self.local.postgres.clone())?;
        if request.get_ref().dry_run {
            return dry_run(self.local.node.with_view(|view| drill.checks(view)));
        }
        self.start(request, |_| drill)
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Answer<ExplainResponse> {
        let epoch = Epoch(request.into_inner().epoch);
        self.local.node.with_view(|view| queries::explain(view, epoch)).map(Response::new)
    }

    async fn lost(&self, _: Request<LostRequest>) -> Answer<LostResponse> {
        queries::lost::answer(&self.local.node).await.map(Response::new)
    }

    async fn log(&self, _: Request<LogRequest>) -> Answer<LogResponse> {
        queries::log(&self.local.node).map(Response::new)
    }

    async fn audit(&self, _: Request<AuditRequest>) -> Answer<AuditResponse> {
        let entries = self.local.node.state().audits.iter().map(AuditEntry::from).collect();
        Ok(Response::new(AuditResponse { entries }))
    }

    type SwitchoverStream = Steps;
    async fn switchover(&self, request: Request<SwitchoverRequest>) -> Answer<Steps> {
        if request.get_ref().dry_run {
            return dry_run(switchover::checks(&self.local.node, request.get_ref()).0);
        }
        self.start(request, |request| request)
    }

    type FailoverStream = Steps;
    async fn failover(&self, request: Request<FailoverRequest>) -> Answer<Steps> {
        if request.get_ref().dry_run {
            return dry_run(
                self.local.node.with_view(|view| failover::checks(view, request.get_ref()).0),
            );
        }
        self.start(request, |request| request)
    }

    type PromoteStream = Steps;
    async fn promote(&self, request: Request<PromoteRequest>) -> Answer<Steps> {
        self.start(request, standby_cluster::Promote::from)
    }

    type ReinitStream = Steps;
    async fn reinit(&self, request: Request<ReinitRequest>) -> Answer<Steps> {
        self.start(request, |request| reinit::Reinit {
            member: MemberName(request.member),
            wait: true,
        })
    }

    type RestartStream = Steps;
    async fn restart(&self, request: Request<RestartRequest>) -> Answer<Steps> {
        self.start(request, |request| request)
    }

    type ScheduleStream = Steps;
    async fn schedule(&self, mut request: Request<ScheduleRequest>) -> Answer<Steps> {
        let missing = || Status::invalid_argument("the request contains no operation");
        let operation = request.get_mut().operation.take().ok_or_else(missing)?;
        if matches!(&operation, howdah_rpc::control::schedule_request::Operation::Switchover(it) if !it.site.is_empty())
        {
            return Err(Status::invalid_argument(
                "a switchover to another site cannot be scheduled",
            ));
        }
        self.start(request, |request| {
            schedule::Add::new(&self.local.node.state(), WallTime(request.at_ms), operation)
        })
    }

    type FlushStream = Steps;
    async fn flush(&self, request: Request<FlushRequest>) -> Answer<Steps> {
        self.start(request, |request| {
            schedule::Cancel::new(&self.local.node.state(), named(&request.restart_of))
        })
    }

    async fn reload(&self, request: Request<ReloadRequest>) -> Answer<ReloadResponse> {
        Ok(Response::new(self.run(request).await.map_err(reload::status)?.into()))
    }

    type PauseStream = Steps;
    async fn pause(&self, request: Request<PauseRequest>) -> Answer<Steps> {
        self.start(request, |_| pause::Pause { paused: true })
    }

    type ResumeStream = Steps;
    async fn resume(&self, request: Request<ResumeRequest>) -> Answer<Steps> {
        self.start(request, |_| pause::Pause { paused: false })
    }

    type FenceStream = Steps;
    async fn fence(&self, request: Request<FenceRequest>) -> Answer<Steps> {
        self.start(request, |request| fence::Fence {
            member: MemberName(request.member),
            fenced: true,
        })
    }

    type UnfenceStream = Steps;
    async fn unfence(&self, request: Request<UnfenceRequest>) -> Answer<Steps> {
        self.start(request, |request| fence::Fence {
            member: MemberName(request.member),
            fenced: false,
        })
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Answer<CreateTokenResponse> {
        self.run(request).await.map(Response::new).map_err(|error| error.status)
    }

    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Answer<ListTokensResponse> {
        Ok(Response::new(tokens::list(&self.local.node.state())))
    }

    async fn revoke_viewer(
        &self,
        request: Request<RevokeViewerRequest>,
    ) -> Answer<RevokeTokenResponse> {
        tokens::check_name(&request.get_ref().name)?;
        self.run(request).await.map_err(|error| error.status)?;
        Ok(Response::new(RevokeTokenResponse {}))
    }

    async fn renew_certificate(
        &self,
        request: Request<ViewerCertificate>,
    ) -> Answer<ViewerCertificate> {
        viewers::renew(&self.local.node, &Caller::from_request(&request), request.into_inner().pem)
            .await
            .map(Response::new)
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Answer<RevokeTokenResponse> {
        tokens::check_name(&request.get_ref().name)?;
        self.run(request).await.map_err(|error| error.status)?;
        Ok(Response::new(RevokeTokenResponse {}))
    }

    type RotateSecretsStream = Steps;
    async fn rotate_secrets(&self, request: Request<RotateSecretsRequest>) -> Answer<Steps> {
        self.start(request, |request| request)
    }

    async fn get_config(&self, request: Request<GetConfigRequest>) -> Answer<GetConfigResponse> {
        let caller = Caller::from_request(&request);
        Ok(Response::new(settings::current(&self.local.node, &caller, request.get_ref()).await))
    }

    async fn edit_config(&self, request: Request<EditConfigRequest>) -> Answer<EditConfigResponse> {
        Ok(Response::new(self.run(request).await?))
    }

    async fn config_history(
        &self,
        request: Request<ConfigHistoryRequest>,
    ) -> Answer<ConfigHistoryResponse> {
        Ok(Response::new(settings::history(
            &self.local.node.state(),
            &Caller::from_request(&request),
        )))
    }

    async fn backups(&self, request: Request<BackupsRequest>) -> Answer<BackupsResponse> {
        Box::pin(backups::list(&self.local.node, request.into_inner().tasks_only))
            .await
            .map(Response::new)
    }

    async fn start_backup_task(
        &self,
        request: Request<StartBackupTaskRequest>,
    ) -> Answer<BackupTask> {
        let task = backups::BeginTask::requested(&self.local.node, request.get_ref())?;
        backups::run(&self.local.node, &Caller::from_request(&request), task)
            .await
            .map(Response::new)
    }

    async fn restore(&self, request: Request<RestoreRequest>) -> Answer<RestoreResponse> {
        let caller = Caller::from_request(&request);
        restore::answer(&self.local, &caller, request.into_inner()).await.map(Response::new)
    }

    type RestoreObjectsStream = ReceiverStream<Result<RestoreObjectsResponse, Status>>;
    async fn restore_objects(
        &self,
        request: Request<RestoreObjectsRequest>,
    ) -> Answer<Self::RestoreObjectsStream> {
        let caller = Caller::from_request(&request);
        let responses = restore_objects::start(&self.local.node, caller, request.into_inner())?;
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    type EnableBackupsStream = Steps;
    async fn enable_backups(&self, request: Request<EnableBackupsRequest>) -> Answer<Steps> {
        self.start(request, |request| request)
    }

    async fn backup_key(&self, request: Request<BackupKeyRequest>) -> Answer<BackupKeyResponse> {
        backups::key(&self.local.node, &Caller::from_request(&request)).await.map(Response::new)
    }

    async fn backup_section(
        &self,
        _: Request<BackupSectionRequest>,
    ) -> Answer<BackupSectionResponse> {
        let common = howdah_config::common::document(&self.local.node.configured())
            .map_err(|why| ErrorReason::Refused.status(why.to_string()))?;
        Ok(Response::new(BackupSectionResponse {
            json: common["backup"].to_string(),
            common_json: common.to_string(),
        }))
    }

    type AddMemberStream = Steps;
    async fn add_member(&self, request: Request<MemberRequest>) -> Answer<Steps> {
        if request.get_ref().dry_run {
            return dry_run(self.local.node.with_view(|view| vec![view.has_majority()]));
        }
        self.start(request, |request| members::Add(MemberName(request.member)))
    }

    type RemoveMemberStream = Steps;
    async fn remove_member(&self, request: Request<MemberRequest>) -> Answer<Steps> {
        let removal = members::Remove::new(&self.local.node, &request.get_ref().member);
        if request.get_ref().dry_run {
            return dry_run(self.local.node.with_view(|view| removal.checks(view)));
        }
        self.start(request, |_| removal)
    }

    async fn recover(&self, request: Request<RecoverRequest>) -> Answer<RecoverResponse> {
        self.run(request).await.map(Response::new).map_err(refused)
    }

    type RestartAgentStream = Steps;
    async fn restart_agent(&self, request: Request<MemberRequest>) -> Answer<Steps> {
        if request.get_ref().dry_run {
            return dry_run(self.local.node.with_view(|view| vec![view.has_majority()]));
        }
        self.start(request, |request| restart_agent::RestartAgent(MemberName(request.member)))
    }

    type BeginProcedureStream = Steps;
    async fn begin_procedure(&self, request: Request<BeginProcedureRequest>) -> Answer<Steps> {
        let begin = procedure::Begin::requested(&request)?;
        self.start(request, |_| begin)
    }

    type CancelProcedureStream = Steps;
    async fn cancel_procedure(&self, request: Request<CancelProcedureRequest>) -> Answer<Steps> {
        self.start(request, |cancel| cancel)
    }

    type ApplyStream = Steps;
    async fn apply(&self, request: Request<ApplyRequest>) -> Answer<Steps> {
        let apply = apply::Apply::requested(request.get_ref().clone())?;
        self.start(request, |_| apply)
    }

    type UpgradeStream = Steps;

    async fn upgrade(&self, request: Request<UpgradeRequest>) -> Answer<Steps> {
        streaming(upgrade::start(
            self.local.clone(),
            &Caller::from_request(&request),
            request.into_inner(),
        )?)
    }

    async fn migrate(
        &self,
        request: Request<howdah_rpc::control::MigrateRequest>,
    ) -> Answer<howdah_rpc::control::MigrateResponse> {
        if request.get_ref().action.is_none() {
            return Ok(Response::new(migrate::state(
                &self.local.node,
                &request.get_ref().database,
            )));
        }
        let request =
            request.map(|request| migrate::Migrate { local: self.local.clone(), request });
        self.run(request).await.map(Response::new).map_err(refused)
    }

    async fn objects(&self, _: Request<ObjectsRequest>) -> Answer<ObjectsResponse> {
        provision::export(&self.local).await.map(Response::new)
    }

    async fn provision(&self, request: Request<ProvisionRequest>) -> Answer<ProvisionResponse> {
        let ProvisionRequest { json, dry_run } = request.get_ref();
        let objects = provision::decode(json.as_bytes())?;
        let dry_run = *dry_run;
        let request = request.map(|_| provision::Provision { objects, dry_run });
        self.run(request).await.map(Response::new).map_err(refused)
    }
}
