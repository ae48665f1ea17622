//! Checks the changes of `howdah apply`, begins the procedure, and reports its stages.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::activity::applying::{Changes, Stage};
use howdah_core::cluster::command::BeginApply;
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::forecast::first_unmet;
use howdah_core::options::raft::MAX_COMMAND_BYTES;
use howdah_core::progress::ProgressStep;
use howdah_core::provision::Objects;
use howdah_core::status::ClusterView;
use howdah_node::Seen;
use howdah_postgres::provision::verifier;
use howdah_rpc::control::ApplyRequest;
use tonic::Status;

use super::leader_change::EventReporter;
use super::{members, provision, settings};
use crate::runner::{ForAudit as _, Outcome, Perform, Run};

/// The stages have their own time limits, which do not run without a majority.
const NO_MAJORITY_LIMIT: Duration = Duration::from_secs(120);
/// What the command needs besides the changes.
const MARGIN_BYTES: usize = 4096;

pub(super) struct Apply {
    request: ApplyRequest,
    objects: Objects,
}

impl Apply {
    pub fn requested(request: ApplyRequest) -> Result<Self, Status> {
        let objects = match request.objects_json.as_bytes() {
            [] => Objects::default(),
            json => provision::decode(json)?,
        };
        Ok(Self { request, objects })
    }

    /// Everything but the roles and databases.
    async fn checked_changes(&self, run: &Run) -> Result<Changes, OperationError> {
        let request = &self.request;
        let node = &run.node;
        node.state().admit(ActivityRequest::Apply)?;
        let names = |names: &[String]| names.iter().cloned().map(MemberName).collect();
        let mut changes = Changes {
            added: names(&request.added_members),
            removed: names(&request.removed_members),
            wait_ms: request.wait_ms,
            restart: request.restart,
            ..Changes::default()
        };
        if !request.settings_json.is_empty() {
            let edit =
                settings::replacement(request.settings_json.clone(), request.expected_version);
            let checked = settings::checked(node, &edit, &run.caller).await;
            changes.settings = checked.map_err(|why| why.for_audit())?.1;
        }
        let checks = node
            .with_view(|view| view.checks_without(&changes, members::backup_host(node).as_ref()));
        first_unmet(&checks).map_or(Ok(changes), Err)
    }
}

/// The part of the roles and databases that differs, in the form for the log.
async fn for_log(objects: Objects, run: &Run) -> Result<Objects, OperationError> {
    if objects.is_empty() {
        return Ok(objects);
    }
    let changes = run.node.provision(objects.clone(), true).await?;
    // Without any object, the procedure would not wait for the standbys.
    let mut objects = match objects.clone().reduced_to(&changes) {
        reduced if reduced.is_empty() => objects,
        reduced => reduced,
    };
    let hash = move || {
        for role in objects.roles.values_mut() {
            role.password = role.password.as_ref().map(verifier);
        }
        objects
    };
    howdah_os::spawn_blocking(hash).await.map_err(|_| OperationError::Interrupted)
}

async fn follow(run: &Run, id: u64, mut events: EventReporter<'_>) -> Outcome {
    let mut reported = None;
    let look = |view: &ClusterView<'_>| {
        events.report(view);
        let Some(applying) =
            view.state.applying.as_ref().filter(|applying| applying.audit.id == id)
        else {
            return Seen::Result(Err(OperationError::Superseded));
        };
        if let Some(text) = applying.stage_text().filter(|text| reported.as_ref() != Some(text)) {
            run.step(ProgressStep::Applying(reported.insert(text).clone()));
        }
        match &applying.stage {
            Stage::Ended(result) => Seen::Result(result.clone().map(|()| Success::Applied)),
            _ if view.voters().has_quorum => Seen::Progress,
            _ => Seen::Nothing,
        }
    };
    run.node.follow(NO_MAJORITY_LIMIT, look).await.unwrap_or(Err(OperationError::NoMajority))
}

impl Perform for Apply {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        (!self.request.dry_run).then_some(Operation::Apply)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let changes = self.checked_changes(run).await?;
        if self.request.dry_run {
            return Ok(Success::Applied);
        }
        let changes = Box::new(Changes { objects: for_log(self.objects, run).await?, ..changes });
        let bytes = serde_json::to_vec(&changes).map_or(usize::MAX, |json| json.len());
        if bytes > MAX_COMMAND_BYTES - MARGIN_BYTES {
            return Err(OperationError::TooLarge);
        }
        let audit = Box::new(run.audit(Operation::Apply));
        let events = EventReporter::new(run);
        let id = audit.id;
        run.apply(BeginApply { audit, changes }).await?;
        follow(run, id, events).await
    }
}
