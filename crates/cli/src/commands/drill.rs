//! `howdah drill`: causes a change of leader, and reports what a client has seen.

use howdah_rpc::control::{DrillRequest, HistoryRequest};

use super::act::{Confirm, follow, show_cluster};
use crate::args::{Format, Global};
use crate::client;
use crate::failure::Failure;
use crate::output;
use crate::output::history::DrillView;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DrillKind {
    /// The leader hands over.
    Switchover,
    /// The leader kills its PostgreSQL, and is silent until another member is elected.
    Failover,
}

#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// What the drill causes
    #[arg(value_enum)]
    pub kind: DrillKind,
    /// Show every precondition and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Run the drill although it can lose a logical slot, or commits that wait for no standby
    #[arg(long)]
    pub allow_data_loss: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &DrillArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    show_cluster(global.output, &reached)?;
    let kind = if args.kind == DrillKind::Failover { "failover" } else { "switchover" };
    let DrillArgs { dry_run, allow_data_loss, .. } = *args;
    if !dry_run {
        let scope = &reached.status.scope;
        let may_lose = allow_data_loss && args.kind == DrillKind::Failover;
        let loss = if may_lose { ", and their last commits can be lost" } else { "" };
        let question = format!(
            "This is a real {kind} of cluster {scope}: the sessions of all clients end{loss}. Continue?"
        );
        let how = if may_lose { Confirm::Type(scope) } else { Confirm::Yes };
        super::long_work::confirm(global, (&question, &how, args.yes), |member| member.leads())
            .await?;
    }
    let before = reached.client.history(HistoryRequest {}).await?.into_inner().drills.pop();
    let request = DrillRequest { kind: kind.to_owned(), dry_run, allow_data_loss };
    let steps = reached.client.drill(request).await?.into_inner();
    if dry_run || global.output == Format::Table {
        let code = follow(global.output, dry_run, steps).await?;
        let after = reached.client.history(HistoryRequest {}).await?.into_inner().drills.pop();
        let report = after
            .filter(|result| Some(result) != before.as_ref())
            .map(|result| DrillView::from(&result).text());
        return output::print(&report.unwrap_or_default()).map(|()| code);
    }
    let result = crate::follow::result(steps).await?;
    let after = reached.client.history(HistoryRequest {}).await?.into_inner().drills.pop();
    let drill = after
        .filter(|result| Some(result) != before.as_ref())
        .ok_or(Failure::Refused(result.text))?;
    output::print(&output::render(global.output, &DrillView::from(&drill), String::new)?)?;
    Ok(if result.done { crate::failure::DONE } else { crate::failure::REFUSED })
}
