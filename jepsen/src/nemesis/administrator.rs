//! What an administrator does with `pg_ctl` and SQL instead of Howdah's commands. It is not an
//! error if `pg_ctl` or `psql` fails, because PostgreSQL may be stopped.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_rpc::control::RestartRequest;
use howdah_tests::cluster::printed;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Member, wait_up_to};
use nix::sys::signal::Signal;

use super::{Nemesis, RECOVERY_LIMIT, SHORT};

/// Settings that make commits independent of standbys.
const UNSAFE_SETTINGS: [&str; 3] = [
    "ALTER SYSTEM SET synchronous_standby_names = ''",
    "ALTER SYSTEM SET synchronous_commit = off",
    "SELECT pg_reload_conf()",
];

/// Additions to `postgresql` in Howdah's file. PostgreSQL refuses all but the line for the clients.
const REFUSED: &str = "    TimeZone: Mars/Olympus
    shared_preload_libraries: not_installed
  pg_hba: ['host all @no_such_file all md5', 'host all tester all scram-sha-256']
  pg_ident: ['ops /( postgres']
";
const BROKEN_LINES: [&str; 3] =
    ["shared_preload_libraries = 'not_installed'", "no_such_parameter = 1", "work_mem = '"];
const ROLE_CHANGES: [&str; 4] = [
    "ALTER ROLE replicator PASSWORD 'another' VALID UNTIL '2000-01-01'",
    "DROP OWNED BY replicator; DROP ROLE replicator",
    "DROP ROLE IF EXISTS renamed; ALTER ROLE replicator RENAME TO renamed; DROP OWNED BY renamed",
    "ALTER ROLE replicator NOREPLICATION",
];
const DISCONNECT_STANDBYS: &str = "SELECT pg_terminate_backend(pid, 1000) FROM pg_stat_replication; \
    SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active AND slot_type = 'physical'";

/// Changes the configuration or the catalogs, and undoes what Howdah cannot repair.
pub(super) async fn administer(
    fault: Nemesis,
    cluster: &mut Cluster,
    index: usize,
    length: Duration,
    rng: &mut SeededRng,
) -> Result<()> {
    let member = &cluster.members[index];
    match fault {
        Nemesis::LinesRefused => {
            let valid = member.parameters.clone();
            for parameters in [format!("{valid}{REFUSED}"), valid] {
                cluster.members[index].parameters = parameters;
                cluster.configure()?;
                reload_while_killed(&cluster.members[index], length.min(SHORT) / 2, rng).await?;
            }
            Ok(())
        }
        Nemesis::ConfigurationBroken => {
            let file = member.data.join("postgresql.auto.conf");
            std::fs::write(&file, BROKEN_LINES[rng.below(BROKEN_LINES.len())])?;
            run(member.pg_ctl_command(&["stop", "--mode=fast", "--no-wait"])?).await?;
            tokio::time::sleep(length).await;
            Ok(std::fs::write(&file, "")?)
        }
        Nemesis::LimitChanged => {
            run(member.psql_command(&format!(
                "ALTER SYSTEM SET max_connections = {}",
                40 + rng.below(20)
            )))
            .await?;
            cluster
                .restart(RestartRequest { member: member.name.clone(), ..Default::default() })
                .await
        }
        Nemesis::RolesChanged => {
            run(member.psql_command(ROLE_CHANGES[rng.below(ROLE_CHANGES.len())])).await?;
            run(member.psql_command(DISCONNECT_STANDBYS)).await
        }
        Nemesis::SettingsChanged => change_settings(cluster, index, length.min(SHORT), rng).await,
        Nemesis::DatabaseClosed => close_database(cluster, member, length).await,
        _ => reload_while_killed(member, length.min(SHORT), rng).await,
    }
}

async fn change_settings(
    cluster: &Cluster,
    index: usize,
    length: Duration,
    rng: &mut SeededRng,
) -> Result<()> {
    let before = wait_up_to("the settings", RECOVERY_LIMIT, || async {
        cluster.howdah(&["show-config", "-o", "json"])
    })
    .await?;
    let file = cluster.test_env.dir.join("settings.json");
    std::fs::write(&file, &before)?;
    // Synchronous replication is neither switched on nor off, because the checks depend on that.
    let is_off = serde_json::from_str::<serde_json::Value>(&before)?["synchronous_mode"] == "off";
    let mode = if is_off { "off" } else { ["on", "quorum"][rng.below(2)] };
    let changes = [
        format!("--set=ttl={}", 5 + rng.below(15)),
        format!("--set=synchronous_mode={mode}"),
        format!("--set=synchronous_node_count={}", 1 + rng.below(2)),
        format!("--pg=work_mem={}MB", 1 + rng.below(8)),
    ];
    edit_config(cluster, &changes).await?;
    tokio::time::sleep(rng.between(Duration::ZERO, Duration::from_secs(1))).await;
    let member = &cluster.members[index];
    member.signal(member.agent()?, Signal::SIGKILL)?;
    tokio::time::sleep(length).await;
    edit_config(cluster, &[format!("--replace={}", file.display())]).await
}

async fn edit_config(cluster: &Cluster, options: &[String]) -> Result<()> {
    wait_up_to("a change of the settings", RECOVERY_LIMIT, || async {
        let mut command = cluster.howdah_command(&["edit-config", "--yes"]);
        command.args(options);
        tokio::task::spawn_blocking(move || printed(&mut command)).await?.map(drop)
    })
    .await
}

/// Sends SIGHUP to Howdah at random moments, and kills PostgreSQL after the first one.
async fn reload_while_killed(member: &Member, length: Duration, rng: &mut SeededRng) -> Result<()> {
    let (end, mut postmaster) = (tokio::time::Instant::now() + length, member.postmaster().ok());
    loop {
        member.signal(member.guard()?, Signal::SIGHUP)?;
        tokio::time::sleep(rng.between(Duration::ZERO, Duration::from_millis(200))).await;
        if let Some(pid) = postmaster.take() {
            // It may have ended already.
            let _ = member.signal(pid, Signal::SIGKILL);
        }
        if tokio::time::Instant::now() >= end {
            return Ok(());
        }
    }
}

async fn close_database(cluster: &Cluster, primary: &Member, length: Duration) -> Result<()> {
    let in_template = |member: &Member, sql: &str| {
        let mut command = member.psql_command(sql);
        command.args(["-d", "template1"]);
        command
    };
    run(in_template(primary, "ALTER DATABASE postgres ALLOW_CONNECTIONS false")).await?;
    let end_sessions =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'howdah'";
    run(in_template(primary, end_sessions)).await?;
    tokio::time::sleep(length).await;
    wait_up_to("the database is open again", RECOVERY_LIMIT, || async {
        let leader = &cluster.members[cluster.leader().await?];
        printed(&mut in_template(leader, "ALTER DATABASE postgres ALLOW_CONNECTIONS true"))
            .map(drop)
    })
    .await
}

pub(super) async fn intervene(fault: Nemesis, member: &Member, length: Duration) -> Result<()> {
    let pg_ctl = |arguments: &[&str]| member.pg_ctl_command(arguments);
    match fault {
        Nemesis::RestartedByHand => run(pg_ctl(&["restart", "--mode=fast", "--timeout=10"])?).await,
        Nemesis::PromotedByHand => promote(member).await,
        Nemesis::StoppedByHand => run(pg_ctl(&["stop", "--mode=immediate", "--no-wait"])?).await,
        _ => {
            for sql in UNSAFE_SETTINGS {
                run(member.psql_command(sql)).await?;
            }
            tokio::time::sleep(length).await;
            run(member.psql_command("ALTER SYSTEM RESET ALL")).await?;
            run(member.psql_command("SELECT pg_reload_conf()")).await
        }
    }
}

/// Lasts until Howdah has ended the server. Until then, the cluster can seem healthy.
async fn promote(member: &Member) -> Result<()> {
    let postmaster = member.postmaster()?;
    run(member.pg_ctl_command(&["promote", "--no-wait"])?).await?;
    wait_up_to("Howdah ends the promoted server", RECOVERY_LIMIT, || async {
        ensure!(member.postmaster().ok() != Some(postmaster), "it is still running");
        Ok(())
    })
    .await
}

async fn run(mut command: Command) -> Result<()> {
    tokio::task::spawn_blocking(move || command.output()).await??;
    Ok(())
}
