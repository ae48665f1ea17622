//! Shared passwords and tokens. Nothing here changes leases, elections or the synchronous standbys.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::access_control::{TOKENS_MAX, Token};
use crate::cluster::rules::apply::Entry;
use crate::cluster::{ClusterState, EventDetail, Secrets};
use crate::ids::{MemberName, WallTime};

/// Sets the first secrets; rejected if there are any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSecrets {
    pub secrets: Secrets,
}

impl Apply for SetSecrets {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Self { secrets } = self;
        if state.secrets.is_some() {
            return Err(Rejection::SecretsSet);
        }
        state.secrets = Some(secrets);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// Replaces the secrets of version `seen`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateSecrets {
    pub secrets: Secrets,
    pub seen: u64,
    pub at: WallTime,
}

impl Apply for RotateSecrets {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { mut secrets, seen, at } = self;
        let known = state.secrets.as_ref().map_or(0, |known| known.version);
        if known != seen || state.secrets.is_none() {
            return Err(Rejection::OtherSecrets(known));
        }
        secrets.version = seen + 1;
        state.secrets = Some(secrets);
        entry.record(state, at, &MemberName::default(), EventDetail::PasswordsReplaced);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// Adds a bearer token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantToken {
    pub name: String,
    pub token: Token,
}

impl Apply for GrantToken {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { name, token } = self;
        match state.tokens.get(&name) {
            // A repeated copy of the command succeeds, but another token must not take the name.
            Some(known) if *known == token => return Ok(()),
            Some(_) => return Err(Rejection::TokenThere(name)),
            None if state.tokens.len() >= TOKENS_MAX => return Err(Rejection::TooManyTokens),
            None => {}
        }
        let at = token.made;
        let role = token.role;
        let by = token.by.clone();
        state.tokens.insert(name.clone(), token);
        let event = EventDetail::TokenCreated { name, role, by };
        entry.record(state, at, &MemberName::default(), event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.token.made = now;
    }
}

/// Ends the access of all certificates with the role viewer and this name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeViewer {
    pub name: String,
}

impl Apply for RevokeViewer {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        state.revoked_viewers.insert(self.name);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// Removes a bearer token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub name: String,
    pub at: WallTime,
}

impl Apply for RevokeToken {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { name, at } = self;
        if state.tokens.remove(&name).is_none() {
            return Err(Rejection::UnknownToken(name));
        }
        let event = EventDetail::TokenRevoked { name };
        entry.record(state, at, &MemberName::default(), event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}
