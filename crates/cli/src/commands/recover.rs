//! `howdah recover`: continues with the remaining members after the majority is lost for good.

use std::fmt::Write as _;
use std::time::Duration;

use howdah_core::report::{ClusterReport, MemberState};
use howdah_core::text::plain;
use howdah_rpc::control::{RecoverRequest, RecoverResponse};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::act::{Confirm, confirm, say, show_cluster};
use crate::args::{Format, Global};
use crate::client::{self, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::output;

/// Time limit for the first writes, in addition to the lease. PostgreSQL may have much WAL to replay.
const LIMIT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// The members that are lost, separated by commas; required with --yes (default: all that do not answer)
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub lost: Vec<String>,
    /// Show what would be kept and lost, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Turn off synchronous_mode_strict, so that commits do not wait until a standby has joined
    #[arg(long)]
    pub allow_async: bool,
    /// In maintenance mode: confirm that you have checked that the lost leader's PostgreSQL is stopped
    #[arg(long)]
    pub holder_is_stopped: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force", requires = "lost")]
    pub yes: bool,
}

/// The output for programs. Fields may be added, but not renamed.
#[derive(Debug, Default, Serialize)]
pub struct RecoverView {
    dry_run: bool,
    survivors: Vec<String>,
    lost: Vec<String>,
    last_contact: Option<String>,
    /// No commit that was acknowledged until `last_contact` is lost.
    loses_nothing: bool,
    possible_loss: String,
    warnings: Vec<String>,
    /// The new leader.
    leader: Option<String>,
}

pub(super) async fn run(global: &Global, args: &RecoverArgs) -> Result<u8, Failure> {
    let (endpoints, format) = (client::endpoints(global)?, global.output);
    let Reached { mut client, status, .. } = client::reach(&endpoints).await?;
    let (allow_async, holder_is_stopped) = (args.allow_async, args.holder_is_stopped);
    let request =
        RecoverRequest { lost: args.lost.clone(), dry_run: true, allow_async, holder_is_stopped };
    let mut plan = client.recover(request.clone()).await?.into_inner();
    if format == Format::Table {
        output::print(&for_people(&plan))?;
    }
    let mut leader = None;
    if !args.dry_run {
        let question =
            format!("Recovery of cluster {} without {}.", status.scope, plan.lost.join(", "));
        confirm(&question, &Confirm::Type(&status.scope), args.yes)?;
        plan = client
            .recover(RecoverRequest { lost: plan.lost, dry_run: false, ..request })
            .await?
            .into_inner();
        let reached = wait_for_leader(format, &endpoints, &plan, status.ttl_ms).await?;
        show_cluster(format, &reached)?;
        say(
            format,
            "A lost member rejoins automatically when it starts. If it will not return, run `howdah member replace` \
                     or `howdah member remove`.",
        )?;
        leader = reached.status.leader.map(|name| name.0);
    }
    let view = RecoverView {
        dry_run: args.dry_run,
        survivors: plan.survivors.into_iter().map(|survivor| survivor.name).collect(),
        last_contact: (plan.last_contact_ms > 0).then(|| output::time(plan.last_contact_ms)),
        lost: plan.lost,
        loses_nothing: plan.loses_nothing,
        possible_loss: plan.possible_loss,
        warnings: plan.warnings,
        leader,
    };
    output::print(&output::render(format, &view, String::new)?)?;
    Ok(DONE)
}

fn for_people(plan: &RecoverResponse) -> String {
    let survivors = plan.survivors.iter().map(|it| match it.timeline {
        0 => format!("{} (no data)", it.name),
        timeline => {
            format!("{} (WAL up to {} on timeline {timeline})", it.name, output::lsn(it.lsn))
        }
    });
    let contact = match plan.last_contact_ms {
        0 => "before the survivors were last started".to_owned(),
        at => output::time(at),
    };
    let lines = [
        ("Survivors", survivors.collect::<Vec<_>>().join(", ")),
        ("Lost", plan.lost.join(", ")),
        ("Last contact with a majority", contact),
        (
            "May be lost",
            format!("{}, and whatever the lost members have accepted since", plan.possible_loss),
        ),
        ("Kept", "settings, tokens, history, backups and their key".to_owned()),
    ];
    let warnings = plan.warnings.iter().map(|warning| ("Warning", warning.clone()));
    lines.into_iter().chain(warnings).fold(String::new(), |mut text, (label, value)| {
        let _ = writeln!(text, "{label}: {}", plain(&value));
        text
    })
}

fn has_recovered(status: &ClusterReport, plan: &RecoverResponse) -> bool {
    let is_primary = status.members.iter().any(|it| {
        it.leads()
            && it.admits_clients
            && it.state == MemberState::Running
            && it.replication_state.is_none()
    });
    let accepts_writes = status.not_serving().is_none() || plan.commits_wait;
    status.epoch.0 > plan.epoch && status.voters.has_quorum && is_primary && accepts_writes
}

/// The agents restart in the meantime, so a member that does not answer is no error.
async fn wait_for_leader(
    format: Format,
    endpoints: &Endpoints,
    plan: &RecoverResponse,
    ttl_ms: u64,
) -> Result<Reached, Failure> {
    let (deadline, mut last) =
        (Instant::now() + LIMIT + Duration::from_millis(ttl_ms), String::new());
    while Instant::now() < deadline {
        sleep(PAUSE).await;
        let Ok(reached) = client::reach(endpoints).await else { continue };
        let status = &reached.status;
        if has_recovered(status, plan) {
            return Ok(reached);
        }
        let is_new_group = status.epoch.0 > plan.epoch && status.voters.has_quorum;
        let why = status.not_writable.as_ref().filter(|_| is_new_group).map(ToString::to_string);
        if let Some(why) = why.filter(|why| *why != last) {
            say(format, &why)?;
            last = why;
        }
    }
    Err(Failure::Refused(
        "the recovery has begun, but there is no leader yet; see `howdah explain`".to_owned(),
    ))
}
