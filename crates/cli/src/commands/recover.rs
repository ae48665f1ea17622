//! `howdah recover`: continues with the remaining members after the majority is lost for good.

use std::fmt::Write as _;
use std::time::Duration;

use howdah_core::report::ClusterReport;
use howdah_core::status::MemberState;
use howdah_core::text::plain;
use howdah_rpc::control::{RecoverRequest, RecoverResponse, Survivor};
use serde::Serialize;
use tokio::time::Instant;

use super::act::{Confirm, confirm, say, say_lines, show_cluster};
use crate::args::{Format, Global};
use crate::client::{self, Endpoints, Reached};
use crate::failure::{DONE, Failure};
use crate::output;
use crate::wait::{Seen, until};

/// Time limit for the first writes, in addition to the lease. PostgreSQL may have much WAL to replay.
const LIMIT: Duration = Duration::from_secs(300);
/// An obstacle is shown when it has lasted this long. While the survivors restart, its hint would be bad advice.
const LASTING: Duration = Duration::from_secs(8);
const AFTER_RECOVERY: &str = "A lost member rejoins automatically when it starts. If it will not return, run `howdah member \
                              replace` or `howdah member remove`.";
const AFTER_CHOICE: &str = "The members of the other side rejoin automatically. `howdah history --lost` then lists the \
                            transactions that only they had.";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("named").multiple(true))]
pub struct RecoverArgs {
    /// The members that are lost, separated by commas; --yes requires this or --keep (default: all that do not answer)
    #[arg(long, value_name = "MEMBER", value_delimiter = ',', group = "named")]
    pub lost: Vec<String>,
    /// If `howdah doctor` shows two sides: continue with that of this member, and discard the other side's writes
    #[arg(long, value_name = "MEMBER", group = "named")]
    pub keep: Option<String>,
    /// Show what would be kept and lost, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Turn off synchronous_mode_strict, so that commits do not wait until a standby has joined
    #[arg(long)]
    pub allow_async: bool,
    /// In maintenance mode: confirm that you have checked that the lost leader's PostgreSQL is stopped
    #[arg(long, visible_alias = "leader-is-stopped")]
    pub holder_is_stopped: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force", requires = "named")]
    pub yes: bool,
}

/// The output for programs. Fields may be added, but not renamed.
#[derive(Debug, Default, Serialize)]
pub struct RecoverView {
    dry_run: bool,
    survivors: Vec<String>,
    lost: Vec<String>,
    last_contact: Option<String>,
    /// The time of the last commit that is kept, if it is known.
    last_commit: Option<String>,
    /// No commit that was acknowledged until `last_contact` is lost.
    loses_nothing: bool,
    possible_loss: String,
    warnings: Vec<String>,
    /// The new leader.
    leader: Option<String>,
}

pub(super) async fn run(global: &Global, args: &RecoverArgs) -> Result<u8, Failure> {
    let mut endpoints = client::endpoints(global)?;
    let format = global.output;
    if let Some(name) = &args.keep {
        endpoints.addresses = vec![address_of(name, &client::reach(&endpoints).await?)?];
    }
    let Reached { mut client, status, .. } = client::reach(&endpoints).await?;
    let request = RecoverRequest {
        lost: args.lost.clone(),
        dry_run: true,
        allow_async: args.allow_async,
        holder_is_stopped: args.holder_is_stopped,
        keep: args.keep.clone().unwrap_or_default(),
    };
    let mut plan = client.recover(request.clone()).await?.into_inner();
    if format == Format::Table {
        output::print(&for_people(&plan))?;
    }
    let mut leader = None;
    if !args.dry_run {
        let question = match &args.keep {
            Some(name) => format!("Cluster {} continues with the side of {name}.", status.scope),
            None => {
                format!("Recovery of cluster {} without {}.", status.scope, plan.lost.join(", "))
            }
        };
        confirm(&question, &Confirm::Type(&status.scope), args.yes)?;
        plan = client
            .recover(RecoverRequest { lost: plan.lost, dry_run: false, ..request })
            .await?
            .into_inner();
        let reached = match plan.continues {
            true => client::reach(&endpoints).await?,
            false => wait_for_leader(format, &endpoints, &plan, status.ttl_ms).await?,
        };
        show_cluster(format, &reached)?;
        say_lines(format, &reached.status.prospect(None, &plan.lost).of_voters())?;
        say(format, if args.keep.is_some() { AFTER_CHOICE } else { AFTER_RECOVERY })?;
        leader = reached.status.leader.map(|name| name.0);
    }
    let view = RecoverView {
        dry_run: args.dry_run,
        survivors: plan.survivors.into_iter().map(|survivor| survivor.name).collect(),
        last_contact: (plan.last_contact_ms > 0).then(|| output::time(plan.last_contact_ms)),
        last_commit: (plan.last_commit_ms > 0).then(|| output::time(plan.last_commit_ms)),
        lost: plan.lost,
        loses_nothing: plan.loses_nothing,
        possible_loss: plan.possible_loss,
        warnings: plan.warnings,
        leader,
    };
    output::print(&output::render(format, &view, String::new)?)?;
    Ok(DONE)
}

/// The two sides can have other members, and each knows only its own.
fn address_of(name: &str, reached: &Reached) -> Result<String, Failure> {
    match reached.status.any_member(name) {
        _ if reached.status.answered_by.0 == name => Ok(reached.address.clone()),
        Some(member) => Ok(member.control_address.clone()),
        None => Err(Failure::Refused(format!(
            "{} does not know {name}; run the command on {name}, or name its address with --endpoint",
            reached.status.answered_by
        ))),
    }
}

fn wal(of: &Survivor) -> String {
    let wal = format!("WAL up to {} on timeline {}", output::lsn(of.lsn), of.timeline);
    match (of.timeline, of.last_commit_ms) {
        (0, _) => "no data".to_owned(),
        (_, 0) => wal,
        (_, at) => format!("last commit at {}, {wal}", output::time(at)),
    }
}

fn labeled_lines(plan: &RecoverResponse) -> Vec<(&'static str, String)> {
    let survivors: Vec<_> = plan
        .survivors
        .iter()
        .map(|survivor| format!("{} ({})", survivor.name, wal(survivor)))
        .collect();
    let mut lines = Vec::from_iter((!plan.continues).then(|| ("Survivors", survivors.join(", "))));
    if !plan.other_side.is_empty() {
        lines.extend(
            (!plan.continues).then(|| ("Not on this side, or silent", plan.lost.join(", "))),
        );
        lines.push((
            "Discarded",
            format!("all commits that only the side of {} has", plan.other_side),
        ));
        return lines;
    }
    lines.extend(
        plan.archive
            .as_ref()
            .map(|survivor| ("Archive", format!("{}; the survivors replay it", wal(survivor)))),
    );
    let contact = match plan.last_contact_ms {
        0 => "before the survivors were last started".to_owned(),
        at => output::time(at),
    };
    let loss = match plan.last_commit_ms {
        at if at > 0 && !plan.loses_nothing => format!("all commits after {}", output::time(at)),
        _ if plan.loses_nothing => {
            "only what the lost members have accepted since that contact".to_owned()
        }
        _ => format!("{}, and whatever the lost members have accepted since", plan.possible_loss),
    };
    lines.extend([
        ("Lost", plan.lost.join(", ")),
        ("Last contact with a majority", contact),
        ("May be lost", loss),
        ("Kept", "settings, tokens, history, and the key of the backups".to_owned()),
    ]);
    lines
}

fn for_people(plan: &RecoverResponse) -> String {
    let warnings = plan.warnings.iter().map(|warning| ("Warning", warning.clone()));
    labeled_lines(plan).into_iter().chain(warnings).fold(
        String::new(),
        |mut text, (label, value)| {
            let _ = writeln!(text, "{label}: {}", plain(&value));
            text
        },
    )
}

fn has_recovered(status: &ClusterReport, plan: &RecoverResponse) -> bool {
    let is_primary = status.members.iter().any(|member| {
        member.leads()
            && member.admits_clients
            && member.state == MemberState::Running
            && member.replication_state.is_none()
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
    let no_leader = || {
        let text = "the recovery has begun, but there is no leader yet; see `howdah explain`";
        Seen::Stuck(Failure::Refused(text.to_owned()))
    };
    let mut last = String::new();
    let mut seen = (None, Instant::now());
    until(LIMIT + Duration::from_millis(ttl_ms), async || {
        let Ok(reached) = client::reach(endpoints).await else { return Ok(no_leader()) };
        let status = &reached.status;
        if has_recovered(status, plan) {
            return Ok(Seen::Done(reached));
        }
        let is_new_group = status.epoch.0 > plan.epoch && status.voters.has_quorum;
        let why = status.not_writable.as_ref().filter(|_| is_new_group).map(ToString::to_string);
        if why != seen.0 {
            seen = (why.clone(), Instant::now());
        }
        if let Some(why) = why.filter(|why| *why != last && seen.1.elapsed() >= LASTING) {
            say(format, &why)?;
            last = why;
        }
        Ok(if status.works_on_leadership() { Seen::Working } else { no_leader() })
    })
    .await
}
