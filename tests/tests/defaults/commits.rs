//! Commits wait for a standby, whatever a client, a file or the standbys do.

use std::process::{Child, Stdio};

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Member, Options, ask};
use nix::sys::signal::Signal;

use super::signal_receivers;
use crate::ordinary::superuser_gets;

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'tester'";

#[tokio::test]
async fn commits_keep_waiting() -> Result<()> {
    let parameters = "{max_prepared_transactions: 2, log_min_duration_statement: 0, shared_preload_libraries: pg_stat_statements}";
    let options = Options::default()
        .and(&format!(", slots: {{barman: physical}}, postgresql: {{parameters: {parameters}}}"));
    let mut cluster = Cluster::healthy("defaults", options).await?;
    ask!(
        cluster,
        a_waiting_commit_cannot_be_canceled,
        other_statements_can_be_canceled,
        an_omission_gives_up_nothing
    );
    ask!(cluster, commits_wait_without_any_standby_until_the_operator_consents);
    cluster.check_logs()
}

async fn waiting_client(leader: &Member, sql: &str) -> Result<Child> {
    let client = leader
        .client_command("postgres", sql)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    superuser_gets(leader, &format!("SELECT count(*) {WAITING}"), "1").await?;
    Ok(client)
}

async fn a_waiting_commit_cannot_be_canceled(cluster: &Cluster) -> Result<()> {
    let index = cluster.leader().await?;
    let leader = &cluster.members[index];
    leader.psql("ALTER ROLE tester SET session_preload_libraries = auto_explain")?;
    leader.psql_as_client(
        "postgres",
        "BEGIN; INSERT INTO t VALUES (-2); PREPARE TRANSACTION 'two'",
    )?;
    for (id, sql, succeeds) in [
        (-1, "INSERT INTO t VALUES (-1)", true),
        (-2, "COMMIT PREPARED 'two'", true),
        // A procedure is canceled after its commit.
        (-3, "DO $$ BEGIN INSERT INTO t VALUES (-3); COMMIT; PERFORM pg_sleep(600); END $$", false),
    ] {
        signal_receivers(cluster, index, Signal::SIGSTOP)?;
        let client = waiting_client(leader, sql).await?;
        let pid = leader.psql(&format!("SELECT pid {WAITING}"))?;
        leader.psql(&format!("SELECT pg_cancel_backend({pid})"))?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let visible = leader.psql(&format!("SELECT count(*) FROM t WHERE id = {id}"))?;
        signal_receivers(cluster, index, Signal::SIGCONT)?;
        ensure!(
            status.contains("ShdPnd:\t0000000000000002"),
            "{sql}: the request was not held back: {status}"
        );
        ensure!(visible == "0", "{sql}: the row was visible before a standby had it");
        let output = client.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() == succeeds && !text.contains("WARNING"), "{sql}: {text}");
        ensure!(leader.psql(&format!("SELECT count(*) FROM t WHERE id = {id}"))? == "1");
    }
    ensure!(leader.psql("SHOW shared_preload_libraries")? == "pg_stat_statements");
    let inherited = leader.psql("COPY (SELECT) TO PROGRAM 'test -z \"$LD_PRELOAD\" && cat'");
    inherited.map(drop)
}

async fn other_statements_can_be_canceled(cluster: &Cluster) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    let sql = "BEGIN; INSERT INTO t VALUES (-4); COMMIT; SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(600)";
    let result = leader.psql_as_client("postgres", sql);
    ensure!(
        result.as_ref().is_err_and(|why| why.to_string().contains("canceling statement")),
        "{result:?}"
    );
    Ok(())
}

async fn an_omission_gives_up_nothing(cluster: &Cluster) -> Result<()> {
    let file = cluster.test_env.dir.join("cluster.yml");
    let apply = |settings: &str| {
        std::fs::write(&file, format!("settings: {settings}"))?;
        cluster.howdah(&["apply", "--yes", "--no-restart", &file.to_string_lossy()])?;
        cluster.howdah(&["show-config"])
    };
    let shown = apply("{failover_after: off}")?;
    for kept in ["barman", "synchronous_mode: quorum", "synchronous_mode_strict: true"] {
        ensure!(shown.contains(kept), "{shown}");
    }
    let shown = apply("{failover_after: off, slots: {barman: null}}")?;
    ensure!(!shown.contains("barman"), "{shown}");
    let exported = cluster.howdah(&["apply", "--export"])?;
    ensure!(
        !exported.contains("synchronous_mode_strict"),
        "an export would fix the value: {exported}"
    );
    Ok(())
}

async fn commits_wait_without_any_standby_until_the_operator_consents(
    cluster: &Cluster,
) -> Result<()> {
    let index = cluster.leader().await?;
    let leader = &cluster.members[index];
    for standby in cluster.members.iter().filter(|member| member.name != leader.name) {
        cluster.fence(&standby.name, true).await?;
    }
    superuser_gets(leader, "SELECT count(*) FROM pg_stat_replication", "0").await?;
    let client = waiting_client(leader, "INSERT INTO t VALUES (-5)").await?;
    cluster.wait_for_problem(index, "howdah edit-config -s synchronous_mode_strict=false").await?;
    ensure!(leader.psql(&format!("SELECT count(*) {WAITING}"))? == "1");
    cluster.set("synchronous_mode_strict=false")?;
    ensure!(client.wait_with_output()?.status.success());
    Ok(())
}
