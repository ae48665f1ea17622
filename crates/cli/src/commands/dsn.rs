//! `howdah dsn`: prints a connection string for the right member.

use std::net::IpAddr;
use std::path::PathBuf;

use howdah_config::{Config, default_path};
use howdah_core::report::{ClusterReport, MemberReport};
use howdah_pki::Paths;
use serde::Serialize;

use super::act::members_exist;
use crate::args::{DsnArgs, Global, Role, TargetArgs};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output;
use crate::output::dsn::{self, Limits, Target, Verification};

/// The output for programs.
#[derive(Debug, Serialize)]
pub struct DsnView {
    pub dsn: String,
}

pub(super) async fn run(global: &Global, args: &DsnArgs) -> Result<u8, Failure> {
    let status = client::reach(&client::endpoints(global)?).await?.status;
    let dsn = dsn::render(args.format, &target(global, &status, &args.target)?);
    let view = DsnView { dsn };
    output::print(&output::render(global.output, &view, || format!("{}\n", view.dsn))?)?;
    Ok(DONE)
}

pub(super) fn target(
    global: &Global,
    status: &ClusterReport,
    args: &TargetArgs,
) -> Result<Target, Failure> {
    members_exist(status, args.member.as_slice())?;
    let mut hosts = Vec::new();
    for member in &status.members {
        if args.member.as_ref().is_none_or(|name| member.name.0 == *name) {
            hosts.push(dsn::host_and_port(&member.host));
        }
    }
    if hosts.is_empty() {
        return Err(Failure::Refused("the cluster has no members yet".to_owned()));
    }
    if let Some(proxy_port) = args.proxy {
        for (_, port) in &mut hosts {
            *port = proxy_port.to_string();
        }
    }
    // --member selects the server whatever its role, and a proxy finds the right server itself.
    let ignores_role = args.member.is_some() || args.proxy.is_some();
    let role = if ignores_role { Role::Any } else { args.role };
    Ok(Target {
        hosts,
        role,
        dbname: args.dbname.clone(),
        username: args.username.clone(),
        verification: verification(global, status, args),
        limits: Limits::of(status.ttl_ms, status.synchrony.is_some()),
    })
}

/// `None` if the CA of the servers is unknown.
fn verification(
    global: &Global,
    status: &ClusterReport,
    args: &TargetArgs,
) -> Option<Verification> {
    // Nothing is known of a member that has never reported a running server.
    let known: Vec<&MemberReport> =
        status.members.iter().filter(|it| it.server_version.is_some()).collect();
    let has_own_ca =
        !known.is_empty() && known.iter().all(|member| member.facts.uses_member_certificate);
    let of_cluster = || {
        Some(
            std::path::absolute(ca_file(global).filter(|_| has_own_ca)?)
                .ok()?
                .display()
                .to_string(),
        )
    };
    let ca_file = args.sslrootcert.clone().or_else(of_cluster).filter(|_| !args.no_verify)?;
    // Before version 15, libpq does not compare IP addresses. The server's version is the best guess of the client's.
    let is_comparable = |it: &&MemberReport| {
        it.server_version >= Some(150_000)
            || dsn::host_and_port(&it.host).0.parse::<IpAddr>().is_err()
    };
    // A proxy forwards to the server of another member, whose certificate names only its own host.
    Some(Verification {
        ca_file,
        checks_host: args.proxy.is_none() && known.iter().all(is_comparable),
    })
}

fn ca_file(global: &Global) -> Option<PathBuf> {
    let given = global.keys.as_deref().map(|dir| Paths::in_dir(dir).ca).or(global.ca.clone());
    given.or_else(|| Some(local_config(global)?.tls?.ca))
}

/// The configuration of the member on this machine, if this user can read it.
pub(super) fn local_config(global: &Global) -> Option<Config> {
    Config::load(global.config.as_deref().or(default_path())?).ok().map(|(config, _)| config)
}
