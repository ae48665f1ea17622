//! Creation of a cluster with new data or with an existing data directory.

// tier: deploy

use std::fs;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::member::copy;
use howdah_tests::{Cluster, Options, wait_for};

/// Runs a program as the user of PostgreSQL.
fn as_postgres(cluster: &Cluster, program: &str, args: &[&str]) -> Result<String> {
    printed(cluster.test_env.postgres_command(program).args(args))
}

/// Runs a statement on a member's data, with a server that is started and stopped by hand.
fn run_by_hand(cluster: &Cluster, index: usize, sql: &str) -> Result<()> {
    let member = &cluster.members[index];
    let (data, dir) = (member.data.display().to_string(), member.dir.display().to_string());
    // A standby does not start with fewer connections than its primary had.
    let options =
        format!("-c max_connections=40 -c listen_addresses= -c unix_socket_directories={dir}");
    let log = format!("{dir}/by-hand.log");
    as_postgres(cluster, "pg_ctl", &["-D", &data, "-o", &options, "-l", &log, "-w", "start"])?;
    as_postgres(cluster, "psql", &["-X", "-h", &dir, "-U", "postgres", "-c", sql])?;
    as_postgres(cluster, "pg_ctl", &["-D", &data, "-w", "-m", "fast", "stop"]).map(drop)
}

/// n2 has the production data, and n3 an older copy of it that has run as a primary, too.
fn create_diverged_data(cluster: &Cluster) -> Result<()> {
    let data = &cluster.members[1].data;
    let path = data.to_str().context("the path is not in UTF-8")?;
    as_postgres(cluster, "initdb", &["-k", "-U", "postgres", "-A", "trust", "-D", path])?;
    fs::write(data.join("pg_hba.conf"), "local all all trust\nhost app app 10.1.0.0/16 md5\n")?;
    copy(data, &cluster.members[2].data)?;
    run_by_hand(cluster, 1, "CREATE TABLE mine AS SELECT generate_series(1, 42) AS answer")?;
    run_by_hand(cluster, 2, "CREATE TABLE mine AS SELECT 7 AS answer")
}

#[tokio::test]
async fn existing_data_is_adopted_and_a_diverged_copy_of_it_is_kept() -> Result<()> {
    let mut cluster = Cluster::new("adopt", Options::default())?;
    create_diverged_data(&cluster)?;
    for index in 0..3 {
        cluster.start(index)?;
    }
    wait_for("Howdah waits for an operator", || async {
        ensure!(cluster.members[1].log().contains("may have diverged"), "the log does not say so");
        Ok(())
    })
    .await?;
    let data = cluster.members[2].data.clone();
    cluster.members[2].kill_processes();
    fs::rename(&data, data.with_extension("aside"))?;
    cluster.start(2)?;
    let leader = cluster.settle().await?;
    ensure!(leader == 1, "{} leads, but n2 had the data", cluster.members[leader].name);

    // The copy joins later.
    cluster.members[2].kill_processes();
    fs::remove_dir_all(&data)?;
    fs::remove_file(data.with_extension("howdah"))?;
    fs::rename(data.with_extension("aside"), &data)?;
    cluster.start(2)?;
    cluster.wait_for_problem(2, "data.diverged").await?;
    ensure!(cluster.members[2].log().contains("differs from that of n2"), "no WAL was compared");
    cluster.settle().await?;
    for member in &cluster.members {
        let answer = member.psql("SELECT max(answer) FROM mine")?;
        ensure!(answer == "42", "{} has {answer:?}", member.name);
        // `bootstrap.pg_hba` has a line for tester.
        let hba = fs::read_to_string(member.data.join("howdah_hba.conf"))?;
        ensure!(hba.contains("10.1.0.0/16") && !hba.contains("tester"), "{}: {hba}", member.name);
    }

    // Data that has not diverged is used as it is.
    cluster.members[0].kill_processes();
    fs::remove_file(cluster.members[0].data.with_extension("howdah"))?;
    cluster.start(0)?;
    cluster.settle().await?;
    let data = &cluster.members[0].data;
    let identity = String::from_utf8_lossy(&fs::read(data.with_extension("howdah"))?).into_owned();
    ensure!(identity.contains(r#""origin":"Cluster""#), "the origin is unknown: {identity:?}");
    ensure!(!data.with_extension("diverged").exists(), "the data was replaced");
    cluster.check_logs()
}

pub(crate) async fn a_new_cluster_has_checksums_scram_and_roles_with_least_rights(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let ask = |sql: &str| cluster.members[leader].psql(sql);
    ensure!(ask("SHOW data_checksums")? == "on", "data checksums are off");
    ensure!(
        ask("SHOW password_encryption")? == "scram-sha-256",
        "password_encryption is not scram-sha-256"
    );
    ensure!(ask("SHOW restart_after_crash")? == "off", "restart_after_crash is on");
    let roles = ask(
        "SELECT string_agg(rolname || ':' || rolsuper || ':' || rolreplication, ',' ORDER BY 1) \
         FROM pg_roles WHERE rolname IN ('replicator', 'rewinder')",
    )?;
    ensure!(roles == "replicator:false:true,rewinder:false:false", "{roles}");
    let slots = ask("SELECT count(*) FROM pg_replication_slots WHERE active")?;
    ensure!(slots == "2", "{slots} replication slots are active");
    ensure!(
        ask(
            "SELECT bool_and(rolpassword LIKE 'SCRAM%') FROM pg_authid WHERE rolpassword IS NOT NULL"
        )? == "t",
        "a role has a password that is not a SCRAM verifier"
    );
    for member in &cluster.members {
        ensure!(
            !member.whole_log().contains("SCRAM-SHA-256$"),
            "the log contains a SCRAM verifier"
        );
    }
    Ok(())
}
