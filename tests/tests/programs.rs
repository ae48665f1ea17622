//! PostgreSQL's own programs as clients. These are questions for the cluster of `proxy`.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::proxy_clients::{read_write_config, session};
use howdah_tests::clients::rest;
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::process::KillOnDrop;
use howdah_tests::programs::separate_proxy::SeparateProxy;
use howdah_tests::{Cluster, wait_for};

/// A program that connects to this port of the first member, with TLS if the server has it.
fn through_proxy(cluster: &Cluster, program: &str, port: u16) -> Result<Command> {
    let dsn = cluster.howdah(&["dsn", "-U", "tester", "--proxy", &format!("127.0.0.1:{port}")])?;
    let mut command = Command::new(cluster.test_env.bin_dir.join(program));
    command.args(["-d", &dsn]).env("PGPASSWORD", PASSWORD);
    Ok(command)
}

pub(crate) async fn a_parallel_dump_works_through_the_read_only_port(
    cluster: &Cluster,
) -> Result<()> {
    let mut dump = through_proxy(cluster, "pg_dump", cluster.members[0].read_port)?;
    dump.args(["--format=directory", "--jobs=3", "--file"]).arg(cluster.test_env.dir.join("dump"));
    printed(&mut dump).map(drop)
}

pub(crate) async fn the_address_of_a_client_is_known_and_can_be_rejected(
    cluster: &Cluster,
) -> Result<()> {
    let (member, open) = (&cluster.members[0], session(&read_write_config(cluster, 0)).await?);
    let seen: i32 = open.query_one("SELECT inet_client_port()", &[]).await?.get(0);
    let (_, body) = rest::send(member, None, rest::get("/sessions")).await?;
    let sessions: serde_json::Value = serde_json::from_str(&body)?;
    let found = sessions.as_array().into_iter().flatten().find(|it| it["client_port"] == seen);
    let client = found.and_then(|it| it["client"].as_str()).context(sessions.to_string())?;
    ensure!(client.starts_with("127.0.0.1:") && !client.ends_with(&format!(":{seen}")), "{client}");

    let file = member.dir.join("howdah.yml");
    let before = std::fs::read_to_string(&file)?;
    let reload = |text: &str| {
        std::fs::write(&file, text)?;
        cluster.howdah(&["reload", &member.name])
    };
    let connect = || printed(through_proxy(cluster, "psql", member.write_port)?.args(["-Xc", ""]));
    reload(&before.replace("allowlist: [127.0.0.1/32]", "allowlist: [10.0.0.0/8]"))?;
    wait_for("the proxy rejects the client", || async {
        let error = connect().err().context("it has connected")?.to_string();
        ensure!(error.contains("Add its network to proxy.allowlist"), "{error}");
        Ok(())
    })
    .await?;
    open.batch_execute("SELECT 1").await?;
    reload(&before)?;
    wait_for("the proxy admits the client", || async { connect().map(drop) }).await
}

/// The output of `pg_dumpall --clean` has these statements, and psql would continue after an error.
pub(crate) async fn the_first_database_can_be_dropped_and_created_again(
    cluster: &Cluster,
) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    // This stands for a session that a task of the agent holds while it waits.
    let mut held = leader.psql_command("SELECT");
    held.args(["-f", "-"]).env("PGAPPNAME", "howdah").stdin(Stdio::piped()).stdout(Stdio::null());
    let _held = KillOnDrop(held.spawn()?);
    wait_for("the session is open", || async {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT' AND state = 'idle'";
        ensure!(leader.psql(sql)? == "1", "it is not");
        Ok(())
    })
    .await?;
    let mut psql = leader.psql_command("\\connect template1");
    for statement in [
        "CREATE DATABASE copy TEMPLATE postgres",
        "DROP DATABASE postgres",
        "CREATE DATABASE postgres TEMPLATE copy",
        "DROP DATABASE copy",
    ] {
        psql.args(["-c", statement]);
    }
    printed(&mut psql)?;
    wait_for("the agent has its sessions in the new database", || async {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'howdah' AND datname = 'postgres' \
                   AND backend_start < now() - interval '1 s'";
        ensure!(leader.psql(sql)? != "0", "it has none");
        Ok(())
    })
    .await
}

/// A login of the agent waits for the statement, which waits for the sessions that the agent has open.
pub(crate) async fn the_first_database_can_be_copied_while_the_agent_logs_in(
    cluster: &Cluster,
) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    let sessions =
        "FROM pg_stat_activity WHERE application_name = 'howdah' AND datname = 'postgres'";
    // Only the probes send four queries in one message. They log in when their session has ended, and every 10 s.
    let probes = format!("{sessions} AND query ~ '^(EXECUTE [^;]*; ){{3}}EXECUTE [^;]*$'");
    for before_login in
        ["pg_sleep_until(backend_start + interval '9.9 s')", "pg_terminate_backend(pid)"]
    {
        let pid = wait_for("the agent has both its sessions", || async {
            let pid = leader
                .psql(&format!("SELECT pid {probes} AND (SELECT count(*) {sessions}) = 2"))?;
            Ok(pid.parse::<i32>()?)
        })
        .await?;
        let mut psql = leader.psql_command("\\connect template1");
        psql.args(["-c", &format!("SELECT {before_login} {sessions} AND pid = {pid}")]);
        psql.args(["-c", "CREATE DATABASE copy TEMPLATE postgres", "-c", "DROP DATABASE copy"]);
        printed(&mut psql).context(before_login)?;
    }
    Ok(())
}

/// With `post_auth_delay`, each login takes a second. One follows the other, so the leader must wait for one of them.
pub(crate) async fn a_switchover_waits_for_slow_logins(cluster: &Cluster) -> Result<()> {
    let separate = SeparateProxy::start(cluster)?;
    for (port, encrypts) in [(cluster.members[0].write_port, true), (separate.write_port, false)] {
        let mut psql = through_proxy(cluster, "psql", port)?;
        if !encrypts {
            psql.args([
                "-d",
                &format!("host=127.0.0.1 port={port} user=tester dbname=postgres sslmode=disable"),
            ]);
        }
        // The command needs no server, because the shutdown may end the session directly after the login.
        psql.args(["-Xc", "\\echo logged in"]);
        wait_for("the proxy admits the client", || std::future::ready(printed(&mut psql))).await?;
        psql.env("PGOPTIONS", "-c post_auth_delay=1");
        let has_ended = Arc::new(AtomicBool::new(false));
        let must_stop = has_ended.clone();
        let client = std::thread::spawn(move || {
            while !must_stop.load(Ordering::SeqCst) {
                printed(&mut psql)?;
            }
            anyhow::Ok(())
        });
        let to = &cluster.members[(cluster.leader().await? + 1) % 3];
        let switched = cluster.switchover(&to.name).await;
        has_ended.store(true, Ordering::SeqCst);
        let logins = client.join().map_err(|_| anyhow::anyhow!("the client has panicked"))?;
        switched.and(logins).with_context(|| format!("through port {port}"))?;
        cluster.settle().await?;
    }
    Ok(())
}
