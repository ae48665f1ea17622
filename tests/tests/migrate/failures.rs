//! The leader is lost in each step.

// tier: deploy

use std::process::Stdio;

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::faults::failpoint::Failpoint;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options, wait_for};
use nix::sys::signal::Signal;

use super::application::Application;
use super::source::Source;
use super::{finish, here};

const BEFORE_FINISH: [&str; 3] = ["Preparing", "copy", "Replicating"];
const IN_FINISH: [&str; 6] = ["Finishing", "closed", "copied", "opening", "Decided", "Opened"];
const TABLES: &str = "CREATE TABLE keyless AS SELECT generate_series(1, 100) n; CREATE TABLE big (id int PRIMARY KEY, body text)";

/// The standbys get no more WAL.
async fn cut_off_leader(cluster: &Cluster) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    for pid in leader.psql("SELECT pid FROM pg_stat_replication")?.lines() {
        leader.signal(pid.parse()?, Signal::SIGSTOP)?;
    }
    Ok(())
}

/// Repeats `--finish` as often as the source has been opened again.
pub async fn complete(cluster: &Cluster, database: &str) -> Result<()> {
    wait_for("the end of the migration", || async {
        match printed(&mut finish(cluster, database)) {
            Err(why) if !why.to_string().contains("no migration of") => Err(why),
            _ => Ok(()),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_lost_in_each_step() -> Result<()> {
    let mut cluster = Cluster::new("migrate-failures", Options::default())?;
    let failpoint = Failpoint::new(&mut cluster)?;
    cluster.start_all().await?;
    let test_env = cluster.test_env.clone();
    let source = Source::start(&cluster, &test_env)?;
    for step in BEFORE_FINISH.into_iter().chain(IN_FINISH) {
        println!("the leader is lost at {step}");
        let database = &format!("at_{}", step.to_lowercase());
        source.create(database, TABLES)?;
        let application = Application::start(&cluster, &source, database).await?;
        let mut command = source.migrate(&cluster, database);
        if IN_FINISH.contains(&step) {
            printed(&mut command)?;
            command = finish(&cluster, database);
        }
        if step == "copy" {
            source.sql(
                database,
                "INSERT INTO big SELECT g, md5(g::text) FROM generate_series(1, 500000) g",
            )?;
        } else {
            failpoint.hold_at(&format!("Migration {step}"))?;
        }
        let _client = KillOnDrop(command.stdout(Stdio::null()).spawn()?);
        failpoint.wait_until_reached().await?;
        if step == "copy" {
            let begun =
                "SELECT srsubstate <> 'i' FROM pg_subscription_rel WHERE srrelid = 'big'::regclass";
            wait_for("the first copy", || async {
                ensure!(here(&cluster, database, begun).await? == "t");
                Ok(())
            })
            .await?;
        }
        cut_off_leader(&cluster).await?;
        if step == "Replicating" {
            // The source forgets commits that only the leader has, after the comparison has found all tables equal.
            failpoint.release()?;
            application.wait_for_writes(true).await?;
            let end = source.server.psql("SELECT pg_current_wal_lsn()")?;
            let is_confirmed =
                format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots");
            wait_for("the slot advances", || async {
                ensure!(source.server.psql(&is_confirmed)? == "t");
                Ok(())
            })
            .await?;
        }
        cluster.fail_leader().await?;
        cluster.settle().await?;
        complete(&cluster, database).await?;
        application.check_moved(&cluster).await?;
        source.check_moved(&cluster, database).await?;
    }
    let repair = "at_replicating again, because they differ: orders";
    ensure!(
        cluster.members.iter().any(|member| member.whole_log().contains(repair)),
        "no failover has lost a row"
    );
    cluster.passed();
    Ok(())
}
