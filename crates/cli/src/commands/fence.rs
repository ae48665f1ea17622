//! `howdah fence` and `howdah unfence`: stop and start PostgreSQL on one member.

use howdah_rpc::control::{FenceRequest, UnfenceRequest};

use super::act::{Confirm, follow, members_exist, show_cluster};
use crate::args::Global;
use crate::client;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub struct FenceArgs {
    /// Name of the member
    pub member: String,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &FenceArgs, fence: bool) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    members_exist(&reached.status, std::slice::from_ref(&args.member))?;
    let member = args.member.clone();
    if !fence {
        let stream = reached.client.unfence(UnfenceRequest { member }).await?.into_inner();
        return follow(global.output, false, stream).await;
    }
    show_cluster(global.output, &reached)?;
    let question = if reached.status.is_leader(&member) {
        super::switchover::show_losses(global.output, &mut reached, "", "").await?;
        format!(
            "{member} is the leader. If a standby is ready, it takes over; otherwise the cluster has \
             no primary. Are you sure you want to fence {member}?"
        )
    } else {
        let warning =
            reached.status.without_standby(&member).map(|text| text + " ").unwrap_or_default();
        format!(
            "{warning}Are you sure you want to stop PostgreSQL on {member} and keep it stopped?"
        )
    };
    super::long_work::confirm(global, (&question, &Confirm::Yes, args.yes), |other| {
        other.name.0 == member
    })
    .await?;
    let stream = reached.client.fence(FenceRequest { member }).await?.into_inner();
    follow(global.output, false, stream).await
}
