//! Health checks over REST, and members that refuse to start.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::rest::{self, Request, get};
use howdah_tests::{Cluster, Member, wait_for};

/// Sends a request without credentials and returns status code and body.
async fn send(member: &Member, method: &str, path: &str) -> Result<(u16, String)> {
    rest::send(member, None, Request { method, ..get(path) }).await
}

/// Replication is asynchronous, and the members have the tag `zone: a`.
pub(crate) async fn health_checks_return_the_status_codes_of_patroni(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let standby = (leader + 1) % 3;
    // The reported lag is too high until the standby's status includes the WAL that it has replayed.
    wait_for("the standby is reported as up to date", || async {
        let (code, body) = send(&cluster.members[standby], "GET", "/replica?lag=1MB").await?;
        ensure!(code == 200, "{code} {body}");
        Ok(())
    })
    .await?;
    // Path, status code on the primary, status code on a standby.
    for (path, primary, replica) in [
        ("/", 200, 503),
        ("/primary", 200, 503),
        ("/read-write", 200, 503),
        ("/leader", 200, 503),
        ("/primary?lease_only=true", 200, 503),
        ("/replica", 503, 200),
        ("/replica?lag=1MB", 503, 200),
        ("/replica?lag=1TB&replication_state=streaming", 503, 200),
        ("/replica?tag_zone=a", 503, 200),
        ("/replica?tag_zone=b", 503, 503),
        ("/replica?lag=much", 400, 400),
        ("/read-only", 200, 200),
        ("/async", 503, 200),
        ("/sync", 503, 503),
        ("/health", 200, 200),
        ("/liveness", 200, 200),
        ("/readiness", 200, 200),
        ("/patroni", 200, 200),
        ("/cluster", 200, 200),
        ("/nonsense", 404, 404),
    ] {
        for method in ["GET", "OPTIONS"] {
            let (code, body) = send(&cluster.members[leader], method, path).await?;
            ensure!(code == primary, "{method} {path} on the primary: {code} {body}");
            let (code, body) = send(&cluster.members[standby], method, path).await?;
            ensure!(code == replica, "{method} {path} on a standby: {code} {body}");
        }
    }
    let (_, body) = send(&cluster.members[standby], "GET", "/cluster").await?;
    let response: serde_json::Value = serde_json::from_str(&body)?;
    let members = response["members"].as_array().context("the response has no members")?;
    ensure!(members.len() == 3 && members.iter().filter(|m| m["role"] == "leader").count() == 1);
    let (_, body) = send(&cluster.members[leader], "GET", "/patroni").await?;
    let response: serde_json::Value = serde_json::from_str(&body)?;
    ensure!(response["role"] == "primary" && response["state"] == "running", "{response}");
    cluster.members[standby].psql("SELECT pg_wal_replay_pause()")?;
    wait_for("the paused replay is reported", || async {
        let (_, body) = send(&cluster.members[standby], "GET", "/patroni").await?;
        let response: serde_json::Value = serde_json::from_str(&body)?;
        let xlog = &response["xlog"];
        ensure!(xlog["paused"] == true && xlog["replayed_timestamp"].is_string(), "{response}");
        ensure!(response["dcs_last_seen"].as_u64() > Some(0), "{response}");
        Ok(())
    })
    .await?;
    cluster.members[standby].psql("SELECT pg_wal_replay_resume()").map(drop)
}

/// Starts a member, checks that it ends with exit code 78, and returns its log.
async fn check_rejected(cluster: &mut Cluster, index: usize) -> Result<String> {
    cluster.members[index].start(&[], &BTreeMap::new())?;
    let code = cluster.members[index].ended().await?;
    let log = cluster.members[index].log();
    ensure!(code == Some(78), "the exit code is {code:?}, not 78: {log}");
    Ok(log)
}

pub(crate) async fn data_of_another_major_version_and_a_foreign_raft_directory_are_rejected(
    cluster: &mut Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.members[one].kill_processes();
    let version = cluster.members[one].data.join("PG_VERSION");
    let original = std::fs::read(&version)?;
    std::fs::write(&version, "13\n")?;
    let log = check_rejected(cluster, one).await?;
    ensure!(
        log.contains("the data directory has version 13"),
        "the log does not name the version: {log}"
    );
    std::fs::write(&version, original)?;
    // Use the Raft directory of another member, as after two volumes were swapped.
    cluster.members[two].kill_processes();
    let (own, foreign) = (cluster.members[one].raft.clone(), cluster.members[two].raft.clone());
    std::fs::rename(&own, own.with_extension("kept"))?;
    std::fs::rename(&foreign, &own)?;
    let log = check_rejected(cluster, one).await?;
    let owner = format!("belongs to member `{}`", cluster.members[two].name);
    ensure!(log.contains(&owner), "the log does not contain {owner}: {log}");
    std::fs::rename(&own, &foreign)?;
    std::fs::rename(own.with_extension("kept"), &own)?;
    for index in [one, two] {
        cluster.members[index].kill_processes();
        cluster.start(index)?;
    }
    cluster.settle().await?;
    Ok(())
}
