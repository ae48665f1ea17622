//! `howdah explain`: explains the current leader, or why there is none.

use howdah_rpc::control::ExplainRequest;

use crate::args::Global;
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::{self, changes};

#[derive(Debug, clap::Args)]
pub struct ExplainArgs {
    /// The number of a change of leader in `howdah history` (default: the present leader)
    #[arg(default_value_t = 0, hide_default_value = true)]
    pub epoch: u64,
}

pub(super) async fn run(global: &Global, args: &ExplainArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    let answer = reached.client.explain(ExplainRequest { epoch: args.epoch }).await?.into_inner();
    let view = changes::ExplainView::from(&answer);
    output::print(&output::render(global.output, &view, || changes::explain(&answer))?)?;
    Ok(DONE)
}
