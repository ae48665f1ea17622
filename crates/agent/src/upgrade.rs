//! This member's steps in a major upgrade, and the work around them (docs/protocol.md, "Major upgrades").

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{AdvanceUpgrade, UpgradeChange};
use howdah_core::cluster::upgrade::Attempt;
use howdah_core::member::UpgradeStep;
use howdah_core::member::host::Answer;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::{ClusterState, Problem};
use howdah_node::{Proposer, clock};
use howdah_pgdata::files::IoContext as _;
use howdah_postgres::actions::{checkpoint, end_sessions};
use howdah_postgres::error::RequestError;
use howdah_postgres::upgrade;
use tokio::time::sleep;

use crate::context::Context;
use crate::hand_over;

/// How long the leader may take for each part of the bundle.
const FETCH_LIMIT: Duration = Duration::from_secs(10);
const RESTARTPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// Work that has failed is repeated at this interval, and files that an interruption has left are removed.
const INTERVAL: Duration = Duration::from_secs(60);
/// Tables that cannot be analyzed are tried again at this interval.
const ANALYZE_INTERVAL: Duration = Duration::from_secs(600);
/// An operator is reminded of the old data after this many days.
const REMINDER_DAYS: u64 = 7;

fn failed(why: impl ToString) -> RequestError {
    RequestError::Failed(why.to_string())
}

fn attempt(state: &ClusterState, id: u64) -> Result<&Attempt, RequestError> {
    state
        .upgrades
        .attempt
        .as_ref()
        .filter(|attempt| attempt.id == id)
        .ok_or_else(|| failed("the upgrade has ended"))
}

/// Also notifies if the step is aborted.
struct Running<'a>(&'a Context);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.upgrade_step_ended.notify_one();
    }
}

pub async fn run(context: &Context, id: u64, step: UpgradeStep) -> Result<Answer, RequestError> {
    let postgres = &context.postgres;
    let state = context.node.state();
    let _running = Running(context);
    match step {
        UpgradeStep::Prepare => {
            upgrade::prepare(postgres, id, attempt(&state, id)?.plan.to).await?
        }
        UpgradeStep::Stop => stop(context, attempt(&state, id)?).await?,
        UpgradeStep::Convert => {
            let epoch = attempt(&state, id)?.epoch;
            let end = hand_over::shutdown_end(context).await?.lsn;
            let archive =
                async { context.backups.complete_archive(epoch, end).await.map_err(failed) };
            let (bundle, ()) = tokio::try_join!(upgrade::convert(postgres, id, end), archive)?;
            return Ok(Answer::Bundle(Box::new(bundle)));
        }
        UpgradeStep::FindCheckpoint => {
            return upgrade::last_checkpoint(postgres).await.map(Answer::Checkpoint);
        }
        UpgradeStep::Link => {
            tokio::select! {
                fetched = fetch_bundle(context, id) => fetched?,
                why = context.node.until(|view| attempt(view.state, id).err()) => return Err(why),
            }
            upgrade::link(postgres, id).await?;
        }
        UpgradeStep::AddFiles { as_links } => upgrade::add_files(postgres, id, as_links).await?,
        UpgradeStep::Swap { keep_old } => upgrade::swap(postgres, id, keep_old).await?,
        UpgradeStep::FindOld => upgrade::prepare_undo(postgres).await?,
        UpgradeStep::SwapBack => upgrade::swap_back(postgres, id).await?,
    }
    Ok(Answer::Done)
}

async fn stop(context: &Context, attempt: &Attempt) -> Result<(), RequestError> {
    let postgres = &context.postgres;
    let pid = postgres.server.postmaster().await?;
    let session = postgres.sessions.any_session(postgres.timings().checkpoint_login).await?;
    let _databases = upgrade::hold_databases(postgres).await;
    hand_over::hold_connections(context, attempt.epoch).await;
    end_sessions::end_long_queries(postgres, &session).await?;
    let obstacle = upgrade::stop(postgres, pid, session).await?;
    // After a shutdown, too, this returns only when the guard has found that no process remains.
    postgres.server.kill().await?;
    obstacle.map_or(Ok(()), |why| Err(failed(format!("PostgreSQL was killed, because {why}"))))
}

/// Does nothing on the leader.
async fn fetch_bundle(context: &Context, id: u64) -> Result<(), RequestError> {
    let node = &context.node;
    let state = context.node.state();
    let Some(leader) = state.held().map(|record| &record.holder).filter(|name| **name != node.me)
    else {
        return Ok(());
    };
    let path = upgrade::place_for_bundle(&context.postgres, id).await?;
    let mut file = tokio::fs::File::create(&path).await.context("write", &path)?;
    let mut remote = node.remote(leader).map_err(failed)?;
    let what = format!("the result of pg_upgrade from {leader}");
    crate::fetch::receive(remote.fetch_upgrade(id), (&mut file, &path), FETCH_LIMIT, &what).await
}

/// Runs until the agent ends.
pub async fn watch(context: Arc<Context>) {
    let mut applied = context.node.log.applied();
    let with_upgrade = async {
        // Most clusters never need these two.
        let is_used = applied.wait_for(|applied| !applied.state.upgrades.is_unused()).await.is_ok();
        if is_used {
            tokio::join!(Box::pin(shorten_shutdown(&context)), Box::pin(analyze(&context)));
        }
    };
    tokio::join!(tidy(&context), with_upgrade);
}

async fn tidy(context: &Context) {
    let node = &context.node;
    let mut applied = context.node.log.applied();
    loop {
        let seen = node.state().upgrades.clone();
        let has_old = upgrade::tidy(&context.postgres).await;
        let has_old = has_old
            .inspect_err(|why| tracing::warn!(%why, "cannot remove the files of an upgrade"));
        let reminder =
            seen.way_back().filter(|_| has_old.unwrap_or(false)).and_then(|(last, _)| {
                let days = clock::wall().since(last.at).as_secs() / 86_400;
                (days >= REMINDER_DAYS)
                    .then_some(Problem::OldVersionKept { major: last.plan.from, days })
            });
        node.problems.set(Detector::OldVersion, reminder);
        node.problems
            .set(Detector::DebianCluster, upgrade::debian_cluster(&context.postgres).await);
        tokio::select! {
            true = async { applied.wait_for(|applied| applied.state.upgrades != seen).await.is_ok() } => {}
            () = context.upgrade_step_ended.notified() => {}
            () = tokio::time::sleep_until(clock::next_tick(INTERVAL)) => {}
        }
    }
}

/// Clients wait for the shutdown of the standbys, so these write their buffers before.
async fn shorten_shutdown(context: &Context) {
    let is_due = |view: &ClusterView<'_>| {
        let is_early = view.state.upgrades.attempt.as_ref()?.bundle.is_none();
        (is_early && view.leader() != Some(view.me)).then_some(())
    };
    loop {
        context.node.until(is_due).await;
        if let Err(why) = checkpoint::restartpoint(&context.postgres).await {
            tracing::debug!(%why, "cannot perform a restartpoint");
        }
        sleep(RESTARTPOINT_INTERVAL).await;
    }
}

/// Each leader collects the statistics, until one has completed this.
async fn analyze(context: &Context) {
    let due = |view: &ClusterView<'_>| {
        let last = view.state.upgrades.in_force().filter(|last| !last.is_analyzed)?;
        (view.own.open_epoch == Some(view.state.epoch())).then_some(last.id)
    };
    loop {
        let id = context.node.until(due).await;
        let work = async {
            while let Some(problem) = upgrade::analyze(&context.postgres).await? {
                context.node.problems.set(Detector::Statistics, Some(problem));
                sleep(ANALYZE_INTERVAL).await;
            }
            let command = AdvanceUpgrade::new(id, UpgradeChange::Analyzed);
            context.node.apply(command, Proposer::Member).await.map_err(failed)
        };
        let repeated = async {
            if let Err(why) = work.await {
                tracing::warn!(%why, "cannot collect the statistics after the upgrade");
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = repeated => {}
            () = context.node.until(|view| (due(view) != Some(id)).then_some(())) => {}
        }
        context.node.problems.set(Detector::Statistics, None);
    }
}
