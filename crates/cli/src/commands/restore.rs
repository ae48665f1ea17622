//! `howdah restore`.

use std::time::Duration;

use howdah_rpc::control::restore_request::Action;
use howdah_rpc::control::{BackupsRequest, RestorePlan, RestoreRequest};

use super::act::{Confirm, confirm};
use super::backup::{named_store, report, until_ended};
use crate::args::{Format, Global, RestoreArgs};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::backups::PlanView;
use crate::output::{self, render};
use crate::wait::{Seen, until};

const OPEN_LIMIT: Duration = Duration::from_secs(120);

pub(super) async fn run(global: &Global, args: &RestoreArgs) -> Result<u8, Failure> {
    let client::Reached { mut client, status, .. } =
        client::reach(&client::endpoints(global)?).await?;
    let mut request = RestoreRequest {
        action: action(args),
        from_backup: args.from.clone().unwrap_or_default(),
        accept_gap: args.accept_gap,
        dry_run: false,
        keep_closed: args.keep_closed,
        store: named_store(&status, args.store.as_deref())?,
    };
    if args.discard {
        let members = client
            .backups(BackupsRequest { tasks_only: true })
            .await?
            .into_inner()
            .previous_data_on;
        if members.is_empty() {
            return Err(Failure::Refused("no reachable member keeps previous data".to_owned()));
        }
        confirm(
            &format!("Delete the previous data on {}?", members.join(", ")),
            &Confirm::Yes,
            args.yes,
        )?;
    } else if !args.cancel && (args.dry_run || !args.yes || args.keep_closed) {
        let plan = client
            .restore(RestoreRequest { dry_run: true, ..request.clone() })
            .await?
            .into_inner()
            .plan;
        let plan = plan.unwrap_or_default();
        // A member ignores a field of the request that it does not know.
        if args.keep_closed && !plan.stays_closed {
            let text = "the members run an earlier version, which cannot keep clients out; run `howdah restart --agents` first";
            return Err(Failure::Refused(text.to_owned()));
        }
        let view = PlanView::from(plan);
        if args.dry_run || global.output == Format::Table {
            output::print(&render(global.output, &view, || view.text())?)?;
        }
        // A procedure that does not refuse a restore is cancelled by it.
        for step in &status.steps_in_progress {
            super::act::say(global.output, &format!("This is cancelled: {step}"))?;
        }
        if args.dry_run {
            return Ok(DONE);
        }
        confirm(
            "This stops the cluster and replaces its data.",
            &Confirm::Type(&status.scope),
            args.yes,
        )?;
        (request.from_backup, request.store) = (view.backup, view.store.unwrap_or_default());
    }
    let begun = client.restore(request).await?.into_inner();
    let Some(task) = begun.task else {
        let text = || {
            "the restore is cancelled; the members continue with their present data\n".to_owned()
        };
        output::print(&render(global.output, &serde_json::json!({ "cancelled": true }), text)?)?;
        return Ok(DONE);
    };
    let task = until_ended(global, task).await?;
    let opened = if task.done && !args.discard { until_writable(global).await } else { Ok(()) };
    let plan = begun.plan.filter(|_| task.done && global.output == Format::Table);
    let code = report(global, task)?;
    if let Some(plan) = plan {
        output::print(&outcome(&plan, args.latest))?;
    }
    opened.map(|()| code)
}

/// A recovery that ends elsewhere than its plan fails. One to the latest commit can find further WAL.
fn outcome(plan: &RestorePlan, is_latest: bool) -> String {
    let end = match plan.last_commit.as_str() {
        _ if is_latest => "The last restored commit is the last one in the archive.".to_owned(),
        "" => format!(
            "The data is that of the backup {}, and of the WAL up to the target.",
            plan.backup
        ),
        time => format!("The last restored commit is from {time}."),
    };
    let next = match plan.stays_closed {
        true => format!(
            "Clients are kept out. Check the data with `howdah psql` on {}, restart the applications, and run `howdah resume`.",
            plan.member
        ),
        false => "Restart the applications, because they may remember removed rows.".to_owned(),
    };
    format!("{end}\n{next}\n")
}

pub(super) fn action(args: &RestoreArgs) -> Option<Action> {
    let flags = [
        (args.latest, Action::Latest(true)),
        (args.undo, Action::Undo(true)),
        (args.cancel, Action::Cancel(true)),
        (args.discard, Action::Discard(true)),
    ];
    let time = args.at.map(|at| Action::AtMicros(at.as_microsecond().unsigned_abs()));
    let target = time
        .or(args.to_lsn.map(|lsn| Action::ToLsn(lsn.0)))
        .or(args.to_name.clone().map(Action::ToName));
    target.or(flags.into_iter().find(|(is_set, _)| *is_set).map(|(_, action)| action))
}

async fn until_writable(global: &Global) -> Result<(), Failure> {
    let endpoints = client::endpoints(global)?;
    until(OPEN_LIMIT, async || {
        let status = client::reach(&endpoints).await?.status;
        Ok(match status.not_serving() {
            None => Seen::Done(()),
            Some(_) if status.works_on_leadership() => Seen::Working,
            Some(why) => Seen::Stuck(Failure::Refused(format!(
                "the cluster accepts no writes yet: {why}; see `howdah list`"
            ))),
        })
    })
    .await
}
