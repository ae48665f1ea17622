//! Creates, lists and revokes bearer tokens.

use howdah_core::cluster::command::{GrantToken, RevokeToken};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::{ClusterState, Token, TokenRole, WallTime};
use howdah_node::clock;
use howdah_pki::{Identity, token};
use howdah_rpc::control::{
    CreateTokenRequest, CreateTokenResponse, ListTokensResponse, RevokeTokenRequest, TokenEntry,
};
use tonic::Status;

use crate::runner::{ForAudit, Perform, Run};
use crate::tokens::{as_role, has_expired};

/// Why a token was not created or revoked, for the audit log and for the client.
#[derive(Debug)]
pub struct TokenError {
    error: OperationError,
    pub status: Status,
}

impl From<OperationError> for TokenError {
    fn from(error: OperationError) -> Self {
        let status = match error {
            OperationError::NotRecorded => Status::unavailable(error.to_string()),
            _ => Status::failed_precondition(error.to_string()),
        };
        Self { error, status }
    }
}

impl ForAudit<OperationError> for TokenError {
    fn for_audit(&self) -> OperationError {
        self.error.clone()
    }
}

impl ForAudit<Success> for CreateTokenResponse {
    fn for_audit(&self) -> Success {
        Success::TokenCreated
    }
}

fn invalid(text: String) -> TokenError {
    TokenError { error: OperationError::InvalidRequest, status: Status::invalid_argument(text) }
}

impl Perform for CreateTokenRequest {
    type Done = CreateTokenResponse;
    type Error = TokenError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::CreateToken { name: self.name.clone(), role: self.role.clone() })
    }

    async fn perform(self, run: &Run) -> Result<CreateTokenResponse, TokenError> {
        let role = TokenRole::of(&self.role).ok_or_else(|| {
            invalid(format!("invalid role `{}`: use viewer, operator or admin", self.role))
        })?;
        // The name of a token follows the same rules as a name in a certificate, so `Identity` checks it.
        Identity::new("x", as_role(role), &self.name).map_err(|why| invalid(why.to_string()))?;
        let secret = token::generate(&run.node.state().scope).map_err(|why| TokenError {
            error: OperationError::Interrupted,
            status: Status::internal(why.to_string()),
        })?;
        let made = clock::wall();
        let lifetime_ms = self.lifetime_s.saturating_mul(1000);
        let expires = (lifetime_ms > 0).then(|| WallTime(made.0.saturating_add(lifetime_ms)));
        let token =
            Token { role, hash: token::hash(&secret), by: run.caller.name(), made, expires };
        run.apply(GrantToken { name: self.name, token }).await?;
        Ok(CreateTokenResponse { token: secret, expires_ms: expires.map_or(0, |end| end.0) })
    }
}

/// Refuses a token in the place of a name before the request is audited, because everyone can read the audit log.
pub(super) fn check_name(name: &str) -> Result<(), Status> {
    let text = "this is a token instead of its name; `howdah token list` shows the names";
    token::scope(name.trim()).map_or(Ok(()), |_| Err(Status::invalid_argument(text)))
}

impl Perform for RevokeTokenRequest {
    type Done = Success;
    type Error = TokenError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::RevokeToken { name: self.name.clone() })
    }

    async fn perform(self, run: &Run) -> Result<Success, TokenError> {
        run.apply(RevokeToken { name: self.name, at: clock::wall() }).await?;
        Ok(Success::TokenRevoked)
    }
}

/// All tokens, without their secrets.
pub(super) fn list(state: &ClusterState) -> ListTokensResponse {
    let now = clock::wall();
    let entry = |(name, token): (&String, &Token)| TokenEntry {
        name: name.clone(),
        role: token.role.word().to_owned(),
        by: token.by.clone(),
        made_ms: token.made.0,
        expires_ms: token.expires.map_or(0, |end| end.0),
        expired: has_expired(token, now),
    };
    ListTokensResponse { tokens: state.tokens.iter().map(entry).collect() }
}
