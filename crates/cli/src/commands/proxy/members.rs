//! Tries whether the members accept a proxy.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_config::SeparateProxyConfig;
use howdah_pki::Role;
use howdah_rpc::channel::root_cause;
use howdah_rpc::control::RoutesRequest;
use howdah_rpc::known_members::KnownMembers;

use crate::client::Endpoints;
use crate::proxy_machine::access;

const ANSWER_LIMIT: Duration = Duration::from_secs(3);

pub(crate) enum Unreached {
    /// A member has answered that it does not accept the certificate.
    Rejected(String),
    NoAnswer(String),
}

/// Asks for the routes as the proxy does at its start.
pub(crate) async fn try_members(config: &SeparateProxyConfig) -> Result<(), Unreached> {
    let access =
        access(config, Role::Viewer).map_err(|why| Unreached::NoAnswer(why.to_string()))?;
    let known = config.state_dir().map(|dir| KnownMembers::new(&dir, &config.members).read());
    let addresses =
        BTreeSet::from_iter(config.members.iter().cloned().chain(known.unwrap_or_default()));
    let endpoints = Endpoints::new(Vec::new(), access);
    let ask = async |address: &String| {
        let mut client = endpoints.client(address).map_err(Unreached::NoAnswer)?;
        match tokio::time::timeout(ANSWER_LIMIT, client.routes(RoutesRequest::default())).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) if status.code() == tonic::Code::Unauthenticated => Err(
                Unreached::Rejected(format!("{address} rejects this proxy: {}", status.message())),
            ),
            Ok(Err(status)) => {
                Err(Unreached::NoAnswer(format!("{address}: {}", root_cause(&status))))
            }
            Err(_) => Err(Unreached::NoAnswer(format!("{address}: no answer"))),
        }
    };
    let results = futures::future::join_all(addresses.iter().map(ask)).await;
    let rank = |result: &Result<(), Unreached>| {
        (result.is_err(), matches!(result, Err(Unreached::NoAnswer(_))))
    };
    results.into_iter().min_by_key(rank).unwrap_or(Ok(()))
}
