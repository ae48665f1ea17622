//! `howdah dsn`: prints a connection string for the right member.

use std::io::{IsTerminal as _, Write as _};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use howdah_config::{Config, default_path};
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use howdah_pki::{Paths, for_errors};
use serde::Serialize;

use super::act::members_exist;
use crate::args::{DsnArgs, Global, ProxyAddress, Role, TargetArgs};
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output;
use crate::output::dsn::{self, Limits, Route, Target, Verification, advice};

const PGBOUNCER_PORT: u16 = 6432;

/// The output for programs.
#[derive(Debug, Serialize)]
pub struct DsnView {
    pub dsn: String,
    /// What the driver cannot do with this string, and the setup that can.
    pub warning: Option<String>,
}

pub(super) async fn run(global: &Global, args: &DsnArgs) -> Result<u8, Failure> {
    let status = client::reach(&client::endpoints(global)?).await?.status;
    let mut target = target(global, &status, &args.target)?;
    target.limits_sending = !args.bulk_load;
    let of_pgbouncer = adapt_to_pgbouncer(&mut target, &args.target);
    if let Some(why) = advice::refusal(args.format, &target) {
        return Err(Failure::Refused(why));
    }
    let dsn = dsn::render(args.format, &target);
    let warning = advice::warning(args.format, &target).or(of_pgbouncer);
    // A proxy with `raft.password` has no file with the CA.
    let lacks_ca = target.verification.is_none()
        && !args.target.no_verify
        && !names_pgbouncer(&args.target)
        && ca_file(global, target.route).is_none();
    let warning = warning.or_else(|| {
        let text = "this string does not verify the server; give the client a member's ca.crt, and name it with --sslrootcert";
        (lacks_ca && status.members.iter().all(|member| member.facts.uses_member_certificate)).then(|| text.to_owned())
    });
    let view = DsnView { dsn, warning };
    output::print(&output::render(global.output, &view, || format!("{}\n", view.dsn))?)?;
    let is_read_by_person = std::io::stdout().is_terminal();
    let remark = match view.warning {
        Some(warning) => Some(format!("warning: {warning}")),
        None => {
            advice::note(&target).filter(|_| is_read_by_person).map(|note| format!("note: {note}"))
        }
    };
    if let Some(remark) = remark.filter(|_| is_read_by_person || !is_stderr_in_stdout()) {
        // If stderr is closed, the remark is lost.
        let _ = writeln!(std::io::stderr(), "howdah: {remark}");
    }
    Ok(DONE)
}

fn names_pgbouncer(args: &TargetArgs) -> bool {
    args.proxy.as_ref().is_some_and(|proxy| proxy.port == PGBOUNCER_PORT)
}

/// With the output of `howdah pgbouncer config`, PgBouncer offers its clients no TLS, which they do not need on its own machine.
/// Returns a warning.
fn adapt_to_pgbouncer(target: &mut Target, args: &TargetArgs) -> Option<String> {
    if !names_pgbouncer(args) || target.verification.is_none() {
        return None;
    }
    if target.route != Route::LocalProxy {
        let text =
            "this string needs TLS; if PgBouncer has no client_tls_cert_file, add --no-verify";
        return Some(text.to_owned());
    }
    target.verification = None;
    let text = "--sslrootcert is ignored, because the string is for PgBouncer on the same machine";
    args.sslrootcert.is_some().then(|| text.to_owned())
}

/// A script that captures both, as with `$(howdah dsn 2>&1)`, would take a remark for a part of the string.
fn is_stderr_in_stdout() -> bool {
    let file = |fd| nix::sys::stat::fstat(fd).ok().map(|stat| (stat.st_dev, stat.st_ino));
    file(std::io::stdout().as_fd()) == file(std::io::stderr().as_fd())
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
    let mut route = Route::Direct;
    if let Some(ProxyAddress { host, port }) = &args.proxy {
        let names = host
            .clone()
            .map_or_else(|| hosts.drain(..).map(|pair| pair.0).collect(), |host| vec![host]);
        hosts = names.into_iter().map(|name| (name, port.to_string())).collect();
        let is_local = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        route =
            if host.as_deref().is_some_and(is_local) { Route::LocalProxy } else { Route::Proxy };
    }
    // --member selects the server whatever its role, and a proxy finds the right server itself.
    let ignores_role = args.member.is_some() || args.proxy.is_some();
    let role = if ignores_role { Role::Any } else { args.role };
    Ok(Target {
        hosts,
        route,
        role,
        dbname: args.dbname.clone(),
        username: args.username.clone(),
        verification: verification(global, status, args, route),
        limits: Limits::of(status.ttl_ms, status.synchrony.is_some()),
        limits_sending: false,
    })
}

/// `None` if the CA of the servers is unknown.
fn verification(
    global: &Global,
    status: &ClusterReport,
    args: &TargetArgs,
    route: Route,
) -> Option<Verification> {
    // Nothing is known of a member that has never reported a running server.
    let known: Vec<&MemberReport> =
        status.members.iter().filter(|member| member.server_version.is_some()).collect();
    let has_own_ca =
        !known.is_empty() && known.iter().all(|member| member.facts.uses_member_certificate);
    let of_cluster = || {
        Some(
            std::path::absolute(ca_file(global, route).filter(|_| has_own_ca)?)
                .ok()?
                .display()
                .to_string(),
        )
    };
    let ca_file = args.sslrootcert.clone().or_else(of_cluster).filter(|_| !args.no_verify)?;
    // Before version 15, libpq does not compare IP addresses. The server's version is the best guess of the client's.
    let is_comparable = |member: &&MemberReport| {
        member
            .server_version
            .is_some_and(|number| howdah_pgdata::versions::compares_ip_addresses(number / 10_000))
            || dsn::host_and_port(&member.host).0.parse::<IpAddr>().is_err()
    };
    // A proxy forwards to the server of another member, whose certificate names only its own host.
    Some(Verification {
        ca_file,
        checks_host: args.proxy.is_none() && known.iter().all(is_comparable),
    })
}

fn ca_file(global: &Global, route: Route) -> Option<PathBuf> {
    let of_proxy = crate::proxy_machine::on_this_machine(global).and_then(|config| config.tls);
    let for_clients =
        of_proxy.as_ref().and_then(|paths| paths.cert.parent()).map(for_errors::file_for_clients);
    if route == Route::LocalProxy && for_clients.as_deref().is_some_and(Path::exists) {
        return for_clients;
    }
    let given = global.keys.as_deref().map(|dir| Paths::in_dir(dir).ca).or(global.ca.clone());
    given.or_else(|| Some(local_config(global)?.tls?.ca)).or(of_proxy.map(|paths| paths.ca))
}

/// The configuration of the member on this machine, if this user can read it.
pub(super) fn local_config(global: &Global) -> Option<Config> {
    Config::load(global.config.as_deref().or(default_path())?).ok().map(|(config, _)| config)
}
