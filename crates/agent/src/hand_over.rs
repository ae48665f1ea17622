//! The leader's part of a switchover: it makes the proxies hold new connections, and stops PostgreSQL.
//!
//! The leader renews its lease until it proposes the transfer to the target. It proposes the
//! transfer only if the control file shows a clean shutdown, and the target has flushed all WAL. If
//! an earlier step fails, the leader normally starts PostgreSQL again in the same epoch. After the
//! transfer, the target leads, or the previous leader reclaims the lease.

use std::time::Instant;

use howdah_core::level::V0_7_0;
use howdah_core::member::host::Answer;
use howdah_core::message::size;
use howdah_core::status::{ClusterView, MemberState, UnloggedTables};
use howdah_core::{Ballot, Epoch, MemberName, Position};
use howdah_node::NodeHandle;
use howdah_pgdata::data::control::{ClusterControlState, ControlData};
use howdah_pgdata::data::unlogged;
use howdah_pgdata::failpoint;
use howdah_postgres::actions::{end_sessions, stop};
use howdah_postgres::error::RequestError;

use crate::context::Context;

/// Stops PostgreSQL, and returns the ballot with which the member `to` can receive the lease. With `must_stop`, a query
/// that does not end causes no refusal.
pub async fn run(
    context: &Context,
    epoch: Epoch,
    to: &MemberName,
    must_stop: bool,
) -> Result<Answer, RequestError> {
    let postgres = &context.postgres;
    let timings = context.node.timings();
    let pid = postgres.server.postmaster().await?;
    let session = postgres.sessions.any_session(timings.checkpoint_login).await?;
    let state = context.node.state();
    let between = howdah_core::member::cascade::upstreams(&state, to);
    // At another site, each member may be the one that relays the WAL.
    let may_relay =
        |member: &MemberName| !state.is_at_leaders_site(to) && state.are_at_same_site(member, to);
    let is_needed =
        |member: &MemberName| member == to || between.contains(member) || may_relay(member);
    let dispensable = stop::other_walsenders(&session, is_needed).await?;

    hold_connections(context, epoch).await;
    if !must_stop {
        end_sessions::end_long_queries(postgres, &session).await?;
    }
    drop(session);
    if let Some(why) =
        stop::stop(postgres, pid, dispensable, timings.shutdown_progress, timings.sessions_end)
            .await?
    {
        postgres.server.kill().await?;
        return Err(RequestError::Failed(format!("PostgreSQL was killed, because {why}")));
    }
    failpoint::point("HandOver", "stopped");
    let end = tokio::time::timeout(timings.checks_failed, shutdown_end(context)).await;
    let end =
        end.map_err(|_| RequestError::Failed("the data directory does not answer".into()))??;
    let (ballot, carried) = tokio::join!(
        target_ballot(context, to, end),
        while_progressing(carry_unlogged(context, to, must_stop))
    );
    match carried {
        Err(why) if must_stop => {
            tracing::warn!(%why, "handing over without the unlogged tables, which will be empty")
        }
        other => other?,
    }
    Ok(Answer::HandedOver { end: end.lsn, ballot: Box::new(ballot?) })
}

/// The copy can take any time, during which the leader keeps its lease.
async fn while_progressing(
    copy: impl Future<Output = Result<(), RequestError>>,
) -> Result<(), RequestError> {
    let mut copy = std::pin::pin!(copy);
    loop {
        let before = unlogged::steps();
        match tokio::time::timeout(unlogged::SILENCE_LIMIT, &mut copy).await {
            Ok(result) => return result,
            Err(_) if unlogged::steps() > before => {}
            Err(_) => {
                return Err(RequestError::Failed(
                    "the copy of the unlogged tables makes no progress".into(),
                ));
            }
        }
    }
}

/// Lets the target fetch the files of the unlogged tables.
async fn carry_unlogged(
    context: &Context,
    to: &MemberName,
    must_stop: bool,
) -> Result<(), RequestError> {
    let node = &context.node;
    let state = node.state();
    // The previous release does not know the request.
    if state.members.get(to).is_none_or(|member| member.feature_level < V0_7_0) {
        return Ok(());
    }
    // An operator who fences the leader can wait.
    let is_urgent = must_stop && !state.fenced.contains(&node.me);
    let check_size = |megabytes| match is_urgent && UnloggedTables::copy_seconds(megabytes) > 0 {
        true => Err(RequestError::Failed(format!(
            "their copy of {} would take too long",
            size(megabytes << 20)
        ))),
        false => Ok(()),
    };
    check_size(context.postgres.checks.unlogged_tables().map_or(0, |tables| tables.megabytes))?;
    let Some(kept) = context.postgres.keep_unlogged().await? else { return Ok(()) };
    check_size(kept.bytes() >> 20)?;
    let mut target = node.remote(to).map_err(|why| RequestError::Failed(why.to_string()))?;
    tokio::select! {
        taken = target.take_unlogged(&node.me) => taken.map_err(|why| RequestError::Failed(format!("{to} {why}"))),
        () = node.until(|view| view.recent_status(to).is_none().then_some(())) => {
            Err(RequestError::Failed(format!("{to} has become unreachable")))
        }
    }
}

/// Makes the proxies hold new connections until the job ends, and waits for those of all reachable members, and for the
/// separate ones. The time is limited, because a PgBouncer pauses only when its clients' transactions have ended, and one of
/// them may never end.
pub async fn hold_connections(context: &Context, epoch: Epoch) {
    let node = &context.node;
    let timings = context.node.timings();
    node.statuses.update_proxy(|report| report.handing_over = true);
    let (members_hold, separate) = tokio::join!(
        until_members_hold(node, epoch),
        node.statuses.separate_proxies.until_holding(epoch, &timings)
    );
    if !members_hold || separate.is_some() {
        let proxy = separate.and_then(|call| call.from).map(tracing::field::display);
        tracing::info!(proxy, "stopping PostgreSQL although not all proxies hold new connections");
    }
}

/// Returns false if a time limit has passed. A longer one applies while clients are logging in, and make progress.
async fn until_members_hold(node: &NodeHandle, epoch: Epoch) -> bool {
    let began = Instant::now();
    let timings = node.timings();
    let look = |view: &ClusterView<'_>| {
        let statuses = view.state.members.keys().filter_map(|name| view.recent_status(name));
        // A member without an epoch never reports that it holds connections.
        let awaited: Vec<_> = (statuses.map(|status| status.proxy))
            .filter(|proxy| proxy.epoch.is_some() && proxy.hold_epoch != Some(epoch))
            .collect();
        if awaited.is_empty() {
            return Some(true);
        }
        let awaits_logins = awaited.iter().any(|proxy| proxy.awaits_logins);
        (!awaits_logins && began.elapsed() >= timings.proxies_hold).then_some(false)
    };
    if let Some(all_hold) = node.wait_until(timings.proxies_hold, look).await {
        return all_hold;
    }
    let left = timings.logins.saturating_sub(began.elapsed());
    node.wait_until(left, look).await.unwrap_or(false)
}

/// A requested restart of the primary holds connections, too. Other stops do not wait.
pub async fn hold_for_restart(context: &Context) {
    let own = context.node.statuses.own();
    let state = context.node.state();
    if own.state == MemberState::Restarting
        && !own.in_recovery
        && let Some(record) =
            state.followable().filter(|record| record.holder == context.node.me && !record.evicted)
    {
        hold_connections(context, record.epoch).await;
    }
}

/// The end of the WAL after a clean shutdown of a primary.
pub async fn shutdown_end(context: &Context) -> Result<Position, RequestError> {
    let postgres = &context.postgres;
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    if control.state != ClusterControlState::ShutDown {
        return Err(RequestError::Failed(format!(
            "PostgreSQL was not shut down cleanly: {:?}",
            control.state
        )));
    }
    Ok(postgres.data.disk_end(&control).await?.0)
}

/// Waits until the target has all WAL, and returns the ballot that entitles it to lead.
async fn target_ballot(
    context: &Context,
    to: &MemberName,
    end: Position,
) -> Result<Ballot, RequestError> {
    let ballot = |view: &ClusterView<'_>| {
        let (status, _) = view.status_of(to)?;
        let has_all_wal =
            status.position.timeline == end.timeline && status.position.lsn >= end.lsn;
        let tags = view.state.members.get(to).map(|member| member.tags.clone());
        has_all_wal.then(|| Ballot {
            incarnation: status.incarnation,
            data_id: status.data_id,
            position: status.position,
            priority: tags.unwrap_or_default().failover_priority,
            ..Ballot::default()
        })
    };
    let missing =
        || RequestError::Failed(format!("{to} did not receive the last WAL, up to {end}"));
    // No client can write meanwhile, so the leader does not wait for a target that has become unreachable.
    let outcome = |view: &ClusterView<'_>| match view.recent_status(to) {
        Some(_) => ballot(view).map(Some),
        None => Some(None),
    };
    let limit = context.node.timings().target_catch_up;
    context.node.wait_until(limit, outcome).await.flatten().ok_or_else(missing)
}
