//! Problems that are not crashes: full and broken disks, exhausted connections, locks, and failing commands.
//! Each must be reported with a remedy, and must not cause an unnecessary failover.

// tier: basic

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_rpc::control::FailoverRequest;
use howdah_tests::checks::{lost, open_sessions, start_writer, wait_for_ack_after};
use howdah_tests::cluster::printed;
use howdah_tests::faults::fault::crash_each_leader;
use howdah_tests::process::KillOnDrop;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Disks, Machine, Options, Volume, ask, check_speed, skip, wait_for};
use nix::sys::signal::Signal;

/// n1 has its data on its own volume.
// tier: gate
#[tokio::test]
async fn a_volume_is_full_read_only_or_missing() -> Result<()> {
    let mut cluster = Cluster::new("volume", Options::default())?;
    let at = cluster.members[0].dir.join("volume");
    let Some(volume) = Volume::new(&at, 600, cluster.test_env.user)? else {
        return cluster.check_logs();
    };
    cluster.members[0].data = at.join("data");
    cluster.configure()?;
    cluster.start_all().await?;
    ask!(cluster with &volume, full_standby_keeps_up_with_the_checkpoints, full_volume_of_a_standby_does_not_affect_other_members, leader_with_a_full_volume_is_replaced_and_rejoins, leader_with_a_read_only_volume_is_replaced, leader_with_a_missing_volume_is_replaced_and_creates_no_data);
    cluster.check_own_logs()
}

// tier: gate
#[tokio::test]
async fn an_operator_can_truncate_on_a_volume_without_a_free_block() -> Result<()> {
    let mut cluster = Cluster::new("truncate", Options { members: 1, ..Options::default() })?;
    let at = cluster.members[0].dir.join("volume");
    let Some(volume) = Volume::new(&at, 600, cluster.test_env.user)? else {
        return cluster.check_logs();
    };
    cluster.members[0].data = at.join("data");
    cluster.configure()?;
    cluster.start_all().await?;
    let member = &cluster.members[0];
    member
        .psql("CREATE TABLE much (id int PRIMARY KEY, line text); INSERT INTO much VALUES (1)")?;
    wait_for("the reserve exists", || async {
        ensure!(at.join("data.reserve").metadata()?.len() >= 64 << 20);
        Ok(())
    })
    .await?;
    volume.fill()?;
    ensure!(member.psql("TRUNCATE much").is_err(), "the volume is not full");
    let mut psql = cluster.command();
    psql.arg("--config").arg(member.dir.join("howdah.yml"));
    printed(psql.args(["psql", "--", "-Xc", "TRUNCATE much"]))?;
    ensure!(member.psql("SELECT count(*) FROM much")? == "0", "the row is still there");
    for _ in 0..25 {
        volume.fill()?;
        // The later sessions get no room, and fail.
        psql.output()?;
    }
    let held = at.join("data.reserve").metadata()?.len();
    // The agent borrows a little for its own files.
    ensure!(held >= 31 << 20, "repeated sessions have left {held} bytes of the reserve");
    cluster.check_own_logs()
}

#[tokio::test]
async fn postgresql_is_overloaded_or_hangs() -> Result<()> {
    let mut cluster = Cluster::healthy("connections", Options::default()).await?;
    ask!(
        cluster,
        exhausted_connections_and_locked_catalogs_cause_no_restart,
        a_deleted_socket_is_reported_until_a_restart,
        hanging_promotion_is_abandoned_and_another_member_leads
    );
    cluster.check_logs()
}

// tier: deploy
#[tokio::test]
async fn the_workload_causes_at_most_one_failover() -> Result<()> {
    let mut cluster = Cluster::new("workload", Options::default())?;
    let machines = Machine::prepare(&mut cluster, 600)?;
    cluster.start_all().await?;
    let leader = cluster.settle().await?;
    if machines.is_empty() || !Volume::can_be_limited() {
        skip("no disk can be limited on this host")?;
    } else {
        let epoch = cluster.status().await?.epoch;
        wait_for("grace", || async {
            Machine::saturate_logs(&machines, Duration::from_secs(10)).await?;
            ensure!(
                cluster.members[leader].log().contains("overload delays the renewal"),
                "no renewal was late"
            );
            Ok(())
        })
        .await?;
        cluster.settle().await?;
        ensure!(cluster.status().await?.epoch == epoch, "the load has ended the lease");
    }
    let copies = cluster.copies();
    crash_each_leader(&cluster, Duration::ZERO, &mut SeededRng(1)).await?;
    cluster.settle().await?;
    ensure!(cluster.copies() == copies, "a standby has lost its data");
    cluster.check_own_logs()
}

/// Checks that the leader and the epoch do not change for `time`.
async fn check_leader_stays(cluster: &Cluster, leader: usize, time: Duration) -> Result<()> {
    let (until, epoch) = (Instant::now() + time, cluster.status().await?.epoch);
    while Instant::now() < until {
        let status = cluster.status().await?;
        ensure!(status.epoch == epoch, "the epoch changed from {epoch} to {}", status.epoch);
        ensure!(status.leader == cluster.members[leader].name, "{} is the leader", status.leader);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// The release of the reserve causes only three requests, so the later restartpoints are due to the volume alone.
async fn full_standby_keeps_up_with_the_checkpoints(
    cluster: &Cluster,
    volume: &Volume,
) -> Result<()> {
    let (full, leader) = (0, 1);
    cluster.make_leader(leader).await?;
    let reserve = volume.mount_point.join("data.reserve");
    volume.fill_except(24)?;
    wait_for("the standby has got its reserve", || async {
        ensure!(reserve.metadata()?.len() <= 1 << 20);
        Ok(())
    })
    .await?;
    volume.fill_except(24)?;
    let redo = "SELECT redo_lsn FROM pg_control_checkpoint()";
    for _ in 0..4 {
        cluster.members[leader].psql("CHECKPOINT")?;
        let sql = format!("SELECT ({redo}) >= '{}'", cluster.members[leader].psql(redo)?);
        wait_for("the standby no longer needs the earlier WAL", || async {
            ensure!(cluster.members[full].psql(&sql)? == "t");
            Ok(())
        })
        .await?;
    }
    volume.free()?;
    cluster.wait_for_no_problem(full).await
}

async fn full_volume_of_a_standby_does_not_affect_other_members(
    cluster: &Cluster,
    volume: &Volume,
) -> Result<()> {
    let (full, leader) = (0, 1);
    cluster.make_leader(leader).await?;
    volume.fill()?;
    cluster.members[leader]
        .psql("CREATE TABLE much AS SELECT g, repeat('x', 500) FROM generate_series(1, 60000) g")?;
    let problem = cluster.wait_for_problem(full, "free some space").await?;
    ensure!(problem.contains("volume"), "{problem}");
    check_leader_stays(cluster, leader, Duration::from_secs(6)).await?;
    volume.free()?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    cluster.wait_for_no_problem(full).await?;
    Ok(())
}

async fn leader_with_a_full_volume_is_replaced_and_rejoins(
    cluster: &Cluster,
    volume: &Volume,
) -> Result<()> {
    let full = 0;
    cluster.make_leader(full).await?;
    cluster.members[full].psql("INSERT INTO t VALUES (1)")?;
    volume.fill()?;
    // Write WAL until the volume is full. PostgreSQL then panics, and cannot start until there is free space.
    let more = "SELECT pg_logical_emit_message(true, 'more', repeat('x', 8000000))";
    for _ in 0..40 {
        if cluster.members[full].psql(more).is_err() {
            break;
        }
    }
    let new = cluster.other_leader(full).await?;
    cluster.wait_for_problem(full, "free some space").await?;
    volume.free()?;
    // The WAL ends with an incomplete record. The member must not wait until the idle leader has passed its end.
    let began = Instant::now();
    ensure!(cluster.settle().await? == new, "the leader changed again");
    check_speed("the return of the member", began.elapsed(), Duration::from_secs(60))?;
    ensure!(cluster.members[full].psql("SELECT count(*) FROM t")? == "1", "the row is missing");
    Ok(())
}

async fn leader_with_a_read_only_volume_is_replaced(
    cluster: &Cluster,
    volume: &Volume,
) -> Result<()> {
    let broken = 0;
    cluster.make_leader(broken).await?;
    volume.cause_error()?;
    cluster.wait_for_problem(broken, "read-only").await?;
    // PostgreSQL notices the problem when it writes.
    let _ = cluster.members[broken].psql("INSERT INTO t SELECT generate_series(1, 1000)");
    let _ = cluster.members[broken].psql("CHECKPOINT");
    let new = cluster.other_leader(broken).await?;
    volume.repair()?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    Ok(())
}

async fn leader_with_a_missing_volume_is_replaced_and_creates_no_data(
    cluster: &Cluster,
    volume: &Volume,
) -> Result<()> {
    let detached = 0;
    cluster.make_leader(detached).await?;
    volume.detach()?;
    volume.protect_mount_point()?;
    let postmaster = cluster.members[detached].postmaster()?;
    cluster.members[detached].signal(postmaster, Signal::SIGKILL)?;
    let new = cluster.other_leader(detached).await?;
    cluster.wait_for_problem(detached, "failed").await?;
    ensure!(!volume.mount_point.join("data").exists(), "data was created below the mount point");
    volume.mount()?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    Ok(())
}

async fn wrong_owner_of_the_data_is_reported_and_wrong_mode_is_corrected(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let other = (leader + 1) % 3;
    let (member, data) = (&cluster.members[other], &cluster.members[other].data);
    let copies = || member.log().matches("copying the data of").count();
    let copies_before = copies();
    std::fs::set_permissions(data, std::fs::Permissions::from_mode(0o777))?;
    cluster.wait_for_problem(other, "0700").await?;
    member.signal(member.postmaster()?, Signal::SIGKILL)?;
    cluster.wait_for_no_problem(other).await?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    let mode = std::fs::metadata(data)?.permissions().mode() & 0o777;
    ensure!(mode == 0o700, "the mode is {mode:o}, not 700");
    if cluster.test_env.user.is_some() {
        std::os::unix::fs::chown(data, Some(0), Some(0))?;
        cluster.wait_for_problem(other, "chown").await?;
        // PostgreSQL cannot start until the owner is corrected. After that, the same agent must start it.
        let agent = member.agent()?;
        if let Ok(postmaster) = member.postmaster() {
            // The postmaster may have ended already, because a restartpoint failed.
            let _ = member.signal(postmaster, Signal::SIGKILL);
        }
        wait_for("the agent cannot read the data directory", || async {
            let reason = cluster.status().await?.members[other].reason.clone();
            ensure!(reason.contains("cannot list"), "{reason}");
            Ok(())
        })
        .await?;
        let (uid, gid) = cluster.test_env.user.context("PostgreSQL has no user")?;
        std::os::unix::fs::chown(data, Some(uid), Some(gid))?;
        cluster.wait_for_no_problem(other).await?;
        ensure!(cluster.settle().await? == leader, "the leader changed");
        ensure!(member.agent()? == agent, "the agent was restarted");
    } else {
        skip("only root can change the owner of the data")?;
    }
    ensure!(copies() == copies_before, "the member has copied the leader's data");
    check_leader_stays(cluster, leader, Duration::from_secs(1)).await?;
    Ok(())
}

async fn exhausted_connections_and_locked_catalogs_cause_no_restart(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let postmaster = cluster.members[leader].postmaster()?;
    {
        let _clients = open_sessions(cluster, leader, 60)?;
        let problem = cluster.wait_for_problem(leader, "clients use").await?;
        ensure!(problem.contains("max_connections"), "{problem}");
        check_leader_stays(cluster, leader, Duration::from_secs(11)).await?;
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'tester'";
        cluster.members[leader].psql(end)?;
    }
    cluster.wait_for_no_problem(leader).await?;
    let member = &cluster.members[leader];
    let lock = "BEGIN; LOCK pg_authid IN ACCESS EXCLUSIVE MODE; SELECT pg_sleep(3600)";
    let locking = KillOnDrop(member.psql_command(lock).stdout(Stdio::null()).spawn()?);
    let problem = cluster.wait_for_problem(leader, "lock on a catalog").await?;
    ensure!(problem.contains("pg_locks"), "{problem}");
    check_leader_stays(cluster, leader, Duration::from_secs(11)).await?;
    // The lock blocks new sessions, so no SQL can end its holder.
    drop(locking);
    cluster.members[leader].signal(lock_holder(cluster, leader)?, Signal::SIGTERM)?;
    cluster.wait_for_no_problem(leader).await?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    ensure!(member.postmaster()? == postmaster, "PostgreSQL was restarted");
    Ok(())
}

async fn a_deleted_socket_is_reported_until_a_restart(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let member = &cluster.members[leader];
    std::fs::remove_dir_all(member.data.with_extension("sock"))?;
    cluster.wait_for_problem(leader, "was deleted").await?;
    cluster.howdah(&["restart", &member.name, "--yes"])?;
    cluster.wait_for_no_problem(leader).await?;
    ensure!(cluster.settle().await? == leader, "the leader has changed");
    Ok(())
}

/// The process id of the backend that holds the lock on `pg_authid`.
fn lock_holder(cluster: &Cluster, index: usize) -> Result<i32> {
    let processes = cluster.members[index].processes();
    let found = processes.iter().find(|process| process.title.contains("[local] SELECT"));
    Ok(found.context("no backend is sleeping")?.pid)
}

// tier: deploy
#[tokio::test]
async fn wal_and_files_need_attention() -> Result<()> {
    let mut cluster = Cluster::new("archive", Options::default())?;
    let working = cluster.test_env.dir.join("archive-works");
    for member in &mut cluster.members {
        let test = format!("test -e {}", working.display());
        member.parameters = format!("    archive_mode: 'on'\n    archive_command: '{test}'\n");
    }
    cluster.configure()?;
    cluster.start_all().await?;
    ask!(cluster with &working, failing_archive_command_is_reported_and_causes_no_restart);
    ask!(
        cluster,
        wrong_owner_of_the_data_is_reported_and_wrong_mode_is_corrected,
        standby_is_copied_if_the_primary_has_removed_the_required_wal
    );
    cluster.check_logs()
}

/// The command succeeds if the file `working` exists.
async fn failing_archive_command_is_reported_and_causes_no_restart(
    cluster: &Cluster,
    working: &Path,
) -> Result<()> {
    let leader = cluster.leader().await?;
    cluster.members[leader].psql("SELECT pg_switch_wal()")?;
    let problem = cluster.wait_for_problem(leader, "archive_command has failed").await?;
    ensure!(problem.contains("WAL accumulates"), "{problem}");
    check_leader_stays(cluster, leader, Duration::from_secs(6)).await?;
    std::fs::write(working, "")?;
    // PostgreSQL retries a failed segment after a minute, or when there is a new segment.
    wait_for("the archive command succeeds", || async {
        cluster.members[leader].psql("INSERT INTO t SELECT coalesce(max(id), 0) + 1 FROM t")?;
        cluster.members[leader].psql("SELECT pg_switch_wal()")?;
        let troubles = cluster.status().await?.members.swap_remove(leader).troubles;
        ensure!(troubles.is_empty(), "{troubles:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

async fn hanging_promotion_is_abandoned_and_another_member_leads(
    cluster: &mut Cluster,
) -> Result<()> {
    let old = cluster.leader().await?;
    // If all candidates are equal, the one with the first name wins. Suspend its replay.
    let first = (0..3).find(|index| *index != old).context("there are no standbys")?;
    let last = (0..3).rfind(|index| *index != old).context("there are no standbys")?;
    let startup = cluster.members[first].processes();
    let startup = startup.iter().find(|process| process.title.contains("startup recovering"));
    let startup = startup.context("the standby has no startup process")?.pid;
    cluster.members[first].signal(startup, Signal::SIGSTOP)?;
    cluster.members[old].kill_processes();
    cluster.wait_for_problem(first, "promotion is waiting for the replay").await?;
    wait_for("the other standby becomes the leader", || async {
        ensure!(cluster.leader().await? == last, "another member leads");
        Ok(())
    })
    .await?;
    cluster.start(old)?;
    cluster.settle().await?;
    Ok(())
}

async fn standby_is_copied_if_the_primary_has_removed_the_required_wal(
    cluster: &Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let away = (leader + 1) % 3;
    let name = cluster.members[away].name.clone();
    cluster.fence(&name, true).await?;
    let primary = &cluster.members[leader];
    // The slot of the fenced member retains WAL only up to `max_slot_wal_keep_size`, and is then invalidated.
    primary.psql("ALTER SYSTEM SET wal_keep_size = 0")?;
    primary.psql("ALTER SYSTEM SET max_slot_wal_keep_size = '32MB'")?;
    primary.psql("SELECT pg_reload_conf()")?;
    let needed = primary.psql("SELECT pg_walfile_name(pg_current_wal_lsn() + 1)")?;
    wait_for("old WAL is removed", || async {
        primary.psql("INSERT INTO t SELECT coalesce(max(id), 0) + 1 FROM t")?;
        primary.psql("SELECT pg_switch_wal()")?;
        primary.psql("CHECKPOINT")?;
        let oldest =
            primary.psql("SELECT min(name) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'")?;
        let newest = primary.psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;

        ensure!(oldest > needed, "segments from {oldest} to {newest} still exist");
        Ok(())
    })
    .await?;
    cluster.wait_for_problem(leader, &format!("slot howdah_{name} retained too")).await?;
    cluster.fence(&name, false).await?;
    ensure!(cluster.settle().await? == leader, "the leader changed");
    let log = cluster.members[away].log();
    let (before, _) =
        log.split_once("no longer has").context("the log does not report the missing WAL")?;
    let since = before.rsplit("PostgreSQL stays stopped").next().unwrap_or_default();
    ensure!(
        !since.contains("streaming from"),
        "the log reports streaming although the WAL was missing: {since}"
    );
    // The copied member can become the leader.
    let failover = FailoverRequest { candidate: name, dry_run: true, ..Default::default() };
    cluster.failover(leader, failover).await?;
    Ok(())
}

#[tokio::test]
async fn member_ends_when_fsync_fails_and_rejoins_when_it_works() -> Result<()> {
    let mut cluster = Cluster::new("sync-fails", Options::synchronous("quorum", true).patient())?;
    let disks = Disks::prepare(&mut cluster)?;
    let disks = disks.context("the library is not built; `make test` builds it")?;
    cluster.start_all().await?;
    let leader = cluster.leader().await?;
    let writer = start_writer(&cluster, 50).await?;
    for index in [(leader + 1) % 3, leader] {
        disks.fail_until_logged(&mut cluster, index, "the Raft store has failed").await?;
        cluster.settle().await?;
        wait_for_ack_after(&writer, Instant::now()).await?;
    }
    let acks = writer.finish().await;
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_own_logs()
}
