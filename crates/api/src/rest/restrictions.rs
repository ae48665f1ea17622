//! Patroni's restrictions for commands, `allowlist` and `verify_client`. They apply in addition to the credentials.

use std::net::IpAddr;
use std::time::Duration;

use howdah_config::{Allowed, Allowlist};
use howdah_core::ClusterState;
use howdah_pki::Role;
use howdah_rpc::access::{AuthMethod, Caller, Principal, Subject};

use super::Rest;
use super::answer::Answer;

const LOOKUP_LIMIT: Duration = Duration::from_secs(3);

/// The subject of a client's certificate that `restapi.cafile` has verified.
#[derive(Clone, Debug)]
pub(super) struct ClientCertificate(pub String);

impl ClientCertificate {
    /// As in Patroni, the certificate is sufficient unless a password is configured.
    pub fn authenticate(&self, rest: &Rest, caller: &mut Caller) {
        if rest.config.authentication.is_none() {
            let subject =
                Subject { role: Role::Operator, name: self.0.clone(), by: AuthMethod::Certificate };
            caller.principal = Principal::Authenticated(subject);
        }
    }
}

/// Called only for clients with valid credentials, because names may have to be resolved.
pub(super) async fn check(
    rest: &Rest,
    caller: &Caller,
    has_certificate: bool,
) -> Result<(), Answer> {
    if !has_certificate
        && rest.config.certificates.as_ref().is_some_and(|files| files.clients.is_some())
    {
        return Err(Answer::error(
            403,
            "client certificate required",
            "use one from a CA in restapi.cafile",
        ));
    }
    let (Some(list), Some(from)) = (&rest.config.allowlist, caller.from) else { return Ok(()) };
    let state = rest.node.state();
    match tokio::time::timeout(LOOKUP_LIMIT, allows(list, &state, from.ip())).await {
        Ok(true) => Ok(()),
        _ => Err(Answer::error(403, "Access is denied", "add this address to restapi.allowlist")),
    }
}

async fn allows(list: &Allowlist, state: &ClusterState, client: IpAddr) -> bool {
    if list.entries.iter().any(|entry| entry.contains(client)) {
        return true;
    }
    let names = list.entries.iter().filter_map(|entry| match entry {
        Allowed::Name(name) => Some(format!("{name}:0")),
        Allowed::Network(..) => None,
    });
    let members = state.all_members().map(|(_, member)| member).filter(|_| list.includes_members);
    let members = members.filter_map(|member| Some(member.api_url.split('/').nth(2)?.to_owned()));
    for address in names.chain(members).collect::<Vec<_>>() {
        let mut found = tokio::net::lookup_host(address).await.into_iter().flatten();
        if found.any(|at| at.ip().to_canonical() == client.to_canonical()) {
            return true;
        }
    }
    false
}
