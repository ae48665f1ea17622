//! Permanent replication slots, and WAL from the archive.

use anyhow::{Result, ensure};
use howdah_tests::clients::subscriber::{self, Subscriber};
use howdah_tests::{Cluster, Member, Options, wait_for};

use super::{edit_config, refusal, superuser_gets};

const NAMES: &str =
    "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";

async fn slot_is_past(member: &Member, slot: &str, lsn: &str) -> Result<()> {
    let sql = format!(
        "SELECT restart_lsn >= '{lsn}' FROM pg_replication_slots WHERE slot_name = '{slot}'"
    );
    superuser_gets(member, &sql, "t").await
}

fn slots_except(cluster: &Cluster, member: &Member) -> String {
    let others = cluster.members.iter().filter(|it| it.name != member.name);
    others.map(|it| format!("howdah_{}", it.name)).collect::<Vec<_>>().join(" ")
}

async fn output_contains(cluster: &Cluster, args: &[&str], text: &str) -> Result<()> {
    wait_for(&format!("{args:?} prints `{text}`"), || async {
        let output = String::from_utf8(cluster.howdah_command(args).output()?.stdout)?;
        ensure!(output.contains(text), "{output}");
        Ok(())
    })
    .await
}

/// The consumer has created its slot itself, and is connected when the slot becomes permanent.
async fn adopt_slot(cluster: &Cluster, leader: &Member) -> Result<Subscriber> {
    leader.psql(&subscriber::publication("t"))?;
    leader.psql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
    let subscriber = Subscriber::start(cluster, "t", "id").await?;
    superuser_gets(leader, "SELECT active FROM pg_replication_slots WHERE slot_name = 'cdc'", "t")
        .await?;
    edit_config(cluster, &["--set", &format!("slots={}", subscriber::SLOTS)])?;
    subscriber::wait_for_copies(cluster).await?;
    cluster.settle().await?;
    if leader.psql("SELECT current_setting('server_version_num')::int >= 170000")? == "t" {
        let slots = slots_except(cluster, leader).replace(' ', ",");
        superuser_gets(leader, "SHOW synchronized_standby_slots", &slots).await?;
    }
    Ok(subscriber)
}

// tier: gate deploy
// versions: deploy
#[tokio::test]
async fn permanent_slots_follow_the_leader() -> Result<()> {
    let options = Options::synchronous("quorum", true).and(", slots: {backup: {type: physical}}");
    let mut cluster = Cluster::new("slots", options)?;
    let needs_level = !howdah_pgdata::versions::decodes_on_demand(cluster.test_env.major()?);
    if needs_level {
        cluster.options.dcs += ", postgresql: {parameters: {wal_level: logical}}";
    }
    cluster.configure()?;
    cluster.start_all().await?;
    let leader = cluster.leader().await?;
    let [old, new] = [0, 1].map(|nth| &cluster.members[(leader + nth) % 3]);
    superuser_gets(new, NAMES, &format!("backup {}", slots_except(&cluster, new))).await?;
    let position = old.psql("CREATE TABLE cache (); SELECT pg_current_wal_flush_lsn()")?;
    old.psql(&format!("SELECT pg_replication_slot_advance('backup', '{position}')"))?;
    let subscriber = adopt_slot(&cluster, old).await?;
    slot_is_past(new, "backup", &position).await?;
    if needs_level {
        let text = refusal(&cluster, &["edit-config", "--yes", "-p", "wal_level=replica"])?;
        ensure!(text.contains("the slot cdc needs"), "{text}");
    }

    old.psql("INSERT INTO t VALUES (1)")?;
    cluster.make_leader((leader + 1) % 3).await?;
    // The slot can be behind: PostgreSQL forgets its last advance when a standby restarts to load the logical slot.
    let sql = format!(
        "SELECT restart_lsn <= '{position}' FROM pg_replication_slots WHERE slot_name = 'backup'"
    );
    ensure!(new.psql(&sql)? == "t", "the slot is missing, or has moved without its consumer");
    new.psql("INSERT INTO t VALUES (2)")?;
    ensure!(subscriber.has_rows_of(|sql| new.psql(sql)).await? == 2);
    cluster.settle().await?;

    // One member is down while the slots are removed, and one slot is in use.
    cluster.members[leader].kill_processes();
    // That member may have been the Raft leader.
    cluster.howdah(&["edit-config", "--yes", "--set", "slots=null"])?;
    cluster.wait_for_problem((leader + 1) % 3, "is still in use").await?;
    drop(subscriber);
    cluster.start(leader)?;
    // On a standby, PostgreSQL 19 can invalidate the copy of the last logical slot instead of dropping it.
    let valid = format!(
        "{NAMES} s WHERE NOT to_jsonb(s) @> '{{\"synced\": true, \"invalidation_reason\": \"wal_level_insufficient\"}}'"
    );
    for (index, member) in cluster.members.iter().enumerate() {
        superuser_gets(member, &valid, &slots_except(&cluster, member)).await?;
        cluster.wait_for_no_problem(index).await?;
    }
    cluster.check_logs()
}

#[tokio::test]
async fn a_slot_waits_for_its_wal_level_and_for_transactions_and_then_keeps_that_level()
-> Result<()> {
    let mut cluster = Cluster::healthy("first-slot", Options::default()).await?;
    let slots = format!("slots={}", subscriber::SLOTS);
    let first = cluster.leader().await?;
    edit_config(&cluster, &["-p", "wal_level=logical", "--set", &slots])?;
    cluster.howdah(&["restart", "--pending", "--rolling", "--yes"])?;
    let leader = cluster.settle().await?;
    ensure!(leader != first);
    let primary = &cluster.members[leader];
    superuser_gets(primary, subscriber::HAS_SLOT, "t").await?;

    let _batch = howdah_tests::process::KillOnDrop(
        primary.psql_command("INSERT INTO t VALUES (1); SELECT pg_sleep(600)").spawn()?,
    );
    let sleeping = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    superuser_gets(primary, &format!("SELECT count(*) {sleeping}"), "1").await?;
    edit_config(&cluster, &["--set", &slots.replace("cdc", "late")])?;
    cluster.wait_for_problem(leader, "late waits for the transaction of process").await?;
    primary.psql(&format!("SELECT pg_cancel_backend(pid) {sleeping}"))?;
    superuser_gets(primary, &subscriber::HAS_SLOT.replace("cdc", "late"), "t").await?;

    // Undoing a wrong definition leaves the slot of that name alone.
    primary.psql("SELECT pg_create_logical_replication_slot('by_hand', 'pgoutput')")?;
    edit_config(
        &cluster,
        &["--set", "slots.by_hand={type: logical, database: postgres, plugin: other}"],
    )?;
    output_contains(&cluster, &["switchover", "--dry-run"], "can miss changes: by_hand").await?;
    edit_config(&cluster, &["--set", "slots.by_hand=null", "--set", "slots.late=null"])?;
    let left = "SELECT slot_name FROM pg_replication_slots WHERE slot_name IN ('by_hand', 'late')";
    superuser_gets(primary, left, "by_hand").await?;

    primary.psql("ALTER SYSTEM SET hot_standby_feedback = off")?;
    cluster.wait_for_problem(leader, "value of hot_standby_feedback").await?;

    cluster.members[leader].parameters = "    wal_level: replica\n".into();
    cluster.configure()?;
    let text = refusal(&cluster, &["reload"])?;
    ensure!(text.contains("stays `logical` until the slot"), "{text}");
    cluster.howdah(&["restart", "--yes", &cluster.members[leader].name])?;
    superuser_gets(&cluster.members[leader], "SHOW wal_level", "logical").await?;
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
    cluster.settle().await?;
    superuser_gets(&cluster.members[standby], "SELECT count(*) FROM t", "3").await?;
    superuser_gets(&cluster.members[standby], "SHOW restore_command", "").await?;
    ensure!(cluster.copies() == copies, "data was copied");
    cluster.check_logs()
}
