//! `howdah list` and `howdah topology`: list the members and their states.

use std::time::Duration;

use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use howdah_rpc::control::StatusRequest;

use crate::args::FormatOfPatronictl;
use crate::args::{Global, duration};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::{self, status, summary};

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Print the list again after each change
    #[arg(short = 'W', long)]
    pub watch: bool,
    /// Print the list again every SECONDS seconds
    #[arg(short = 'w', value_name = "SECONDS", value_parser = duration)]
    pub every: Option<Duration>,
    /// Also show what each member is doing, its tags and pending restarts
    #[arg(short = 'e', long, visible_short_alias = 'v', visible_alias = "verbose")]
    pub extended: bool,
    #[command(flatten)]
    pub format: FormatOfPatronictl,
}

/// Minimum interval between two requests of `-w`.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(global: &Global, args: &ListArgs, tree: bool) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let show = |cluster: &ClusterReport, is_stream: bool| -> Result<(), Failure> {
        let view = status::StatusView::from(cluster);
        let table = || {
            let members = if tree { status::topology } else { status::list };
            let shown: Vec<_> =
                cluster.all_members().flat_map(MemberReport::problem_texts).collect();
            members(cluster, args.extended)
                + &summary::below(shown.iter().map(String::as_str), cluster.summary.as_ref())
        };
        let text = if is_stream {
            output::render_next(global.output, &view, table)?
        } else {
            output::render(global.output, &view, table)?
        };
        output::print(&text)
    };
    if !args.watch && args.every.is_none() {
        show(&client::reach(&endpoints).await?.status, false)?;
        return Ok(DONE);
    }
    if let Some(every) = args.every {
        loop {
            show(&client::reach(&endpoints).await?.status, true)?;
            tokio::time::sleep(every.max(MIN_INTERVAL)).await;
        }
    }
    // If the connection breaks, the command connects again. It ends if no member answers.
    loop {
        let mut reached = client::reach(&endpoints).await?;
        let request = StatusRequest { watch: true };
        let mut stream = reached.client.status(request).await?.into_inner();
        while let Ok(Some(status)) = stream.message().await {
            show(&status.into(), true)?;
        }
    }
}
