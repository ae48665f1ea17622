//! Authenticates clients by their bearer tokens.

use std::sync::Arc;

use howdah_core::{Token, TokenRole, WallTime};
use howdah_node::{NodeHandle, clock};
use howdah_pki::{Role, token};
use howdah_rpc::access::{AuthMethod, Caller, Subject, Tokens};

/// Finds the owner of a token in the replicated state, as this member has applied it.
pub struct TokenStore(pub Arc<NodeHandle>);

impl Tokens for TokenStore {
    fn any(&self) -> bool {
        !self.0.state().tokens.is_empty()
    }

    fn authenticate(&self, token: &str) -> Option<Subject> {
        let hash = token::hash(token);
        let now = clock::wall();
        let mut found = None;
        // Compare all tokens, so that the response time reveals nothing about them.
        for (name, known) in &self.0.state().tokens {
            if token::constant_time_eq(&hash, &known.hash) && !has_expired(known, now) {
                let role = as_role(known.role);
                let name = name.clone();
                found = Some(Subject { role, name, by: AuthMethod::Token });
            }
        }
        found
    }

    fn is_revoked(&self, caller: &Caller) -> bool {
        caller.certified_viewer().is_some_and(|name| self.0.state().revoked_viewers.contains(name))
    }

    fn note_revoked_proxy(&self, caller: &Caller) {
        let (name, host) = crate::queries::routes::proxy_of(caller);
        self.0.statuses.proxy_reports.record_revoked(&name, &host, clock::boot());
    }
}

pub(crate) fn has_expired(token: &Token, now: WallTime) -> bool {
    token.expires.is_some_and(|end| end <= now)
}

pub(crate) fn as_role(stored: TokenRole) -> Role {
    match stored {
        TokenRole::Viewer => Role::Viewer,
        TokenRole::Operator => Role::Operator,
        TokenRole::Admin => Role::Admin,
    }
}
