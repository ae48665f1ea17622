//! `howdah restart`: restarts PostgreSQL on members, one after the other.

mod by_client;
mod locked_out;

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::activity::sequence::{
    Sequence, SequenceKind, SequenceStep, SequenceTask,
};
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState, RestartConditions, RestartOrder};
use howdah_core::text::list;
use howdah_core::{MemberName, millis};
use howdah_rpc::control::schedule_request::Operation;
use howdah_rpc::control::{CancelProcedureRequest, RestartRequest};

use super::act::{Confirm, follow, members_exist, show_cluster, unknown_member};
use super::{long_work, procedure, schedule};
use crate::args::{Global, Role, When, duration};
use crate::client::{self, Reached};
use crate::failure::{DONE, Failure};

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
    #[arg(long, value_name = "SECONDS", value_parser = duration)]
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
    /// Leave out the remaining steps of the restart that is in progress
    #[arg(long, conflicts_with_all = ["members", "role", "any", "pending", "pg_version", "timeout", "rolling", "scheduled", "agents"])]
    pub cancel: bool,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "force")]
    pub yes: bool,
}

pub(super) async fn run(global: &Global, args: &RestartArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut reached = client::reach(&endpoints).await?;
    client::require_supported(&reached.status)?;
    if args.cancel {
        let stream = reached.client.cancel_procedure(CancelProcedureRequest {}).await?;
        return follow(global.output, false, stream.into_inner()).await;
    }
    show_cluster(global.output, &reached)?;
    let (sequence, question) = match args.agents {
        true => agent_restarts(&reached.status, args)?,
        false => server_restarts(&reached.status, args)?,
    };
    let leader_hands_over = |step: &SequenceStep| {
        step.task == SequenceTask::HandOver && reached.status.is_leader(step.member.as_str())
    };
    let leader_restarts = |step: &SequenceStep| {
        matches!(step.task, SequenceTask::RestartPostgres { .. })
            && reached.status.is_leader(step.member.as_str())
    };
    if sequence.steps.iter().any(leader_hands_over) {
        super::switchover::show_losses(global.output, &mut reached, "", "").await?;
    } else if sequence.steps.iter().any(leader_restarts) && args.scheduled.is_none() {
        super::switchover::show_discarded_work(global.output, &mut reached).await?;
    }
    if args.agents && reached.status.feature_level < howdah_core::level::V0_7_0 {
        locked_out::check(global, &reached.status, &endpoints).await?;
        super::act::say_lines(global.output, &reached.status.new_defaults())?;
    }
    // A session through the proxy of an agent can be on any server.
    let is_now = !matches!(args.scheduled, Some(When(Some(_))));
    let is_concerned = |member: &MemberReport| {
        is_now && (args.agents || sequence.steps.iter().any(|step| step.member == member.name))
    };
    long_work::confirm(global, (&question, &Confirm::Yes, args.yes), is_concerned).await?;
    if let Some(When(Some(at_ms))) = args.scheduled {
        return add_to_schedule(global, args, &mut reached, &sequence, at_ms).await;
    }
    // A single step needs no place in the log, so it is also possible without a majority, or beside another restart.
    if reached.status.voters.has_quorum && sequence.steps.len() > 1 {
        procedure::run(global.output, &endpoints, &reached.status, &sequence).await
    } else {
        by_client::run(global.output, args, &endpoints, &reached.status, &sequence).await
    }
}

impl RestartArgs {
    fn request(&self, member: &MemberName) -> RestartRequest {
        RestartRequest {
            member: member.0.clone(),
            pending: self.pending,
            postgres_version_below: self.pg_version.clone(),
            timeout_ms: self.timeout.map_or(0, millis),
            ..RestartRequest::default()
        }
    }

    fn names(&self, member: &MemberReport) -> bool {
        self.members.is_empty() || self.members.contains(&member.name.0)
    }
}

async fn add_to_schedule(
    global: &Global,
    args: &RestartArgs,
    reached: &mut Reached,
    sequence: &Sequence,
    at_ms: u64,
) -> Result<u8, Failure> {
    let mut worst = DONE;
    for member in sequence.steps.iter().map(|step| &step.member).collect::<BTreeSet<_>>() {
        let restart = Operation::Restart(RestartRequest {
            role: args.role.name().to_owned(),
            ..args.request(member)
        });
        worst = worst.max(schedule::add(global, reached, at_ms, restart).await?);
    }
    Ok(worst)
}

/// The steps, and the question with which the operator confirms them.
fn agent_restarts(
    status: &ClusterReport,
    args: &RestartArgs,
) -> Result<(Sequence, String), Failure> {
    if let Some(name) = args.members.iter().find(|name| status.any_member(name).is_none()) {
        return Err(unknown_member(name));
    }
    let mut members: Vec<_> = status.all_members().filter(|member| args.names(member)).collect();
    check_reachable(members.iter().copied())?;
    // If the new program fails, it does so on a standby.
    members.sort_by_key(|member| member.leads());
    let question = format!(
        "Sessions through the proxy of a member end when its agent restarts. Are you sure you want to restart the \
         agents of {}?",
        list(members.iter().map(|member| &member.name))
    );
    let step = |member: &MemberReport| {
        SequenceStep::new(&member.name, SequenceTask::RestartAgent { was_ready: member.is_ready })
    };
    let steps = members.into_iter().map(step).collect();
    Ok((Sequence::after(status.sequence.as_ref(), SequenceKind::AgentRestart, steps), question))
}

/// The steps, and the question with which the operator confirms them.
fn server_restarts(
    status: &ClusterReport,
    args: &RestartArgs,
) -> Result<(Sequence, String), Failure> {
    let order = plan(status, args)?;
    if args.rolling {
        check_reachable(order.members.iter().filter_map(|name| status.member(name.as_str())))?;
    }
    // With these options, a server is skipped if it has restarted for another reason, such as a switchover.
    let is_conditional = args.pending || !args.pg_version.is_empty();
    let restart = |name: &MemberName| SequenceTask::RestartPostgres {
        timeout_ms: args.timeout.map_or(0, millis),
        only: order.outdated_server(&status.members, name).filter(|_| is_conditional),
    };
    let kind = if args.rolling { SequenceKind::RollingRestart } else { SequenceKind::Restart };
    let mut steps = order.steps(&status.members, kind, restart);
    if let Some(leader) = status.leader.as_ref().filter(|_| args.switch_back)
        && steps.contains(&SequenceStep::new(leader, SequenceTask::HandOver))
    {
        steps.push(SequenceStep::new(leader, SequenceTask::TakeOver));
    }
    let warning = order
        .members
        .iter()
        .find_map(|name| status.without_standby(name.as_str()))
        .map(|text| text + " ");
    Ok((
        Sequence::after(status.sequence.as_ref(), kind, steps),
        warning.unwrap_or_default() + &question(&order),
    ))
}

fn check_reachable<'a>(mut members: impl Iterator<Item = &'a MemberReport>) -> Result<(), Failure> {
    members.find(|member| member.state == MemberState::Unreachable).map_or(Ok(()), |member| {
        let text = format!("{} is unreachable; start it, or name the other members", member.name);
        Err(Failure::Refused(text))
    })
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
        args.names(member) && args.role.matches(member) && conditions.unmet(member).is_none()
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
