//! Authorization by token, password and local socket, and the audit log.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_pki::ca::{CA_LIFETIME, LIFETIME};
use howdah_pki::{
    CertificateAuthority, CertificateRequest, Identity, Paths, Role, TokenClientTls, files,
};
use howdah_rpc::access::Access;
use howdah_rpc::channel::lazy;
use howdah_rpc::control::FenceRequest;
use howdah_tests::clients::calls::{call_error, calls, check_permissions};
use howdah_tests::clients::rest::{self, Request, get};
use howdah_tests::cluster::printed;
use howdah_tests::keys::{self, SCOPE, paths};
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Member, Options, ask, skip, wait_for};
use serde_json::Value;
use tonic::Code;
use tonic::transport::Channel;

const STATUS: &str = "/howdah.control.v1.Control/Status";

fn token(cluster: &Cluster, name: &str, role: &str) -> Result<String> {
    let token = cluster.howdah(&["token", "create", name, "--role", role])?;
    ensure!(
        howdah_pki::token::scope(&token) == Some(SCOPE),
        "`token create` printed no token, but {} bytes",
        token.len()
    );
    Ok(token)
}

/// A channel for clients that have a token instead of a certificate.
fn token_channel(cluster: &Cluster, index: usize) -> Result<Channel> {
    let tls = TokenClientTls::load(&paths(&keys::admin(&cluster.test_env.dir)).ca, SCOPE)?;
    let address = cluster.members[index].control();
    Ok(lazy(&address, Duration::from_secs(1), &Access::TokenClientTls(tls))?)
}

#[tokio::test]
async fn callers_are_identified_and_recorded() -> Result<()> {
    let mut cluster = Cluster::healthy("auth", Options::default()).await?;
    ask!(
        cluster,
        without_tokens_a_certificate_is_required,
        audit_log_has_the_caller_and_the_outcome_of_each_operation,
        revoked_token_is_rejected_and_other_tokens_stay_valid,
        operation_that_cannot_be_recorded_is_not_started,
        local_socket_rejects_other_users,
        each_call_requires_a_token_with_its_role
    );
    cluster.check_logs()
}

/// As long as no token exists, clients without a certificate fail in the TLS handshake.
async fn without_tokens_a_certificate_is_required(cluster: &Cluster) -> Result<()> {
    let error = call_error(&token_channel(cluster, 0)?, Some("howdah_00"), STATUS, true).await;
    let error = error.context("a client without a certificate was accepted")?;
    ensure!(error.code() != Code::Unauthenticated, "the TLS handshake succeeded: {error:?}");
    Ok(())
}

/// The calls leave the cluster in any state.
async fn each_call_requires_a_token_with_its_role(cluster: &Cluster) -> Result<()> {
    let index = (cluster.leader().await? + 1) % 3;
    for role in [Role::Viewer, Role::Operator, Role::Admin] {
        let token = token(cluster, &format!("t-{role}"), role.as_str())?;
        let channel = token_channel(cluster, index)?;
        wait_for("the member accepts the token", || async {
            let error = call_error(&channel, Some(&token), STATUS, true).await;
            ensure!(error.is_none(), "{error:?}");
            Ok(())
        })
        .await?;
        check_permissions(&channel, Some(&token), role).await?;
    }
    let channel = token_channel(cluster, index)?;
    for authorization in [None, Some(""), Some("howdah_00"), Some("t-admin")] {
        for (path, streams) in calls()? {
            let error = call_error(&channel, authorization, &path, streams).await;
            let unknown = error.as_ref().is_some_and(|why| why.code() == Code::Unauthenticated);
            ensure!(unknown, "{authorization:?} calls {path}: {error:?}");
        }
    }
    Ok(())
}

async fn revoked_token_is_rejected_and_other_tokens_stay_valid(cluster: &Cluster) -> Result<()> {
    let (old, new) = (token(cluster, "old", "operator")?, token(cluster, "new", "operator")?);
    let mut channels = Vec::new();
    for index in 0..3 {
        channels.push(token_channel(cluster, index)?);
    }
    let check_token = async |token: &str, valid: bool| {
        for (index, channel) in channels.iter().enumerate() {
            let error = call_error(channel, Some(token), STATUS, true).await;
            ensure!(error.is_none() == valid, "at n{}: {error:?}", index + 1);
        }
        Ok(())
    };
    wait_for("all members accept both tokens", || async {
        check_token(&old, true).await?;
        check_token(&new, true).await
    })
    .await?;
    cluster.howdah(&["token", "revoke", "old"])?;
    // The token must also be rejected on existing connections.
    wait_for("all members reject the revoked token", || check_token(&old, false)).await?;
    check_token(&new, true).await?;
    let again =
        cluster.howdah(&["token", "revoke", "old"]).err().context("the token was revoked twice")?;
    ensure!(format!("{again:#}").contains("token old does not exist"), "{again:#}");
    let twice = cluster.howdah(&["token", "create", "new", "--role", "admin"]);
    ensure!(twice.is_err(), "two tokens have the same name");
    // The list contains no secret. The command line accepts a token from a file.
    let listed = cluster.howdah(&["token", "list", "-o", "json"])?;
    let rows: Value = serde_json::from_str(&listed)?;
    let role_of =
        |name: &str| rows.as_array()?.iter().find(|it| it["name"] == name)?["role"].as_str();
    ensure!(role_of("new") == Some("operator") && role_of("old").is_none(), "{listed}");
    ensure!(!listed.contains(&new[7..]), "the list contains a secret");
    let file = cluster.test_env.dir.join("new.token");
    files::write(&file, &format!("{new}\n"), 0o600)?;
    let ca = paths(&keys::admin(&cluster.test_env.dir)).ca;
    let mut command = cluster.command();
    command.env_remove("HOWDAH_KEYS").env("HOWDAH_CA", &ca).env("HOWDAH_TOKEN_FILE", &file);
    let address = cluster.members[0].control();
    let listed = printed(command.args(["--endpoint", &address, "list"]))?;
    ensure!(listed.contains("n1") && listed.contains("Leader"), "{listed}");
    // A token file that other users can read is rejected.
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
    let output = command.output()?;
    ensure!(output.status.code() == Some(64), "{output:?}");
    Ok(())
}

/// Credentials of a REST client.
struct RestClient {
    name: &'static str,
    keys: Option<Paths>,
    authorization: Option<String>,
}

/// Issues a certificate of this CA, and returns its files.
fn certificate(
    cluster: &Cluster,
    ca: &CertificateAuthority,
    dir: &str,
    (scope, role, lifetime): (&str, Role, Duration),
) -> Result<Option<Paths>> {
    let dir = cluster.test_env.dir.join(dir);
    let identity = Identity::new(scope, role, "client")?;
    let files = paths(&dir);
    ca.issue_into(&CertificateRequest { identity, hosts: Vec::new(), lifetime }, &files)?;
    files::write(&files.ca, keys::authority(&cluster.test_env.dir)?.cert(), 0o644)?;
    Ok(Some(files))
}

/// The table of credentials in docs/rest.md: each name with the responses to four requests.
fn rows() -> Result<Vec<(String, [String; 4])>> {
    let page = include_str!("../../docs/rest.md");
    let lines = page.lines().skip_while(|line| !line.starts_with("```who")).skip(2);
    let mut rows = Vec::new();
    for line in lines.take_while(|line| !line.starts_with("```")) {
        let end = line.find("  ").context("a name is not followed by two spaces")?;
        let (name, rest) = line.split_at(end);
        let cells: Vec<String> = rest.split_whitespace().map(str::to_owned).collect();
        let cells = cells.try_into().map_err(|cells| anyhow::anyhow!("{name}: {cells:?}"))?;
        rows.push((name.to_owned(), cells));
    }
    ensure!(rows.len() > 10, "docs/rest.md has no table of credentials");
    Ok(rows)
}

/// How REST responds to this client, as the table in docs/rest.md states it: `yes`, a status code, or `none` for no
/// response.
async fn outcome(
    cluster: &Cluster,
    client: &RestClient,
    (method, path): (&str, &str),
) -> Result<String> {
    let ca = keys::authority(&cluster.test_env.dir)?;
    let tls = rest::client(ca.cert(), client.keys.as_ref())?;
    let request =
        Request { method, path, body: "", authorization: client.authorization.as_deref() };
    Ok(match rest::send(&cluster.members[0], Some(tls), request).await {
        Err(_) => "none".to_owned(),
        Ok((code @ (401 | 403), _)) => code.to_string(),
        Ok(_) => "yes".to_owned(),
    })
}

/// One client for each row of the table in docs/rest.md.
fn rest_clients(cluster: &Cluster) -> Result<Vec<RestClient>> {
    let ca = keys::authority(&cluster.test_env.dir)?;
    let other_ca =
        CertificateAuthority::create(&cluster.test_env.dir.join("other-ca"), SCOPE, CA_LIFETIME)?;
    let with_keys = |name, keys: Option<Paths>| RestClient { name, keys, authorization: None };
    let with_header = |name, authorization: String| RestClient {
        name,
        keys: None,
        authorization: Some(authorization),
    };
    let expired =
        certificate(cluster, &ca, "expired", (SCOPE, Role::Admin, Duration::from_secs(1)))?;
    let mut clients = vec![
        with_keys("nothing", None),
        with_keys(
            "a foreign CA's certificate",
            certificate(cluster, &other_ca, "foreign", (SCOPE, Role::Admin, LIFETIME))?,
        ),
        with_keys(
            "another cluster's certificate",
            certificate(cluster, &ca, "other", ("prod", Role::Admin, LIFETIME))?,
        ),
        with_keys("an expired certificate", expired),
        with_header("the password", rest::BASIC.to_owned()),
        with_header("a wrong password", "Basic b3BzOndyb25n".to_owned()),
        with_header("an unknown token", format!("Bearer howdah_{}", "0".repeat(64))),
    ];
    for (name, role) in [
        ("a viewer's certificate", Role::Viewer),
        ("an operator's certificate", Role::Operator),
        ("an administrator's certificate", Role::Admin),
        ("a member's certificate", Role::Member),
    ] {
        clients.push(with_keys(name, certificate(cluster, &ca, name, (SCOPE, role, LIFETIME))?));
    }
    for (name, role) in [
        ("a viewer's token", "viewer"),
        ("an operator's token", "operator"),
        ("an administrator's token", "admin"),
    ] {
        clients.push(with_header(name, format!("Bearer {}", token(cluster, role, role)?)));
    }
    clients.push(with_header(
        "a revoked token",
        format!("Bearer {}", token(cluster, "gone", "admin")?),
    ));
    cluster.howdah(&["token", "revoke", "gone"])?;
    Ok(clients)
}

// tier: deploy
#[tokio::test]
async fn rest_access_is_as_documented_for_all_credentials() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let options = Options { rest: ", tls: true".into(), ..Options::default() };
    let mut cluster = Cluster::in_network("auth-rest", options, &net)?;
    let file = cluster.members[1].dir.join("howdah.yml");
    std::fs::write(&file, std::fs::read_to_string(&file)?.replace(", tls: true", ""))?;
    cluster.start_all().await?;
    password_over_plain_http_from_another_host_is_rejected(&cluster.members[1]).await?;
    let clients = rest_clients(&cluster)?;
    let requests =
        [("GET", "/primary"), ("GET", "/metrics"), ("GET", "/cluster"), ("POST", "/switchover")];
    let rows = rows()?;
    let names: Vec<&str> = rows.iter().map(|(name, _)| name.as_str()).collect();
    for client in &clients {
        ensure!(names.contains(&client.name), "docs/rest.md has no row for {}", client.name);
    }
    wait_for("REST responds as documented", || async {
        for (name, wanted) in &rows {
            let client = clients.iter().find(|client| client.name == name);
            let client = client.with_context(|| format!("the test has no client with {name}"))?;
            let mut found = Vec::new();
            for request in requests {
                found.push(outcome(&cluster, client, request).await?);
            }
            ensure!(found == wanted, "{name}: {found:?} instead of {wanted:?}");
        }
        Ok(())
    })
    .await?;
    // Unauthenticated clients get only the basic health status, and plain HTTP gets no response.
    let tls = rest::client(keys::authority(&cluster.test_env.dir)?.cert(), None)?;
    let (_, body) = rest::send(&cluster.members[0], Some(tls), get("/primary")).await?;
    ensure!(!body.contains("replication") && body.contains("role"), "{body}");
    let plain = rest::send(&cluster.members[0], None, get("/primary")).await;
    ensure!(plain.is_err(), "the member responded over plain HTTP");
    cluster.check_logs()
}

async fn password_over_plain_http_from_another_host_is_rejected(member: &Member) -> Result<()> {
    let switchover =
        |authorization| Request { method: "POST", path: "/switchover", body: "", authorization };
    let (code, text) = rest::send(member, None, switchover(Some(rest::BASIC))).await?;
    ensure!(code == 403 && text.contains("plain HTTP"), "{code} {text}");
    let (code, _) = rest::send(member, None, switchover(None)).await?;
    ensure!(code == 401, "{code}");
    for (path, wanted) in [
        ("/primary", None),
        ("/metrics", Some(200)),
        ("/cluster", Some(401)),
        ("/patroni", Some(401)),
    ] {
        let (code, body) = rest::send(member, None, get(path)).await?;
        let correct = wanted.map_or(code == 200 || code == 503, |wanted| code == wanted);
        ensure!(correct, "{path}: {code} {body}");
    }
    Ok(())
}

/// Runs the program with the configuration of the first member only, so that it uses the local socket.
fn over_local_socket(cluster: &Cluster, args: &[&str]) -> Result<String> {
    printed(&mut local_command(cluster, args))
}

fn local_command(cluster: &Cluster, args: &[&str]) -> std::process::Command {
    let mut command = cluster.command();
    command.env_remove("HOWDAH_KEYS").arg("-c").arg(cluster.members[0].dir.join("howdah.yml"));
    command.args(args);
    command
}

/// The audit log: caller, operation, outcome and message.
fn audit(cluster: &Cluster) -> Result<Vec<[String; 4]>> {
    let rows: Value = serde_json::from_str(&cluster.howdah(&["audit", "-o", "json"])?)?;
    let rows = rows.as_array().context("the audit log is not a list")?;
    let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
    Ok(rows
        .iter()
        .map(|row| ["who", "what", "outcome", "text"].map(|key| text(row, key)))
        .collect())
}

async fn wait_for_audit(cluster: &Cluster, who: &str, what: &str, outcome: &str) -> Result<()> {
    wait_for(&format!("audit log entry for {who}: {what}"), || async {
        let found = audit(cluster)?;
        let matches =
            |row: &&[String; 4]| row[0].contains(who) && row[1].contains(what) && row[2] == outcome;
        ensure!(found.iter().any(|row| matches(&row)), "{found:#?}");
        Ok(())
    })
    .await
}

async fn audit_log_has_the_caller_and_the_outcome_of_each_operation(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let other = cluster.members[(leader + 1) % 3].name.clone();
    // With a certificate. A dry run is not recorded.
    cluster.howdah(&["switchover", "--dry-run"])?;
    cluster.howdah(&["switchover", "--candidate", &other, "--yes"])?;
    wait_for_audit(
        cluster,
        "admin tester (certificate)",
        &format!("switch over to {other}"),
        "done",
    )
    .await?;
    cluster.settle().await?;
    // With a password, over REST. This operation is rejected.
    let body = format!("{{\"leader\": \"{other}\", \"candidate\": \"n9\"}}");
    let request = Request {
        method: "POST",
        path: "/switchover",
        body: &body,
        authorization: Some(rest::BASIC),
    };
    let (code, text) = rest::send(&cluster.members[0], None, request).await?;
    ensure!(code == 412, "{code} {text}");
    wait_for_audit(cluster, "operator ops (password)", "switch over to n9", "not done").await?;
    // With the operating system user, over the local socket.
    over_local_socket(cluster, &["pause"])?;
    let user =
        nix::unistd::User::from_uid(nix::unistd::geteuid())?.context("the user has no name")?.name;
    wait_for_audit(cluster, &format!("admin {user} (socket)"), "pause", "done").await?;
    over_local_socket(cluster, &["resume"])?;
    // With a token.
    let token = token(cluster, "robot", "operator")?;
    let request = Request {
        method: "POST",
        path: "/reload",
        body: "",
        authorization: Some(&format!("Bearer {token}")),
    };
    wait_for("the member accepts the token", || async {
        let (code, text) = rest::send(&cluster.members[0], None, request).await?;
        ensure!(code == 202, "{code} {text}");
        Ok(())
    })
    .await?;
    wait_for_audit(cluster, "operator robot (token)", "reload n1", "done").await?;
    wait_for_audit(cluster, "admin tester", "make token robot for operator", "done").await?;
    let found = audit(cluster)?;
    ensure!(found.len() == 6, "{found:#?}");
    // The events contain the operations too. Neither the events nor the audit log contain secrets.
    let events = cluster.howdah(&["events", "-o", "json"])?;
    ensure!(
        events.contains("admin tester (certificate)") && events.contains("\"order\""),
        "{events}"
    );
    ensure!(
        !events.contains(&token[7..]) && !format!("{found:?}").contains(&token[7..]),
        "the events or the audit log contain a secret"
    );
    Ok(())
}

async fn operation_that_cannot_be_recorded_is_not_started(cluster: &mut Cluster) -> Result<()> {
    // Control characters are escaped in the audit log, so that they cannot manipulate the terminal of its
    // reader.
    let name_with_escapes = "n9\r\u{1b}[1A\u{1b}[2K";
    let request = FenceRequest { member: name_with_escapes.to_owned() };
    let mut progress = cluster.client(0)?.fence(request).await?.into_inner();
    while progress.message().await?.is_some_and(|message| !message.finished) {}
    wait_for_audit(
        cluster,
        "admin tester (certificate)",
        r"fence n9\r\u{1b}[1A\u{1b}[2K",
        "not done",
    )
    .await?;
    let before = audit(cluster)?;
    for index in [1, 2] {
        cluster.members[index].kill_processes();
    }
    let own = cluster.members[0].name.clone();
    let output = local_command(cluster, &["fence", &own, "--yes"]).output()?;
    let error = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.code() == Some(1), "{output:?}");
    ensure!(
        error.contains("no majority of members") && error.contains("nothing was changed"),
        "{error}"
    );
    // A reload affects only this member. Without a quorum, it is carried out, but not recorded in the audit log.
    over_local_socket(cluster, &["reload", &own])?;
    for index in [1, 2] {
        cluster.start(index)?;
    }
    cluster.settle().await?;
    let found = audit(cluster)?;
    let count = |rows: &[[String; 4]], what: &str| {
        rows.iter().filter(|row| row[1] == what && row[2] == "done").count()
    };
    let done = |what: &str| count(&found, what) > count(&before, what);
    ensure!(!done(&format!("fence {own}")) && !done(&format!("reload {own}")), "{found:#?}");
    Ok(())
}

async fn local_socket_rejects_other_users(cluster: &Cluster) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return skip("only root can change to another user");
    }
    let listed = over_local_socket(cluster, &["list"])?;
    ensure!(listed.contains("n2"), "{listed}");
    let dir = cluster.members[0].raft.clone();
    let socket = dir.join("control");
    let as_nobody = || -> Result<String> {
        let mut command = std::process::Command::new("setpriv");
        command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups"]);
        command.arg(&cluster.test_env.howdah).arg("--endpoint");
        command.arg(format!("unix:{}", socket.display())).arg("list");
        let output = command.output()?;
        ensure!(!output.status.success(), "the user nobody was accepted");
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let error = as_nobody()?;
    ensure!(error.contains("Permission denied"), "{error}");
    // If the permissions of the directory and the socket are opened, the member still rejects other users,
    // because the kernel reports the user of each connection.
    let open = |path: &Path| {
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o777))
    };
    open(&dir)?;
    open(&socket)?;
    as_nobody()?;
    wait_for("the rejected user is logged", || async {
        ensure!(
            cluster.members[0].log().contains("is neither root nor the user that runs howdah"),
            "the member has not logged the rejected user"
        );
        Ok(())
    })
    .await?;
    Ok(())
}
