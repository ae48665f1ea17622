//! The leader's part of a switchover: it runs a checkpoint, makes the proxies hold new connections,
//! and stops PostgreSQL.
//!
//! The leader renews its lease until it proposes the transfer to the target. It proposes the
//! transfer only if the control file shows a clean shutdown, and the target has flushed all WAL. If
//! an earlier step fails, the leader normally starts PostgreSQL again in the same epoch. After the
//! transfer, the target leads, or the previous leader reclaims the lease.

use std::time::Duration;

use howdah_core::member::host::Answer;
use howdah_core::report::{ClusterView, MemberStatus};
use howdah_core::{Ballot, Epoch, MemberName, Position};
use howdah_postgres::actions::stop;
use howdah_postgres::control::{ClusterControlState, ControlData};
use howdah_postgres::failpoint;
use howdah_postgres::local::RequestError;
use howdah_postgres::session::Session;

use crate::context::Context;

/// Clients cannot write during the shutdown checkpoint, which takes about as long as the checkpoint before it. If that one
/// takes longer than this, the switchover is refused.
const QUICK_CHECKPOINT: Duration = Duration::from_secs(1);
/// At least this number of checkpoints is tried. More follow while they get shorter.
const MIN_CHECKPOINTS: u32 = 3;

/// Stops PostgreSQL, and returns the ballot with which the member `to` can receive the lease. With `must_stop`, a slow
/// checkpoint does not cause a refusal.
pub async fn run(
    context: &Context,
    epoch: Epoch,
    to: &MemberName,
    must_stop: bool,
) -> Result<Answer, RequestError> {
    let postgres = &context.postgres;
    let pid = postgres.server.postmaster().await?;
    let session = postgres.sessions.session(context.node.timings().checkpoint_login).await?;
    shorten_shutdown(&session, must_stop).await?;
    let between = howdah_core::cascade::upstreams(&context.node.state(), to);
    let is_needed = |member: &MemberName| member == to || between.contains(member);
    let dispensable = stop::other_walsenders(&session, is_needed).await?;
    drop(session);
    // The proxies of all members hold new connections until the job `SwitchOver` ends.
    context.node.statuses.update_proxy(|report| report.handing_over = true);
    wait_for_proxies(context, epoch).await;
    if !stop::stop(postgres, pid, dispensable, context.node.timings().shutdown_progress).await? {
        postgres.server.kill().await?;
        return Err(RequestError::Failed("the shutdown of PostgreSQL made no progress".into()));
    }
    failpoint::point("HandOver", "stopped");
    let end = shutdown_end(context).await?;
    let ballot = Box::new(target_ballot(context, to, end).await?);
    Ok(Answer::HandedOver { end: end.lsn, ballot })
}

/// Waits until the proxies of all reachable members hold new connections. The time is limited,
/// because a PgBouncer pauses only when its clients' transactions have ended, and one of them may
/// never end.
async fn wait_for_proxies(context: &Context, epoch: Epoch) {
    // A member without an epoch never reports that it holds connections.
    let holds = |it: &MemberStatus| it.proxy.epoch.is_none() || it.proxy.hold_epoch == Some(epoch);
    let all_hold = |view: &ClusterView<'_>| {
        view.state
            .members
            .keys()
            .filter_map(|name| view.recent_status(name))
            .all(holds)
            .then_some(())
    };
    if context.node.wait_until(context.node.timings().proxies_hold, all_hold).await.is_none() {
        tracing::info!("continuing the switchover although not all proxies hold new connections");
    }
}

/// Runs checkpoints while clients still write, until one is quick.
async fn shorten_shutdown(session: &Session, must_stop: bool) -> Result<(), RequestError> {
    let mut previous = Duration::MAX;
    for count in 1.. {
        let began = tokio::time::Instant::now();
        session.checkpoint_if_allowed(stop::CHECKPOINT_LIMIT).await?;
        let took = began.elapsed();
        if took <= QUICK_CHECKPOINT || must_stop {
            break;
        }
        if count >= MIN_CHECKPOINTS && took > previous / 4 * 3 {
            return Err(RequestError::Refused(format!(
                "checkpoints take {:.1} s, and writes would stop for about as long; try again when less is written, \
                 or accept this with `howdah failover`",
                took.as_secs_f64()
            )));
        }
        previous = took;
    }
    Ok(())
}

/// The end of the WAL after a clean shutdown of a primary.
async fn shutdown_end(context: &Context) -> Result<Position, RequestError> {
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
    context
        .node
        .wait_until(context.node.timings().target_catch_up, ballot)
        .await
        .ok_or_else(missing)
}
