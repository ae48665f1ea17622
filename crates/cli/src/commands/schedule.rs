//! `--scheduled`, and `howdah flush`.

use howdah_core::status;
use howdah_rpc::control::{FlushRequest, ScheduleRequest, schedule_request};

use super::act::{follow, members_exist};
use crate::args::{Global, ScheduledKind};
use crate::client::{self, Reached};
use crate::failure::{DONE, Failure};

#[derive(Debug, clap::Args)]
pub struct FlushArgs {
    /// What to cancel
    #[arg(value_enum)]
    pub operation: ScheduledKind,
    /// Only if these members would restart or hand over (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Accepted for compatibility with patronictl: the command never asks
    #[arg(long, hide = true)]
    pub force: bool,
}

pub(super) async fn add(
    global: &Global,
    reached: &mut Reached,
    at_ms: u64,
    operation: schedule_request::Operation,
) -> Result<u8, Failure> {
    let stream = reached.client.schedule(ScheduleRequest { at_ms, operation: Some(operation) });
    follow(global.output, false, stream.await?.into_inner()).await
}

pub(super) async fn flush(global: &Global, args: &FlushArgs) -> Result<u8, Failure> {
    let mut reached = client::reach(&client::endpoints(global)?).await?;
    members_exist(&reached.status, &args.members)?;
    let is_restart = args.operation == ScheduledKind::Restart;
    let operation =
        if is_restart { status::ScheduledKind::Restart } else { status::ScheduledKind::Switchover };
    let mut entries = std::mem::take(&mut reached.status.scheduled);
    entries.retain(|scheduled| {
        scheduled.kind == operation
            && (args.members.is_empty() || args.members.contains(&scheduled.member.0))
    });
    if entries.is_empty() {
        return Err(Failure::Refused(format!(
            "no such {operation} is scheduled; see `howdah list`"
        )));
    }
    let mut worst = DONE;
    for entry in entries {
        let restart_of = if is_restart { entry.member.0 } else { String::new() };
        let stream = reached.client.flush(FlushRequest { restart_of }).await?;
        worst = worst.max(follow(global.output, false, stream.into_inner()).await?);
    }
    Ok(worst)
}
