//! The configuration of `howdah proxy`. It can be that of the members, whose other keys are then ignored.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use howdah_core::cluster::sites::{DEFAULT_SITE, SITE};
use howdah_pki::{Container, Paths};

use crate::schema::addresses::HostPort;
use crate::schema::error::{ConfigError, Warning};
use crate::schema::password;
use crate::schema::reader::Section;
use crate::schema::secret::Secret;
use crate::schema::value::Node;
use crate::sections::log::{self, LogConfig};
use crate::sections::pgbouncer::{self, PgbouncerConfig};
use crate::sections::proxy::{self, ProxyConfig};
use crate::sections::{self, hooks, rest, tls};
use crate::sources::{Sources, shared};

#[derive(Clone, Debug)]
pub struct SeparateProxyConfig {
    pub scope: String,
    /// For the labels of the metrics.
    pub name: String,
    /// HOST:PORT of the gRPC services of some members.
    pub members: Vec<String>,
    pub password: Option<Secret>,
    pub tls: Option<Paths>,
    pub log: LogConfig,
    pub proxy: ProxyConfig,
    /// `--pgbouncer` replaces its addresses. Those in a member's file belong to that member.
    pub pgbouncer: Option<PgbouncerConfig>,
    pub rest_listen: SocketAddr,
    /// The configuration names that address.
    pub needs_rest: bool,
    /// Other machines may see the web page.
    pub has_public_page: bool,
    /// Standbys in this zone are preferred.
    pub zone: String,
    /// Standbys at this site are preferred.
    pub site: String,
    /// The configuration describes this machine as one of the members.
    pub is_of_member: bool,
    /// The name and the password of the superuser, for `howdah psql`.
    pub superuser: (String, Option<Secret>),
    pub container: Container,
    /// See `Config::missing_secrets`.
    pub missing_secrets: Vec<PathBuf>,
}

impl SeparateProxyConfig {
    /// # Errors
    /// `ConfigError` with all errors if the configuration is invalid.
    pub fn from_sources(sources: Sources) -> Result<(Self, Vec<Warning>), ConfigError> {
        Self::with_pgbouncer(sources, None)
    }

    /// `address` is that of `--pgbouncer`.
    ///
    /// # Errors
    /// `ConfigError` with all errors if the configuration is invalid.
    pub fn with_pgbouncer(
        sources: Sources,
        address: Option<&str>,
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        let sources = Sources { is_for_proxy: true, ..sources };
        let report = sources.report();
        let root = sources.complete_tree(None, &report)?;
        let top = Section::root(&report, &root);
        let mut config = read(&top, superuser(&root));
        let is_in_file = is_only_for_proxy(&root, report.container)
            && root.at(&["pgbouncer", "addresses"]).is_some();
        if address.is_some() && !top.section("proxy").has("read_write") {
            top.error(
                "proxy",
                "has no read-write port for PgBouncer",
                "set `proxy.read_write`, or omit --pgbouncer",
            );
        }
        if address.is_some() || is_in_file {
            let mut pgbouncer = pgbouncer::read(&top);
            if let Some(address) = address {
                pgbouncer.addresses = vec![address.to_owned()];
            }
            config.pgbouncer = Some(pgbouncer);
        }
        Ok((config, report.into_warnings()?))
    }

    /// Where the proxy remembers the members: beside its certificate, or in the state directory of its service.
    pub fn state_dir(&self) -> Option<PathBuf> {
        let beside = self.tls.as_ref().and_then(|paths| Some(paths.cert.parent()?.to_owned()));
        beside.or_else(|| std::env::var_os("STATE_DIRECTORY").map(PathBuf::from))
    }

    /// Whether the configuration was written for a proxy, even if it has mistakes.
    pub fn is_meant_by(sources: &Sources) -> bool {
        let sources = Sources { is_for_proxy: true, ..sources.clone() };
        let report = sources.report();
        let root = sources.complete_tree(None, &report);
        root.is_ok_and(|root| is_only_for_proxy(&root, report.container))
    }
}

/// A proxy also accepts the configuration of a member. In the image, that needs none of these keys.
fn is_only_for_proxy(root: &Node, container: Container) -> bool {
    let of_member: [&[&str]; 5] = [
        &["postgresql", "data_dir"],
        &["raft", "data_dir"],
        &["raft", "self_addr"],
        &["bootstrap"],
        &["witness"],
    ];
    container != Container::Image
        && root.at(&["proxy"]).is_some()
        && of_member.iter().all(|key| root.at(key).is_none())
}

/// The proxy itself needs neither value, so a mistake in them is not reported.
fn superuser(root: &Node) -> (String, Option<Secret>) {
    let text = |key| root.at(&["postgresql", "authentication", "superuser", key])?.text();
    let in_file = || password::read_again(Path::new(&text("password_file")?));
    (
        text("username").unwrap_or_else(|| "postgres".to_owned()),
        text("password").map(Secret::new).or_else(in_file),
    )
}

fn read(top: &Section<'_>, superuser: (String, Option<Secret>)) -> SeparateProxyConfig {
    let raft = top.section("raft");
    let name = if top.has("name") { top.value("name") } else { "proxy".to_owned() };
    let listed = shared::members(&raft);
    let is_of_member = raft.has("self_addr") || listed.iter().any(|listed| listed.has_name(&name));
    let listed = listed.into_iter().map(|listed| listed.address);
    let others = ["self_addr", "partner_addrs"]
        .into_iter()
        .filter(|key| raft.has(key))
        .flat_map(|key| raft.list(key));
    let members = listed.chain(others.filter_map(|(text, _)| HostPort::parse(&text)));
    let has_files = tls::names_files(top);
    let config = SeparateProxyConfig {
        scope: top.value("scope"),
        name,
        is_of_member,
        superuser,
        container: top.report.container,
        missing_secrets: top.report.missing_secrets.take(),
        members: members.map(|at| at.to_string()).collect(),
        password: sections::password(&raft).filter(|_| !has_files),
        tls: tls::read(top, "".as_ref()).0.filter(|_| has_files),
        log: log::read(top),
        proxy: proxy::read(top),
        pgbouncer: None,
        rest_listen: rest::listen(
            &top.section("restapi"),
            (Ipv4Addr::LOCALHOST, rest::PORT).into(),
        )
        .0,
        needs_rest: top.section("restapi").has("listen"),
        has_public_page: rest::anonymous(&top.section("restapi")).questions,
        zone: top.section("tags").text("zone").unwrap_or_default(),
        site: top.section("tags").text(SITE).unwrap_or(DEFAULT_SITE.to_owned()),
    };
    if config.members.is_empty() {
        top.report.error(
            &top.place("raft"),
            "raft.members",
            "is missing",
            "list the members, for example in HOWDAH_RAFT_MEMBERS",
        );
    }
    if config.proxy.listen.is_empty() {
        top.error("proxy", "has no port", "set `proxy.read_write`, for example to 127.0.0.1:5000");
    }
    // Otherwise, the sections of the members' methods would be unknown keys.
    hooks::read(&top.section("postgresql"), &top.section("bootstrap"));
    top.report_unknown_keys();
    config
}
