//! `howdah history`: lists changes of leader, outages and drills, or the transactions that were lost.

use howdah_rpc::control::{HistoryRequest, LostRequest};

use crate::args::FormatOfPatronictl;
use crate::args::Global;
use crate::client::{self, Client};
use crate::failure::{DONE, Failure};
use crate::output::{self, history, lost};

#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// Show transactions that were lost in a failover; this asks every member
    #[arg(long)]
    pub lost: bool,
    /// Also show the steps of each outage, and what it has lost; in JSON, also drills and outages without a new leader
    #[arg(short, long, conflicts_with = "lost")]
    pub extended: bool,
    #[command(flatten)]
    pub format: FormatOfPatronictl,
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
    let entries = history::entries(&answer);
    // Programs for earlier versions expect only changes of leader.
    let shown = entries.iter().filter(|entry| args.extended || entry.is_change());
    let view: Vec<_> = shown.map(history::EntryView::from).collect();
    let text = output::render(global.output, &view, || history::text(&entries, args.extended))?;
    output::print(&text)?;
    Ok(DONE)
}
