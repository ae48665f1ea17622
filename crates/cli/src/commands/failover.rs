//! `howdah failover`: replaces a leader that has failed, or that cannot hand over.

use howdah_core::forecast::Precondition;
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState};
use howdah_core::text::plain;
use howdah_rpc::control::FailoverRequest;

use super::act::{Confirm, confirm, follow, say, show_cluster};
use crate::args::{Format, Global};
use crate::client::{self, Reached};
use crate::failure::{DONE, Failure};
use crate::output;

#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    /// The preferred new leader; it wins only if no other eligible member has more WAL
    #[arg(long, value_name = "MEMBER", default_value = "", hide_default_value = true)]
    pub candidate: String,
    /// Move the cluster to this site; this needs a majority of the voters, and usually --allow-data-loss
    #[arg(long, default_value = "", hide_default_value = true)]
    pub site: String,
    /// Show every precondition and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the synchronous standbys, although acknowledged writes may be lost; a majority of members must be reachable
    #[arg(long)]
    pub allow_data_loss: bool,
    /// In maintenance mode: confirm that you have checked that the unreachable leader's PostgreSQL is stopped
    #[arg(long, visible_alias = "leader-is-stopped")]
    pub holder_is_stopped: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &FailoverArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    super::switchover::require_sites(&reached.status, &args.site)?;
    show_cluster(global.output, &reached)?;
    super::switchover::show_voters_at(global.output, &reached.status, &args.site)?;
    let request = FailoverRequest {
        candidate: args.candidate.clone(),
        dry_run: args.dry_run,
        allow_data_loss: args.allow_data_loss,
        holder_is_stopped: args.holder_is_stopped,
        site: args.site.clone(),
    };
    if args.allow_data_loss {
        for line in
            reached.status.members.iter().filter_map(|member| wal_of(member, &reached.status))
        {
            say(global.output, &line)?;
        }
    }
    if !args.dry_run {
        if args.allow_data_loss {
            announce_loss(global.output, &mut reached, request.clone()).await?;
        }
        ask(args, &reached.status.scope)?;
    }
    let stream = reached.client.failover(request).await?.into_inner();
    let code = follow(global.output, args.dry_run, stream).await?;
    if code == DONE && !args.dry_run {
        show_cluster(global.output, &client::reach(&endpoints).await?)?;
    }
    Ok(code)
}

fn wal_of(member: &MemberReport, status: &ClusterReport) -> Option<String> {
    let (timeline, lsn) = member.timeline.zip(member.receive_lsn)?;
    let remark = match member.state {
        MemberState::Unreachable => ", but is unreachable",
        _ if Some(timeline) > status.timeline => ", which is not in the cluster's history",
        _ => "",
    };
    Some(format!("{} has WAL up to {lsn} on timeline {timeline}{remark}.", member.name))
}

/// Prints what a dry run says about the loss, unless the output is JSON or YAML.
async fn announce_loss(
    format: Format,
    reached: &mut Reached,
    request: FailoverRequest,
) -> Result<(), Failure> {
    if format != Format::Table {
        return Ok(());
    }
    let dry_run = FailoverRequest { dry_run: true, ..request };
    let mut stream = reached.client.failover(dry_run).await?.into_inner();
    let name = Precondition::PossibleLoss.to_string();
    while let Some(step) = stream.message().await? {
        if let Some(loss) = step.checks.iter().find(|check| check.name == name) {
            output::print(&format!("Possible loss: {}.\n", plain(&loss.detail)))?;
        }
    }
    Ok(())
}

fn ask(args: &FailoverArgs, scope: &str) -> Result<(), Failure> {
    let (question, how) = if args.allow_data_loss {
        let question = format!(
            "Failover of cluster {scope} without waiting for the synchronous standbys: \
             acknowledged writes may be lost permanently."
        );
        (question, Confirm::Type(scope))
    } else if args.holder_is_stopped {
        let question = format!(
            "Failover of cluster {scope} in maintenance mode: if PostgreSQL is still running on \
             the unreachable leader, there will be two primaries."
        );
        (question, Confirm::Type(scope))
    } else {
        (format!("Are you sure you want to fail over cluster {scope}?"), Confirm::Yes)
    };
    confirm(&question, &how, args.yes)
}
