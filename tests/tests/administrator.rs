//! An administrator uses PostgreSQL's own tools instead of Howdah's commands.

use std::time::Instant;

use anyhow::{Result, ensure};
use howdah_tests::checks::{lost, start_writer, wait_for_ack_after};
use howdah_tests::{Cluster, Member, Options, ask, wait_for};
use nix::sys::signal::Signal;

/// Changes these parameters with ALTER SYSTEM, and waits until Howdah has undone this.
async fn check_restored(member: &Member, parameters: &[(&str, &str)]) -> Result<()> {
    for (name, value) in parameters {
        member.psql(&format!("ALTER SYSTEM SET {name} = '{value}'"))?;
    }
    member.psql("SELECT pg_reload_conf()")?;
    wait_for("Howdah's values are restored", || async {
        let file = std::fs::read_to_string(member.data.join("postgresql.auto.conf"))?;
        for (name, value) in parameters {
            ensure!(!file.contains(name), "postgresql.auto.conf sets {name}");
            ensure!(member.psql(&format!("SHOW {name}"))? != *value, "{name} is {value}");
        }
        Ok(())
    })
    .await
}

// tier: deploy
#[tokio::test]
async fn changes_by_hand_are_undone() -> Result<()> {
    let mut cluster = Cluster::healthy("by-hand", Options::synchronous("quorum", true)).await?;
    ask!(
        cluster,
        alter_system_and_a_restart_by_hand_do_not_weaken_the_cluster,
        servers_that_were_promoted_or_started_by_hand_are_noticed
    );
    cluster.check_own_logs()
}

async fn alter_system_and_a_restart_by_hand_do_not_weaken_the_cluster(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let (primary, standby) = (&cluster.members[leader], &cluster.members[(leader + 1) % 3]);
    let mut weaker = vec![("synchronous_commit", "off"), ("restore_command", "false")];
    if primary.psql("SHOW ssl")? == "on" {
        weaker.push(("ssl", "off"));
    }
    let no_standbys = [("synchronous_standby_names", "")];
    primary.psql("ALTER SYSTEM SET work_mem = '7MB'")?;
    tokio::try_join!(check_restored(primary, &weaker), check_restored(standby, &no_standbys))?;
    cluster.pause(true).await?;
    check_restored(primary, &no_standbys).await?;
    let unknown_standby = r#"ANY 1 ("n9-0000000000000001")"#;
    check_restored(primary, &[("synchronous_standby_names", unknown_standby)]).await?;
    cluster.settle().await?;
    cluster.pause(false).await?;
    ensure!(primary.psql("SHOW work_mem")? == "7MB", "a harmless change was undone");
    cluster.wait_for_no_problem(leader).await?;

    let writer = start_writer(cluster, 20).await?;
    // pg_ctl fails if Howdah starts the server first.
    primary.pg_ctl_command(&["restart", "-m", "fast", "-t", "5"])?.status()?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    cluster.settle().await?;
    let lock_file = std::fs::read_to_string(primary.data.join("postmaster.pid"))?;
    let guarded = format!("{}\n", primary.postmaster()?);
    ensure!(lock_file.starts_with(&guarded), "PostgreSQL runs without its guard");
    let lost = lost(cluster, &writer.finish().await).await?;
    ensure!(lost.is_empty(), "acknowledged writes are missing: {lost:?}");
    Ok(())
}

async fn servers_that_were_promoted_or_started_by_hand_are_noticed(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let (promoted, fenced) = ((leader + 1) % 3, (leader + 2) % 3);
    // The agents' sessions do not depend on this.
    cluster.members[leader].psql("ALTER DATABASE postgres SET role = tester")?;

    let member = &cluster.members[fenced];
    cluster.fence(&member.name, true).await?;
    wait_for("pg_ctl starts the server", || async {
        ensure!(member.pg_ctl_command(&["start"])?.status()?.success(), "pg_ctl failed");
        Ok(())
    })
    .await?;
    cluster.wait_for_problem(fenced, "started outside Howdah").await?;
    cluster.fence(&member.name, false).await?;

    // The agent can no longer log in.
    let member = &cluster.members[promoted];
    std::fs::write(member.data.join("howdah_hba.conf"), "local all all reject\n")?;
    member.psql("SET role = none; SELECT pg_reload_conf()")?;
    wait_for("logins are rejected", || async {
        ensure!(member.psql("SELECT 1").is_err(), "a login succeeded");
        Ok(())
    })
    .await?;
    for session in member.processes().iter().filter(|process| process.title.contains("[local]")) {
        // The session may have ended since.
        let _ = member.signal(session.pid, Signal::SIGTERM);
    }
    cluster.wait_for_problem(promoted, "cannot open a session").await?;
    member.pg_ctl_command(&["promote", "--no-wait"])?.status()?;
    wait_for("the promoted data is discarded", || async {
        ensure!(member.log().contains("made writable outside Howdah"), "the log does not say so");
        Ok(())
    })
    .await?;
    cluster.members[leader].psql("SET role = none; ALTER DATABASE postgres RESET role")?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    Ok(())
}
