//! Replaces the passwords for replication and pg_rewind.

use howdah_core::cluster::command::RotateSecrets;
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::progress::ProgressStep;
use howdah_core::status::ClusterView;
use howdah_node::{clock, secrets};
use howdah_rpc::control::RotateSecretsRequest;

use crate::runner::{Outcome, Perform, Run};

impl Perform for RotateSecretsRequest {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::ReplacePasswords)
    }

    async fn perform(self, run: &Run) -> Outcome {
        if run.node.configured().has_configured_passwords() {
            return Err(OperationError::PasswordsInConfiguration);
        }
        let seen = run.node.state().secrets.as_ref().ok_or(OperationError::NoPasswords)?.version;
        run.apply(RotateSecrets { secrets: secrets::generate(), seen, at: clock::wall() }).await?;
        run.step(ProgressStep::PasswordsRecorded);
        let leader_has_set_them = |view: &ClusterView<'_>| {
            view.last_status_of_leader().is_some_and(|status| status.secrets_version > seen)
        };
        let limit = run.node.timings().passwords_result;
        run.wait_until(WaitingFor::Passwords, limit, leader_has_set_them).await?;
        Ok(Success::PasswordsReplaced)
    }
}
