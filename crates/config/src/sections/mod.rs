//! Reads the top level and the section `raft`.

pub mod backup;
pub mod bootstrap;
pub mod document;
pub mod hba;
pub mod hooks;
pub mod log;
pub mod monitoring;
pub mod options;
pub mod pgbouncer;
pub mod postgresql;
pub mod proxy;
pub mod rest;
pub mod slots;
pub mod standby_cluster;
pub mod tags;
pub mod tls;
pub mod vip;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::options::vip::Vip;
use howdah_core::{MemberName, Profile};
use howdah_pki::{Container, Paths};

use crate::schema::addresses::{self, bind_for, host_port, parse_connect_address};
use crate::schema::error::FindingKind;
use crate::schema::reader::{Report, Section};
use crate::schema::secret::Secret;
use crate::schema::value::Node;
use crate::schema::values::Values;
use crate::schema::{paths, units};
use bootstrap::BootstrapConfig;
use log::LogConfig;
use monitoring::Webhook;
use pgbouncer::PgbouncerConfig;
use postgresql::PostgresqlConfig;
use proxy::ProxyConfig;
use rest::RestConfig;
use tags::Tags;

/// The configuration of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file or directory, as specified by the user.
    pub file: PathBuf,
    /// The files that were read.
    pub files: Vec<PathBuf>,
    pub scope: String,
    pub name: MemberName,
    /// The files of the secrets that [`create_secrets`](crate::create_secrets) has yet to generate. Until then, these have random values.
    pub missing_secrets: Vec<PathBuf>,
    /// The member has no PostgreSQL. Of `postgresql`, only `data_dir` is used, for the files beside it.
    pub is_witness: bool,
    /// As the leader, this member labels the pods in Kubernetes.
    pub labels_pods: bool,
    /// The file for `howdah apply` that the leader keeps in force.
    pub apply_file: Option<PathBuf>,
    /// The timers of Raft, and the default `ttl` of a new cluster.
    pub profile: Profile,
    pub log: LogConfig,
    pub raft: RaftConfig,
    pub restapi: RestConfig,
    pub proxy: ProxyConfig,
    /// PgBouncers that this member pauses during a switchover.
    pub pgbouncer: PgbouncerConfig,
    /// The files with the certificates. `None` is possible only with `insecure`.
    pub tls: Option<Paths>,
    /// The file with the key of a CA in `tls.ca`. With this key, the member renews its certificate itself.
    pub ca_key: Option<PathBuf>,
    /// Further hosts for a certificate that is derived from `raft.password`.
    pub extra_hosts: Vec<String>,
    /// The virtual address, which only the primary's machine has.
    pub vip: Option<Vip>,
    pub postgresql: PostgresqlConfig,
    pub backup: Option<backup::BackupConfig>,
    pub webhook: Option<Webhook>,
    pub drills: Vec<(howdah_core::cluster::history::journal::DrillKind, backup::Schedule)>,
    pub bootstrap: BootstrapConfig,
    pub tags: Tags,
    /// If root has started howdah, the agent and PostgreSQL run as this OS user.
    pub user: String,
    /// REST needs no authentication, and neither does gRPC if `tls` is `None`.
    pub insecure: bool,
    /// Time limit for an orderly stop of PostgreSQL, except in a switchover.
    pub stop_timeout: Duration,
    /// When Howdah stops on the leader, it can begin a switchover only within this time. The guard's time limit for an
    /// orderly stop includes it.
    pub handover_timeout: Duration,
    pub container: Container,
    pub values: Values,
}

#[derive(Clone, Debug)]
pub struct RaftConfig {
    pub data_dir: PathBuf,
    /// HOST:PORT at which the other members reach this member.
    pub self_addr: String,
    pub bind_addr: SocketAddr,
    /// HOST:PORT of the other members, in the order of the configuration.
    pub partner_addrs: Vec<String>,
    /// The secret from which the members derive their CA; `None` if `tls` names the certificates.
    pub password: Option<Secret>,
}

/// Reads the whole configuration. The result must not be used if `report` contains errors.
pub(super) fn read(file: &Path, root: &Node, report: &Report) -> Config {
    let top = Section::root(report, root);
    let scope = top.value("scope");
    let name = MemberName(top.value("name"));
    let is_fast = top.value::<String>("profile") == "fast";
    let profile = if is_fast { Profile::Fast } else { Profile::Default };
    let raft = raft(&top);
    let mut postgresql = postgresql::read(&top, &raft);
    let (tls, ca_key) = tls::read(&top, &postgresql.data_dir);
    let bootstrap = bootstrap::read(&top, profile, &mut postgresql);
    let handover_timeout =
        top.get("handover_timeout").unwrap_or(bootstrap.settings.timings().switchover);
    top.resolved("handover_timeout", units::written(handover_timeout));
    let config = Config {
        file: file.to_owned(),
        files: Vec::new(),
        missing_secrets: Vec::new(),
        scope,
        name,
        is_witness: top.value("witness"),
        labels_pods: top.value("label_pods"),
        apply_file: top.get("apply_file"),
        profile,
        log: log::read(&top),
        restapi: rest::read(&top, &raft, tls.is_some()),
        proxy: proxy::read(&top),
        pgbouncer: pgbouncer::read(&top),
        vip: vip::read(&top, &raft, &postgresql),
        backup: backup::read(&top),
        webhook: crate::sections::monitoring::read_webhook(&top),
        drills: crate::sections::monitoring::read_drills(&top),
        extra_hosts: tls::extra_hosts(&top),
        tags: tags::read(&top),
        user: top.value("user"),
        insecure: top.value("insecure"),
        stop_timeout: top.value("stop_timeout"),
        handover_timeout,
        raft,
        tls,
        ca_key,
        postgresql,
        bootstrap,
        container: report.container,
        values: Values(report.values.take()),
    };
    check_directories(&top, &config.raft.data_dir, &config.postgresql.data_dir);
    check_ports(&top, &config);
    if !config.is_witness {
        postgresql::check(&top.section("postgresql"), &config);
    }
    crate::sections::check_image(&top, &config);
    backup::check(&top, &config);
    crate::sections::standby_cluster::check(&top, &config);
    top.report_unknown_keys();
    config
}

/// Whether the member has neither a replicated log nor data.
pub(super) fn is_new_member(config: &Config) -> bool {
    let has_no_log = match std::fs::read_dir(&config.raft.data_dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(why) => why.kind() == std::io::ErrorKind::NotFound,
    };
    has_no_log && !config.postgresql.data_dir.join("PG_VERSION").exists()
}

/// `name: true` is read as `on`. A member that has run with this name keeps it, but no new member gets one.
pub(super) fn refuse_boolean_names(root: &Node, config: &Config, report: &Report) {
    if !is_new_member(config) {
        return;
    }
    for key in ["scope", "name"] {
        if let Some(Node { place, value: crate::schema::value::Value::Bool(value) }) =
            root.find(key)
        {
            report.error(place, key, "is a boolean", &format!("write it in quotes: \"{value}\""));
        }
    }
}

fn check_directories(top: &Section<'_>, raft: &Path, data: &Path) {
    if !paths::nested(&paths::normalized(raft), &paths::normalized(data)) {
        return;
    }
    let what = "this directory and postgresql.data_dir must not contain each other";
    let remedy = "use separate directories, because a copy replaces the whole data directory";
    let place = top.place("raft");
    let key = "raft.data_dir";
    match paths::nested(raft, data) {
        true => top.report.error(&place, key, what, remedy),
        false => top.report.fail_check(&place, key, what, remedy),
    }
}

/// Reports ports that are used twice on the same address.
fn check_ports(top: &Section<'_>, config: &Config) {
    let Config { raft, restapi: rest, proxy, postgresql: pg, .. } = config;
    let postgres_ips = pg.listen_hosts.iter().filter_map(|host| addresses::listen_ip(host));
    let mut ports = vec![("raft", "bind_addr", raft.bind_addr), ("restapi", "listen", rest.listen)];
    let listeners = proxy.listen.iter();
    ports.extend(listeners.map(|(kind, address)| ("proxy", kind.name(), *address)));
    ports.extend(proxy.agent_check.map(|address| ("proxy", "agent_check", address)));
    ports.extend(
        config
            .backup
            .iter()
            .map(|backup| ("backup", "port", SocketAddr::new(raft.bind_addr.ip(), backup.port))),
    );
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
            let section = top.section(section);
            top.report.error(&section.place(key), &section.path(key), what, "use different ports");
        }
    }
}

fn raft(top: &Section<'_>) -> RaftConfig {
    if !top.has("raft") {
        let remedy = "add `raft:` with data_dir, self_addr, partner_addrs and password";
        top.error("raft", "is missing", remedy);
    }
    let section = top.section("raft");
    // Only for `howdah config explain`: other keys were derived from it.
    section.list("members");
    let self_addr: String = section.value("self_addr");
    let own = parse_connect_address(&section, "self_addr", &self_addr);
    let bind_addr = section.get("bind_addr").or(own.as_ref().map(|own| bind_for(&section, own)));
    RaftConfig {
        data_dir: section.value("data_dir"),
        bind_addr: section
            .resolved("bind_addr", bind_addr.unwrap_or((Ipv4Addr::LOCALHOST, 0).into())),
        partner_addrs: partners(&section, &self_addr),
        password: password(&section).filter(|_| !tls::names_files(top)),
        self_addr,
    }
}

/// Anyone who can connect gets a certificate of the CA, and can test guesses of the password with it.
pub(super) fn password(section: &Section<'_>) -> Option<Secret> {
    let password = crate::schema::password::read(section)?;
    if let Some(weakness) = weakness(&password) {
        let what = &format!("{weakness}: an attacker who can connect may guess it");
        section.warn("password", what, "use the output of `head -c 32 /dev/urandom | base64`");
    }
    Some(password)
}

pub(super) fn weakness(password: &Secret) -> Option<&'static str> {
    let different: std::collections::BTreeSet<char> = password.reveal().chars().collect();
    if password.reveal().chars().count() < 20 {
        Some("has fewer than 20 characters")
    } else {
        (different.len() < 8).then_some("has fewer than 8 different characters")
    }
}

fn partners(section: &Section<'_>, self_addr: &str) -> Vec<String> {
    let mut partners: Vec<String> = Vec::new();
    let error_count = || section.report.errors.borrow().len();
    let errors_before = error_count();
    for (address, place) in section.list("partner_addrs") {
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
        0 => section.warn_as(FindingKind::NoPartners, "partner_addrs", "is empty, so this member is a cluster of its own",
            "for a failover, list the other members",
        ),
        1 => section.warn(
            "partner_addrs",
            "with two members, the standby does not take over automatically if the leader's machine fails",
            "add a third member, which can be a witness",
        ),
        _ => {}
    }
    section.resolved("partner_addrs", partners.join(", "));
    partners
}

/// The `pg_hba.conf` of an adopted volume trusts the loopback address, from which all clients of such a proxy would come.
fn check_image(top: &Section<'_>, config: &Config) {
    let host = addresses::listen_ip(&config.postgresql.connect_address.host);
    let is_public = config.proxy.listen.values().any(|at| !at.ip().is_loopback());
    if config.container == Container::Image && is_public && host.is_some_and(|ip| ip.is_loopback())
    {
        let remedy = "publish PostgreSQL's own port instead, or set HOWDAH_RAFT_MEMBERS to the container's host name";
        top.error("proxy", "would make remote clients appear to PostgreSQL as local ones", remedy);
    }
}
