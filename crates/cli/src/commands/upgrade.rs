//! `howdah upgrade`: changes to a new major version of PostgreSQL, or back.

use std::time::Duration;

use howdah_core::millis;
use howdah_rpc::control::UpgradeRequest;
use howdah_rpc::control::upgrade_request::Action;

use super::act::{Confirm, Printer, follow, say};
use crate::args::{Format, Global};
use crate::failure::{DONE, Failure};
use crate::{client, output};

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub struct UpgradeArgs {
    /// The new major version, which must be installed on all members
    #[arg(long, value_name = "VERSION", group = "action")]
    pub to: Option<String>,
    /// Return to the old version and its data; all commits since the upgrade are discarded
    #[arg(long, group = "action")]
    pub undo: bool,
    /// Delete the data of the old version; --undo is then no longer possible
    #[arg(long, group = "action")]
    pub finish: bool,
    /// Check everything, rehearse on a copy of the schema, predict the pause, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Continue with the old version if writes would pause for longer, such as 90s or 3min (default: proxy.hold_timeout)
    #[arg(long, value_name = "DURATION", value_parser = pause, conflicts_with_all = ["undo", "finish"])]
    pub max_pause: Option<Duration>,
    /// The standby that keeps the old data for --undo, or `none` (default: one of two standbys that can copy it quickly)
    #[arg(long, value_name = "MEMBER", conflicts_with_all = ["undo", "finish"])]
    pub keep_old: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

pub(super) fn pause(text: &str) -> Result<Duration, &'static str> {
    howdah_config::parse_duration(text)
        .filter(|duration| duration.as_secs() > 0)
        .ok_or("write at least one second, such as 90s or 3min")
}

impl UpgradeArgs {
    /// The action, and what an operator must know to confirm it.
    fn action(&self) -> (Action, &'static str) {
        match &self.to {
            // The cluster knows which versions are possible, and refuses 0.
            Some(to) => (
                Action::To(to.parse().unwrap_or(0)),
                "Open sessions end, and new connections wait during the pause.",
            ),
            None if self.undo => (
                Action::Undo(true),
                "This stops the cluster, and discards all commits since the upgrade.",
            ),
            None => (Action::Finish(true), "The upgrade cannot be undone afterwards. Continue?"),
        }
    }
}

pub(super) async fn run(global: &Global, args: &UpgradeArgs) -> Result<u8, Failure> {
    let client::Reached { mut client, status, .. } =
        client::reach(&client::endpoints(global)?).await?;
    let (action, question) = args.action();
    let format = global.output;
    let request = UpgradeRequest {
        action: Some(action),
        dry_run: true,
        max_pause_ms: args.max_pause.map_or(0, millis),
        keep_old: args.keep_old.clone().unwrap_or_default(),
        skip_rehearsal: false,
    };
    let mut steps = client.upgrade(request.clone()).await.map_err(refusal)?.into_inner();
    let first = steps.message().await?.unwrap_or_default();
    // Without checks, there is nothing to begin: the cluster has that version, or is changing to it.
    let mut printer = Printer::new(format, !first.checks.is_empty());
    if args.dry_run || first.checks.is_empty() || !first.done {
        super::long_work::name(&status, |_| args.dry_run && !args.finish);
        printer.add(&first)?;
        return printer.follow(steps).await;
    }
    if format == Format::Table {
        output::print(&output::progress::checks(&first.checks))?;
    }
    let how = if args.finish { Confirm::Yes } else { Confirm::Type(&status.scope) };
    super::long_work::confirm(global, (question, &how, args.yes), |_| !args.finish).await?;
    let request = UpgradeRequest { dry_run: false, skip_rehearsal: true, ..request };
    let code =
        follow(format, false, client.upgrade(request).await.map_err(refusal)?.into_inner()).await?;
    if code == DONE && args.undo {
        say(
            format,
            "The members keep the data of the new version until you delete it; see `howdah doctor`.",
        )?;
    }
    Ok(code)
}

fn refusal(status: tonic::Status) -> Failure {
    match status.code() {
        tonic::Code::InvalidArgument => Failure::Usage(status.message().to_owned()),
        _ => status.into(),
    }
}
