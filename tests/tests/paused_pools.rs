//! Two machines of an application, each with PgBouncer in front of `howdah proxy --pgbouncer`.

// needs: pgbouncer

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::{PASSWORD, printed};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options, Pgbouncer, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::ordinary::superuser_gets;

fn psql(cluster: &Cluster, pgbouncer: &Pgbouncer, options: &str, sql: &str) -> Command {
    let mut command = Command::new(cluster.test_env.bin_dir.join("psql"));
    let dsn =
        format!("host=127.0.0.1 port={} user=tester dbname=postgres {options}", pgbouncer.port);
    command.args(["-XqAt", "-d", &dsn, "-c", sql]).env("PGPASSWORD", PASSWORD);
    command
}

fn signal(process: &KillOnDrop, signal: Signal) -> Result<()> {
    Ok(kill(Pid::from_raw(process.pid()), signal)?)
}

fn count_in_log(cluster: &Cluster, name: &str, text: &str) -> Result<usize> {
    Ok(std::fs::read_to_string(cluster.test_env.dir.join(name))?.matches(text).count())
}

async fn until_logged(cluster: &Cluster, name: &str, text: &str, count: usize) -> Result<()> {
    wait_for(text, || async {
        ensure!(count_in_log(cluster, name, text)? >= count, "{name} lacks it");
        Ok(())
    })
    .await
}

/// How often a leader has given up waiting for a proxy.
fn delays(cluster: &Cluster) -> usize {
    cluster.members.iter().map(|member| member.log().matches("not all proxies hold").count()).sum()
}

/// Runs the command while a transaction is open, which ends only when its PgBouncer is being paused. It must commit.
async fn maintain(cluster: &Cluster, pgbouncer: &Pgbouncer, command: &[&str]) -> Result<()> {
    let leader = &cluster.members[cluster.settle().await?];
    leader.psql("DELETE FROM t")?;
    let pauses = count_in_log(cluster, "pgbouncer-0.log", "PAUSE command")?;
    let sql = "DO 'BEGIN WHILE NOT EXISTS (TABLE t) LOOP PERFORM pg_sleep(0.05); END LOOP; INSERT INTO t VALUES (2); END'";
    let mut client = KillOnDrop(psql(cluster, pgbouncer, "", sql).spawn()?);
    superuser_gets(
        leader,
        "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO %' AND state = 'active'",
        "1",
    )
    .await?;
    let mut operator =
        KillOnDrop(cluster.howdah_command(command).arg("--yes").stdout(Stdio::null()).spawn()?);
    until_logged(cluster, "pgbouncer-0.log", "PAUSE command", pauses + 1).await?;
    leader.psql("INSERT INTO t SELECT 1 FROM pg_sleep(0.5)")?;
    ensure!(client.0.wait()?.success(), "{command:?} has ended a short transaction");
    ensure!(printed(&mut psql(cluster, pgbouncer, "", "SELECT sum(id) FROM t"))? == "3");
    ensure!(operator.0.wait()?.success(), "{command:?} has failed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_only_delays_short_transactions() -> Result<()> {
    // On a busy machine, the defaults would be too short for the steps of the test.
    let extra = "pgbouncer: { pause_timeout: 4s }\n".to_owned();
    let mut cluster = Cluster::healthy("paused", Options { extra, ..Options::default() }).await?;
    cluster.set("ttl=15")?;
    let Some((near, near_proxy)) = Pgbouncer::with_proxy(&cluster, 0).await? else { return Ok(()) };
    let (far, far_proxy) = Pgbouncer::with_proxy(&cluster, 1).await?.context("no PgBouncer")?;
    for log in ["pgbouncer-0.log", "pgbouncer-1.log"] {
        until_logged(&cluster, log, "RESUME command", 1).await?;
    }
    let with_options =
        printed(&mut psql(&cluster, &near, "options=-clock_timeout=9s", "SHOW lock_timeout"));
    ensure!(with_options.map_or_else(
        |why| format!("{why:#}").contains("unsupported startup"),
        |value| value == "9s"
    ));

    let leader = &cluster.members[cluster.leader().await?];
    maintain(&cluster, &near, &["restart", &leader.name]).await?;
    let mut long =
        KillOnDrop(psql(&cluster, &far, "", "SELECT pg_sleep(600)").stderr(Stdio::null()).spawn()?);
    superuser_gets(
        leader,
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        "1",
    )
    .await?;
    maintain(&cluster, &near, &["switchover"]).await?;
    ensure!(!long.0.wait()?.success());
    printed(&mut psql(&cluster, &far, "", "SELECT 1"))?;

    let warnings = count_in_log(&cluster, "proxy-1.log", "cannot control")?;
    signal(&far.child, Signal::SIGSTOP)?;
    until_logged(&cluster, "proxy-1.log", "cannot control", warnings + 1).await?;
    maintain(&cluster, &near, &["switchover"]).await?;
    ensure!(delays(&cluster) == 0);
    signal(&far.child, Signal::SIGCONT)?;
    cluster.settle().await?;
    signal(&far_proxy.child, Signal::SIGSTOP)?;
    maintain(&cluster, &near, &["switchover"]).await?;

    // A proxy that has died during a pause resumes PgBouncer at its next start.
    drop(near_proxy);
    printed(&mut psql(&cluster, &near, "user=pgbouncer dbname=pgbouncer", "PAUSE"))?;
    let _proxy = Pgbouncer::start_proxy(&cluster, 0)?;
    the_leader_dies_during_a_pause(&mut cluster, &near).await?;
    // After this signal, PgBouncer waits for all clients, including those of its console.
    let mut near = near;
    signal(&near.child, Signal::SIGTERM)?;
    let near = std::cell::RefCell::new(&mut near.child.0);
    wait_for("the end of PgBouncer", || async { near.borrow_mut().try_wait()?.context("it runs") })
        .await?;
    cluster.check_logs()
}

async fn the_leader_dies_during_a_pause(
    cluster: &mut Cluster,
    pgbouncer: &Pgbouncer,
) -> Result<()> {
    let (leader, pauses) =
        (cluster.settle().await?, count_in_log(cluster, "pgbouncer-0.log", "PAUSE command")?);
    let _long = KillOnDrop(
        psql(cluster, pgbouncer, "", "SELECT pg_sleep(600)").stderr(Stdio::null()).spawn()?,
    );
    superuser_gets(
        &cluster.members[leader],
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        "1",
    )
    .await?;
    let _operator =
        KillOnDrop(cluster.howdah_command(&["switchover", "--yes"]).stdout(Stdio::null()).spawn()?);
    until_logged(cluster, "pgbouncer-0.log", "PAUSE command", pauses + 1).await?;
    cluster.members[leader].kill_processes();
    cluster.other_leader(leader).await?;
    printed(&mut psql(cluster, pgbouncer, "", "INSERT INTO t VALUES (3)")).map(drop)
}
