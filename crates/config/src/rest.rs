//! The section `restapi`.

mod allowlist;

use std::net::SocketAddr;

pub use allowlist::{Allowed, Allowlist};
use howdah_pki::foreign::{ClientCheck, ServerFiles};

use super::addresses::{
    host_port, is_host, listen_ip, parse_connect_address, parse_listen_address,
};
use super::postgresql::read_role;
use super::reader::Section;
use super::{HostPort, RaftConfig, Secret, tls};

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
        Self { health: true, metrics: true, questions: false }
    }
}

const PORT: u16 = 8008;

pub(super) fn read(top: &Section<'_>, raft: &RaftConfig, has_certificate: bool) -> RestConfig {
    let own_host = host_port(&raft.self_addr).map(|own| own.host).unwrap_or_default();
    let mut rest = RestConfig {
        listen: SocketAddr::new(raft.bind_addr.ip(), PORT),
        connect_address: String::new(),
        listen_name: None,
        tls: false,
        certificates: None,
        allowlist: None,
        anonymous: Anonymous::default(),
        authentication: None,
    };
    if let Some(section) = top.section("restapi") {
        if let Some(text) = section.text("listen") {
            listen(&section, &text, &mut rest);
        }
        if let Some(text) = section.text("connect_address") {
            parse_connect_address(&section, "connect_address", &text);
            rest.connect_address = text;
        }
        rest.tls = section.boolean("tls").unwrap_or(false);
        rest.certificates = certificates(&section);
        rest.allowlist = allowlist::read(&section);
        if rest.tls && !has_certificate && rest.certificates.is_none() {
            section.error(
                "tls",
                "requires a certificate",
                "configure the member's certificate in `tls`",
            );
        }
        rest.anonymous = anonymous(&section);
        rest.authentication = authentication(&section);
        section.finish();
    }
    if rest.connect_address.is_empty() {
        let own = HostPort { host: own_host, port: rest.listen.port() };
        rest.connect_address = own.to_string();
    }
    rest
}

/// As in Patroni, the host can be a name, and an empty one means all addresses.
fn listen(section: &Section<'_>, text: &str, rest: &mut RestConfig) {
    let named = host_port(text).filter(|at| is_host(&at.host) && listen_ip(&at.host).is_none());
    let text = match &named {
        Some(at) => format!("*:{}", at.port),
        None if text.starts_with(':') && !text.starts_with("::") => format!("*{text}"),
        None => text.to_owned(),
    };
    rest.listen = parse_listen_address(section, "listen", &text).unwrap_or(rest.listen);
    rest.listen_name = named.map(|at| at.host);
}

fn certificates(section: &Section<'_>) -> Option<ServerFiles> {
    let file = |key| tls::file(section, key, section.text(key)?);
    let (cert, key, ca) = (file("certfile"), file("keyfile"), file("cafile"));
    let words = [("none", None), ("optional", Some(false)), ("required", Some(true))];
    let is_required = section.choice("verify_client", "mode", &words).flatten();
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

fn anonymous(section: &Section<'_>) -> Anonymous {
    let Some(words) = section.list("anonymous") else { return Anonymous::default() };
    let mut open = Anonymous { health: false, metrics: false, questions: false };
    for (word, _) in words {
        match word.as_str() {
            "health" => open.health = true,
            "metrics" => open.metrics = true,
            "questions" => open = Anonymous { health: true, metrics: true, questions: true },
            "none" => {}
            other => {
                let what = format!("invalid value `{other}`");
                section.error(
                    "anonymous",
                    what,
                    "write a list of health, metrics and questions (all GET requests), or none",
                );
            }
        }
    }
    open
}

fn authentication(section: &Section<'_>) -> Option<BasicAuth> {
    let credentials = section.section("authentication")?;
    let role = read_role(credentials, "");
    let Some(password) = role.password else {
        let remedy = "set password_file, for example to /etc/howdah/rest.password, or set password";
        section.error("authentication", "has no password", remedy);
        return None;
    };
    if role.username.contains(':') {
        section.error(
            "authentication",
            "the username contains a colon",
            "remove the colon, which HTTP does not allow",
        );
    }
    Some(BasicAuth { username: role.username, password })
}

/// Returns the effective value of a key.
pub(super) fn value(rest: &RestConfig, key: &str) -> Option<String> {
    Some(match key {
        "listen" => match &rest.listen_name {
            Some(name) => format!("{name}:{}", rest.listen.port()),
            None => rest.listen.to_string(),
        },
        "connect_address" => rest.connect_address.clone(),
        "tls" => rest.tls.to_string(),
        "anonymous" => {
            let Anonymous { health, metrics, questions } = rest.anonymous;
            let words = [("health", health), ("metrics", metrics), ("questions", questions)];
            let open: Vec<&str> =
                words.iter().filter(|(_, open)| *open).map(|(word, _)| *word).collect();
            if open.is_empty() { "none".to_owned() } else { open.join(", ") }
        }
        "authentication.username" => rest.authentication.as_ref()?.username.clone(),
        _ => return None,
    })
}
