//! Carries out the requests of this member's state machine, each in a Tokio task of its own.
//!
//! A request can be aborted at any `await` or interrupted by a crash, and then repeated. Therefore,
//! unfinished work is marked on disk, and finished work is recognized and not done again.

use std::time::Duration;

use howdah_backup::worker::{new_data, survivor};
use howdah_core::Command;
use howdah_core::member::host::{Answer, HostEvent, HostRequest, RepairFailure, TaskId};
use howdah_core::text::Diagnostic;
use howdah_node::{Proposer, clock};
use howdah_pgdata::failpoint;
use howdah_pgdata::wal::history;
use howdah_postgres::actions::{
    admit_clients, checkpoint, compare_wal, copy, end_sessions, fetch_wal, follow, promise,
    promote, rebuild, start, stop, sync_standbys,
};
use howdah_postgres::error::RequestError;

use super::ControlLoop;
use crate::context::Context;
use crate::upkeep::room;
use crate::{fetch, hand_over, upgrade};

impl ControlLoop {
    pub(super) fn begin(&mut self, id: TaskId, request: HostRequest) {
        let context = self.context.clone();
        let inbox = self.inbox_sender.clone();
        let work = tokio::spawn(async move { carry_out(&context, request).await });
        self.requests.insert(id, work.abort_handle());
        tokio::spawn(async move {
            let result = match work.await {
                Ok(result) => result.map_err(|why| Diagnostic(why.to_string())),
                Err(aborted) if aborted.is_cancelled() => return,
                Err(panicked) => Err(Diagnostic(panicked.to_string())),
            };
            // Fails only if the control loop has ended.
            let _ = inbox.send(super::LoopEvent::Member(HostEvent::Answered { task: id, result }));
        });
    }
}

async fn carry_out(context: &Context, request: HostRequest) -> Result<Answer, RequestError> {
    failpoint::of_request(&request, "begun");
    let began = clock::boot();
    match request {
        HostRequest::Start(_) | HostRequest::PrepareRewind { .. } => {
            room::before_start(context).await
        }
        HostRequest::AdmitClients => room::before_clients(context).await,
        HostRequest::Propose { ref command, .. }
            if matches!(**command, Command::FinishBootstrap(_)) =>
        {
            context.postgres.configuration.adopt_files_of_other_cluster()?;
        }
        _ => {}
    }
    let result = run(context, request.clone()).await;
    if matches!(request, HostRequest::PreparePrimary { .. } | HostRequest::RemoveOldData) {
        fetch::discard_wal(context).await;
    }
    match &result {
        Ok(_) => failpoint::of_request(&request, "done"),
        Err(why) => log_failure(&request, why),
    }
    if let (HostRequest::Propose { command, .. }, Ok(_)) = (&request, &result)
        && matches!(**command, Command::Renew(_))
    {
        context.metrics.renewals.observe(clock::boot().since(began));
    }
    tracing::trace!(took = ?clock::boot().since(began), ?request, "request ended");
    match result {
        Err(RequestError::SourceIsFull(why)) => {
            Ok(Answer::RepairFailed(RepairFailure::SourceIsFull, Diagnostic(why)))
        }
        Err(RequestError::OwnVolume(why)) => {
            Ok(Answer::RepairFailed(RepairFailure::OwnVolume, Diagnostic(why)))
        }
        Err(RequestError::SourceFailed(why)) => {
            Ok(Answer::RepairFailed(RepairFailure::Source, Diagnostic(why)))
        }
        other => other,
    }
}

async fn run(context: &Context, request: HostRequest) -> Result<Answer, RequestError> {
    let (postgres, server) = (&context.postgres, &context.postgres.server);
    match request {
        HostRequest::Save(identity) => postgres.data.save_identity(identity).await?,
        HostRequest::Arm(arming) => server.arm(arming).await?,
        HostRequest::Enforce { epoch, seen, terms } => server.enforce(epoch, seen, terms).await?,
        HostRequest::Grace(terms) => server.set_grace_terms(terms).await?,
        HostRequest::EndGrace { epoch, renewals } => server.end_grace(epoch, renewals).await?,
        HostRequest::Disarm { epoch, renewals, lease_lost } => {
            server.disarm(epoch, renewals, lease_lost).await?;
        }
        HostRequest::Propose { command, limit } => propose(context, *command, limit).await?,
        HostRequest::FindServer => return find_server(context).await,
        HostRequest::ShutDown { is_urgent } => return shut_down(context, is_urgent).await,
        HostRequest::Checkpoint => return checkpoint::complete(postgres).await,
        HostRequest::UnblockReplay => return end_sessions::unblock_replay(postgres).await,
        HostRequest::Kill => server.kill().await?,
        HostRequest::EndWalReceiver { epoch } => {
            return promise::end_walreceiver(postgres, epoch).await;
        }
        HostRequest::FindEnd => return find_end(context).await,
        HostRequest::ReadHistory(timeline) => {
            return Ok(Answer::History(history::read_history(&postgres.data_dir(), timeline)?));
        }
        HostRequest::FetchWal(wanted) => return Box::pin(fetch::wal(context, &wanted)).await,
        HostRequest::AddWal(wanted) => Box::pin(fetch_wal::add(postgres, &wanted)).await?,
        HostRequest::FindMissingWal => return find_missing_wal(context).await,
        HostRequest::Start(start) => return start::start(postgres, start).await,
        HostRequest::Reload => server.reload().await?,
        HostRequest::CompareWal { source, fork } => {
            return compare_wal::compare(postgres, &source, fork).await;
        }
        HostRequest::Follow(upstream) => follow::follow(postgres, &upstream).await?,
        HostRequest::Initdb => new_data::first(&context.backups).await?,
        HostRequest::PrepareRewind { source, epoch, fork } => {
            return rebuild::prepare_rewind(postgres, &source, epoch, fork).await;
        }
        HostRequest::Rewind { source, fork } => {
            new_data::rewind(&context.backups, &source, fork).await?
        }
        HostRequest::Copy { source, epoch } => {
            return new_data::copy(&context.backups, &source, epoch).await;
        }
        HostRequest::UseCopy { keep_old } => copy::use_copy(postgres, keep_old).await?,
        HostRequest::BlockClients => return promote::block_clients(postgres).await,
        HostRequest::Promote { epoch, from, timeline } => {
            Box::pin(fetch::unlogged_tables(context)).await;
            return promote::promote(postgres, epoch, from, timeline).await;
        }
        HostRequest::PreparePrimary { epoch } => admit_clients::prepare(postgres, epoch).await?,
        HostRequest::SetCommitQuorum { epoch, commits } => {
            return sync_standbys::set(postgres, epoch, commits).await;
        }
        HostRequest::AdmitClients => admit_clients::open(postgres).await?,
        HostRequest::HandOver { epoch, to, must_stop } => {
            return hand_over::run(context, epoch, &to, must_stop).await;
        }
        HostRequest::Upgrade { id, step } => {
            return Box::pin(upgrade::run(context, id, step)).await;
        }
        HostRequest::Inspect { running } => {
            return postgres.inspect(running).await.map(Answer::Data);
        }
        HostRequest::ExamineSource(promotion) => {
            return Box::pin(howdah_postgres::source::examine(postgres, promotion)).await;
        }
        HostRequest::RemoveOldData => copy::remove_old_data(postgres).await?,
    }
    Ok(Answer::Done)
}

async fn shut_down(context: &Context, is_urgent: bool) -> Result<Answer, RequestError> {
    hand_over::hold_for_restart(context).await;
    stop::shut_down(&context.postgres, is_urgent).await
}

async fn find_end(context: &Context) -> Result<Answer, RequestError> {
    let (position, history) = context.postgres.current_end().await?;
    Ok(Answer::End { position, history })
}

async fn find_missing_wal(context: &Context) -> Result<Answer, RequestError> {
    // If the guard hangs, the start fails here, before it has begun.
    context.postgres.server.find_postmaster().await?;
    Box::pin(survivor::fetch_archived_wal(&context.node, &context.postgres)).await;
    Ok(Answer::MissingWal(start::missing_wal(&context.postgres).await?))
}

async fn propose(context: &Context, command: Command, limit: Duration) -> Result<(), RequestError> {
    // A release states that no primary runs here, but the guard knows only its own server.
    if matches!(command, Command::Release(_))
        && context.postgres.server.find_postmaster().await?.is_none()
    {
        context.postgres.server.kill_server_in_data_dir().await?;
    }
    let proposed = context.node.propose(command, Proposer::Member, limit).await;
    let index = proposed.map_err(|why| RequestError::Unknown(why.to_string()))?;
    // The Raft leader's answer usually arrives a moment before the entry. The member would then begin the same work again.
    let mut applied = context.node.log.applied();
    let limit = context.node.timings().rpc_timeout;
    let _ = tokio::time::timeout(limit, applied.wait_for(|applied| applied.index >= index)).await;
    Ok(())
}

/// Logs a failed request. If the failure ends a job, the message is only for debugging, because the
/// control loop logs the failure of the job.
fn log_failure(request: &HostRequest, why: &RequestError) {
    match request {
        HostRequest::Propose { command, .. } if matches!(**command, Command::Renew(_)) => {
            tracing::warn!(%why, "the lease was not renewed");
        }
        HostRequest::Propose { command, .. } => {
            tracing::debug!(?command, %why, "proposal rejected")
        }
        HostRequest::Arm(_) => tracing::warn!(%why, "the guard did not accept the deadline"),
        HostRequest::Disarm { .. } => {
            tracing::warn!(%why, "cannot remove the guard's deadline");
        }
        HostRequest::EndWalReceiver { .. } => tracing::warn!(
            %why,
            "killing PostgreSQL, because its WAL receiver is not proven to have ended"
        ),
        HostRequest::RemoveOldData => {
            tracing::warn!(%why, "cannot remove the data that a copy has replaced");
        }
        HostRequest::FetchWal(_) => {
            tracing::warn!(%why, "cannot fetch the WAL that this member lacks")
        }
        HostRequest::Checkpoint => tracing::warn!(%why, "the checkpoint has failed"),
        HostRequest::Reload => {
            tracing::warn!(%why, "cannot make PostgreSQL read its configuration files");
        }
        other => tracing::debug!(request = ?other, %why, "request failed"),
    }
}

async fn find_server(context: &Context) -> Result<Answer, RequestError> {
    let server = &context.postgres.server;
    // If the guard hangs, fail at once instead of after a longer time limit. The task of a promise continues after this
    // failure, and ends the WAL receiver without the guard.
    if server.guard_hangs().await {
        return Err(RequestError::Unknown("the guard does not answer".into()));
    }
    Ok(Answer::Server(server.find_postmaster().await?))
}
