//! REST operations and status codes, HAProxy with the REST health checks, and gRPC for generic clients.

// tier: basic

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::rest::{self, Request};
use howdah_tests::{Cluster, Haproxy, Member, Options, ask, wait_for};
use nix::sys::signal::Signal;

use crate::health_checks::health_checks_return_the_status_codes_of_patroni;

/// Sends a request with the password and returns status code and body.
async fn send(member: &Member, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
    rest::send(member, None, Request { method, path, body, authorization: Some(rest::BASIC) }).await
}

/// Sends a request, and checks its status code and that the body contains `text`.
async fn expect(
    member: &Member,
    (method, path, body): (&str, &str, &str),
    code: u16,
    text: &str,
) -> Result<()> {
    let (found, response) = send(member, method, path, body).await?;
    ensure!(
        found == code && response.contains(text),
        "{method} {path} {body} at {}: {found} {response} instead of {code} {text}",
        member.name
    );
    Ok(())
}

#[tokio::test]
async fn operations_work_over_rest_and_grpc() -> Result<()> {
    let mut cluster = Cluster::healthy("rest", Options::default()).await?;
    ask!(
        cluster,
        rest_operations_return_the_responses_of_patroni,
        grpc_reflection_and_health_service_work_with_generic_clients
    );
    cluster.check_logs()
}

/// The table in docs/rest.md describes asynchronous standbys.
// tier: gate
// needs: haproxy
#[tokio::test]
async fn load_balancers_find_the_members() -> Result<()> {
    let extra = "tags: { noloadbalance: false, zone: a }\n".into();
    let mut cluster =
        Cluster::healthy("rest-table", Options { extra, ..Options::asynchronous() }).await?;
    ask!(
        cluster,
        health_checks_return_the_status_codes_of_patroni,
        haproxy_configured_for_patroni_follows_the_leader,
        rest_paths_return_the_documented_status_codes
    );
    cluster.check_logs()
}

async fn rest_operations_return_the_responses_of_patroni(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let other = (leader + 1) % 3;
    let (first, second) = (&cluster.members[leader], &cluster.members[other]);
    let epoch = cluster.status().await?.epoch;
    let own = format!("{{\"leader\": \"{}\", \"candidate\": \"{0}\"}}", first.name);
    let unknown = format!("{{\"leader\": \"{}\", \"candidate\": \"n9\"}}", first.name);
    for (request, code, text) in [
        (("POST", "/switchover", ""), 400, "only from a specific leader"),
        (("POST", "/switchover", "{"), 400, "not valid JSON"),
        (("POST", "/switchover", &own), 400, "source are the same"),
        (("POST", "/switchover", &unknown), 412, "candidate does not exists"),
        (("POST", "/switchover", "{\"leader\": \"n9\"}"), 412, "leader name does not match"),
        (
            ("POST", "/switchover", "{\"leader\": \"n1\", \"scheduled_at\": \"x\"}"),
            422,
            "scheduled_at",
        ),
        (("DELETE", "/switchover", ""), 404, "no switchover is scheduled"),
        (("POST", "/failover", "{}"), 400, "only to a specific candidate"),
        (("POST", "/failover", "{\"candidate\": \"n9\"}"), 412, "candidate does not exists"),
        (("POST", "/restart", "{\"role\": \"replica\"}"), 503, "conditions are not satisfied"),
        (("POST", "/restart", "{\"role\": \"king\"}"), 422, "role"),
        (("POST", "/restart", "{\"postgres_version\": \"9.x\"}"), 422, "postgres_version"),
        (("POST", "/restart", "{\"restart_pending\": true}"), 503, "conditions are not satisfied"),
        (("DELETE", "/restart", ""), 404, "no restarts are scheduled"),
        (("POST", "/reinitialize", ""), 503, "I am the leader"),
        (("PATCH", "/config", "{\"ttl\": 1}"), 422, "ttl"),
        (("PUT", "/config", "{}"), 400, "contains no setting"),
        (("POST", "/cluster", ""), 405, "GET"),
        (("PUT", "/restart", ""), 405, "POST, DELETE"),
        (("POST", "/nonsense", ""), 404, "no such path"),
    ] {
        expect(first, request, code, text).await?;
    }
    let (code, _) = send(first, "POST", "/switchover", &" ".repeat(100_000)).await?;
    ensure!(code == 413, "the status code for a large body is {code}, not 413");
    ensure!(cluster.status().await?.epoch == epoch, "a rejected operation changed the leader");
    expect(first, ("POST", "/reload", ""), 202, "reload scheduled").await?;
    expect(second, ("POST", "/restart", ""), 200, "restarted successfully").await?;
    cluster.settle().await?;
    expect(first, ("POST", "/restart", "{\"role\": \"primary\"}"), 200, "restarted successfully")
        .await?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    let body = format!("{{\"leader\": \"{}\", \"candidate\": \"{}\"}}", first.name, second.name);
    expect(second, ("POST", "/switchover", &body), 200, "Successfully switched over to").await?;
    ensure!(cluster.settle().await? == other, "{} does not lead", second.name);
    let body = format!("{{\"candidate\": \"{}\"}}", first.name);
    expect(first, ("POST", "/failover", &body), 200, "Successfully failed over to").await?;
    ensure!(cluster.settle().await? == leader, "{} does not lead", first.name);
    expect(second, ("POST", "/reinitialize", "{\"force\": true}"), 200, "reinitialize started")
        .await?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    let (code, page) = send(first, "GET", "/metrics", "").await?;
    ensure!(code == 200 && page.contains("howdah_leader_changes_total"), "{page}");
    let (_, page) = send(first, "GET", "/history", "").await?;
    let rows: serde_json::Value = serde_json::from_str(&page)?;
    ensure!(rows.as_array().is_some_and(|rows| rows.len() == 2), "{rows}");
    Ok(())
}

/// Sends a request for each path in the table of docs/rest.md with GET, HEAD and OPTIONS, and compares the
/// status codes with the column for `state`, the member's current state.
async fn check_status_codes(member: &Member, state: &str) -> Result<()> {
    let page = include_str!("../../docs/rest.md");
    let mut lines = page.lines().skip_while(|line| !line.starts_with("```table")).skip(1);
    let head: Vec<&str> = lines
        .next()
        .context("docs/rest.md has no table of status codes")?
        .split_whitespace()
        .collect();
    let column =
        head.iter().position(|name| *name == state).context("the table has no such column")?;
    let (mut requests, mut errors) = (0, Vec::new());
    for line in lines.take_while(|line| !line.starts_with("```")) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (path, wanted) = (words[0], words[column].parse::<u16>()?);
        for method in ["GET", "HEAD", "OPTIONS"] {
            let (code, body) = send(member, method, path, "").await?;
            requests += 1;
            if code != wanted {
                errors.push(format!("{method} {path}: {code} instead of {wanted}"));
            }
            if method == "HEAD" && !body.is_empty() {
                errors.push(format!("HEAD {path} has a body: {body}"));
            }
        }
    }
    ensure!(
        requests > 120,
        "the table of status codes in docs/rest.md is too short: {requests} requests"
    );
    ensure!(errors.is_empty(), "{} as {state}: {errors:#?}", member.name);
    Ok(())
}

async fn wait_for_status_codes(member: &Member, state: &str) -> Result<()> {
    wait_for(&format!("{} returns the status codes for {state}", member.name), || async {
        check_status_codes(member, state).await
    })
    .await
}

async fn rest_paths_return_the_documented_status_codes(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let (second, third) = ((leader + 1) % 3, (leader + 2) % 3);
    wait_for_status_codes(&cluster.members[leader], "leader").await?;
    wait_for_status_codes(&cluster.members[second], "replica").await?;

    let name = cluster.members[third].name.clone();
    cluster.fence(&name, true).await?;
    wait_for_status_codes(&cluster.members[third], "stopped").await?;
    cluster.fence(&name, false).await?;

    cluster.pause(true).await?;
    wait_for_status_codes(&cluster.members[leader], "paused").await?;
    cluster.pause(false).await?;
    cluster.settle().await?;

    // The copy waits for its checkpoint, so that it cannot end too early.
    let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let (primary, member) = (&cluster.members[leader], &cluster.members[second]);
    let checkpointer = primary.psql(sql)?.parse()?;
    primary.signal(checkpointer, Signal::SIGSTOP)?;
    expect(member, ("POST", "/reinitialize", ""), 200, "reinitialize started").await?;
    wait_for_status_codes(member, "copying").await?;
    primary.signal(checkpointer, Signal::SIGCONT)?;
    cluster.settle().await?;

    cluster.options.extra = "tags: { zone: a, nofailover: true }\n".into();
    cluster.configure()?;
    for member in [second, third] {
        expect(&cluster.members[member], ("POST", "/reload", ""), 202, "reload").await?;
    }
    cluster.members[leader].kill_processes();
    wait_for_status_codes(&cluster.members[second], "leaderless").await?;
    Ok(())
}

/// Connects through HAProxy, and returns the port of the server and whether it is in recovery.
async fn served_by(port: u16) -> Result<(String, bool)> {
    let dsn = format!(
        "host=127.0.0.1 port={port} user=tester password={} dbname=postgres connect_timeout=2",
        howdah_tests::cluster::PASSWORD
    );
    let (client, connection) = tokio_postgres::connect(&dsn, tokio_postgres::NoTls).await?;
    let driven = tokio::spawn(connection);
    let sql = "SELECT current_setting('port'), pg_is_in_recovery()";
    let row = client.query_one(sql, &[]).await?;
    drop(client);
    driven.abort();
    Ok((row.get(0), row.get(1)))
}

async fn haproxy_configured_for_patroni_follows_the_leader(cluster: &mut Cluster) -> Result<()> {
    let Some(balancer) = Haproxy::start(cluster, None)? else { return Ok(()) };
    let mut leader = cluster.leader().await?;
    for step in ["start", "switchover", "death"] {
        match step {
            "switchover" => {
                let to = cluster.members[(leader + 1) % 3].name.clone();
                cluster.switchover(&to).await?;
                leader = cluster.settle().await?;
            }
            "death" => {
                leader = cluster.fail_leader().await?;
            }
            _ => {}
        }
        let wanted = (cluster.members[leader].pg_port.to_string(), false);
        wait_for(&format!("after {step}: writes go to the leader"), || async {
            let found = served_by(balancer.write).await?;
            ensure!(found == wanted, "{found:?} instead of {wanted:?}");
            Ok(())
        })
        .await?;
        wait_for(&format!("after {step}: reads go to a replica"), || async {
            let (port, in_recovery) = served_by(balancer.read).await?;
            ensure!(in_recovery, "the server with port {port} is not a replica");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn grpc_reflection_and_health_service_work_with_generic_clients(
    cluster: &Cluster,
) -> Result<()> {
    use howdah_rpc::control::{ExplainRequest, ReloadRequest};
    use howdah_rpc::error_reason::reason_of;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;
    use tonic_reflection::pb::v1::ServerReflectionRequest;
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

    let channel = cluster.channel(0)?;
    let list_services = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(channel.clone());
    let stream = client.server_reflection_info(tokio_stream::iter([list_services])).await?;
    let response = stream.into_inner().message().await?.context("the member sent no response")?;
    let Some(MessageResponse::ListServicesResponse(list)) = response.message_response else {
        anyhow::bail!("unexpected response: {response:?}");
    };
    let names: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
    for wanted in ["howdah.control.v1.Control", "grpc.health.v1.Health"] {
        ensure!(names.iter().any(|name| name == wanted), "{wanted} is not in {names:?}");
    }
    let request = HealthCheckRequest { service: "howdah.control.v1.Control".into() };
    let health = HealthClient::new(channel).check(request).await?.into_inner();
    ensure!(health.status == 1, "not serving: {}", health.status);
    // Errors have a reason code for programs.
    let mut control = cluster.client(1)?;
    let reload = ReloadRequest { member: "n9".into() };
    let error =
        control.reload(reload).await.err().context("a reload of an unknown member was accepted")?;
    ensure!(reason_of(&error).as_deref() == Some("NO_SUCH_MEMBER"), "{error:?}");
    let error = control
        .explain(ExplainRequest { epoch: 99 })
        .await
        .err()
        .context("an unknown epoch was explained")?;
    ensure!(reason_of(&error).as_deref() == Some("NO_SUCH_EPOCH"), "{error:?}");
    Ok(())
}
