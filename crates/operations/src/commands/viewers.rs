//! Renews and revokes certificates with the role viewer, which separate proxies have.

use howdah_core::cluster::command::RevokeViewer;
use howdah_core::cluster::operation::{Operation, Success};
use howdah_node::NodeHandle;
use howdah_pki::{Identity, Role};
use howdah_rpc::access::Caller;
use howdah_rpc::control::{RevokeViewerRequest, ViewerCertificate};
use tonic::Status;

use super::tokens::TokenError;
use crate::runner::{Perform, Run};

impl Perform for RevokeViewerRequest {
    type Done = Success;
    type Error = TokenError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::RevokeViewer { name: self.name.clone() })
    }

    async fn perform(self, run: &Run) -> Result<Success, TokenError> {
        run.apply(RevokeViewer { name: self.name }).await?;
        Ok(Success::ViewerRevoked)
    }
}

pub(super) async fn renew(
    node: &NodeHandle,
    caller: &Caller,
    old: String,
) -> Result<ViewerCertificate, Status> {
    let identity = caller
        .certified_viewer()
        .and_then(|name| Identity::new(&node.config.scope, Role::Viewer, name).ok());
    let identity = identity.ok_or_else(|| {
        Status::failed_precondition("members renew only certificates with the role viewer")
    })?;
    let renewal = node
        .config
        .renewal()
        .ok_or_else(|| Status::failed_precondition("the member does not have the CA's key"))?;
    let renewed =
        howdah_os::spawn_blocking(move || renewal.authority()?.prolong(&old, &identity)).await;
    let pem = renewed
        .map_err(|why| Status::internal(why.to_string()))?
        .map_err(|why| Status::failed_precondition(why.to_string()))?;
    tracing::info!("renewed the certificate of {}", caller.description());
    Ok(ViewerCertificate { pem })
}
