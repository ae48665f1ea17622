//! `howdah switchover`: makes another member the leader, without losing a write.

use howdah_rpc::control::SwitchoverRequest;
use howdah_rpc::control::schedule_request::Operation;

use super::act::{Confirm, confirm, follow, show_cluster};
use super::schedule;
use crate::args::{Global, SwitchoverArgs, When};
use crate::client;
use crate::failure::{DONE, Failure};

pub(super) async fn run(global: &Global, args: &SwitchoverArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    show_cluster(global.output, &reached)?;
    if !args.dry_run {
        let leader = if args.leader.is_empty() { &reached.status.leader } else { &args.leader };
        let question = format!(
            "Are you sure you want to switch over cluster {}? The leader {leader} becomes a standby.",
            reached.status.scope
        );
        confirm(&question, &Confirm::Yes, args.yes)?;
    }
    let request = SwitchoverRequest {
        leader: args.leader.clone(),
        candidate: args.candidate.clone(),
        dry_run: args.dry_run,
    };
    if let Some(When(Some(at_ms))) = args.scheduled {
        return schedule::add(global, &mut reached, at_ms, Operation::Switchover(request)).await;
    }
    let stream = reached.client.switchover(request).await?.into_inner();
    let code = follow(global.output, args.dry_run, stream).await?;
    if code == DONE && !args.dry_run {
        show_cluster(global.output, &client::reach(&endpoints).await?)?;
    }
    Ok(code)
}
