//! The leader's part of a switchover: it runs a checkpoint, makes the proxies hold new connections,
//! and stops PostgreSQL.
//!
//! The leader renews its lease until it proposes the transfer to the target. It proposes the
//! transfer only if the control file shows a clean shutdown, and the target has flushed all WAL. If
//! an earlier step fails, the leader normally starts PostgreSQL again in the same epoch. After the
//! transfer, the target leads, or the previous leader reclaims the lease.

use std::time::Duration;

use howdah_core::member::host::Answer;
use howdah_core::{Ballot, Epoch, Lsn, MemberName, Position, Timeline};
use howdah_postgres::actions::stop;
use howdah_postgres::control::{ClusterControlState, ControlData};
use howdah_postgres::failpoint;
use howdah_postgres::local::RequestError;
use howdah_postgres::session::Session;
use howdah_rpc::peer::Status;

use crate::clock;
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
    let pid = postgres.postmaster().await?;
    let session = postgres.session(context.timings().ttl).await?;
    shorten_shutdown(&session, must_stop).await?;
    let between = howdah_core::cascade::upstreams(&postgres.state(), to);
    let is_needed = |member: &MemberName| member == to || between.contains(member);
    let dispensable = stop::other_walsenders(&session, is_needed).await?;
    drop(session);
    // The proxies of all members hold new connections until the job `SwitchOver` ends.
    context.peers.update_proxy(|report| report.handing_over = true);
    wait_for_proxies(context, epoch).await;
    if !stop::stop(postgres, pid, dispensable, context.timings().ttl * 2).await? {
        postgres.kill().await?;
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
    let ttl = context.timings().ttl;
    let all_hold = async {
        let (mut own, mut peer_changes) = (context.peers.own(), context.peers.changes());
        loop {
            // If `doors_epoch` is 0, the member has just started, or does not run `proxy_control`
            // and never reports that it holds connections.
            let holds =
                |status: &Status| status.doors_epoch == 0 || status.doors_hold_epoch == epoch.0;
            let (now, reports) = (clock::boot(), context.peers.all());
            let mut recent = reports.values().filter(|report| now.since(report.at) < ttl);
            let own_holds = holds(&own.borrow_and_update());
            if own_holds && recent.all(|report| holds(&report.status)) {
                return;
            }
            tokio::select! {
                _ = own.changed() => {}
                _ = peer_changes.changed() => {}
            }
        }
    };
    if tokio::time::timeout(ttl * 2 / 5, all_hold).await.is_err() {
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
    let control = ControlData::read(&postgres.install, &postgres.data_dir()).await?;
    if control.state != ClusterControlState::ShutDown {
        return Err(RequestError::Failed(format!(
            "PostgreSQL was not shut down cleanly: {:?}",
            control.state
        )));
    }
    Ok(postgres.disk_end(&control).await?.0)
}

/// Waits until the target has all WAL, and returns the ballot that entitles it to lead.
async fn target_ballot(
    context: &Context,
    to: &MemberName,
    end: Position,
) -> Result<Ballot, RequestError> {
    let deadline = tokio::time::Instant::now() + context.timings().ttl;
    loop {
        let reports = context.peers.all();
        if let Some(status) = reports.get(to).map(|report| &report.status)
            && status.receive_lsn >= end.lsn.0
            && status.timeline == end.timeline.0
        {
            let state = context.postgres.state();
            let tags = state.members.get(to).map(|member| member.tags.clone());
            return Ok(Ballot {
                incarnation: howdah_core::Incarnation(status.incarnation),
                data_id: howdah_core::DataId(status.data_id),
                position: Position {
                    timeline: Timeline(status.timeline),
                    lsn: Lsn(status.receive_lsn),
                },
                history: Vec::new(),
                ineligible: None,
                non_electable: false,
                priority: tags.unwrap_or_default().failover_priority,
            });
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(RequestError::Failed(format!(
                "{to} did not receive the last WAL, up to {end}"
            )));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
