//! Continues the cluster in a new Raft group after the loss of the majority, or with one of its two sides.

mod evidence;
mod plan;

use howdah_consensus::{Apart, Survey};
use howdah_core::cluster::command::{BeginAudit, EndAudit, Overrule};
use howdah_core::cluster::membership::MembershipRefusal;
use howdah_core::cluster::operation::{AuditEnd, Operation, OperationError, Success};
use howdah_core::cluster::plans::succession::Rival;
use howdah_core::cluster::settings::NotStrict;
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::level::V0_7_0;
use howdah_core::status::ClusterView;
use howdah_core::text::{Diagnostic, list};
use howdah_core::{Audit, ClusterId, ClusterState, Command, Settings, WallTime};
use howdah_node::{Proposer, clock};
use howdah_rpc::control::{RecoverRequest, RecoverResponse};

use crate::runner::{ForAudit, Perform, Run};

impl ForAudit<Success> for RecoverResponse {
    fn for_audit(&self) -> Success {
        Success::Recovered
    }
}

impl Perform for RecoverRequest {
    const NEEDS_MAJORITY: bool = false;
    type Done = RecoverResponse;
    type Error = OperationError;

    /// The old group can record nothing, so the entry is a part of the new group's first state.
    fn for_audit(&self) -> Option<Operation> {
        None
    }

    async fn perform(self, run: &Run) -> Result<RecoverResponse, OperationError> {
        if run.node.state().is_standby_cluster() && run.node.log.apart().is_none() {
            return Err(OperationError::StandbyCluster(
                howdah_core::cluster::standby_cluster::StandbyRefusal::NeedsAdoption,
            ));
        }
        let me = &run.node.me;
        let keeps = self.keep == run.node.me.0;
        let refusal = match run.node.log.apart() {
            Some(Apart::Stopped(rival)) if rival.has_dismissed_us => {
                MembershipRefusal::Dismissed(me.clone())
            }
            Some(Apart::Stopped(rival)) if keeps => {
                return Box::pin(found_group(&self, run, Some(rival))).await;
            }
            Some(Apart::Running(rival)) if keeps => {
                return overrule(&self, run, rival.group.group, rival.member.0).await;
            }
            Some(Apart::Rejects { group, address, .. }) if keeps => {
                return overrule(&self, run, group, address).await;
            }
            Some(Apart::Stopped(rival)) => MembershipRefusal::TwoSides([me.clone(), rival.member]),
            Some(Apart::Running(rival)) if run.node.log.status().quorum => {
                MembershipRefusal::TwoSides([me.clone(), rival.member])
            }
            _ if !self.keep.is_empty() => MembershipRefusal::OneSide(me.clone()),
            _ if run.node.state().cluster_id == ClusterId(0) => {
                MembershipRefusal::NoLog(me.clone())
            }
            _ => return Box::pin(found_group(&self, run, None)).await,
        };
        Err(OperationError::Membership(refusal))
    }
}

/// With a `rival`, this side has stopped for it, and the operator has chosen this side.
async fn found_group(
    request: &RecoverRequest,
    run: &Run,
    rival: Option<Rival>,
) -> Result<RecoverResponse, OperationError> {
    let node = &run.node;
    let failed = |why: std::io::Error| OperationError::FailedOn {
        member: node.me.clone(),
        cause: Diagnostic(why.to_string()),
    };
    let survey = settled_survey(run).await.map_err(failed)?;
    let surveyed_at = clock::wall();
    let members = node.with_view(|view| {
        check_group(view, &survey, rival.is_some())?;
        evidence::answering(view, &survey).map_err(OperationError::Membership)
    })?;
    let mut plan = plan::checked(&survey, &members, request)?;
    let mut archive = evidence::archive(node, &survey.newest.state, &members).await;
    if let Some(rival) = &rival {
        // What the archive has beyond this side's data is the other side's.
        plan.overrules = Some(rival.group.group);
        archive.replayed = None;
        archive.warnings.retain(|_| archive.timeline == howdah_core::Timeline::default());
    }
    (plan.archived, plan.archived_timeline) =
        (archive.replayed.map(|(end, _)| end), archive.timeline);
    let mut response = plan::describe((&survey, surveyed_at), &members, (&plan, &archive), request);
    response.other_side = rival.map(|rival| rival.member.0).unwrap_or_default();
    if request.dry_run {
        return Ok(response);
    }
    let who = run.caller.name();
    let lost = list(&plan.lost);
    tracing::warn!(%who, from = %run.caller.address(), %lost, "received command: {}", Operation::Recover);
    let group = survey.newest.new_group(node.me.clone(), node.log.status().node_id, clock::wall());
    let mut state = survey.newest.state.recovered(&plan, &group);
    let mut index = group.index();
    for command in first_commands(run, &state, request.allow_async, group.now) {
        index += 1;
        state.apply(index, command);
    }
    node.log.found_successor(state, index).map_err(failed)?;
    Ok(response)
}

/// Lets the nodes of a group that has stopped join this one.
async fn overrule(
    request: &RecoverRequest,
    run: &Run,
    group: ClusterId,
    other_side: String,
) -> Result<RecoverResponse, OperationError> {
    let state = run.node.state();
    let at = clock::wall();
    if !request.dry_run {
        let mut commands = first_commands(run, &state, false, at);
        commands.insert(1, Overrule { group, at }.into());
        for command in commands {
            run.node.apply(command, Proposer::Operator).await?;
        }
    }
    Ok(RecoverResponse {
        other_side,
        continues: true,
        epoch: state.epoch().0,
        ..RecoverResponse::default()
    })
}

/// Just after the loss, a survivor still counts on its last contact with the majority.
async fn settled_survey(run: &Run) -> std::io::Result<Survey> {
    let survey = run.node.log.survey().await?;
    let is_undecided = |view: &ClusterView<'_>| {
        !majority_answers(view, &survey) && survey.copies.values().any(|copy| copy.has_quorum)
    };
    if !run.node.with_view(is_undecided) {
        return Ok(survey);
    }
    tokio::time::sleep(run.node.timings().status_valid).await;
    run.node.log.survey().await
}

fn majority_answers(view: &ClusterView<'_>, survey: &Survey) -> bool {
    let voters = &view.raft.voters;
    let answers = |id| survey.copies.values().any(|copy| copy.node_id == id);
    voters.iter().filter(|voter| answers(voter.node_id)).count() * 2 > voters.len()
}

/// The nodes of a side that has stopped may be a majority.
fn check_group(
    view: &ClusterView<'_>,
    survey: &Survey,
    is_stopped: bool,
) -> Result<(), OperationError> {
    let has_majority =
        majority_answers(view, survey) || survey.copies.values().any(|copy| copy.has_quorum);
    if survey.has_old_node {
        Err(OperationError::MembersTooOld)
    } else if has_majority && !is_stopped {
        Err(OperationError::Membership(MembershipRefusal::HasMajority))
    } else if !survey.other_certificate.is_empty() {
        Err(OperationError::Membership(MembershipRefusal::OtherCertificate(
            survey.other_certificate.clone(),
        )))
    } else {
        Ok(())
    }
}

/// The entry in the audit log, and the change of the settings that the operator has requested.
fn first_commands(
    run: &Run,
    state: &ClusterState,
    allow_async: bool,
    at: WallTime,
) -> Vec<Command> {
    let id = rand::random();
    let who = run.caller.name();
    let from = run.caller.address();
    let through = run.node.me.clone();
    let operation = Operation::Recover;
    let audit = Audit { id, at, who: who.clone(), from, through, operation, end: None };
    let mut commands = vec![BeginAudit { audit, is_of_chart: false }.into()];
    if allow_async && state.settings.is_always_strict() {
        // Members of 0.6.0 cannot store more than the value.
        let not_strict =
            if state.feature_level >= V0_7_0 { NotStrict::Written } else { NotStrict::Inherited };
        let settings =
            Settings { synchronous_mode_strict: false, not_strict, ..state.settings.clone() };
        let seen = state.settings_history.version();
        let keys = "synchronous_mode_strict".to_owned();
        commands
            .push(ChangeSettings { seen, settings, keys, by: who, at, is_of_data: false }.into());
    }
    commands.push(EndAudit { id, end: AuditEnd::new(at, Ok(Success::Recovered)) }.into());
    commands
}
