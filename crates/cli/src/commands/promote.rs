//! `howdah promote`: makes a standby cluster accept writes.

use howdah_rpc::control::PromoteRequest;

use super::act::{Confirm, confirm, follow};
use crate::args::Global;
use crate::client;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub struct PromoteArgs {
    /// Wait until the source has stopped, instead of refusing; a mere restart of the source then promotes, too
    #[arg(long)]
    pub wait: bool,
    /// Promote even if the source has commits that have not arrived; without --wait, even if it is running
    #[arg(long)]
    pub allow_data_loss: bool,
    /// With --allow-data-loss: do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &PromoteArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    if args.allow_data_loss && reached.status.is_standby_cluster() {
        let question = "Commits that have not arrived are lost. If the source is running, there are two primaries afterwards.";
        confirm(question, &Confirm::Type(&reached.status.scope), args.yes)?;
    }
    let request = PromoteRequest { allow_data_loss: args.allow_data_loss, wait: args.wait };
    follow(global.output, false, reached.client.promote(request).await?.into_inner()).await
}
