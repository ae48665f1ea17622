//! Standbys follow whatever the settings are, and are copied only if their data is damaged.

use anyhow::{Context as _, Result, ensure};
use howdah_tests::{Cluster, Member, Options, ask, wait_for};
use nix::sys::signal::Signal;

use super::{client_gets, event};

#[tokio::test]
async fn standbys_follow() -> Result<()> {
    let mut cluster = Cluster::healthy("standbys", Options::default()).await?;
    ask!(
        cluster,
        damaged_data_is_replaced_and_the_events_say_why,
        members_find_each_other_after_all_addresses_have_changed,
        standbys_adopt_the_limits_of_the_primary_and_may_be_delayed
    );
    cluster.check_own_logs()
}

/// After a power cut, the lock file of the socket can name a process that has nothing to do with this server.
async fn starts_despite_a_stale_socket_lock(
    cluster: &Cluster,
    member: &Member,
    other_pid: i32,
) -> Result<()> {
    let lock = member.data.with_extension("sock").join(format!(".s.PGSQL.{}.lock", member.pg_port));
    let (text, postmaster) = (std::fs::read_to_string(&lock)?, member.postmaster()?);
    std::fs::write(&lock, text.replacen(&postmaster.to_string(), &other_pid.to_string(), 1))?;
    member.signal(postmaster, Signal::SIGKILL)?;
    wait_for("PostgreSQL starts again", || async {
        ensure!(member.postmaster()? != postmaster, "the old postmaster still exists");
        member.psql("SELECT 1")
    })
    .await?;
    cluster.settle().await.map(drop)
}

async fn standbys_adopt_the_limits_of_the_primary_and_may_be_delayed(
    cluster: &Cluster,
) -> Result<()> {
    let (leader, copies) = (cluster.leader().await?, cluster.copies());
    let [primary, standby, delayed] = [0, 1, 2].map(|nth| &cluster.members[(leader + nth) % 3]);
    let restart = |name: &str| cluster.howdah(&["restart", name, "--yes"]);

    // The primary is restarted first, although the manual says that it must be the last.
    primary.psql("ALTER SYSTEM SET max_connections = 60")?;
    restart(&primary.name)?;
    primary.psql("INSERT INTO t VALUES (1)")?;
    for member in [standby, delayed] {
        client_gets(
            member,
            "postgres",
            "SELECT count(*), current_setting('max_connections') FROM t",
            "1|60",
        )
        .await?;
    }
    standby.psql("ALTER SYSTEM SET max_locks_per_transaction = 32")?;
    restart(&standby.name)?;
    starts_despite_a_stale_socket_lock(cluster, standby, primary.postmaster()?).await?;
    ensure!(
        standby.psql("SHOW max_locks_per_transaction")?
            == primary.psql("SHOW max_locks_per_transaction")?
    );

    standby.psql("SELECT pg_wal_replay_pause()")?;
    cluster.wait_for_problem((leader + 1) % 3, "pg_wal_replay_resume").await?;
    standby.psql("SELECT pg_wal_replay_resume()")?;

    delayed.psql("ALTER SYSTEM SET recovery_min_apply_delay = '1h'")?;
    restart(&delayed.name)?;
    primary.psql("INSERT INTO t VALUES (2)")?;
    let end = primary.psql("SELECT pg_current_wal_lsn()")?;
    client_gets(delayed, "postgres", &format!("SELECT pg_last_wal_receive_lsn() >= '{end}'"), "t")
        .await?;
    wait_for("the delayed standby is no candidate", || async {
        let members = cluster.status().await?.members;
        let tags = &members.iter().find(|it| it.name == delayed.name).context("no member")?.tags;
        ensure!(
            ["nofailover", "nosync", "noloadbalance"].iter().all(|tag| tags.contains_key(*tag)),
            "{tags:?}"
        );
        Ok(())
    })
    .await?;
    // After this restart, it does not stream for an hour.
    restart(&delayed.name)?;
    client_gets(delayed, "postgres", "SELECT count(*) FROM t", "1").await?;
    ensure!(cluster.copies() == copies, "data was copied");
    Ok(())
}

async fn damaged_data_is_replaced_and_the_events_say_why(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let [damaged, without_control] = [1, 2].map(|nth| &cluster.members[(leader + nth) % 3]);
    let agent = without_control.agent()?;
    std::fs::write(damaged.data.join("pg_logical/replorigin_checkpoint"), "not what it should be")?;
    damaged.signal(damaged.postmaster()?, Signal::SIGKILL)?;
    std::fs::remove_file(without_control.data.join("global/pg_control"))?;
    without_control.signal(without_control.postmaster()?, Signal::SIGKILL)?;
    event(cluster, &format!("{} found that its PostgreSQL had ended", damaged.name)).await?;
    event(cluster, "the local data is damaged (replication checkpoint has wrong").await?;
    event(cluster, "the local data was incomplete").await?;
    cluster.settle().await?;
    ensure!(without_control.agent()? == agent, "the agent has ended");
    ensure!(
        without_control.data.with_extension("diverged").join("base").exists(),
        "the old data was not kept"
    );
    Ok(())
}

async fn members_find_each_other_after_all_addresses_have_changed(
    cluster: &mut Cluster,
) -> Result<()> {
    let copies = cluster.copies();
    for member in &mut cluster.members {
        member.kill_processes();
        member.control_port += 5;
        member.pg_port += 5;
    }
    cluster.configure()?;
    (0..3).try_for_each(|index| cluster.start(index))?;
    cluster.settle().await?;
    ensure!(cluster.copies() == copies, "data was copied");
    Ok(())
}
