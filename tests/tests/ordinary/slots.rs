//! Permanent replication slots, and WAL from the archive.

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Member, Options, wait_for};

use super::{LIMIT, edit_config, superuser_gets, switch_over};

const NAMES: &str =
    "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";
const CDC: &str = "slots.cdc={type: logical, database: postgres, plugin: pgoutput}";

async fn slot_is_past(member: &Member, slot: &str, lsn: &str) -> Result<()> {
    let sql = format!(
        "SELECT restart_lsn >= '{lsn}' FROM pg_replication_slots WHERE slot_name = '{slot}'"
    );
    superuser_gets(member, &sql, "t").await
}

#[tokio::test]
async fn permanent_slots_follow_the_leader() -> Result<()> {
    let dcs = ", slots: {backup: {type: physical}}, postgresql: {parameters: {wal_level: logical}}"
        .into();
    let cluster = Cluster::healthy("slots", Options { dcs, ..Options::default() }).await?;
    let leader = cluster.leader().await?;
    let [old, new, third] = [0, 1, 2].map(|nth| &cluster.members[(leader + nth) % 3]);
    let slots_except = |member: &Member| {
        let others = cluster.members.iter().filter(|it| it.name != member.name);
        others.map(|it| format!("howdah_{}", it.name)).collect::<Vec<_>>().join(" ")
    };
    superuser_gets(new, NAMES, &format!("backup {}", slots_except(new))).await?;
    let position = old.psql("INSERT INTO t VALUES (1); SELECT pg_current_wal_flush_lsn()")?;
    old.psql(&format!("SELECT pg_replication_slot_advance('backup', '{position}')"))?;
    slot_is_past(new, "backup", &position).await?;

    edit_config(&cluster, &["--set", CDC])?;
    let count = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";
    superuser_gets(old, count, "1").await?;
    let is_synchronized =
        old.psql("SELECT current_setting('server_version_num')::int >= 170000")? == "t";
    if is_synchronized {
        let sql =
            "SELECT synced AND NOT temporary FROM pg_replication_slots WHERE slot_name = 'cdc'";
        // A copy is usable only when the consumer has passed the standby's position.
        wait_for("the standby has the slot", LIMIT, || async {
            old.psql("SELECT pg_log_standby_snapshot()")?;
            old.psql("SELECT pg_replication_slot_advance('cdc', pg_current_wal_flush_lsn())")?;
            ensure!(new.psql(sql)? == "t", "{}", new.psql(NAMES)?);
            Ok(())
        })
        .await?;
    } else {
        wait_for("the standby has a copy", LIMIT, || async {
            old.psql("SELECT pg_replication_slot_advance('cdc', pg_current_wal_flush_lsn())")?;
            ensure!(new.psql(count)? == "1");
            Ok(())
        })
        .await?;
        cluster.settle(LIMIT).await?;
    }

    switch_over(&cluster, (leader + 1) % 3).await?;
    // The slot can be behind: PostgreSQL forgets its last advance when a standby restarts to load the logical slot.
    let sql = format!(
        "SELECT restart_lsn <= '{position}' FROM pg_replication_slots WHERE slot_name = 'backup'"
    );
    ensure!(new.psql(&sql)? == "t", "the slot is missing, or has moved without its consumer");
    new.psql("SELECT pg_replication_slot_advance('cdc', pg_current_wal_flush_lsn())")?;
    cluster.settle(LIMIT).await?;
    edit_config(&cluster, &["--set", "slots=null"])?;
    for member in [old, third] {
        superuser_gets(member, NAMES, &slots_except(member)).await?;
    }
    cluster.check_logs()
}

#[tokio::test]
async fn a_standby_fetches_missing_wal_from_the_archive() -> Result<()> {
    let mut cluster = Cluster::new("restore-command", Options::default())?;
    let archive = cluster.test_env.dir.display();
    cluster.options.dcs = format!(
        ", postgresql: {{use_slots: false, recovery_conf: {{restore_command: 'cp {archive}/%f %p'}}, \
         parameters: {{archive_mode: on, archive_command: 'cp %p {archive}/%f', wal_keep_size: 0}}}}"
    );
    cluster.configure()?;
    cluster.start_all().await?;
    let (leader, copies) = (cluster.leader().await?, cluster.copies());
    let standby = (leader + 1) % 3;
    cluster.members[standby].kill_processes();
    let primary = &cluster.members[leader];
    let needed = primary.psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    for id in 0..3 {
        primary.psql(&format!("INSERT INTO t VALUES ({id}); SELECT pg_switch_wal()"))?;
    }
    let is_removed =
        format!("CHECKPOINT; SELECT count(*) FROM pg_ls_waldir() WHERE name = '{needed}'");
    superuser_gets(primary, &is_removed, "0").await?;
    cluster.start(standby)?;
    cluster.settle(LIMIT).await?;
    superuser_gets(&cluster.members[standby], "SELECT count(*) FROM t", "3").await?;
    superuser_gets(&cluster.members[standby], "SHOW restore_command", "").await?;
    ensure!(cluster.copies() == copies, "data was copied");
    cluster.check_logs()
}
