//! Requests with all kinds of credentials, over all kinds of connections.

use std::net::SocketAddr;

use axum::http::HeaderValue;
use howdah_config::Secret;

use super::*;

struct TestTokens;

impl Tokens for TestTokens {
    fn any(&self) -> bool {
        true
    }

    fn authenticate(&self, token: &str) -> Option<Subject> {
        let role = match token {
            "v" => Role::Viewer,
            "o" => Role::Operator,
            _ => return None,
        };
        Some(Subject { role, name: "robot".into(), by: AuthMethod::Token })
    }
}

const LOCAL: &str = "127.0.0.1:9";
const MAPPED: &str = "[::ffff:127.0.0.1]:9";
const REMOTE: &str = "10.0.0.9:9";
const OPERATOR: &str = "Basic b3BzOmh1bnRlcjI="; // ops:hunter2
const WRONG: &str = "Basic b3BzOmh1bnRlcjM=";

/// Returns the status code for a request.
fn code(
    principal: Principal,
    from: &str,
    credentials: Option<&str>,
    encrypted: bool,
    anonymous: Anonymous,
    kind: RequestKind,
) -> u16 {
    let password = BasicAuth { username: "ops".into(), password: Secret::new("hunter2") };
    let authorization =
        Authorization { tokens: &TestTokens, password: Some(&password), anonymous, encrypted };
    let mut headers = HeaderMap::new();
    if let Some(credentials) = credentials {
        headers.insert(header::AUTHORIZATION, HeaderValue::from_str(credentials).unwrap());
    }
    let from: SocketAddr = from.parse().unwrap();
    match authorization.admit(Caller { principal, from: Some(from) }, kind, &headers) {
        Ok(_) => 200,
        Err(rejected) => rejected.answer.code,
    }
}

const ALL: [RequestKind; 4] =
    [RequestKind::Health, RequestKind::Metrics, RequestKind::Read, RequestKind::Command];

/// Name, principal of the connection, client address, credentials in the request, whether the
/// connection uses TLS, and the expected status code for each of `ALL`.
type Row<'r> = (&'r str, Principal, &'r str, Option<&'r str>, bool, [u16; 4]);

#[test]
fn access_depends_on_credentials_and_connection() {
    let cert = |role| {
        Principal::Authenticated(Subject { role, name: "x".into(), by: AuthMethod::Certificate })
    };
    let anon = || Principal::Anonymous;
    let table: &[Row] = &[
        ("no credentials", anon(), REMOTE, None, false, [200, 200, 401, 401]),
        ("no credentials, TLS", anon(), REMOTE, None, true, [200, 200, 401, 401]),
        ("no credentials, local", anon(), LOCAL, None, false, [200, 200, 200, 401]),
        ("no credentials, local IPv6", anon(), "[::1]:9", None, false, [200, 200, 200, 401]),
        ("no credentials, mapped IPv6", anon(), MAPPED, None, false, [200, 200, 200, 401]),
        ("insecure", Principal::Unrestricted, REMOTE, None, false, [200, 200, 200, 200]),
        ("viewer's certificate", cert(Role::Viewer), REMOTE, None, true, [200, 200, 200, 403]),
        ("operator's certificate", cert(Role::Operator), REMOTE, None, true, [200, 200, 200, 200]),
        ("admin's certificate", cert(Role::Admin), REMOTE, None, true, [200, 200, 200, 200]),
        ("member's certificate", cert(Role::Member), REMOTE, None, true, [200, 200, 200, 200]),
        ("viewer's token", anon(), REMOTE, Some("Bearer v"), true, [200, 200, 200, 403]),
        ("operator's token", anon(), REMOTE, Some("Bearer o"), true, [200, 200, 200, 200]),
        ("revoked token", anon(), REMOTE, Some("Bearer x"), true, [200, 200, 401, 401]),
        ("empty token", anon(), REMOTE, Some("Bearer "), true, [200, 200, 401, 401]),
        ("unencrypted token", anon(), REMOTE, Some("Bearer o"), false, [200, 200, 403, 403]),
        ("unencrypted token, local", anon(), LOCAL, Some("Bearer o"), false, [200, 200, 200, 200]),
        ("revoked token, local", anon(), LOCAL, Some("Bearer x"), false, [200, 200, 200, 401]),
        ("password", anon(), REMOTE, Some(OPERATOR), true, [200, 200, 200, 200]),
        ("unencrypted password", anon(), REMOTE, Some(OPERATOR), false, [200, 200, 403, 403]),
        ("wrong password", anon(), REMOTE, Some(WRONG), true, [200, 200, 401, 401]),
        ("no scheme", anon(), REMOTE, Some("hunter2"), true, [200, 200, 401, 401]),
        (
            "token and certificate",
            cert(Role::Viewer),
            REMOTE,
            Some("Bearer o"),
            true,
            [200, 200, 200, 403],
        ),
    ];
    for (name, principal, from, credentials, encrypted, expected) in table {
        let found = ALL.map(|kind| {
            code(principal.clone(), from, *credentials, *encrypted, Anonymous::default(), kind)
        });
        assert_eq!(found, *expected, "{name}");
    }
}

#[test]
fn configuration_permits_anonymous_reads_but_never_commands() {
    for (health, metrics, questions) in
        [(false, false, false), (true, false, false), (true, true, true)]
    {
        let open = Anonymous { health, metrics, questions };
        let found = ALL.map(|kind| code(Principal::Anonymous, REMOTE, None, true, open, kind));
        let of = |open| if open { 200 } else { 401 };
        assert_eq!(found, [of(health), of(metrics), of(questions), 401], "{open:?}");
    }
}

#[test]
fn only_wrong_credentials_delay_the_response() {
    let password = BasicAuth { username: "ops".into(), password: Secret::new("hunter2") };
    let anonymous = Anonymous::default();
    let authorization = Authorization {
        tokens: &TestTokens,
        password: Some(&password),
        anonymous,
        encrypted: true,
    };
    let guessed = |credentials: Option<&'static str>| {
        let mut headers = HeaderMap::new();
        if let Some(credentials) = credentials {
            headers.insert(header::AUTHORIZATION, HeaderValue::from_static(credentials));
        }
        let caller =
            Caller { principal: Principal::Anonymous, from: Some(REMOTE.parse().unwrap()) };
        let rejected = authorization.admit(caller, RequestKind::Command, &headers).unwrap_err();
        assert!(rejected.answer.authenticate, "{rejected:?}");
        rejected.guessed
    };
    assert!(guessed(Some(WRONG)) && guessed(Some("Bearer x")) && !guessed(None));
}

#[test]
fn remote_health_checks_without_credentials_get_only_public_fields() {
    let anonymous = Anonymous::default();
    let authorization =
        Authorization { tokens: &TestTokens, password: None, anonymous, encrypted: false };
    let brief = |from: &str, kind| {
        let caller = Caller { principal: Principal::Anonymous, from: Some(from.parse().unwrap()) };
        authorization.admit(caller, kind, &HeaderMap::new()).unwrap().brief
    };
    assert!(brief(REMOTE, RequestKind::Health) && !brief(LOCAL, RequestKind::Health));
    assert!(!brief(REMOTE, RequestKind::Metrics));
    let answer = Answer::json(503, serde_json::json!({"state": "running", "replication": ["x"]}));
    assert_eq!(answer.briefly().body, r#"{"state":"running"}"#);
}

#[test]
fn request_kind_depends_on_method_and_path() {
    let of = |method: Method, path| RequestKind::of(&method, path);
    for path in ["", "primary", "replica", "master/x", "liveness", "writable", "health"] {
        assert_eq!(of(Method::GET, path), RequestKind::Health, "{path}");
        assert_eq!(of(Method::OPTIONS, path), RequestKind::Health, "{path}");
        assert_eq!(of(Method::POST, path), RequestKind::Command, "{path}");
    }
    for path in
        ["patroni", "cluster", "history", "config", "events", "explain", "sessions", "no-such-path"]
    {
        assert_eq!(of(Method::HEAD, path), RequestKind::Read, "{path}");
    }
    assert_eq!(of(Method::GET, "metrics"), RequestKind::Metrics);
    for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE, Method::TRACE] {
        assert_eq!(of(method.clone(), "switchover"), RequestKind::Command, "{method}");
    }
}

#[test]
fn web_pages_of_other_sites_cannot_send_commands() {
    let is_cross_site = |lines: &[(&'static str, &str)]| {
        let lines = lines.iter().map(|(name, value)| {
            (header::HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        });
        super::is_cross_site(&lines.collect())
    };
    let (host, same) = (("host", "n1:8008"), ("origin", "https://n1:8008"));
    for permitted in [&[host][..], &[host, same], &[host, ("sec-fetch-site", "same-origin")]] {
        assert!(!is_cross_site(permitted), "{permitted:?}");
    }
    for other in [
        ("origin", "https://example.org"),
        ("origin", "null"),
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
    ] {
        assert!(is_cross_site(&[host, other]), "{other:?}");
    }
    let password = BasicAuth { username: "ops".into(), password: Secret::new("hunter2") };
    let authorization = Authorization {
        tokens: &TestTokens,
        password: Some(&password),
        anonymous: Anonymous { health: false, metrics: false, questions: false },
        encrypted: true,
    };
    let mut headers = HeaderMap::new();
    headers.insert(header::AUTHORIZATION, HeaderValue::from_static(OPERATOR));
    headers.insert(header::ORIGIN, HeaderValue::from_static("https://example.org"));
    let caller = Caller { principal: Principal::Anonymous, from: LOCAL.parse().ok() };
    let rejected = authorization.admit(caller.clone(), RequestKind::Command, &headers).unwrap_err();
    assert_eq!((rejected.answer.code, rejected.guessed), (403, false));
    assert!(authorization.admit(caller, RequestKind::Read, &headers).is_ok());
}

#[test]
fn a_web_page_cannot_send_commands_by_dns_rebinding() {
    let anonymous = Anonymous { health: true, metrics: true, questions: true };
    let authorization =
        Authorization { tokens: &TestTokens, password: None, anonymous, encrypted: false };
    for (host, from_browser, admitted) in [
        ("example.org:8008", true, false),
        ("localhost.example.org:8008", true, false),
        ("example.org:8008", false, true),
        ("localhost:8008", true, true),
        ("10.0.0.1:8008", true, true),
        ("[::1]:8008", true, true),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, HeaderValue::from_static(host));
        if from_browser {
            headers.insert(header::ORIGIN, format!("http://{host}").parse().unwrap());
        }
        let caller = Caller { principal: Principal::Unrestricted, from: LOCAL.parse().ok() };
        let result = authorization.admit(caller, RequestKind::Command, &headers);
        assert_eq!(result.is_ok(), admitted, "{host}");
    }
}

#[test]
fn a_foreign_name_for_the_loopback_address_needs_credentials() {
    for (host, is_permitted) in [
        ("localhost:8008", true),
        ("127.0.0.1", true),
        ("[::1]:8008", true),
        ("DB1.example.org:1", true),
        ("n1", true),
        ("a.example:8008", false),
    ] {
        let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]);
        assert_eq!(
            super::check_host(&headers, "db1.example.org:8008").is_ok(),
            is_permitted,
            "{host}"
        );
    }
}
