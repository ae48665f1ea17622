//! The section `restapi`.

mod allowlist;

use std::net::SocketAddr;
use std::path::PathBuf;

use howdah_pki::foreign::{ClientCheck, ServerFiles};

use super::postgresql::read_role;
use crate::schema::addresses::{
    HostPort, host_port, is_host, listen_address, listen_ip, parse_connect_address, short_ipv4,
};
use crate::schema::reader::{Effect, Section, defaults};
use crate::schema::secret::Secret;
use crate::sections::RaftConfig;
pub use allowlist::{Allowed, Allowlist};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestConfig {
    pub listen: SocketAddr,
    /// If set, REST listens on the address of this name, at the port in `listen`.
    pub listen_name: Option<String>,
    /// HOST:PORT at which others connect.
    pub connect_address: String,
    /// Whether REST uses TLS, with the member's certificate.
    pub tls: bool,
    /// Other certificates for TLS than the member's.
    pub certificates: Option<ServerFiles>,
    /// The clients that may send commands; `None` means all.
    pub allowlist: Option<Allowlist>,
    pub anonymous: Anonymous,
    /// The version of Patroni that REST reports.
    pub patroni_version: Option<String>,
    /// For HTTP basic authentication, as in Patroni.
    pub authentication: Option<BasicAuth>,
}

impl RestConfig {
    pub fn is_encrypted(&self) -> bool {
        self.tls || self.certificates.is_some()
    }
}

/// Requests from other machines that need no authentication. GET requests from this machine never need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anonymous {
    /// Health checks. Without credentials, the response contains only a few fields, and no addresses.
    pub health: bool,
    pub metrics: bool,
    /// All requests that change nothing.
    pub questions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasicAuth {
    pub username: String,
    pub password: Secret,
}

impl Default for Anonymous {
    fn default() -> Self {
        defaults(|top| anonymous(&top.section("restapi")))
    }
}

pub(crate) const PORT: u16 = 8008;
/// The version of Patroni whose REST API Howdah's corresponds to.
pub const PATRONI_VERSION: &str = "4.0.0";

pub(super) fn read(top: &Section<'_>, raft: &RaftConfig, has_certificate: bool) -> RestConfig {
    let section = top.section("restapi");
    let (listen, listen_name) = listen(&section, SocketAddr::new(raft.bind_addr.ip(), PORT));
    let mut connect_address: String = section.value("connect_address");
    if parse_connect_address(&section, "connect_address", &connect_address).is_none() {
        let host = host_port(&raft.self_addr).unwrap_or_default().host;
        connect_address = HostPort { host, port: listen.port() }.to_string();
    }
    let tls = section.value("tls");
    let certificates = certificates(&section);
    if tls && !has_certificate && certificates.is_none() {
        let remedy = "configure the member's certificate in `tls`";
        section.error("tls", "requires a certificate", remedy);
    }
    RestConfig {
        listen,
        listen_name,
        connect_address: section.resolved("connect_address", connect_address),
        tls,
        certificates,
        allowlist: allowlist::read(&section),
        anonymous: anonymous(&section),
        patroni_version: patroni_version(&section),
        authentication: section.has("authentication").then(|| authentication(&section)).flatten(),
    }
}

/// As in Patroni, the host can be a name, which is returned too, and an empty one means all addresses.
pub(crate) fn listen(section: &Section<'_>, default: SocketAddr) -> (SocketAddr, Option<String>) {
    let Some(text) = section.text("listen") else {
        return (section.resolved("listen", default), None);
    };
    if let Some(at) =
        host_port(&text).filter(|at| is_host(&at.host) && listen_ip(&at.host).is_none())
    {
        return (SocketAddr::from(([0; 4], at.port)), Some(at.host));
    }
    if let Some(at) =
        host_port(&text).and_then(|at| Some(SocketAddr::new(short_ipv4(&at.host)?, at.port)))
    {
        let key = section.path("listen");
        let what = format!("invalid listen address `{text}`");
        let used = section.report.corrected(&key, at.to_string());
        section.report.tolerated(
            &section.place("listen"),
            &key,
            (&what, Effect::Uses(&used)),
            "write IP:PORT",
        );
        return (section.resolved("listen", at), None);
    }
    let star = if text.starts_with(':') && !text.starts_with("::") { "*" } else { "" };
    let address = listen_address(section, "listen", &format!("{star}{text}"));
    (section.resolved("listen", address.unwrap_or(default)), None)
}

fn patroni_version(section: &Section<'_>) -> Option<String> {
    let version = section.text("patroni_version")?;
    if version.split('.').map(|part| part.parse::<u16>().is_ok()).ne([true; 3]) {
        let remedy = format!("write three numbers, such as {PATRONI_VERSION}");
        section.error("patroni_version", format!("invalid version `{version}`"), &remedy);
    }
    Some(version)
}

fn certificates(section: &Section<'_>) -> Option<ServerFiles> {
    let [cert, key, ca] = ["certfile", "keyfile", "cafile"].map(|key| section.get::<PathBuf>(key));
    let mode: String = section.value("verify_client");
    let is_required = (mode != "none").then_some(mode == "required");
    if is_required.is_some() && (cert.is_none() || ca.is_none()) {
        let remedy = "set both; with the member's own certificate, use `anonymous` instead";
        section.error("verify_client", "requires `certfile` and `cafile`", remedy);
    }
    if cert.is_none() && key.is_some() {
        section.error("keyfile", "requires `certfile`", "set both, or neither");
    }
    let clients = ca.zip(is_required).map(|(ca, is_required)| ClientCheck { ca, is_required });
    Some(ServerFiles { key: key.or(cert.clone())?, cert: cert?, clients })
}

pub(crate) fn anonymous(section: &Section<'_>) -> Anonymous {
    let words: Vec<String> = section.list("anonymous").into_iter().map(|(word, _)| word).collect();
    let known = ["health", "metrics", "questions"];
    for word in words.iter().filter(|word| *word != "none" && !known.contains(&word.as_str())) {
        let remedy = "write a list of health, metrics and questions (all GET requests), or none";
        section.error("anonymous", format!("invalid value `{word}`"), remedy);
    }
    let is_open = |kind: &str| words.iter().any(|word| word == kind || word == "questions");
    let open: Vec<&str> = known.into_iter().filter(|kind| is_open(kind)).collect();
    section
        .resolved("anonymous", if open.is_empty() { "none".to_owned() } else { open.join(", ") });
    let [health, metrics, questions] = known.map(is_open);
    Anonymous { health, metrics, questions }
}

fn authentication(section: &Section<'_>) -> Option<BasicAuth> {
    let role = read_role(&section.section("authentication"));
    if role.password.is_none() {
        let remedy = "set password_file, for example to /etc/howdah/rest.password, or set password";
        section.error("authentication", "has no password", remedy);
    } else if role.username.contains(':') {
        let remedy = "remove the colon, which HTTP does not allow";
        section.error("authentication", "the username contains a colon", remedy);
    }
    Some(BasicAuth { username: role.username, password: role.password? })
}
