//! `howdah switchover`: makes another member the leader, without losing a write.

use howdah_core::forecast::Precondition;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use howdah_rpc::control::schedule_request::Operation;
use howdah_rpc::control::{Progress, SwitchoverRequest};
use howdah_rpc::convert::named;

use super::act::{Confirm, follow, say_lines, show_cluster};
use super::{long_work, schedule};
use crate::args::{Format, Global, When};
use crate::client::{self, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::follow::result;
use crate::output;

#[derive(Debug, clap::Args)]
pub struct SwitchoverArgs {
    /// The current leader; the command is refused if another member is the leader
    #[arg(
        long,
        visible_alias = "primary",
        value_name = "MEMBER",
        default_value = "",
        hide_default_value = true
    )]
    pub leader: String,
    /// The new leader (default: the best candidate)
    #[arg(long, value_name = "MEMBER", default_value = "", hide_default_value = true)]
    pub candidate: String,
    /// Move the cluster to this site
    #[arg(long, default_value = "", hide_default_value = true, conflicts_with = "scheduled")]
    pub site: String,
    /// Show every precondition and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Accept a candidate that sorts text differently than the indexes assume; you must then rebuild them
    #[arg(long, requires = "candidate", conflicts_with = "scheduled")]
    pub allow_collation_change: bool,
    /// Switch over at this time, such as 2030-05-01T02:00 (local time) or 2030-05-01T02:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "dry_run")]
    pub scheduled: Option<When>,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &SwitchoverArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    require_sites(&reached.status, &args.site)?;
    show_cluster(global.output, &reached)?;
    show_voters_at(global.output, &reached.status, &args.site)?;
    if !args.dry_run {
        show_losses(global.output, &mut reached, &args.candidate, &args.site).await?;
        let standby_leader = reached.status.standby_leader().map(|member| member.name.clone());
        let leader = named(&args.leader)
            .or(reached.status.leader.clone())
            .or(standby_leader)
            .unwrap_or_default();
        let question = format!(
            "Are you sure you want to switch over cluster {}? The leader {leader} becomes a standby.",
            reached.status.scope
        );
        let is_now = !matches!(args.scheduled, Some(When(Some(_))));
        let is_concerned =
            |member: &MemberReport| is_now && (member.leads() || member.name.0 == args.candidate);
        long_work::confirm(global, (&question, &Confirm::Yes, args.yes), is_concerned).await?;
    }
    let request = SwitchoverRequest {
        leader: args.leader.clone(),
        candidate: args.candidate.clone(),
        dry_run: args.dry_run,
        allow_collation_change: args.allow_collation_change,
        site: args.site.clone(),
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

/// A member of an earlier version would ignore `--site`, and change the leader within the present site.
pub(super) fn require_sites(status: &ClusterReport, site: &str) -> Result<(), Failure> {
    if site.is_empty() { Ok(()) } else { client::require_supported(status) }
}

/// Before a move to another site, says which failures the cluster will survive there.
pub(super) fn show_voters_at(
    format: Format,
    status: &ClusterReport,
    site: &str,
) -> Result<(), Failure> {
    status
        .prospect_at(site)
        .map_or(Ok(()), |prospect| say_lines(format, &format!("At site {site}: {prospect}")))
}

/// What a change of leader costs according to this dry run, such as slots and tables that are lost.
pub(super) fn losses(dry_run: &Progress) -> Vec<&str> {
    let checks = dry_run.checks.iter().filter(|check| check.cost().is_some());
    checks.map(|check| check.detail.as_str()).collect()
}

/// Prints them before the operator confirms.
pub(super) async fn show_losses(
    format: Format,
    reached: &mut Reached,
    candidate: &str,
    site: &str,
) -> Result<(), Failure> {
    let dry_run = for_notes(format, reached, candidate, site).await?;
    output::print(&output::doctor::left_behind(&losses(&dry_run)))
}

/// A restart of the leader ends the same work as a switchover.
pub(super) async fn show_discarded_work(
    format: Format,
    reached: &mut Reached,
) -> Result<(), Failure> {
    let checks = for_notes(format, reached, "", "").await?.checks;
    let mut work = checks.iter().filter(|check| check.cost() == Some(Precondition::RunningWork));
    work.try_for_each(|check| {
        output::print(&format!("Note: when the leader restarts, {}.\n", check.detail))
    })
}

/// The result of a dry run, or an empty one if no notes can be printed.
async fn for_notes(
    format: Format,
    reached: &mut Reached,
    candidate: &str,
    site: &str,
) -> Result<Progress, Failure> {
    if format != Format::Table {
        return Ok(Progress::default());
    }
    let request = SwitchoverRequest {
        candidate: candidate.to_owned(),
        site: site.to_owned(),
        dry_run: true,
        ..Default::default()
    };
    // If this is refused, the command itself reports why.
    let Ok(stream) = reached.client.switchover(request).await else {
        return Ok(Progress::default());
    };
    result(stream.into_inner()).await
}

/// A switchover as a step of another command. An empty name means any member.
pub(super) async fn to(
    format: Format,
    endpoints: &Endpoints,
    leader: &str,
    candidate: &str,
) -> Result<u8, Failure> {
    let leader = leader.to_owned();
    let candidate = candidate.to_owned();
    let request = SwitchoverRequest { leader, candidate, ..Default::default() };
    let stream = client::reach(endpoints).await?.client.switchover(request).await?;
    follow(format, false, stream.into_inner()).await
}
