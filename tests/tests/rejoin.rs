//! Rejoining members: rewound, copied or rejected. Also operations with which an operator replaces data or the
//! leader.

// tier: deploy

use std::io::Write as _;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use howdah_rpc::control::{ClusterStatus, FailoverRequest, LostRequest};
use howdah_tests::checks::{open_sessions, supported_leader};
use howdah_tests::clients::rest::metric;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Member, Options, Volume, ask, wait_for};
use nix::sys::signal::Signal;

use crate::health_checks::data_of_another_major_version_and_a_foreign_raft_directory_are_rejected;
use crate::ordinary::superuser_gets;

// tier: basic
// versions: deploy
#[tokio::test]
async fn old_leaders_return() -> Result<()> {
    let mut cluster = Cluster::healthy("rewind", Options::default()).await?;
    ask!(
        cluster,
        leader_that_fails_before_its_first_checkpoint_is_rewound,
        diverged_leader_is_rewound_and_its_diverged_wal_is_saved,
        a_diverged_leader_whose_wal_is_gone_is_copied
    );
    cluster.check_logs()
}

#[tokio::test]
async fn old_leaders_return_long_after_a_checkpoint() -> Result<()> {
    let mut cluster = Cluster::healthy("rewind-far", Options::default()).await?;
    ask!(
        cluster,
        rewound_member_uses_its_own_wal_if_the_primary_has_removed_it,
        rewound_member_is_copied_if_the_required_wal_does_not_exist
    );
    cluster.check_logs()
}

// tier: basic
#[tokio::test]
async fn members_lose_or_change_their_files() -> Result<()> {
    let mut cluster = Cluster::healthy("replaced", Options::default()).await?;
    ask!(
        cluster,
        reinit_replaces_the_data_of_standbys_only,
        manual_failover_replaces_a_running_leader,
        incomplete_old_data_directory_is_not_restored,
        member_without_data_and_raft_log_rejoins_as_a_new_node,
        member_with_an_older_raft_directory_joins_as_a_new_node,
        data_of_another_major_version_and_a_foreign_raft_directory_are_rejected,
        data_of_another_cluster_is_rejected_and_not_changed
    );
    cluster.check_logs()
}

/// n1 has its data on its own volume.
// tier: deploy
#[tokio::test]
async fn a_rewind_waits_for_room_and_uses_that_of_a_dropped_table() -> Result<()> {
    let mut cluster = Cluster::new("rewind-room", Options::default())?;
    let at = cluster.members[0].dir.join("volume");
    let Some(volume) = Volume::new(&at, 600, cluster.test_env.user)? else {
        return cluster.check_logs();
    };
    cluster.members[0].data = at.join("data");
    cluster.configure()?;
    cluster.start_all().await?;
    cluster.make_leader(0).await?;
    let table = |name: &str, megabytes: u32| {
        format!(
            "CREATE TABLE {name} WITH (fillfactor = 10) AS \
             SELECT repeat('x', 500) FROM generate_series(1, {megabytes} * 128)"
        )
    };
    cluster.members[0]
        .psql(&format!("CREATE TABLE IF NOT EXISTS t (i int); {}", table("dropped", 200)))?;
    // The replay after a rewind begins at the last checkpoint, and would write the table again.
    cluster.members[0].psql("CHECKPOINT")?;
    wait_for("the standbys have the table", || async {
        let sql =
            "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn = pg_current_wal_lsn()";
        ensure!(cluster.members[0].psql(sql)? == "2", "one is behind");
        Ok(())
    })
    .await?;
    let copies = cluster.copies();
    let (old, new) = diverge(&mut cluster).await?;
    cluster.members[new].psql(&table("added", 60))?;
    volume.fill()?;
    cluster.start(old)?;
    cluster.wait_for_problem(old, "the rewind needs").await?;

    cluster.members[new].psql("DROP TABLE dropped")?;
    cluster.settle().await?;
    ensure!(cluster.copies() == copies, "the member was copied");
    wait_for("the rewound member has the new table", || async {
        let rows = cluster.members[old].psql("SELECT count(*) FROM added")?;
        ensure!(rows == "7680", "it has {rows} rows");
        Ok(())
    })
    .await?;
    cluster.check_own_logs()
}

/// Lets the leader write WAL that no standby receives, and kills the leader. Returns the old and the new leader.
async fn diverge(cluster: &mut Cluster) -> Result<(usize, usize)> {
    let old = cluster.leader().await?;
    // Only the WAL that is saved from now on is of interest.
    let _ = std::fs::remove_dir_all(cluster.members[old].data.with_extension("lost"));
    // The standbys must not receive the WAL that follows. Howdah would soon undo a change of their settings.
    for pid in cluster.members[old].psql("SELECT pid FROM pg_stat_replication")?.lines() {
        cluster.members[old].signal(pid.parse()?, Signal::SIGSTOP)?;
    }
    cluster.members[old].psql(
        "SET synchronous_commit = local; INSERT INTO t SELECT generate_series(900000, 901000)",
    )?;
    cluster.members[old].kill_processes();
    let new = cluster.other_leader(old).await?;
    Ok((old, new))
}

/// Checks that the old leader lists the transaction that no standby had received.
async fn check_lost_commit(cluster: &Cluster, old: usize) -> Result<()> {
    let rescues = cluster.client(old)?.lost(LostRequest {}).await?.into_inner().rescues;
    ensure!(rescues.len() == 1, "{rescues:?}");
    let rescue = &rescues[0];
    ensure!(rescue.unread.is_empty() && rescue.left_out.is_empty(), "{rescue:?}");
    ensure!(rescue.commits >= 1 && rescue.end_lsn > rescue.fork_lsn, "{rescue:?}");
    let commit = rescue.transactions.iter().find(|one| one.kind == "COMMIT");
    ensure!(commit.is_some_and(|one| one.xid > 0 && !one.detail.is_empty()), "{rescue:?}");
    Ok(())
}

async fn diverged_leader_is_rewound_and_its_diverged_wal_is_saved(
    cluster: &mut Cluster,
) -> Result<()> {
    let (old, new) = diverge(cluster).await?;
    let copies = cluster.copies();
    // The control file that a rewind copies last then has a checkpoint that is not in the copied WAL.
    let mut psql = cluster.members[new].psql_command("SELECT");
    let mut checkpoints =
        KillOnDrop(psql.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
    checkpoints.0.stdin.take().context("no pipe")?.write_all(b"CHECKPOINT \\watch 0.02\n")?;
    cluster.start(old)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    drop(checkpoints);
    ensure!(cluster.copies() == copies, "the rewound data was replaced by a copy");
    let rows = cluster.members[old].psql("SELECT count(*) FROM t WHERE id >= 900000")?;
    ensure!(rows == "0", "{rows} rows of the old timeline are visible");
    let log = cluster.members[old].log();
    ensure!(log.contains("rewinding to"), "the old leader was not rewound");
    let mut kept = std::fs::read_dir(cluster.members[old].data.with_extension("kept-log"))?;
    ensure!(kept.next().is_some(), "PostgreSQL's log from before the rewind was not kept");
    check_lost_commit(cluster, old).await?;
    Ok(())
}

#[tokio::test]
async fn diverged_member_rejoins_while_clients_wait_for_it_on_all_connections() -> Result<()> {
    let mut cluster = Cluster::healthy("rewind-full", Options::synchronous("quorum", true)).await?;

    let (old, new) = diverge(&mut cluster).await?;
    let third = 3 - old - new;
    cluster.fence_via(new, &cluster.members[third].name, true).await?;
    let mut clients = open_sessions(&cluster, new, 60)?;
    cluster.wait_for_problem(new, "clients use").await?;
    // A brief session of the agent may have occupied a slot while the others were refused.
    clients.extend(open_sessions(&cluster, new, 5)?);
    cluster.start(old)?;
    cluster.wait_for_sync_standbys(&[old]).await?;
    cluster.members[new].psql("INSERT INTO t VALUES (1)")?;
    // Later versions reserve connections for the rewind role.
    let must_copy = cluster.members[new].psql("SHOW server_version_num")?.parse::<u32>()? < 160_000;
    ensure!(cluster.members[old].log().contains("no connection for the rewind role") == must_copy);
    check_lost_commit(&cluster, old).await?;
    cluster.check_logs()
}

async fn leader_that_fails_before_its_first_checkpoint_is_rewound(
    cluster: &mut Cluster,
) -> Result<()> {
    let (promoted, copies) =
        (&cluster.members[(cluster.leader().await? + 1) % 3], cluster.copies());
    let checkpointer =
        promoted.psql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")?;
    promoted.signal(checkpointer.parse()?, Signal::SIGSTOP)?;
    tokio::try_join!(
        cluster.switchover(&promoted.name),
        let_checkpointer_answer(promoted, checkpointer.parse()?)
    )?;
    // The cluster does not settle, because the commit quorum grows only after that checkpoint.
    let streaming =
        "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn = pg_current_wal_lsn()";
    superuser_gets(promoted, streaming, "2").await?;
    ensure!(promoted.psql("SELECT timeline_id FROM pg_control_checkpoint()")? == "1");
    let (old, _) = diverge(cluster).await?;
    cluster.start(old)?;
    cluster.settle().await?;
    ensure!(
        cluster.members[old].psql("SELECT count(*) FROM t")? == "0",
        "rows of the old timeline are visible"
    );
    ensure!(cluster.copies() == copies, "the data was copied");
    check_lost_commit(cluster, old).await?;
    Ok(())
}

/// Since version 19, a promotion waits for an answer of the suspended checkpointer. It runs only to give that answer.
async fn let_checkpointer_answer(member: &howdah_tests::Member, checkpointer: i32) -> Result<()> {
    if std::fs::read_to_string(member.data.join("PG_VERSION"))?.trim().parse::<u32>()? < 19 {
        return Ok(());
    }
    let sql = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'ProcSignalBarrier'";
    let startup: i32 =
        wait_for("the promotion waits", || async { Ok(member.psql(sql)?.parse()?) }).await?;
    member.signal(startup, Signal::SIGSTOP)?;
    member.signal(checkpointer, Signal::SIGCONT)?;
    wait_for("the checkpointer sleeps again", || async {
        let stat = std::fs::read_to_string(format!("/proc/{checkpointer}/stat"))?;
        ensure!(stat.contains(") S "), "{stat}");
        Ok(())
    })
    .await?;
    member.signal(checkpointer, Signal::SIGSTOP)?;
    member.signal(startup, Signal::SIGCONT)
}

/// Lets the leader diverge, with some WAL segments between its last checkpoint and the fork point. The new leader
/// removes these segments or, with `all`, also the later ones that the old leader needs. Returns the old and the new
/// leader.
async fn diverge_long_after_checkpoint(cluster: &mut Cluster, all: bool) -> Result<(usize, usize)> {
    let primary = &cluster.members[cluster.leader().await?];
    primary.psql("CHECKPOINT")?;
    let first = primary.psql("SELECT pg_walfile_name(redo_lsn) FROM pg_control_checkpoint()")?;
    for _ in 0..3 {
        primary.psql("INSERT INTO t SELECT coalesce(max(id), 0) + 1 FROM t")?;
        primary.psql("SELECT pg_switch_wal()")?;
    }
    cluster.settle().await?;
    let (old, new) = diverge(cluster).await?;
    let (primary, slot) = (&cluster.members[new], &cluster.members[old].name);
    primary.psql("ALTER SYSTEM SET wal_keep_size = 0")?;
    primary.psql("SELECT pg_reload_conf()")?;
    // The leader's agent creates a dropped slot again. The new slot retains WAL only from the last checkpoint on, here
    // from the segment with the fork point. With `all`, the loop below drops the slot again after each new segment, so
    // that the segment with the fork point can be removed, too.
    let drop_slot = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE NOT active AND slot_name = 'howdah_{slot}'"
    );
    primary.psql("CHECKPOINT")?;
    primary.psql(&drop_slot)?;
    wait_for("a new replication slot", || async {
        let slots = format!("SELECT FROM pg_replication_slots WHERE slot_name = 'howdah_{slot}'");
        let exists = primary.psql(&format!("SELECT EXISTS ({slots})"))?;
        ensure!(exists == "t", "the slot does not exist");
        Ok(())
    })
    .await?;
    let fork = primary.psql("SELECT pg_walfile_name(redo_lsn) FROM pg_control_checkpoint()")?;
    let last = if all { &fork } else { &first };
    let left = format!(
        "SELECT count(*) FROM pg_ls_waldir() WHERE length(name) = 24 \
         AND substr(name, 9) <= substr('{last}', 9)"
    );
    wait_for("old WAL is removed", || async {
        primary.psql("INSERT INTO t SELECT coalesce(max(id), 0) + 1 FROM t")?;
        primary.psql("SELECT pg_switch_wal()")?;
        if all {
            primary.psql(&drop_slot)?;
        }
        primary.psql("CHECKPOINT")?;
        let left = primary.psql(&left)?;
        ensure!(left == "0", "{left} segments up to {last} still exist");
        Ok(())
    })
    .await?;
    Ok((old, new))
}

async fn rewound_member_uses_its_own_wal_if_the_primary_has_removed_it(
    cluster: &mut Cluster,
) -> Result<()> {
    let (old, new) = diverge_long_after_checkpoint(cluster, false).await?;
    cluster.start(old)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    let log = cluster.members[old].log();
    ensure!(log.contains("rewinding to"), "the old leader was not rewound");
    ensure!(!log.contains("copying the data of"), "the old leader was copied");
    Ok(())
}

async fn rewound_member_is_copied_if_the_required_wal_does_not_exist(
    cluster: &mut Cluster,
) -> Result<()> {
    let (old, new) = diverge_long_after_checkpoint(cluster, true).await?;
    cluster.start(old)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    let log = cluster.members[old].log();
    let (_, since) = log.split_once("rewinding to").context("the old leader was not rewound")?;
    ensure!(
        since.contains("no longer has") && since.contains("copying the data of"),
        "the old leader was not copied"
    );
    Ok(())
}

async fn a_diverged_leader_whose_wal_is_gone_is_copied(cluster: &mut Cluster) -> Result<()> {
    let (old, new) = diverge(cluster).await?;
    std::fs::remove_dir_all(cluster.members[old].data.join("pg_wal"))?;
    cluster.start(old)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    let kept = cluster.members[old].data.with_extension("diverged");
    ensure!(kept.join("base").exists(), "the data was deleted although its WAL was not saved");
    let rows = cluster.members[old].psql("SELECT count(*) FROM t WHERE id >= 900000")?;
    ensure!(rows == "0", "{rows} rows of the old timeline are visible");
    Ok(())
}

#[tokio::test]
async fn diverged_leader_without_checksums_and_wal_log_hints_is_copied() -> Result<()> {
    let extra = "  initdb: [encoding: UTF8, no-data-checksums]\n".into();
    let options = Options { extra, ..Options::default() };
    let mut cluster = Cluster::healthy("no-hints", options).await?;
    let (old, new) = diverge(&mut cluster).await?;
    // Howdah sets wal_log_hints. If the server is started without it, pg_rewind is no longer safe.
    cluster.members[old].start_by_hand(&["wal_log_hints=off"])?;
    cluster.start(old)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    let rows = cluster.members[old].psql("SELECT count(*) FROM t WHERE id >= 900000")?;
    ensure!(rows == "0", "{rows} rows of the old timeline are visible");
    let log = cluster.members[old].log();
    ensure!(!log.contains("rewinding to"), "the old leader was rewound");
    ensure!(log.contains("copying the data of"), "the log does not report a copy");
    check_lost_commit(&cluster, old).await?;
    cluster.check_logs()
}

async fn has_new_node_id(cluster: &Cluster, index: usize, before: &ClusterStatus) -> Result<()> {
    let (status, old) = (cluster.status().await?, &before.members[index]);
    let now = status.members.iter().find(|it| it.name == old.name).context("it is not listed")?;
    ensure!(now.node_id != old.node_id, "the member has its old node id");
    Ok(())
}

async fn member_without_data_and_raft_log_rejoins_as_a_new_node(
    cluster: &mut Cluster,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let other = (leader + 1) % 3;
    let before = cluster.status().await?;
    cluster.members[other].kill_processes();
    let dir = cluster.members[other].dir.clone();
    for name in ["raft", "data"] {
        std::fs::remove_dir_all(dir.join(name))?;
    }
    let _ = std::fs::remove_file(dir.join("data.howdah"));
    cluster.start(other)?;

    wait_for("the member has a new node id", || async {
        has_new_node_id(cluster, other, &before).await
    })
    .await?;
    cluster.settle().await?;
    let after = cluster.status().await?;
    ensure!(after.epoch == before.epoch, "the leader changed");
    Ok(())
}

async fn incomplete_old_data_directory_is_not_restored(cluster: &mut Cluster) -> Result<()> {
    let other = (cluster.leader().await? + 1) % 3;
    cluster.members[other].kill_processes();
    let data = cluster.members[other].data.clone();
    // Simulate a crash after a copy, while the old data directory was being removed. An operator then deletes the new
    // data directory.
    std::fs::rename(&data, data.with_extension("old"))?;
    std::fs::remove_file(data.with_extension("old").join("PG_VERSION"))?;
    cluster.start(other)?;
    cluster.settle().await?;
    ensure!(
        cluster.members[other].log().contains("copying the leader's data"),
        "the member was not copied"
    );
    Ok(())
}

async fn reinit_replaces_the_data_of_standbys_only(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let other = cluster.members[(leader + 1) % 3].name.clone();
    cluster.reinit(&other).await?;
    cluster.settle().await?;
    let refused = cluster.reinit(&cluster.members[leader].name.clone()).await;
    ensure!(refused.is_err(), "a reinit of the leader was accepted");
    Ok(())
}

async fn manual_failover_replaces_a_running_leader(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let to = (leader + 2) % 3;
    let candidate = cluster.members[to].name.clone();
    let dry = FailoverRequest { candidate: candidate.clone(), dry_run: true, ..Default::default() };
    cluster.failover(leader, dry).await?;
    ensure!(cluster.leader().await? == leader, "a dry run changed the leader");
    let request = FailoverRequest { candidate, ..Default::default() };
    cluster.failover(to, request).await?;
    ensure!(cluster.settle().await? == to, "another member leads");
    Ok(())
}

/// Starts the only member of `other` with the data directory of `owner`, which is running.
async fn check_data_in_use_is_rejected(other: &mut Cluster, owner: &Member) -> Result<()> {
    let postmaster = owner.postmaster()?;
    let own_data = std::mem::replace(&mut other.members[0].data, owner.data.clone());
    other.configure()?;
    let member = &mut other.members[0];
    member.data = own_data;
    member.start(&[], &Default::default())?;
    let code = member.ended().await?;
    ensure!(code == Some(78), "the exit code is {code:?}, not 78");
    ensure!(member.log().contains("another Howdah is using"), "the log does not give the reason");
    ensure!(owner.postmaster()? == postmaster, "the running server was restarted");
    Ok(())
}

async fn data_of_another_cluster_is_rejected_and_not_changed(cluster: &mut Cluster) -> Result<()> {
    let mut other =
        Cluster::healthy("foreign-2", Options { members: 1, ..Options::default() }).await?;
    let leader = cluster.leader().await?;
    let standby = (leader + 1) % 3;
    other.members[0].kill_processes();
    check_data_in_use_is_rejected(&mut other, &cluster.members[leader]).await?;
    cluster.members[standby].kill_processes();
    let dir = cluster.members[standby].data.clone();
    std::fs::rename(&dir, dir.with_extension("mine"))?;
    std::fs::rename(&other.members[0].data, &dir)?;
    let control = std::fs::read(dir.join("global/pg_control"))?;
    cluster.start(standby)?;
    let code = cluster.members[standby].ended().await?;
    ensure!(code == Some(78), "the exit code is {code:?}, not 78");
    let log = cluster.members[standby].log();
    ensure!(
        log.contains("the data directory belongs to system"),
        "the log does not give the reason"
    );
    ensure!(
        std::fs::read(dir.join("global/pg_control"))? == control,
        "the foreign data was changed"
    );
    other.check_logs()
}

/// Index of the last log entry that a member has applied.
async fn applied(cluster: &Cluster, index: usize) -> Result<u64> {
    let log = cluster.client(index)?.log(howdah_rpc::control::LogRequest {}).await?;
    Ok(log.into_inner().applied_index)
}

async fn member_with_an_older_raft_directory_joins_as_a_new_node(
    cluster: &mut Cluster,
) -> Result<()> {
    // Only the Raft leader to which the member has acknowledged the lost entries can miss them. On a busy machine, the
    // Raft group may hold an election at any time, and such an attempt shows nothing.
    for _ in 0..5 {
        let leader = supported_leader(cluster).await?;
        let before = cluster.status().await?;
        let raft_leader = cluster.index(&before.raft_leader)?;
        let other = (0..3).find(|index| *index != leader && *index != raft_leader);
        let other = other.context("there is no other member")?;
        let raft_term =
            async |cluster: &Cluster| metric(&cluster.members[leader], "howdah_raft_term").await;
        let term = raft_term(cluster).await?;
        let last_entry = start_with_an_older_raft_directory(cluster, other).await?;
        let has_joined = wait_for("the member joins as a new node", || async {
            let has_caught_up = applied(cluster, other).await? > last_entry + 5;
            match has_new_node_id(cluster, other, &before).await {
                Err(_) if has_caught_up && raft_term(cluster).await? > term => Ok(false),
                result => result.map(|()| true),
            }
        })
        .await?;
        cluster.settle().await?;
        if has_joined {
            let after = cluster.status().await?;
            ensure!(after.epoch == before.epoch, "the leader changed");
            return Ok(());
        }
    }
    bail!("the Raft group held an election in each attempt")
}

/// Lets a member acknowledge some entries, and starts it with a copy of its Raft directory that lacks them. Returns the
/// index of the last of these entries.
async fn start_with_an_older_raft_directory(cluster: &mut Cluster, index: usize) -> Result<u64> {
    let older = cluster.members[index].dir.join("older");
    let _ = std::fs::remove_dir_all(&older);
    cluster.members[index].kill_processes();
    cluster.members[index].copy_raft(&older)?;
    cluster.start(index)?;
    cluster.settle().await?;
    let applied_before = applied(cluster, index).await?;
    let last_entry = wait_for("new log entries", || async {
        let now = applied(cluster, index).await?;
        ensure!(now > applied_before + 5, "the last entry is {now}");
        Ok(now)
    })
    .await?;
    cluster.members[index].kill_processes();
    cluster.members[index].put_raft_back(&older)?;
    cluster.start(index)?;
    Ok(last_entry)
}
