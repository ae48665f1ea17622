//! `howdah history`: lists past leader changes, or the transactions that they lost.

use howdah_rpc::control::{HistoryRequest, LostRequest};

use crate::args::Global;
use crate::client::{self, Client};
use crate::failure::{DONE, Failure};
use crate::output::{self, changes, lost};

#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// Show transactions that were lost in a failover; this asks every member
    #[arg(long)]
    pub lost: bool,
}

pub(super) async fn run(global: &Global, args: &HistoryArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    if args.lost {
        let mut report = lost::Report::default();
        for member in &reached.status.members {
            // Each member reports only the WAL that it has saved itself, so the command asks all of them.
            let ask = async |client: &mut Client| client.lost(LostRequest {}).await;
            match client::ask_one(&member.control_address, &endpoints, ask).await {
                Ok(answer) => report.add(&answer.rescues),
                Err(why) => report.add_unreachable(member.name.as_str(), why),
            }
        }
        output::print(&output::render(global.output, &report, || report.text())?)?;
        return Ok(DONE);
    }
    let answer = reached.client.history(HistoryRequest {}).await?.into_inner();
    let view: Vec<changes::ChangeView> =
        answer.changes.iter().map(changes::ChangeView::from).collect();
    let text = output::render(global.output, &view, || changes::history(&answer.changes))?;
    output::print(&text)?;
    Ok(DONE)
}
