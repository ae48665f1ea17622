//! Creates or changes roles and databases on the leader, or lists them.

use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::provision::{ObjectChange, Objects};
use howdah_rpc::control::{ObjectsResponse, ProvisionResponse};
use howdah_rpc::error_reason::ErrorReason;
use tonic::Status;

use crate::local::Local;
use crate::runner::{ForAudit, Perform, Run};

/// The limit of a request's document, in bytes.
const MAX_DOCUMENT: usize = 1 << 20;

pub struct Provision {
    pub objects: Objects,
    pub dry_run: bool,
}

/// The error does not quote the document, which contains passwords.
pub(crate) fn decode(json: &[u8]) -> Result<Objects, Status> {
    if json.len() > MAX_DOCUMENT {
        return Err(Status::invalid_argument(format!(
            "the document is larger than {MAX_DOCUMENT} bytes"
        )));
    }
    serde_json::from_slice(json).map_err(|why| {
        Status::invalid_argument(format!("the document is invalid at byte {}", why.column()))
    })
}

impl ForAudit<Success> for ProvisionResponse {
    fn for_audit(&self) -> Success {
        Success::Provisioned { changes: self.changes.len() }
    }
}

impl Perform for Provision {
    type Done = ProvisionResponse;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        (!self.dry_run).then_some(Operation::Provision)
    }

    async fn perform(self, run: &Run) -> Result<ProvisionResponse, OperationError> {
        let changes = run.node.provision(self.objects, self.dry_run).await?;
        let warnings = changes.iter().filter_map(ObjectChange::warning).collect();
        Ok(ProvisionResponse {
            changes: changes.iter().map(ToString::to_string).collect(),
            warnings,
        })
    }
}

pub(super) async fn export(local: &Local) -> Result<ObjectsResponse, Status> {
    let refused = |why: &dyn std::fmt::Display| {
        ErrorReason::Refused.status(format!("cannot read the roles and databases: {why}"))
    };
    let postgres =
        local.postgres.as_ref().ok_or_else(|| refused(&"a witness has no PostgreSQL"))?;
    let config = local.node.configured();
    let objects = howdah_postgres::provision::export(postgres, &config.own_roles()).await;
    let json = serde_json::to_string(&objects.map_err(|why| refused(&why))?);
    Ok(ObjectsResponse { json: json.map_err(|why| refused(&why))? })
}
