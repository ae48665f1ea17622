//! Changes of the cluster-wide settings.

// tier: basic

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{
    LeadershipSnapshot, check_single_writer, check_uninterrupted_writes, lost, start_writer,
    wait_for_ack_after,
};
use howdah_tests::clients::rest::{self, Request};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, wait_for};
use serde_json::Value;

use super::{client_gets, edit_config, event, refusal, superuser_gets};

const STANDBYS: &str =
    "SELECT string_agg(sync_state, ' ' ORDER BY sync_state) FROM pg_stat_replication";
const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots";
const HBA: &str = "SELECT count(*) FROM pg_hba_file_rules WHERE database = '{postgres}'";

/// A key, its new value, a query on the leader, and its result afterwards.
const CHANGES: [(&str, &str, &str, &str); 19] = [
    ("ttl", "30", STANDBYS, "quorum quorum"),
    ("synchronous_mode", "on", STANDBYS, "async quorum"),
    ("synchronous_node_count", "2", STANDBYS, "quorum quorum"),
    ("synchronous_mode", "quorum", STANDBYS, "quorum quorum"),
    ("synchronous_mode_strict", "true", STANDBYS, "quorum quorum"),
    (
        "synchronous_node_count",
        "1",
        "SELECT left(current_setting('synchronous_standby_names'), 5)",
        "ANY 1",
    ),
    ("synchronous_mode", "on", STANDBYS, "async quorum"),
    ("synchronous_mode", "off", STANDBYS, "async async"),
    ("synchronous_mode", "quorum", STANDBYS, "quorum quorum"),
    ("maximum_lag_on_failover", "2097152", STANDBYS, "quorum quorum"),
    ("maximum_lag_on_syncnode", "67108864", STANDBYS, "quorum quorum"),
    ("primary_start_timeout", "100", STANDBYS, "quorum quorum"),
    ("postgresql.use_pg_rewind", "false", STANDBYS, "quorum quorum"),
    ("postgresql.use_pg_rewind", "true", STANDBYS, "quorum quorum"),
    ("postgresql.use_slots", "false", SLOTS, "0"),
    ("postgresql.use_slots", "true", "SELECT count(*) FROM pg_replication_slots WHERE active", "2"),
    ("postgresql.parameters.work_mem", "7MB", "SHOW work_mem", "7MB"),
    ("postgresql.pg_hba", "[host postgres tester 127.0.0.1/32 scram-sha-256]", HBA, "1"),
    ("ttl", "5", STANDBYS, "quorum quorum"),
];

fn shown(cluster: &Cluster, key: &str) -> Result<String> {
    let config: Value = serde_json::from_str(&cluster.howdah(&["show-config", "-o", "json"])?)?;
    let value =
        config.pointer(&format!("/{}", key.replace('.', "/"))).context("the key is not shown")?;
    Ok(value.to_string().replace('"', ""))
}

// tier: deploy
#[tokio::test]
async fn each_cluster_wide_key_changes_while_clients_write() -> Result<()> {
    let mut cluster = Cluster::healthy("settings", Options::default()).await?;
    let (leader, before) = (cluster.leader().await?, LeadershipSnapshot::take(&cluster).await?);
    let writer = start_writer(&cluster, 20).await?;
    for (key, value, sql, expected) in CHANGES {
        edit_config(&cluster, &["--set", &format!("{key}={value}")])?;
        superuser_gets(&cluster.members[leader], sql, expected).await.context(key)?;
        wait_for_ack_after(&writer, Instant::now()).await?;
        ensure!(shown(&cluster, key)? == value, "{key} is {}", shown(&cluster, key)?);
    }
    check_uninterrupted_writes(&writer, Duration::from_secs(5)).await?;
    before.check_unchanged(&cluster, &cluster.status().await?)?;
    event(&cluster, "(certificate) changed the cluster-wide settings to version 20: ttl").await?;

    wait_for("the lease has the shorter ttl", || async {
        let ttl_ms = cluster.status().await?.ttl_ms;
        ensure!(ttl_ms == 5000, "it has {ttl_ms} ms");
        Ok(())
    })
    .await?;
    cluster.fail_leader().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    cluster.settle().await?;
    let acks = writer.finish().await;
    check_single_writer(&acks)?;
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes were lost");
    superuser_gets(&cluster.members[leader], "SHOW work_mem", "7MB").await?;
    cluster.check_logs()
}

async fn patch(cluster: &Cluster, body: &str) -> Result<(u16, String)> {
    let request =
        Request { method: "PATCH", path: "/config", body, authorization: Some(rest::BASIC) };
    rest::send(&cluster.members[1], None, request).await
}

#[tokio::test]
async fn changes_are_checked_reviewed_and_rolled_back() -> Result<()> {
    let cluster = Cluster::healthy("edit-config", Options::default()).await?;
    for (option, expected) in [
        ("tll=6", "tll: unknown key; did you mean `ttl`?"),
        ("postgresql.parameters.TimeZone=Mars/Olympus", "postgresql.parameters.timezone"),
    ] {
        let text = refusal(&cluster, &["edit-config", "--yes", "--set", option])?;
        ensure!(text.contains(expected), "{text}");
    }
    let (code, body) = patch(&cluster, r#"{"ttl": "soon"}"#).await?;
    ensure!(code == 422 && body.contains(r#""field":"ttl""#), "{code} {body}");
    refusal(&cluster, &["edit-config", "--pg", "work_mem=7MB"])
        .context("without a confirmation")?;
    let text = edit_config(&cluster, &["--pg", "work_mem=7MB", "--dry-run"])?;
    ensure!(
        text.contains("+ postgresql.parameters.work_mem: 7MB") && text.contains("version 1"),
        "{text}"
    );

    let (code, body) =
        patch(&cluster, r#"{"postgresql": {"parameters": {"work_mem": "7MB"}}}"#).await?;
    ensure!(code == 200 && body.contains("7MB"), "{code} {body}");
    printed(cluster.howdah_command(&["edit-config", "--yes"]).env("VISUAL", "sed -i s/7MB/9MB/"))?;
    for member in &cluster.members {
        client_gets(member, "postgres", "SHOW work_mem", "9MB").await?;
    }
    let history = cluster.howdah(&["config", "history"])?;
    ensure!(
        history.contains("by operator ops (password)\n+ postgresql.parameters.work_mem: 7MB"),
        "{history}"
    );
    cluster.howdah(&["config", "rollback", "2", "--yes"])?;
    client_gets(&cluster.members[0], "postgres", "SHOW work_mem", "7MB").await?;

    let text = edit_config(
        &cluster,
        &["--pg", "max_locks_per_transaction=80", "--pg", "max_connections=50"],
    )?;
    ensure!(
        text.contains("80   (needs a restart)") && text.contains("n3 uses the value in its own"),
        "{text}"
    );
    let leader = cluster.leader().await?;
    cluster.howdah(&["restart", "--pending", "--rolling", "--switch-back", "--yes"])?;
    for member in &cluster.members {
        client_gets(member, "postgres", "SHOW max_locks_per_transaction", "80").await?;
    }
    ensure!(cluster.leader().await? == leader, "the leader has not returned");
    cluster.check_logs()
}
