//! HTTP requests to the REST API of a member that has not joined a cluster.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use howdah_api::rest::{Rest, router};
use howdah_config::{Anonymous, Config, RestConfig};
use howdah_consensus::{Node, Options, Timings as RaftTimings};
use howdah_core::{MemberName, Profile, Settings, Timings};
use howdah_node::{LocalCommands, NodeHandle};
use howdah_rpc::access::{Caller, Principal};
use tokio::runtime::{Builder, Runtime};
use tower::ServiceExt;

/// Permitted status codes.
const STATUS_CODES: [u16; 14] =
    [200, 202, 400, 401, 403, 404, 405, 412, 413, 409, 422, 501, 502, 503];
/// Maximum size of a request's body, in bytes.
const MAX_BODY: usize = 64 << 10;
/// Maximum size of a response, in bytes.
const MAX_RESPONSE: usize = 1 << 20;

thread_local! {
    /// The runtime and the APIs of an idle member, one with the default settings and one with
    /// `insecure: true`. Each thread has its own.
    static MEMBER: OnceCell<(Runtime, Router, Router)> = const { OnceCell::new() };
}

/// Input: `METHOD TARGET`, a line break, and the body. After a leading `!`, the request comes from
/// another machine, and the API has its default settings; otherwise, the API permits everything.
///
/// Each request has a valid response. Errors in JSON format contain a remedy. Commands from other
/// machines need credentials.
pub fn rest(bytes: &[u8]) -> bool {
    let (remote, bytes) = match bytes.strip_prefix(b"!") {
        Some(rest) => (true, rest),
        None => (false, bytes),
    };
    let end = bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len());
    let Ok(line) = std::str::from_utf8(&bytes[..end]) else { return false };
    let body = bytes.get(end + 1..).unwrap_or_default();
    let Some((method, target)) = line.split_once(' ') else { return false };
    let from = if remote { "10.0.0.9:40000" } else { "127.0.0.1:40000" };
    let from: SocketAddr = from.parse().expect("an address");
    let caller = Caller { principal: Principal::Anonymous, from: Some(from) };
    let request = Request::builder().method(method).uri(target).extension(caller);
    // An invalid request is rejected before it reaches the API.
    let Ok(request) = request.body(Body::from(body.to_vec())) else { return false };
    let is_read = matches!(method, "GET" | "HEAD" | "OPTIONS");
    let is_command = !is_read && request.uri().path() == "/ui/action";
    MEMBER.with(|member| {
        let (runtime, restricted, open) = member.get_or_init(create_member);
        let router = if remote { restricted } else { open };
        runtime.block_on(async {
            let response = router.clone().oneshot(request).await;
            let response = response.unwrap_or_else(|never| match never {});
            match response.headers().contains_key("content-security-policy") {
                true => check_page(response, is_command && remote).await,
                false => check_response(response, is_read, remote, body.len()).await,
            }
        })
    })
}

/// The web page never contains an element from a request; the stored inputs have `<blink>`.
async fn check_page(response: Response<Body>, must_refuse: bool) -> bool {
    let code = response.status().as_u16();
    assert!(code == 303 || STATUS_CODES.contains(&code), "{code}");
    assert!(code >= 400 || !must_refuse, "a remote action without credentials: {code}");
    // The stream of updates has no end.
    if response.headers()["content-type"] != "text/event-stream" {
        let body = axum::body::to_bytes(response.into_body(), MAX_RESPONSE).await.expect("a body");
        let text = std::str::from_utf8(&body).expect("text");
        assert!(!text.contains("<blink"), "{text}");
    }
    code == 200
}

async fn check_response(
    response: Response<Body>,
    is_read: bool,
    remote: bool,
    sent: usize,
) -> bool {
    let code = response.status().as_u16();
    assert!(STATUS_CODES.contains(&code), "{code}");
    assert!(is_read || !remote || code == 401, "a remote command without credentials: {code}");
    assert!(is_read || sent <= MAX_BODY || matches!(code, 400 | 401 | 413), "{sent} bytes: {code}");
    assert_eq!(code == 405, response.headers().contains_key("allow"));
    let kind = response.headers().get("content-type").and_then(|kind| kind.to_str().ok());
    let json = kind.expect("a content type").starts_with("application/json");
    let body = axum::body::to_bytes(response.into_body(), MAX_RESPONSE).await.expect("a body");
    let text = std::str::from_utf8(&body).expect("text");
    if json && !text.is_empty() {
        let value: serde_json::Value = serde_json::from_str(text).expect("JSON");
        if matches!(code, 400 | 401 | 403 | 404 | 405 | 413 | 422 | 501) {
            for part in ["error", "remedy"] {
                assert!(
                    value[part].as_str().is_some_and(|said| !said.is_empty()),
                    "{code}: {text}"
                );
            }
            assert!(value["field"].is_null() || value["field"].is_string(), "{text}");
        }
    }
    matches!(code, 200 | 202)
}

fn configuration() -> Config {
    let text = "scope: demo\nname: n1\ninsecure: true\nraft: {data_dir: /r, self_addr: '127.0.0.1:1', \
                partner_addrs: ['127.0.0.1:2']}\npostgresql: {data_dir: /d, bin_dir: /b}\n";
    Config::from_text("n1.yml".as_ref(), text, 0o600, &Default::default())
        .expect("a configuration")
        .0
}

fn create_member() -> (Runtime, Router, Router) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let timings = Timings::for_profile(Profile::Default, Profile::Default.ttl()).expect("timings");
    let options = Options {
        memory: None,
        founding_refusal: None,
        dir: dir.path().join("raft"),
        scope: "demo".to_owned(),
        member: MemberName::from("n1"),
        self_addr: "127.0.0.1:1".to_owned(),
        partner_addrs: vec!["127.0.0.1:2".to_owned()],
        access: Default::default(),
        timings: RaftTimings {
            heartbeat: timings.heartbeat,
            election_min: timings.election_min,
            election_max: timings.election_max,
            rpc_timeout: timings.rpc_timeout,
            slowest_answer: timings.rpc_timeout,
            connect_timeout: timings.connect_timeout,
        },
        settings: Settings::default(),
        is_witness: false,
    };
    let node = runtime.block_on(Node::open(options)).expect("a node");
    // The node is never started, and writes nothing.
    drop(dir);
    // The group has no Raft leader. With this clock, requests that wait for one take no time.
    runtime.block_on(async { tokio::time::pause() });
    // Without a receiver, each local command fails immediately.
    let (commands, _) = LocalCommands::channel();
    let node =
        Arc::new(NodeHandle::new(configuration(), Default::default(), node, commands, false));
    let config = Arc::new(RestConfig {
        patroni_version: None,
        listen: "127.0.0.1:8008".parse().expect("an address"),
        connect_address: "127.0.0.1:8008".to_owned(),
        listen_name: None,
        tls: false,
        certificates: None,
        allowlist: None,
        anonymous: Anonymous::default(),
        authentication: None,
    });
    let restricted = Rest {
        node,
        metrics: Arc::default(),
        postgres: None,
        pages: Arc::default(),
        config,
        insecure: false,
        log_throttle: Arc::default(),
    };
    let open = Rest { insecure: true, ..restricted.clone() };
    (runtime, router(restricted), router(open))
}
