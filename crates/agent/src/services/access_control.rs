//! Bearer tokens and the passwords that all members share.

use std::sync::Arc;

use crate::clock;
use howdah_consensus::Node;
use howdah_core::operation::{OperationError, Step, Success, WaitingFor};
use howdah_core::{Command, Secrets, Token, TokenRole, WallTime};
use howdah_pki::{Identity, Role, token};
use howdah_rpc::access::{AuthMethod, Caller, Subject, Tokens};
use howdah_rpc::control::{
    CreateTokenRequest, CreateTokenResponse, ListTokensResponse, TokenEntry,
};
use tonic::Status;

use super::control::ApiState;
use super::maintenance::wait_until;
use super::operations::apply;
use super::progress::ProgressSender;

/// Finds the owner of a token in the replicated state, as this member has applied it.
pub struct TokenStore {
    pub node: Arc<Node>,
}

impl Tokens for TokenStore {
    fn any(&self) -> bool {
        !self.node.applied().borrow().state.tokens.is_empty()
    }

    fn authenticate(&self, token: &str) -> Option<Subject> {
        let (hash, now) = (token::hash(token), clock::wall());
        let state = self.node.applied().borrow().state.clone();
        let mut found = None;
        // Compare all tokens, so that the response time reveals nothing about them.
        for (name, known) in &state.tokens {
            if token::constant_time_eq(&hash, &known.hash) && !expired(known, now) {
                found = Some(Subject {
                    role: as_role(known.role),
                    name: name.clone(),
                    by: AuthMethod::Token,
                });
            }
        }
        found
    }
}

fn expired(token: &Token, now: WallTime) -> bool {
    token.expires.is_some_and(|end| end <= now)
}

fn as_role(stored: TokenRole) -> Role {
    match stored {
        TokenRole::Viewer => Role::Viewer,
        TokenRole::Operator => Role::Operator,
        TokenRole::Admin => Role::Admin,
    }
}

/// Why a token was not created or revoked, for the audit log and for the client.
#[derive(Debug)]
pub(super) struct Failure {
    pub error: OperationError,
    pub status: Status,
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Self {
        let status = match error {
            OperationError::NotRecorded => Status::unavailable(error.to_string()),
            _ => Status::failed_precondition(error.to_string()),
        };
        Self { error, status }
    }
}

fn invalid(text: String) -> Failure {
    Failure { error: OperationError::InvalidRequest, status: Status::invalid_argument(text) }
}

pub(super) async fn create(
    api: ApiState,
    caller: Caller,
    request: CreateTokenRequest,
) -> Result<CreateTokenResponse, Failure> {
    let role = TokenRole::of(&request.role).ok_or_else(|| {
        invalid(format!("invalid role `{}`: use viewer, operator or admin", request.role))
    })?;
    // The name of a token follows the same rules as a name in a certificate, so `Identity` checks it.
    Identity::new("x", as_role(role), &request.name).map_err(|why| invalid(why.to_string()))?;
    let secret = token::generate(&api.state().scope).map_err(|why| Failure {
        error: OperationError::Interrupted,
        status: Status::internal(why.to_string()),
    })?;
    let now = clock::wall();
    let lifetime_ms = request.lifetime_s.saturating_mul(1000);
    let expires = (lifetime_ms > 0).then(|| WallTime(now.0.saturating_add(lifetime_ms)));
    let token = Token { role, hash: token::hash(&secret), by: caller.name(), made: now, expires };
    apply(&api, Command::GrantToken { name: request.name, token }).await?;
    Ok(CreateTokenResponse { token: secret, expires_ms: expires.map_or(0, |end| end.0) })
}

/// All tokens, without their secrets.
pub(super) fn list(api: &ApiState) -> ListTokensResponse {
    let (state, now) = (api.state(), clock::wall());
    let entry = |(name, token): (&String, &Token)| TokenEntry {
        name: name.clone(),
        role: token.role.word().to_owned(),
        by: token.by.clone(),
        made_ms: token.made.0,
        expires_ms: token.expires.map_or(0, |end| end.0),
        expired: expired(token, now),
    };
    ListTokensResponse { tokens: state.tokens.iter().map(entry).collect() }
}

pub(super) async fn revoke(api: ApiState, name: String) -> Result<(), Failure> {
    let command = Command::RevokeToken { name, at: clock::wall() };
    apply(&api, command).await.map_err(Failure::from)
}

/// Replaces the passwords for replication and pg_rewind.
pub(crate) async fn rotate(api: ApiState, to: ProgressSender) {
    let result = run_rotate(&api, &to).await;
    to.end(&api, result).await;
}

async fn run_rotate(api: &ApiState, to: &ProgressSender) -> Result<Success, OperationError> {
    if api.has_configured_passwords() {
        return Err(OperationError::PasswordsInConfiguration);
    }
    let old_version = api.state().secrets.as_ref().map(|secrets| secrets.version);
    let old_version = old_version.ok_or(OperationError::NoPasswords)?;
    let (secrets, at) = (draw(), clock::wall());
    apply(api, Command::RotateSecrets { secrets, seen: old_version, at }).await?;
    to.step(Step::PasswordsRecorded).await;
    let leader_has_set_them = |api: &ApiState| {
        api.with_view(|cluster| {
            let status = cluster.leader().and_then(|leader| cluster.status_of(leader));
            status.is_some_and(|(status, _)| status.secrets_version > old_version)
        })
    };
    wait_until(api, api.ttl() * 6, WaitingFor::Passwords, leader_has_set_them).await?;
    Ok(Success::PasswordsReplaced)
}

/// Generates random passwords. The replicated log assigns their version.
pub fn draw() -> Secrets {
    let password = || {
        let words: [u64; 3] = rand::random();
        words.map(|word| format!("{word:016x}")).concat()
    };
    Secrets { replication: password(), rewind: password(), version: 0 }
}
