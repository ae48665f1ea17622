//! Decides which REST requests are permitted. docs/rest.md, "Access", describes the rules.
//!
//! Commands require the role operator. GET requests require the role viewer, unless they come from
//! this machine or `restapi.anonymous` permits them. Tokens and passwords that others could read on
//! the network are rejected.

use std::net::IpAddr;

use axum::http::{HeaderMap, Method, Uri, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use howdah_config::{Anonymous, BasicAuth};
use howdah_pki::{Role, token};
use howdah_rpc::access::{AuthMethod, Caller, Principal, Subject, Tokens};
use howdah_rpc::auth_layer::bearer;

use super::answer::Answer;
use super::health;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Health,
    /// `/metrics`.
    Metrics,
    /// Any other GET request.
    Read,
    /// A request that changes nothing, but always requires credentials.
    Private,
    Command,
}

impl RequestKind {
    pub fn of(method: &Method, path: &str) -> Self {
        if !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
            return Self::Command;
        }
        match path {
            "metrics" => Self::Metrics,
            path if health::is_path(path) => Self::Health,
            _ => Self::Read,
        }
    }

    fn required_role(self) -> Role {
        match self {
            Self::Health | Self::Metrics | Self::Read | Self::Private => Role::Viewer,
            Self::Command => Role::Operator,
        }
    }

    /// Whether the configuration permits this request without credentials.
    fn needs_no_credentials(self, anonymous: Anonymous) -> bool {
        match self {
            Self::Health => anonymous.health,
            Self::Metrics => anonymous.metrics,
            Self::Read => anonymous.questions,
            Self::Private | Self::Command => false,
        }
    }
}

/// Authenticates requests by a token or a password, if the connection has not authenticated the
/// client.
pub(super) struct Authorization<'g> {
    pub tokens: &'g dyn Tokens,
    pub password: Option<&'g BasicAuth>,
    pub anonymous: Anonymous,
    /// The connection is encrypted.
    pub encrypted: bool,
}

/// A rejected request.
#[derive(Debug, PartialEq)]
pub(super) struct Rejected {
    pub answer: Answer,
    /// The token or password was wrong, and the response must be delayed.
    pub guessed: bool,
}

/// A permitted request.
#[derive(Debug, PartialEq)]
pub(super) struct Admitted {
    pub caller: Caller,
    /// The client has no valid credentials, and gets only the public fields of the response.
    pub brief: bool,
}

/// Istio's sidecar forwards the connections of other pods from this address.
const ISTIO_SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 6));

impl Authorization<'_> {
    pub fn admit(
        &self,
        caller: Caller,
        kind: RequestKind,
        headers: &HeaderMap,
    ) -> Result<Admitted, Rejected> {
        let unrestricted = matches!(caller.principal, Principal::Unrestricted);
        if kind == RequestKind::Command
            && (is_cross_site(headers) || unrestricted && may_be_rebound(headers))
        {
            let error = "a web page of another site has sent this request";
            let remedy = "send commands with a program, such as howdah or curl";
            return Err(Rejected { answer: Answer::error(403, error, remedy), guessed: false });
        }
        let local = caller.from.is_some_and(|from| from.ip().to_canonical().is_loopback());
        let is_revoked = self.tokens.is_revoked(&caller);
        let caller =
            if is_revoked { Caller { principal: Principal::Anonymous, ..caller } } else { caller };
        let credentials = match &caller.principal {
            Principal::Anonymous => self.credentials(headers, local),
            _ => Ok(None),
        };
        let caller = match &credentials {
            Ok(Some(subject)) => {
                Caller { principal: Principal::Authenticated(subject.clone()), ..caller }
            }
            _ => caller,
        };
        if caller.has_role(kind.required_role()) {
            return Ok(Admitted { caller, brief: false });
        }
        let is_read = !matches!(kind, RequestKind::Private | RequestKind::Command);
        let local =
            local && caller.from.is_some_and(|from| from.ip().to_canonical() != ISTIO_SOURCE);
        if is_read && (local || kind.needs_no_credentials(self.anonymous)) {
            let brief = !local && !self.anonymous.questions && kind == RequestKind::Health;
            return Ok(Admitted { brief, caller });
        }
        match (credentials, &caller.principal) {
            (Err(rejected), _) => Err(rejected),
            (Ok(_), Principal::Authenticated(_)) => {
                let error = format!(
                    "{} lacks the permission for this request, which requires the role {}",
                    caller.name(),
                    kind.required_role()
                );
                let remedy =
                    format!("use a certificate or token with the role {}", kind.required_role());
                Err(Rejected { answer: Answer::error(403, &error, &remedy), guessed: false })
            }
            (Ok(_), _) => Err(Rejected {
                answer: unauthenticated("this request requires credentials"),
                guessed: false,
            }),
        }
    }

    /// Authenticates the client by the token or password in the request. Returns `Ok(None)` if the
    /// request contains neither.
    fn credentials(&self, headers: &HeaderMap, local: bool) -> Result<Option<Subject>, Rejected> {
        if !headers.contains_key(header::AUTHORIZATION) {
            return Ok(None);
        }
        if !self.encrypted && !local {
            let error =
                "tokens and passwords are not accepted over plain HTTP from another machine";
            let remedy = "set `restapi.tls: true`, and use https";
            return Err(Rejected { answer: Answer::error(403, error, remedy), guessed: false });
        }
        let subject = match bearer(headers) {
            Some(token) => self.tokens.authenticate(token),
            None => self.password.and_then(|password| check_password(password, headers)),
        };
        let wrong =
            || Rejected { answer: unauthenticated("invalid token or password"), guessed: true };
        subject.map(Some).ok_or_else(wrong)
    }
}

/// Whether a web page of another site has caused the request. The browser adds the user's password or certificate even
/// to such a request.
pub fn is_cross_site(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) != text("host"),
        (None, None) => false,
    }
}

/// Whether a browser has sent the request to a DNS name. The owner of a web page can point the page's name to this
/// member (DNS rebinding), and the browser then treats Howdah as the same site. It adds no credentials, so this matters
/// only if none are required.
fn may_be_rebound(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let origin = origin.to_str().ok().and_then(|origin| origin.parse::<Uri>().ok());
    let is_fixed =
        |host: &str| host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !origin.as_ref().and_then(Uri::host).is_some_and(is_fixed)
}

/// Refuses a request to a public DNS name other than this member's. The owner of that name can point it to the loopback
/// address, and a web page could then read what this machine may read without credentials.
pub(super) fn check_host(headers: &HeaderMap, own_address: &str) -> Result<(), Rejected> {
    let name = |address: &str| {
        Some(address.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_ascii_lowercase())
    };
    let host = headers.get(header::HOST).and_then(|value| name(value.to_str().ok()?));
    match host.filter(|host| {
        host.contains('.')
            && host.parse::<IpAddr>().is_err()
            && Some(host) != name(own_address).as_ref()
    }) {
        Some(_) => Err(Rejected {
            answer: unauthenticated("a request to this host name requires credentials"),
            guessed: false,
        }),
        None => Ok(()),
    }
}

fn unauthenticated(error: &str) -> Answer {
    let remedy = "use a certificate, a token (Authorization: Bearer ...), or the password in \
                  restapi.authentication";
    Answer { authenticate: true, ..Answer::error(401, error, remedy) }
}

/// Returns the client if the request contains this name and password. The complete value is
/// compared in constant time.
fn check_password(auth: &BasicAuth, headers: &HeaderMap) -> Option<Subject> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let expected = STANDARD.encode(format!("{}:{}", auth.username, auth.password.reveal()));
    token::constant_time_eq(encoded.trim(), &expected).then(|| Subject {
        role: Role::Operator,
        name: auth.username.clone(),
        by: AuthMethod::Password,
    })
}

#[cfg(test)]
mod tests;
