//! Continues the cluster in a new Raft group after the loss of the majority.

use howdah_consensus::Survey;
use howdah_core::command::{BeginAudit, ChangeSettings, EndAudit};
use howdah_core::membership::MembershipRefusal;
use howdah_core::message::list;
use howdah_core::operation::{AuditEnd, Operation, OperationError, Success};
use howdah_core::reason::Diagnostic;
use howdah_core::recovery::{Loss, Plan, Survivor};
use howdah_core::report::{ClusterView, MemberState, MemberStatus};
use howdah_core::{Audit, ClusterState, Command, MemberName, Settings, WallTime, level};
use howdah_node::clock;
use howdah_rpc::control::{self, RecoverRequest, RecoverResponse};

use crate::runner::{ForAudit, Perform, Run};

impl ForAudit<Success> for RecoverResponse {
    fn for_audit(&self) -> Success {
        Success::Recovered
    }
}

impl Perform for RecoverRequest {
    /// The survivors may have been upgraded for this, while the lost members have kept the level down.
    const LEVEL: u32 = level::V0_1_0;
    const NEEDS_MAJORITY: bool = false;
    type Done = RecoverResponse;
    type Error = OperationError;

    /// The old group can record nothing, so the entry is a part of the new group's first state.
    fn for_audit(&self) -> Option<Operation> {
        None
    }

    async fn perform(self, run: &Run) -> Result<RecoverResponse, OperationError> {
        let failed = |why: std::io::Error| OperationError::FailedOn {
            member: run.node.me.clone(),
            cause: Diagnostic(why.to_string()),
        };
        let survey = settled_survey(run).await.map_err(failed)?;
        let (plan, response) = run.node.with_view(|view| plan(view, &survey, &self))?;
        if self.dry_run {
            return Ok(response);
        }
        let (who, lost) = (run.caller.name(), list(&plan.lost));
        tracing::warn!(%who, from = %run.caller.address(), %lost, "received command: {}", Operation::Recover);
        let group = survey.newest.new_group(clock::wall());
        let (mut state, mut index) = (survey.newest.state.recovered(&plan, group), group.index);
        for command in first_commands(run, &state, self.allow_async, group.now) {
            index += 1;
            state.apply(index, command);
        }
        run.node.log.found_successor(state, index).map_err(failed)?;
        Ok(response)
    }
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

fn plan(
    view: &ClusterView<'_>,
    survey: &Survey,
    request: &RecoverRequest,
) -> Result<(Plan, RecoverResponse), OperationError> {
    let state = &survey.newest.state;
    check_group(view, survey)?;
    if let Some(name) =
        request.lost.iter().find(|it| state.any_member(&it.as_str().into()).is_none())
    {
        return Err(OperationError::NoSuchMember { member: name.clone() });
    }
    let with_data = |name: &MemberName| {
        let has_data = |it: &&MemberStatus| {
            it.system_identifier() == state.system_identifier()
                && it.state != MemberState::Rewinding
        };
        view.recent_status(name).filter(has_data).filter(|_| !state.is_witness(name))
    };
    let names = survey.copies.keys().filter(|name| state.any_member(name).is_some());
    let survivor = |name: &MemberName| Survivor {
        name: name.clone(),
        data_id: with_data(name).map(|it| it.data_id),
    };
    let mut plan = Plan {
        survivors: names.clone().map(survivor).collect(),
        lost: request.lost.iter().map(|name| name.as_str().into()).collect(),
        holder_is_stopped: request.holder_is_stopped,
    };
    if request.dry_run && plan.lost.is_empty() {
        plan.lost = plan.silent(state);
    }
    plan.check(state).map_err(OperationError::Membership)?;
    let shown = |name: &MemberName| {
        let end = with_data(name).map(|status| status.position).unwrap_or_default();
        control::Survivor { name: name.0.clone(), timeline: end.timeline.0, lsn: end.lsn.0 }
    };
    let contact_age = survey.copies.values().filter_map(|copy| copy.contact_age).min();
    let ago = |age: std::time::Duration| {
        clock::wall().0.saturating_sub(age.as_secs().saturating_mul(1000))
    };
    let (loss, commits_wait) =
        (plan.loss(state), commits_wait(state, &plan) && !request.allow_async);
    let response = RecoverResponse {
        survivors: names.map(shown).collect(),
        lost: plan.lost.iter().map(ToString::to_string).collect(),
        last_contact_ms: contact_age.map_or(0, ago),
        loses_nothing: loss == Loss::Nothing,
        possible_loss: loss.to_string(),
        warnings: warnings(state, &plan, commits_wait),
        commits_wait,
        epoch: state.epoch().0,
    };
    Ok((plan, response))
}

fn check_group(view: &ClusterView<'_>, survey: &Survey) -> Result<(), OperationError> {
    if survey.has_old_node {
        Err(OperationError::MembersTooOld)
    } else if majority_answers(view, survey) || survey.copies.values().any(|copy| copy.has_quorum) {
        Err(OperationError::Membership(MembershipRefusal::HasMajority))
    } else {
        Ok(())
    }
}

fn commits_wait(state: &ClusterState, plan: &Plan) -> bool {
    let servers = plan.survivors.iter().filter(|it| state.members.contains_key(&it.name));
    state.settings.is_strict() && servers.count() < 2
}

fn warnings(state: &ClusterState, plan: &Plan, commits_wait: bool) -> Vec<String> {
    let mut warnings = vec![format!(
        "if {} can run without contact to a survivor, the old cluster can still accept writes, which are discarded \
         at the first contact",
        list(&plan.lost)
    )];
    let is_old = |name: &&MemberName| {
        state.any_member(name).is_some_and(|it| it.feature_level < level::V0_3_0)
    };
    warnings.extend(plan.lost.iter().filter(is_old).map(|name| {
        format!("{name} runs an older version, which does not notice a recovery; upgrade it before it starts again")
    }));
    if commits_wait {
        let text = "with synchronous_mode_strict, commits wait until a standby has joined; --allow-async turns that setting off";
        warnings.push(text.to_owned());
    }
    warnings
}

/// The entry in the audit log, and the change of the settings that the operator has requested.
fn first_commands(
    run: &Run,
    state: &ClusterState,
    allow_async: bool,
    at: WallTime,
) -> Vec<Command> {
    let (id, who, from) = (rand::random(), run.caller.name(), run.caller.address());
    let (through, operation) = (run.node.me.clone(), Operation::Recover);
    let audit = Audit { id, at, who: who.clone(), from, through, operation, end: None };
    let mut commands = vec![BeginAudit { audit }.into()];
    if allow_async && state.settings.is_strict() {
        let settings = Settings { synchronous_mode_strict: false, ..state.settings.clone() };
        let (seen, keys) = (state.settings_history.version(), "synchronous_mode_strict".to_owned());
        commands.push(ChangeSettings { seen, settings, keys, by: who, at }.into());
    }
    commands.push(EndAudit { id, end: AuditEnd::new(at, Ok(Success::Recovered)) }.into());
    commands
}
