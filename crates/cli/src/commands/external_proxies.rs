//! `howdah haproxy config` and `howdah pgbouncer config`.

use std::net::IpAddr;

use howdah_config::HostPort;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use serde::Serialize;

use crate::args::{Global, HaproxyArgs, PgbouncerArgs};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output;
use crate::output::external_proxies::{self, Haproxy, HaproxyServer, Pgbouncer};

/// The output with `--output json` or `yaml`.
#[derive(Debug, Serialize)]
pub struct ConfigView {
    /// The contents of the file.
    pub config: String,
}

pub(super) async fn haproxy(global: &Global, args: &HaproxyArgs) -> Result<u8, Failure> {
    if args.write == args.read {
        return Err(Failure::Usage(
            "--write and --read are the same address; use two ports".to_owned(),
        ));
    }
    let status = client::reach(&client::endpoints(global)?).await?.status;
    let wanted = Haproxy {
        backends: backends(&status)?,
        scope: status.scope,
        write: args.write.clone(),
        read: args.read.clone(),
        max_connections: args.max_connections,
        agent_port: args.agent_port,
    };
    print(global, external_proxies::haproxy(&wanted))
}

pub(super) fn pgbouncer(global: &Global, args: &PgbouncerArgs) -> Result<u8, Failure> {
    let wanted = Pgbouncer {
        proxy: args.proxy.clone(),
        listen: args.listen.clone(),
        socket_dir: args.socket_dir.clone(),
        auth_file: args.auth_file.clone(),
        admin: args.admin.clone(),
    };
    print(global, external_proxies::pgbouncer(&wanted))
}

fn print(global: &Global, config: String) -> Result<u8, Failure> {
    let view = ConfigView { config };
    output::print(&output::render(global.output, &view, || view.config.clone())?)?;
    Ok(DONE)
}

fn backends(status: &ClusterReport) -> Result<Vec<HaproxyServer>, Failure> {
    let backends: Result<Vec<HaproxyServer>, Failure> =
        status.members.iter().map(backend).collect();
    match backends {
        Ok(backends) if backends.is_empty() => {
            Err(Failure::Refused("the cluster has no members yet".to_owned()))
        }
        backends => backends,
    }
}

fn backend(member: &MemberReport) -> Result<HaproxyServer, Failure> {
    // http://HOST:PORT/patroni, or https
    let address = member.api_url.split('/').nth(2).unwrap_or_default();
    let rest = HostPort::parse(address).ok_or_else(|| {
        Failure::Error(format!("{} has not reported the address of its REST API", member.name))
    })?;
    let is_same_host = HostPort::parse(&member.host).is_some_and(|at| at.host == rest.host);
    // On HAProxy's machine, a loopback address would not lead to the member.
    let is_loopback =
        rest.host.parse().map_or(rest.host == "localhost", |ip: IpAddr| ip.is_loopback());
    let rest_host = (!is_same_host && !is_loopback).then_some(rest.host);
    let rest_port = rest.port;
    let rest_tls = member.api_url.starts_with("https:");
    let name = member.name.0.clone();
    let postgres = member.host.clone();
    Ok(HaproxyServer { name, postgres, rest_host, rest_port, rest_tls })
}
