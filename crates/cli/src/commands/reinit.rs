//! `howdah reinit`: replaces a standby's data with a new copy of the leader's.

use howdah_rpc::control::ReinitRequest;

use super::act::{Confirm, follow, members_exist, show_cluster};
use crate::args::Global;
use crate::client;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub struct ReinitArgs {
    /// Name of the member
    pub member: String,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
    /// Accepted for compatibility with patronictl: the command always waits
    #[arg(long, hide = true)]
    pub wait: bool,
    /// Accepted for compatibility with patronictl: the copy is always from the leader
    #[arg(long, hide = true)]
    pub from_leader: bool,
}

pub(super) async fn run(global: &Global, args: &ReinitArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    members_exist(&reached.status, std::slice::from_ref(&args.member))?;
    show_cluster(global.output, &reached)?;
    let question = format!(
        "Are you sure you want to replace the data of {} with a new copy of the leader's data?",
        args.member
    );
    super::long_work::confirm(global, (&question, &Confirm::Yes, args.yes), |member| {
        member.name.0 == args.member
    })
    .await?;
    let request = ReinitRequest { member: args.member.clone() };
    let stream = reached.client.reinit(request).await?.into_inner();
    follow(global.output, false, stream).await
}
