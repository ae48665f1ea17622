//! `howdah restart`: restarts PostgreSQL on members, one after the other.

mod agents;

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::message::list;
use howdah_core::operation::Precondition;
use howdah_core::report::{ClusterReport, MemberReport, RestartConditions, RestartOrder};
use howdah_core::{Lsn, MemberName};
use howdah_rpc::control::schedule_request::Operation;
use howdah_rpc::control::{Progress, RestartRequest, SwitchoverRequest};

use super::act::{Confirm, confirm, follow, members_exist, say, show_cluster};
use super::schedule;
use crate::args::{Global, Role, When, seconds};
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure, REFUSED};

#[derive(Debug, Default, clap::Args)]
pub struct RestartArgs {
    /// Names of the members (default: all)
    #[arg(value_name = "MEMBER")]
    pub members: Vec<String>,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value_t)]
    pub role: Role,
    /// Restart only one of these members
    #[arg(long)]
    pub any: bool,
    /// Only members with parameters that need a restart
    #[arg(long)]
    pub pending: bool,
    /// Only members whose PostgreSQL is older than VERSION, for example 15.4
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true)]
    pub pg_version: String,
    /// Maximum time for each member, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub timeout: Option<Duration>,
    /// Restart the standbys first and wait until each is streaming; then switch over and restart the old leader.
    /// If a limit such as max_connections is lowered, the leader restarts first, without a switchover
    #[arg(long, conflicts_with_all = ["any", "role"])]
    pub rolling: bool,
    /// End a rolling restart with a switchover back to the old leader
    #[arg(long, requires = "rolling")]
    pub switch_back: bool,
    /// Begin the restarts at this time, such as 2030-05-01T02:00 (local time) or 2030-05-01T02:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "rolling")]
    pub scheduled: Option<When>,
    /// Restart only Howdah's agents, with the installed program and the current files; PostgreSQL continues to run
    #[arg(long, conflicts_with_all = ["role", "any", "pending", "pg_version", "timeout", "rolling", "scheduled"])]
    pub agents: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

/// Time for a standby to catch up, before the next member is restarted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(global: &Global, args: &RestartArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    show_cluster(global.output, &reached)?;
    if args.agents {
        return agents::run(global, args, &endpoints, &reached.status).await;
    }
    let plan = plan(&reached.status, args)?;
    if args.rolling
        && plan.lowered.is_none()
        && plan.members.iter().any(|it| reached.status.is_leader(it.as_str()))
    {
        super::switchover::show_losses(global.output, &mut reached, "").await?;
    }
    confirm(&question(&plan), &Confirm::Yes, args.yes)?;
    let restarts = Restarts { global, args, endpoints };
    let (mut worst, mut leader_was_restarted) = (DONE, false);
    if let Some(When(Some(at_ms))) = args.scheduled {
        let role = format!("{:?}", args.role).to_lowercase();
        for name in plan.members.iter().map(MemberName::as_str).collect::<BTreeSet<_>>() {
            let request =
                RestartRequest { role: role.clone(), ..restarts.request(name, args.pending) };
            let adding = schedule::add(global, &mut reached, at_ms, Operation::Restart(request));
            worst = worst.max(adding.await?);
        }
        return Ok(worst);
    }
    let mut former_leader = None;
    for (nth, name) in plan.members.iter().map(MemberName::as_str).enumerate() {
        let status = restarts.status().await?;
        let leads = status.is_leader(name);
        if args.rolling && leads && plan.lowered.is_none() && status.members.len() > 1 {
            restarts.wait_for_copies().await?;
            restarts.switch_over(name, "").await?;
            restarts.wait_until_streaming(name, None).await?;
            former_leader = Some(name);
            // The switchover has restarted its PostgreSQL, so it no longer meets these conditions.
            if args.pending || !args.pg_version.is_empty() {
                continue;
            }
        }
        if leader_was_restarted {
            // The standby learns the lower limit from the WAL.
            let leader = status.members.iter().find(|member| member.leads());
            restarts.wait_until_streaming(name, leader.and_then(|it| it.receive_lsn)).await?;
        }
        // A standby that runs with its primary's limit does not report the lower one as pending.
        let code = restarts.restart(name, args.pending && plan.lowered.is_none()).await?;
        worst = worst.max(code);
        leader_was_restarted |= leads && code == DONE;
        if code != DONE
            && (args.rolling || status.member(name).is_some_and(MemberReport::can_restart))
        {
            if let Some(rest) = plan.members.get(nth + 1..).filter(|rest| !rest.is_empty()) {
                say(
                    global.output,
                    &format!("Not restarted, because {name} has failed: {}", list(rest)),
                )?;
            }
            return Ok(REFUSED);
        }
        if args.rolling {
            restarts.wait_until_streaming(name, None).await?;
        }
    }
    if let Some(name) = former_leader.filter(|_| args.switch_back) {
        restarts.wait_until_candidate(name).await?;
        restarts.switch_over("", name).await?;
    }
    Ok(worst)
}

/// The members that meet the conditions of the command, in the order in which they restart.
fn plan(status: &ClusterReport, args: &RestartArgs) -> Result<RestartOrder, Failure> {
    members_exist(status, &args.members)?;
    let version_below = args.pg_version.as_str();
    let conditions = RestartConditions { role: "", pending: args.pending, version_below };
    if conditions.invalid().is_some() {
        return Err(Failure::Usage(format!(
            "--pg-version: {version_below} is not a version, such as 15.4"
        )));
    }
    let is_selected = |member: &&MemberReport| {
        let is_named = args.members.is_empty() || args.members.contains(&member.name.0);
        is_named && args.role.matches(member) && conditions.unmet(member).is_none()
    };
    let mut plan = RestartOrder::of(&status.members.iter().filter(is_selected).collect::<Vec<_>>());
    if args.any {
        plan.members.truncate(1);
    }
    if plan.members.is_empty() {
        return Err(Failure::Refused("no member matches these conditions".to_owned()));
    }
    Ok(plan)
}

fn question(plan: &RestartOrder) -> String {
    let why = plan.lowered.filter(|_| plan.members.len() > 1).map_or(String::new(), |name| {
        format!("To lower {name}, the leader must restart before its standbys. ")
    });
    format!("{why}Are you sure you want to restart PostgreSQL on {}?", list(&plan.members))
}

struct Restarts<'a> {
    global: &'a Global,
    args: &'a RestartArgs,
    endpoints: Endpoints,
}

impl Restarts<'_> {
    async fn status(&self) -> Result<ClusterReport, Failure> {
        Ok(client::reach(&self.endpoints).await?.status)
    }

    fn request(&self, name: &str, pending: bool) -> RestartRequest {
        let timeout = self.args.timeout.map_or(0, |limit| limit.as_millis());
        RestartRequest {
            member: name.to_owned(),
            pending,
            postgres_version_below: self.args.pg_version.clone(),
            timeout_ms: u64::try_from(timeout).unwrap_or(u64::MAX),
            ..RestartRequest::default()
        }
    }

    async fn restart(&self, name: &str, pending: bool) -> Result<u8, Failure> {
        let request = self.request(name, pending);
        let stream = client::reach(&self.endpoints).await?.client.restart(request).await?;
        follow(self.global.output, false, stream.into_inner()).await
    }

    async fn switch_over(&self, leader: &str, candidate: &str) -> Result<(), Failure> {
        match super::switchover::to(self.global.output, &self.endpoints, leader, candidate).await? {
            DONE => Ok(()),
            _ => Err(stopped("the switchover was not completed")),
        }
    }

    /// Waits until the member streams and has replayed the WAL up to `lsn`. Returns at once if it is the leader.
    async fn wait_until_streaming(&self, name: &str, lsn: Option<Lsn>) -> Result<(), Failure> {
        wait_until(&format!("{name} is not streaming, or lags behind,"), async || {
            let status = self.status().await?;
            let has_caught_up = |it: &MemberReport| it.gets_wal() && it.replay_lsn >= lsn;
            Ok(status.is_leader(name) || status.member(name).is_some_and(has_caught_up))
        })
        .await
    }

    /// In synchronous mode, a standby that streams must still become synchronous. It may also have to copy slots.
    async fn wait_until_candidate(&self, name: &str) -> Result<(), Failure> {
        wait_until(&format!("{name} cannot take over, or lacks a slot,"), async || {
            Ok(self.dry_run(name).await?.is_some_and(|it| it.done && !lacks_copy(&it)))
        })
        .await
    }

    /// The switchover would lose a logical slot that no standby has copied yet.
    async fn wait_for_copies(&self) -> Result<(), Failure> {
        wait_until("no standby has a copy of each logical slot", async || {
            Ok(!self.dry_run("").await?.is_some_and(|it| lacks_copy(&it)))
        })
        .await
    }

    async fn dry_run(&self, candidate: &str) -> Result<Option<Progress>, Failure> {
        let candidate = candidate.to_owned();
        let request = SwitchoverRequest { candidate, dry_run: true, ..Default::default() };
        let stream = client::reach(&self.endpoints).await?.client.switchover(request).await?;
        Ok(stream.into_inner().message().await?)
    }
}

fn lacks_copy(dry_run: &Progress) -> bool {
    dry_run.checks.iter().any(|check| check.name == Precondition::SlotCopies.to_string())
}

fn stopped(why: &str) -> Failure {
    Failure::Refused(format!("{why}; the remaining steps were left out; see `howdah list`"))
}

async fn wait_until(
    otherwise: &str,
    reached: impl AsyncFn() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    while !reached().await? {
        if tokio::time::Instant::now() >= deadline {
            return Err(stopped(&format!("{otherwise} after {} s", CATCH_UP_TIMEOUT.as_secs())));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
