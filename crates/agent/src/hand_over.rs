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
use howdah_postgres::actions::start::until_gone;
use howdah_postgres::control::{ClusterControlState, ControlData};
use howdah_postgres::failpoint;
use howdah_postgres::local::RequestError;
use howdah_postgres::session::Replication;
use howdah_postgres::settings::parse_application_name;
use howdah_rpc::peer::Status;
use nix::libc;

use crate::clock;
use crate::context::Context;

/// Stops PostgreSQL, and returns the ballot with which the member `to` can receive the lease.
pub async fn run(context: &Context, epoch: Epoch, to: &MemberName) -> Result<Answer, RequestError> {
    let postgres = &context.postgres;
    let pid = postgres.postmaster().await?;
    // This checkpoint runs while clients still write, so that the one at the shutdown is short.
    let session = postgres.session(context.timings.ttl).await?;
    session.checkpoint(context.timings.ttl * 8).await?;
    let serves_target = |sender: &Replication| {
        parse_application_name(&sender.application_name).is_some_and(|(member, _)| member == *to)
    };
    let mut other_walsenders = session.probe().await?.replication;
    other_walsenders.retain(|sender| !serves_target(sender));
    drop(session);
    // The proxies of all members hold new connections until the job `SwitchOver` ends.
    context.peers.update_proxy(|report| report.handing_over = true);
    wait_for_proxies(context, epoch).await;
    postgres.signal(pid, libc::SIGINT, None).await?;
    let stopped = tokio::select! {
        gone = until_gone(postgres, pid, context.timings.ttl * 2) => gone,
        () = end_walsenders(context, &other_walsenders) => false,
    };
    if !stopped {
        postgres.kill().await?;
        return Err(RequestError::Failed(
            "PostgreSQL did not stop in time for the switchover".into(),
        ));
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
    let ttl = context.timings.ttl;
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

/// Ends these WAL senders after a moment. PostgreSQL would otherwise not stop until their standbys
/// have received the last WAL, even if one of them hangs, but only the target needs this WAL. This
/// function does not return; the caller drops it when the server has stopped.
async fn end_walsenders(context: &Context, walsenders: &[Replication]) {
    tokio::time::sleep(context.timings.ttl / 10).await;
    for pid in walsenders.iter().map(|sender| sender.pid) {
        if let Err(why) = context.postgres.signal(pid, libc::SIGTERM, None).await {
            tracing::debug!(pid, %why, "the WAL sender has already ended");
        }
    }
    std::future::pending().await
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
    let deadline = tokio::time::Instant::now() + context.timings.ttl;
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
