//! Reads the top level and the section `raft`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::{MemberName, Profile};

use super::addresses::{self, bind_for, host_port, parse_connect_address, parse_listen_address};
use super::reader::{Report, Section};
use super::value::Node;
use super::{
    BootstrapConfig, Config, PostgresqlConfig, ProxyConfig, RaftConfig, RestConfig, Secret,
    bootstrap, log, parameters, paths, pgbouncer, postgresql, proxy, rest, tags, tls, vip,
};

/// Reads the whole configuration. The result must not be used if `report` contains errors.
pub(super) fn read(file: &Path, root: &Node, report: &Report) -> Config {
    let top = Section::root(report, root);
    let scope = name(&top, "scope", 63, "write the cluster's name, for example `scope: demo`");
    // PostgreSQL truncates application_name to 63 bytes. Standbys append a dash and a data id to the member's name.
    let member = name(&top, "name", 46, "write this member's name, for example `name: n1`");
    let insecure = top.boolean("insecure").unwrap_or(false);
    let profile = profile(&top);
    let log = log::read(&top);
    let (mut raft, has_password) = raft(&top);
    let mut postgresql = postgresql::read(&top, &raft);
    let derived = has_password.then_some(postgresql.data_dir.as_path());
    let (tls, ca_key) = tls::read(&top, insecure, derived);
    if top.take("tls").is_some() {
        raft.password = None;
    }
    let restapi = rest::read(&top, &raft, tls.is_some());
    let proxy = proxy::read(&top);
    let pgbouncer = pgbouncer::read(&top);
    let vip = vip::read(&top, &raft, &postgresql);
    let bootstrap = bootstrap::read(&top, profile, &mut postgresql);
    let tags = tags::read(&top);
    let (stop_timeout, handover_timeout) = timeouts(&top, &bootstrap);
    let user = top.text("user").unwrap_or_else(|| "postgres".to_owned());
    check_directories(&top, &raft.data_dir, &postgresql.data_dir);
    if !postgresql.pg_hba.is_empty() && !bootstrap.settings.pg_hba.is_empty() {
        let what = "replaces the cluster's list on this member";
        let remedy = "write all lines that this member needs into one of the lists";
        report.warn(&top.place_of("postgresql", "pg_hba"), "postgresql.pg_hba", what, remedy);
    }
    postgresql::check_connection_options(&top, &postgresql, tls.is_some());
    check_ports(&top, &raft, &restapi, &proxy, &postgresql);
    check_reserved_connections(&top, &bootstrap, &postgresql);
    top.finish();
    Config {
        file: file.to_owned(),
        files: Vec::new(),
        scope,
        name: MemberName(member),
        profile,
        log,
        raft,
        restapi,
        proxy,
        pgbouncer,
        tls,
        ca_key,
        vip,
        postgresql,
        bootstrap,
        tags,
        user,
        insecure,
        stop_timeout,
        handover_timeout,
    }
}

/// Returns `stop_timeout` and `handover_timeout`.
fn timeouts(top: &Section<'_>, bootstrap: &BootstrapConfig) -> (Duration, Duration) {
    let stop = top.duration("stop_timeout").unwrap_or(Duration::from_secs(60));
    let configured = top.duration("handover_timeout");
    let handover = configured.unwrap_or(bootstrap.settings.ttl() * 2);
    if stop < Duration::from_secs(1) {
        top.error("stop_timeout", "is below 1 s", "write 1 or more");
    }
    if configured.is_some_and(|limit| limit < Duration::from_secs(1)) {
        top.error("handover_timeout", "is below 1 s", "write 1 or more");
    }
    (stop, handover)
}

fn check_directories(top: &Section<'_>, raft: &Path, data: &Path) {
    if !paths::nested(&paths::normalized(raft), &paths::normalized(data)) {
        return;
    }
    let what = "this directory and postgresql.data_dir must not contain each other";
    let remedy = "use separate directories, because a copy replaces the whole data directory";
    let (place, key) = (top.place("raft"), "raft.data_dir");
    match paths::nested(raft, data) {
        true => top.report.error(&place, key, what, remedy),
        false => top.report.fail_check(&place, key, what, remedy),
    }
}

/// Reports ports that are used twice on the same address.
fn check_ports(
    top: &Section<'_>,
    raft: &RaftConfig,
    rest: &RestConfig,
    proxy: &ProxyConfig,
    pg: &PostgresqlConfig,
) {
    let postgres_ips = pg.listen_hosts.iter().filter_map(|host| addresses::listen_ip(host));
    let mut ports = vec![("raft", "bind_addr", raft.bind_addr), ("restapi", "listen", rest.listen)];
    let listeners = proxy.listen.iter();
    ports.extend(listeners.map(|(kind, address)| ("proxy", kind.name(), *address)));
    ports.extend(proxy.agent_check.map(|address| ("proxy", "agent_check", address)));
    ports.extend(postgres_ips.map(|ip| ("postgresql", "listen", SocketAddr::new(ip, pg.port))));
    let overlap = |a: SocketAddr, b: SocketAddr| {
        let all_addresses = a.ip().is_unspecified() || b.ip().is_unspecified();
        a.port() != 0 && a.port() == b.port() && (all_addresses || a.ip() == b.ip())
    };
    for (index, (section, key, address)) in ports.iter().enumerate() {
        let conflict = ports[..index].iter().find(|(other_section, other_key, other_address)| {
            // The addresses of one key do not conflict: `postgresql.listen` can have several, all with the same port.
            (other_section, other_key) != (section, key) && overlap(*address, *other_address)
        });
        if let Some((other_section, other_key, _)) = conflict {
            let port = address.port();
            let what = format!("port {port} is also used by {other_section}.{other_key}");
            let path = format!("{section}.{key}");
            top.report.error(&top.place_of(section, key), &path, what, "use different ports");
        }
    }
}

/// Reports an error if all connections are reserved, because PostgreSQL would not start.
fn check_reserved_connections(
    top: &Section<'_>,
    bootstrap: &BootstrapConfig,
    pg: &PostgresqlConfig,
) {
    let all = bootstrap.settings.parameters.iter().chain(&pg.parameters);
    if let Err((what, remedy)) = parameters::check_reserved(&all.collect()) {
        let place = top.place_of("postgresql", "parameters");
        top.report.error(&place, "postgresql.parameters.max_connections", what, &remedy);
    }
}

/// Reads the name of a cluster or member. It is used in file names, SQL names and Prometheus labels.
fn name(top: &Section<'_>, key: &'static str, longest: usize, remedy: &str) -> String {
    let text = top.required(key, remedy);
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if text.contains("${") {
        let what = format!("`{text}`: variables are not expanded in this file");
        top.error(
            key,
            what,
            &format!("remove this key and set HOWDAH_{}", key.to_ascii_uppercase()),
        );
    } else if !text.chars().all(plain) || text.len() > longest {
        let what = format!("invalid name `{text}`");
        let remedy = format!("use at most {longest} letters, digits, dashes, underscores and dots");
        top.error(key, what, &remedy);
    }
    text
}

fn profile(top: &Section<'_>) -> Profile {
    let words = [("default", Profile::Default), ("fast", Profile::Fast)];
    top.choice("profile", "profile", &words).unwrap_or_default()
}

/// Also returns whether a password is configured, even if it cannot be read.
fn raft(top: &Section<'_>) -> (RaftConfig, bool) {
    let Some(section) = top.section("raft") else {
        let remedy = "add `raft:` with data_dir, self_addr, partner_addrs and password";
        top.error("raft", "is missing", remedy);
        let raft = RaftConfig {
            data_dir: PathBuf::new(),
            self_addr: String::new(),
            bind_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            partner_addrs: Vec::new(),
            password: None,
        };
        return (raft, false);
    };
    let data_dir = paths::required(&section, "data_dir", "write a directory for the Raft log");
    let self_addr = section
        .required("self_addr", "write HOST:PORT at which the other members connect to this one");
    let own = parse_connect_address(&section, "self_addr", &self_addr);
    let bind_addr = match section.text("bind_addr") {
        Some(text) => parse_listen_address(&section, "bind_addr", &text),
        None => own.as_ref().map(bind_for),
    };
    let bind_addr = bind_addr.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let partner_addrs = partners(&section, &self_addr);
    let password = password(&section);
    let has_password = section.take("password").or(section.take("password_file")).is_some();
    section.finish();
    (RaftConfig { data_dir, self_addr, bind_addr, partner_addrs, password }, has_password)
}

/// Anyone who can connect gets a certificate of the CA, and can test guesses of the password with it.
fn password(section: &Section<'_>) -> Option<Secret> {
    let password = crate::password::read(section)?;
    if password.reveal().chars().count() < 20 {
        let what = "has fewer than 20 characters: an attacker who can connect may guess it";
        section.warn("password", what, "use the output of `head -c 32 /dev/urandom | base64`");
    }
    Some(password)
}

fn partners(section: &Section<'_>, self_addr: &str) -> Vec<String> {
    let mut partners: Vec<String> = Vec::new();
    let error_count = || section.report.errors.borrow().len();
    let errors_before = error_count();
    for (address, place) in section.list("partner_addrs").unwrap_or_default() {
        let path = section.path("partner_addrs");
        let report = section.report;
        let Some(parsed) = host_port(&address) else {
            let remedy = addresses::remedy(&address, "write HOST:PORT, for example 10.0.0.2:7432");
            report.error(&place, &path, format!("invalid address `{address}`"), remedy);
            continue;
        };
        addresses::check_host(section, &place, "partner_addrs", &parsed.host);
        if addresses::is_same(&address, self_addr) {
            let what = format!("`{address}` is this member itself");
            report.warn(&place, &path, what, "list only the other members");
        } else if partners.iter().any(|known| addresses::is_same(known, &address)) {
            report.warn(
                &place,
                &path,
                format!("`{address}` is listed twice"),
                "remove one of them",
            );
        } else {
            partners.push(address);
        }
    }
    match partners.len() {
        // If there are invalid addresses, the intended number of members is unknown.
        _ if error_count() > errors_before => {}
        0 => section.warn(
            "partner_addrs",
            "is empty, so this member is a cluster of its own",
            "for a failover, list the other members",
        ),
        1 => section.warn(
            "partner_addrs",
            "with two members, the loss of either one stops the cluster",
            "add a third member",
        ),
        _ => {}
    }
    partners
}
