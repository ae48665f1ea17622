//! `howdah failover`: replaces a leader that has failed, or that cannot hand over.

use howdah_rpc::control::FailoverRequest;

use super::act::{Confirm, confirm, follow, show_cluster};
use crate::args::Global;
use crate::client;
use crate::failure::{DONE, Failure};

#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    /// The preferred new leader; it wins only if no other eligible member has more WAL
    #[arg(long, value_name = "MEMBER", default_value = "", hide_default_value = true)]
    pub candidate: String,
    /// Show every precondition and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the synchronous standbys, although acknowledged writes may be lost; a majority of members must be reachable
    #[arg(long)]
    pub allow_data_loss: bool,
    /// In maintenance mode: confirm that you have checked that the unreachable leader's PostgreSQL is stopped
    #[arg(long)]
    pub holder_is_stopped: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &FailoverArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    show_cluster(global.output, &reached)?;
    if !args.dry_run {
        let scope = reached.status.scope.clone();
        if args.allow_data_loss {
            let question = format!(
                "Failover of cluster {scope} without waiting for the synchronous standbys: \
                 acknowledged writes may be lost permanently."
            );
            confirm(&question, &Confirm::Type(&scope), args.yes)?;
        } else if args.holder_is_stopped {
            let question = format!(
                "Failover of cluster {scope} in maintenance mode: if PostgreSQL is still running on \
                 the unreachable leader, there will be two primaries."
            );
            confirm(&question, &Confirm::Type(&scope), args.yes)?;
        } else {
            let question = format!("Are you sure you want to fail over cluster {scope}?");
            confirm(&question, &Confirm::Yes, args.yes)?;
        }
    }
    let request = FailoverRequest {
        candidate: args.candidate.clone(),
        dry_run: args.dry_run,
        allow_data_loss: args.allow_data_loss,
        holder_is_stopped: args.holder_is_stopped,
    };
    let stream = reached.client.failover(request).await?.into_inner();
    let code = follow(global.output, args.dry_run, stream).await?;
    if code == DONE && !args.dry_run {
        show_cluster(global.output, &client::reach(&endpoints).await?)?;
    }
    Ok(code)
}
