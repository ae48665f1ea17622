//! Begins or cancels a sequence. The members carry out its steps, and a client finds the results in the status.

use howdah_core::cluster::activity::sequence::Sequence;
use howdah_core::cluster::command::{BeginSequence, EndStep};
use howdah_core::cluster::operation::{Operation, OperationError, Success, Unchanged};
use howdah_node::clock;
use howdah_pki::Role;
use howdah_rpc::access::Caller;
use howdah_rpc::control::{BeginProcedureRequest, CancelProcedureRequest};
use tonic::{Request, Status};

use crate::runner::{Outcome, Perform, Run};

/// Each status contains the steps. A rolling restart has at most six for each member.
const MAX_STEPS: usize = 512;

pub struct Begin(pub Sequence);

impl Begin {
    pub(super) fn requested(request: &Request<BeginProcedureRequest>) -> Result<Self, Status> {
        let sequence: Sequence = serde_json::from_slice(request.get_ref().json.as_bytes())
            .map_err(|why| Status::invalid_argument(format!("invalid procedure: {why}")))?;
        if !(1..=MAX_STEPS).contains(&sequence.steps.len()) {
            return Err(Status::invalid_argument(format!(
                "a procedure must have 1 to {MAX_STEPS} steps"
            )));
        }
        let needs_admin = sequence.steps.iter().any(|step| step.task.needs_admin());
        if needs_admin && !Caller::from_request(request).has_role(Role::Admin) {
            return Err(Status::permission_denied("a restart of agents requires the role admin"));
        }
        Ok(Self(sequence))
    }
}

impl Perform for Begin {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::BeginProcedure(self.0.kind))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let audit = run.audit(Operation::BeginProcedure(self.0.kind));
        let id = self.0.id;
        run.apply(BeginSequence(Box::new(Sequence { audit: Some(audit), ..self.0 }))).await?;
        Ok(Success::TaskBegun { id })
    }
}

impl Perform for CancelProcedureRequest {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::CancelProcedure)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let state = run.node.state();
        let running = state.running_sequence();
        let Sequence { id, kind, .. } =
            *running.ok_or(OperationError::NoChange(Unchanged::NoProcedure))?;
        let result = Err(OperationError::Cancelled);
        run.apply(EndStep { id, seen: None, result, at: clock::wall() }).await?;
        Ok(Success::ProcedureCancelled(kind))
    }
}
