//! Calls another member's `howdah.peer.v1` with the types of `howdah_core`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use howdah_core::cluster::operation::{OperationError, ReloadError, Reloaded};
use howdah_core::provision::Objects;
use howdah_core::text::Diagnostic;
use howdah_core::{DataId, MemberName, Timeline, WallTime};
use tokio_stream::{Stream, StreamExt as _};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::channel::root_cause;
use crate::convert::decode_refusal;
use crate::convert::operation::TaskResult;
use crate::peer::peer_client::PeerClient;
use crate::peer::{
    CheckUpgradeRequest, CheckUpgradeResponse, EndSessionRequest, FetchUpgradeRequest,
    FetchWalRequest, FilePart, Parcel, ProvisionRequest, ReinitRequest, ReloadRequest,
    RestartRequest, WatchRequest,
};
use crate::status_stream::StatusStream;

/// Another member of the cluster `scope`.
pub struct RemoteMember {
    client: PeerClient<Channel>,
    scope: String,
    name: MemberName,
}

impl RemoteMember {
    pub fn new(channel: Channel, scope: String, name: MemberName) -> Self {
        Self { client: PeerClient::new(channel), scope, name }
    }

    /// Asks the member to send each change of its status, and an unchanged status at the interval `every`. Waits for as long
    /// as that interval.
    pub async fn watch(
        &mut self,
        me: &MemberName,
        every: Duration,
    ) -> Result<StatusStream, Status> {
        let every_ms = u32::try_from(every.as_millis()).unwrap_or(u32::MAX);
        let request = WatchRequest {
            scope: self.scope.clone(),
            member: me.0.clone(),
            every_ms,
            accepts_parts: true,
        };
        let opened = tokio::time::timeout(every, self.client.watch(request)).await;
        let opened = opened.map_err(|_| Status::deadline_exceeded("no answer"))??;
        Ok(StatusStream::new(opened.into_inner()))
    }

    /// Returns when the member has accepted the request.
    pub async fn reinit(&mut self, limit: Duration) -> Result<(), OperationError> {
        let request = ReinitRequest { scope: self.scope.clone(), member: self.name.0.clone() };
        let answer = response(&self.name, limit, self.client.reinit(request)).await?;
        if answer.accepted { Ok(()) } else { Err(decode_refusal(&answer.refusal)) }
    }

    /// Returns when the member has accepted the request.
    pub async fn restart(&mut self, limit: Duration) -> Result<(), OperationError> {
        let request = RestartRequest { scope: self.scope.clone(), member: self.name.0.clone() };
        let answer = response(&self.name, limit, self.client.restart(request)).await?;
        if answer.accepted { Ok(()) } else { Err(decode_refusal(&answer.refusal)) }
    }

    /// Returns when the member has accepted the request.
    pub async fn fail_for_drill(&mut self, limit: Duration) -> Result<(), OperationError> {
        let request = RestartRequest { scope: self.scope.clone(), member: self.name.0.clone() };
        let answer = response(&self.name, limit, self.client.fail_for_drill(request)).await?;
        if answer.accepted { Ok(()) } else { Err(decode_refusal(&answer.refusal)) }
    }

    /// Returns when the member has checked the installed program, and is about to replace its agent.
    pub async fn restart_agent(&mut self, limit: Duration) -> Result<TaskResult, OperationError> {
        let request = RestartRequest { scope: self.scope.clone(), member: self.name.0.clone() };
        Ok(response(&self.name, limit, self.client.restart_agent(request)).await?.into())
    }

    pub async fn provision(
        &mut self,
        objects: &Objects,
        dry_run: bool,
        limit: Duration,
    ) -> Result<TaskResult, OperationError> {
        let objects = serde_json::to_vec(objects).map_err(|_| OperationError::InvalidRequest)?;
        let scope = self.scope.clone();
        let member = self.name.0.clone();
        let request = ProvisionRequest { scope, member, objects, dry_run };
        Ok(response(&self.name, limit, self.client.provision(request)).await?.into())
    }

    pub async fn blocking_queries(
        &mut self,
        limit: Duration,
    ) -> Result<BTreeMap<i32, String>, OperationError> {
        let request = RestartRequest { scope: self.scope.clone(), member: self.name.0.clone() };
        Ok(response(&self.name, limit, self.client.blocking_queries(request))
            .await?
            .queries
            .into_iter()
            .collect())
    }

    /// `began` is the beginning of the session's transaction.
    pub async fn end_session(
        &mut self,
        (pid, began): (i32, WallTime),
        only_statement: bool,
        limit: Duration,
    ) -> Result<TaskResult, OperationError> {
        let scope = self.scope.clone();
        let member = self.name.0.clone();
        let request = EndSessionRequest { scope, member, pid, began_ms: began.0, only_statement };
        Ok(response(&self.name, limit, self.client.end_session(request)).await?.into())
    }

    /// Sends a question, and returns the answer; both are JSON.
    pub async fn check_upgrade(
        &mut self,
        question: Vec<u8>,
        limit: Duration,
    ) -> Result<Result<Vec<u8>, Diagnostic>, OperationError> {
        let request = CheckUpgradeRequest {
            scope: self.scope.clone(),
            member: self.name.0.clone(),
            question,
        };
        let CheckUpgradeResponse { answer, error } =
            response(&self.name, limit, self.client.check_upgrade(request)).await?;
        Ok(if error.is_empty() { Ok(answer) } else { Err(Diagnostic(error)) })
    }

    pub async fn fetch_upgrade(&mut self, id: u64) -> Result<FileParts, Diagnostic> {
        let request =
            FetchUpgradeRequest { scope: self.scope.clone(), member: self.name.0.clone(), id };
        Ok(FileParts(
            self.client.fetch_upgrade(request).await.map_err(|why| cause(&why))?.into_inner(),
        ))
    }

    /// The WAL in `range`, which lies within one segment. Without a range, the history file of the timeline.
    pub async fn fetch_wal(
        &mut self,
        data_id: DataId,
        timeline: Timeline,
        range: Option<Range<u64>>,
    ) -> Result<FileParts, Diagnostic> {
        let Range { start: start_lsn, end: end_lsn } = range.unwrap_or_default();
        let scope = self.scope.clone();
        let member = self.name.0.clone();
        let request = FetchWalRequest {
            scope,
            member,
            data_id: data_id.0,
            timeline: timeline.0,
            start_lsn,
            end_lsn,
        };
        Ok(FileParts(self.client.fetch_wal(request).await.map_err(|why| cause(&why))?.into_inner()))
    }

    fn unlogged_request(&self, source: &MemberName) -> crate::peer::UnloggedRequest {
        crate::peer::UnloggedRequest {
            scope: self.scope.clone(),
            member: self.name.0.clone(),
            source: source.0.clone(),
        }
    }

    /// The unlogged relations of its last clean shutdown as a primary.
    pub async fn fetch_unlogged(&mut self) -> Result<FileParts, Diagnostic> {
        let request = self.unlogged_request(&self.name);
        Ok(FileParts(
            self.client.fetch_unlogged(request).await.map_err(|why| cause(&why))?.into_inner(),
        ))
    }

    /// Returns when the member has fetched those of `source`.
    pub async fn take_unlogged(&mut self, source: &MemberName) -> Result<(), Diagnostic> {
        self.client
            .take_unlogged(self.unlogged_request(source))
            .await
            .map(drop)
            .map_err(|why| cause(&why))
    }

    fn parcel(&self, bytes: Vec<u8>) -> Parcel {
        Parcel { scope: self.scope.clone(), member: self.name.0.clone(), bytes }
    }

    pub async fn restore_objects(&mut self, order: Vec<u8>) -> Result<FileParts, Diagnostic> {
        let reports = self.client.restore_objects(self.parcel(order)).await;
        Ok(FileParts(reports.map_err(|why| cause(&why))?.into_inner()))
    }

    /// Sends these bytes to the member's PostgreSQL, and returns its answers.
    pub async fn tunnel(
        &mut self,
        sent: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<FileParts, Diagnostic> {
        let answers = self.client.tunnel(self.parcels(sent)).await;
        Ok(FileParts(answers.map_err(|why| cause(&why))?.into_inner()))
    }

    fn parcels<S: Stream<Item = Vec<u8>>>(&self, sent: S) -> impl Stream<Item = Parcel> + use<S> {
        let first = tokio_stream::once(self.parcel(Vec::new()));
        first.chain(sent.map(|bytes| Parcel { bytes, ..Parcel::default() }))
    }

    pub async fn copy_data(
        &mut self,
        requests: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<FileParts, Diagnostic> {
        let answers = self.client.copy_data(self.parcels(requests)).await;
        Ok(FileParts(answers.map_err(|why| cause(&why))?.into_inner()))
    }

    pub async fn cached_pages(&mut self) -> Result<FileParts, Diagnostic> {
        let files = self.client.cached_pages(self.parcel(Vec::new())).await;
        Ok(FileParts(files.map_err(|why| cause(&why))?.into_inner()))
    }

    pub async fn warm_up(&mut self) -> Result<FileParts, Diagnostic> {
        let reports = self.client.warm_up(self.parcel(Vec::new())).await;
        Ok(FileParts(reports.map_err(|why| cause(&why))?.into_inner()))
    }

    pub async fn change_store(
        &mut self,
        step: Vec<u8>,
        limit: Duration,
    ) -> Result<TaskResult, OperationError> {
        let request = self.parcel(step);
        Ok(response(&self.name, limit, self.client.change_store(request)).await?.into())
    }

    /// A member that does not respond may have reloaded its configuration nevertheless.
    pub async fn reload(&mut self, limit: Duration) -> Result<Reloaded, ReloadError> {
        let request = ReloadRequest { scope: self.scope.clone(), member: self.name.0.clone() };
        response(&self.name, limit, self.client.reload(request)).await?.into()
    }
}

/// A file that another member is sending.
pub struct FileParts(tonic::Streaming<FilePart>);

impl FileParts {
    /// `None` at the end of the file.
    pub async fn next_part(&mut self) -> Result<Option<Vec<u8>>, Diagnostic> {
        Ok(self.0.message().await.map_err(|why| cause(&why))?.map(|part| part.bytes))
    }

    pub fn into_stream(self) -> impl Stream<Item = Result<Vec<u8>, String>> {
        self.0.map(|part| part.map(|part| part.bytes).map_err(|why| root_cause(&why)))
    }
}

fn cause(status: &Status) -> Diagnostic {
    Diagnostic(status.message().to_owned())
}

async fn response<T>(
    member: &MemberName,
    limit: Duration,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, OperationError> {
    match tokio::time::timeout(limit, request).await {
        Ok(Ok(answer)) => return Ok(answer.into_inner()),
        Ok(Err(why)) => {
            tracing::warn!(%member, why = why.message(), "a request to the member failed")
        }
        Err(_) => {}
    }
    Err(OperationError::MemberUnreachable { member: member.clone() })
}
