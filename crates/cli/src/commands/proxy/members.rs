//! Tries whether the members accept a proxy, and whether it reaches their servers.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_config::SeparateProxyConfig;
use howdah_pki::Role;
use howdah_rpc::channel::root_cause;
use howdah_rpc::control::{RouteServer, RoutesRequest};
use howdah_rpc::known_members::KnownMembers;
use tokio::net::TcpStream;

use crate::client::Endpoints;
use crate::proxy_machine::access;

const ANSWER_LIMIT: Duration = Duration::from_secs(3);

pub(crate) enum Unreached {
    /// A member has answered that it does not accept the certificate.
    Rejected(String),
    NoAnswer(String),
    /// The members answer, but these servers, which run, take no connection from here.
    Servers(Vec<String>),
}

async fn try_servers(servers: &[RouteServer]) -> Result<(), Unreached> {
    let failure = async |server: &RouteServer| {
        let connection = TcpStream::connect(&server.address);
        let why = match tokio::time::timeout(ANSWER_LIMIT, connection).await {
            Ok(Ok(_)) => return None,
            Ok(Err(why)) => why.kind().to_string(),
            Err(_) => "no answer".to_owned(),
        };
        Some(format!("{} at {} ({why})", server.member, server.address))
    };
    let running = servers.iter().filter(|server| server.serves);
    let failures = futures::future::join_all(running.map(failure)).await;
    let unreached = Vec::from_iter(failures.into_iter().flatten());
    if unreached.is_empty() { Ok(()) } else { Err(Unreached::Servers(unreached)) }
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
            Ok(Ok(routes)) => Ok(routes.into_inner().servers),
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
    let rank = |result: &Result<_, Unreached>| {
        (result.is_err(), matches!(result, Err(Unreached::NoAnswer(_))))
    };
    let servers = results.into_iter().min_by_key(rank).transpose()?;
    try_servers(&servers.unwrap_or_default()).await
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn only_a_running_server_that_takes_no_connection_is_named() {
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (open_at, closed_at) = (open.local_addr().unwrap(), closed.local_addr().unwrap());
        let servers = [("n1", open_at, true), ("n2", closed_at, false), ("n3", closed_at, true)];
        let servers = servers.map(|(member, address, serves)| RouteServer {
            member: member.to_owned(),
            address: address.to_string(),
            serves,
            ..RouteServer::default()
        });
        assert!(try_servers(&servers[..2]).await.is_ok());
        let Err(Unreached::Servers(named)) = try_servers(&servers).await else {
            panic!("n3 is not named");
        };
        assert_eq!(named, [format!("n3 at {closed_at} (connection refused)")]);
    }
}
