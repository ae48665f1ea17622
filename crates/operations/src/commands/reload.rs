//! Makes one member read its configuration again.

use howdah_core::MemberName;
use howdah_core::cluster::operation::{Operation, OperationError, ReloadError, Reloaded, Success};
use howdah_rpc::control::ReloadRequest;
use howdah_rpc::error_reason::ErrorReason;
use tonic::Status;

use crate::runner::{ForAudit, Perform, Run};

impl Perform for ReloadRequest {
    const NEEDS_MAJORITY: bool = false;
    type Done = Reloaded;
    type Error = ReloadError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Reload { member: self.member.clone() })
    }

    async fn perform(self, run: &Run) -> Result<Reloaded, ReloadError> {
        run.node.request_reload(&MemberName(self.member)).await
    }
}

impl ForAudit<Success> for Reloaded {
    fn for_audit(&self) -> Success {
        Success::Reloaded(self.clone())
    }
}

impl ForAudit<OperationError> for ReloadError {
    fn for_audit(&self) -> OperationError {
        match self {
            Self::Invalid(_) => OperationError::InvalidConfiguration,
            Self::Partial(_) => OperationError::PartlyReloaded,
            Self::Failed(error) => error.clone(),
        }
    }
}

pub(super) fn status(error: ReloadError) -> Status {
    let reason = match error {
        ReloadError::Failed(OperationError::NoSuchMember { .. }) => ErrorReason::NoSuchMember,
        ReloadError::Failed(OperationError::RefusedByMember(_)) => ErrorReason::Refused,
        ReloadError::Invalid(_) | ReloadError::Partial(_) => ErrorReason::WrongConfiguration,
        ReloadError::Failed(_) => ErrorReason::Unreachable,
    };
    reason.status(error.to_string())
}
