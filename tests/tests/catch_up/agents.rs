//! Copies between real agents.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, ensure};
use howdah_pgdata::data::page::{self, PAGE_BYTES};
use howdah_tests::faults::failpoint::Failpoint;
use howdah_tests::{Cluster, Member, Options, wait_for};

const HASH: &str = "SELECT count(*), sum(hashtextextended(big::text, 0)::numeric) FROM big";

/// The transferred and all megabytes of the member's last copy.
fn last_copy(member: &Member) -> Result<(f64, f64)> {
    let log = member.whole_log();
    let (_, line) = log.rsplit_once("the copy has transferred ").context("no copy has ended")?;
    let words = Vec::from_iter(line.split_whitespace().take(5));
    let megabytes = |number: &str, unit| {
        Ok::<_, anyhow::Error>(if unit == "MB" { number.parse()? } else { 0.0 })
    };
    Ok((megabytes(words[0], words[1])?, megabytes(words[3], words[4])?))
}

async fn has_leaders_rows(cluster: &Cluster, index: usize) -> Result<()> {
    let expected = cluster.members[cluster.settle().await?].psql(HASH)?;
    wait_for("the member has the leader's rows", || async {
        ensure!(cluster.members[index].psql(HASH)? == expected, "it has others");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_copy_keeps_pages_and_survives_interruptions() -> Result<()> {
    let mut cluster = Cluster::new("catch-up-agents", Options::default())?;
    let failpoint = Failpoint::new(&mut cluster)?;
    cluster.start_all().await?;
    cluster.make_leader(0).await?;
    let create = "CREATE TABLE big AS SELECT id, repeat(md5(id::text), 6) FROM generate_series(1, 250000) id";
    for sql in [create, "VACUUM big", "CHECKPOINT"] {
        cluster.members[0].psql(sql)?;
    }
    a_member_that_has_missed_wal_gets_only_the_change(&mut cluster, &failpoint).await?;
    reinit_replaces_a_wrong_row_and_keeps_most_pages(&cluster, &failpoint).await?;
    a_new_copy_continues_after_interruptions(&mut cluster).await?;
    cluster.check_logs()
}

async fn a_member_that_has_missed_wal_gets_only_the_change(
    cluster: &mut Cluster,
    failpoint: &Failpoint,
) -> Result<()> {
    has_leaders_rows(cluster, 2).await?;
    cluster.members[2].psql("CHECKPOINT")?;
    cluster.members[2].kill_processes();
    cluster.set("postgresql.parameters.wal_keep_size=0")?;
    cluster.set("postgresql.parameters.max_slot_wal_keep_size=64MB")?;
    let leader = &cluster.members[0];
    let needed = leader.psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    leader.psql("UPDATE big SET id = -id WHERE id % 9000 = 0")?;
    wait_for("the leader has removed the WAL", || async {
        leader.psql("SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal(); CHECKPOINT")?;
        ensure!(!leader.data.join("pg_wal").join(&needed).exists(), "it has {needed}");
        Ok(())
    })
    .await?;
    cluster.set("postgresql.parameters.max_slot_wal_keep_size=1GB")?;
    failpoint.set("Swap patched")?;
    cluster.start(2)?;
    failpoint.wait_until_reached().await?;
    has_leaders_rows(cluster, 2).await?;
    let (sent, all) = last_copy(&cluster.members[2])?;
    ensure!(all > 50.0 && sent < all / 5.0, "{sent} of {all} MB were transferred");
    Ok(())
}

/// The replay has given the rows other hint bits than the leader's. The wrong page has a right checksum.
async fn reinit_replaces_a_wrong_row_and_keeps_most_pages(
    cluster: &Cluster,
    failpoint: &Failpoint,
) -> Result<()> {
    const BLOCK: u32 = 1000;
    let member = &cluster.members[2];
    member.psql("CHECKPOINT")?;
    let path = member.data.join(member.psql("SELECT pg_relation_filepath('big')")?);
    let file = File::options().read(true).write(true).open(path)?;
    let (mut wrong, offset) = ([0; PAGE_BYTES], u64::from(BLOCK) * PAGE_BYTES as u64);
    file.read_exact_at(&mut wrong, offset)?;
    wrong[PAGE_BYTES - 50] = b'Z';
    page::set_checksum(&mut wrong, BLOCK);
    file.write_all_at(&wrong, offset)?;
    failpoint.set("Swap moved")?;
    // The command can lose its member.
    let _ = cluster.howdah(&["reinit", "--yes", "n3"]);
    failpoint.wait_until_reached().await?;
    has_leaders_rows(cluster, 2).await?;
    let (sent, all) = last_copy(&cluster.members[2])?;
    ensure!(sent < all / 5.0, "{sent} of {all} MB were transferred");
    let copies = cluster.members[2].whole_log().matches("the copy has transferred").count();
    ensure!(copies <= 3, "a copy was repeated");
    Ok(())
}

async fn a_new_copy_continues_after_interruptions(cluster: &mut Cluster) -> Result<()> {
    cluster.members[2].kill_processes();
    std::fs::remove_dir_all(&cluster.members[2].data)?;
    cluster.members[2].parameters = "  basebackup: {max-rate: 8M}\n".into();
    cluster.configure()?;
    cluster.start(2)?;
    let stage = cluster.members[2].data.with_extension("new").join("base");
    let arrived = std::cell::Cell::new(20 << 20);
    // No number of lost connections ends a copy that gets further, and a crash of its source does not discard it.
    for _ in 0..3 {
        let end = "SELECT count(pg_terminate_backend(active_pid)) FROM pg_replication_slots WHERE slot_name ~ '^copy_for'";
        wait_for("an attempt has got further", || async {
            ensure!(
                howdah_os::files::bytes_below(&stage) > arrived.get() + (4 << 20),
                "it has not"
            );
            ensure!(cluster.members[0].psql(end)? == "1", "none is running");
            arrived.set(howdah_os::files::bytes_below(&stage));
            Ok(())
        })
        .await?;
    }
    cluster.members[0].kill_processes();
    cluster.start(0)?;
    has_leaders_rows(cluster, 2).await?;
    let (sent, all) = last_copy(&cluster.members[2])?;
    ensure!(sent < all - 15.0, "{sent} of {all} MB were transferred after the interruption");
    Ok(())
}
