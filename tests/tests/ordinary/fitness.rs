//! Faults of a standby that only the application would notice, after a failover.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, ask, wait_for};
use nix::sys::signal::Signal;

use super::{refusal, superuser_gets};

/// The standby that gets the faults. n1 leads, and n2 would be the first choice.
const UNFIT: usize = 1;

#[tokio::test]
async fn a_standby_is_tried_before_it_leads() -> Result<()> {
    let mut cluster = Cluster::healthy("fitness", Options::default()).await?;
    cluster.make_leader(0).await?;
    cluster.members[0].psql("CREATE DATABASE shop")?;
    cluster.members[0].psql("CREATE DATABASE other")?;
    ask!(
        cluster,
        a_database_lacks_a_file,
        sessions_lack_a_library,
        the_address_leads_elsewhere,
        alter_system_is_made_common,
        a_damaged_standby_leads_last
    );
    cluster.check_own_logs()
}

/// Waits until the standby has this tag, or none that concerns its fitness.
async fn has_tag(cluster: &Cluster, expected: Option<(&str, &str)>) -> Result<()> {
    wait_for(&format!("the tag {expected:?}"), || async {
        let tags = cluster.status().await?.members.swap_remove(UNFIT).tags;
        ensure!(tags.contains_key("noloadbalance") == expected.is_some(), "{tags:?}");
        ensure!(
            expected.is_none_or(|(tag, value)| tags.get(tag).is_some_and(|it| it == value)),
            "{tags:?}"
        );
        Ok(())
    })
    .await
}

/// `howdah doctor` must name the cause, and no switchover may choose the standby.
async fn is_avoided(cluster: &Cluster, cause: &str) -> Result<()> {
    cluster.wait_for_problem(UNFIT, cause).await?;
    cluster.settle().await?;
    wait_for("doctor and the dry runs", || async {
        let text = refusal(cluster, &["doctor"])?;
        ensure!(text.contains(cause), "{text}");
        let text = refusal(cluster, &["switchover", "--candidate", "n2", "--dry-run"])?;
        ensure!(text.contains("n2 is not fit to lead"), "{text}");
        let text = cluster.howdah(&["switchover", "--dry-run"])?;
        let line = text.lines().find(|line| line.contains("the candidate is a member"));
        ensure!(line.is_some_and(|line| line.ends_with("n3")), "{text}");
        Ok(())
    })
    .await
}

async fn a_database_lacks_a_file(cluster: &mut Cluster) -> Result<()> {
    let standby = &cluster.members[UNFIT];
    superuser_gets(standby, "SELECT count(*) FROM pg_database WHERE datname = 'other'", "1")
        .await?;
    let oid = standby.psql("SELECT oid FROM pg_database WHERE datname = 'shop'")?;
    let [file, away] =
        ["PG_VERSION", "away"].map(|name| standby.data.join("base").join(&oid).join(name));
    fs::rename(&file, &away)?;
    cluster.howdah(&["reload", "n2"])?;
    has_tag(cluster, Some(("broken_databases", "shop"))).await?;
    is_avoided(cluster, "database shop cannot be used on this member").await?;
    fs::rename(&away, &file)?;
    has_tag(cluster, None).await
}

async fn sessions_lack_a_library(cluster: &mut Cluster) -> Result<()> {
    let file = cluster.members[UNFIT].data.join("postgresql.auto.conf");
    fs::write(&file, "session_preload_libraries = nowhere\n")?;
    cluster.howdah(&["reload", "n2"])?;
    has_tag(cluster, Some(("broken_databases", "other,postgres,shop"))).await?;
    is_avoided(cluster, "could not access file").await?;
    fs::write(&file, "")?;
    cluster.howdah(&["reload", "n2"])?;
    has_tag(cluster, None).await
}

async fn the_address_leads_elsewhere(cluster: &mut Cluster) -> Result<()> {
    let standby = &cluster.members[UNFIT];
    let file = standby.dir.join("howdah.yml");
    let correct = fs::read_to_string(&file)?;
    let restart_with = |port| {
        let address = |port| format!("connect_address: {}:{port}\n", standby.host);
        fs::write(&file, correct.replace(&address(standby.pg_port), &address(port)))?;
        standby.signal(standby.agent()?, Signal::SIGKILL)
    };
    for (port, cause) in [
        (standby.rest_port + 10, "refused"),
        (cluster.members[0].pg_port, "another server answers"),
    ] {
        restart_with(port)?;
        has_tag(cluster, Some(("closed_port", "true"))).await?;
        is_avoided(cluster, cause).await?;
    }
    restart_with(standby.pg_port)?;
    has_tag(cluster, None).await
}

async fn alter_system_is_made_common(cluster: &mut Cluster) -> Result<()> {
    for setting in ["work_mem = '8MB'", "statement_timeout = '1h'", "log_line_prefix = '%m ''x'' '"]
    {
        cluster.members[0].psql(&format!("ALTER SYSTEM SET {setting}"))?;
    }
    cluster.members[2].psql("ALTER SYSTEM SET work_mem = 8192")?;
    cluster.howdah(&["reload"])?;
    let problem = cluster.wait_for_problem(UNFIT, "work_mem from '8MB'").await?;
    wait_for("another spelling is no difference", || async {
        let problem = cluster.wait_for_problem(2, "statement_timeout from '1h'").await?;
        ensure!(!problem.contains("work_mem"), "{problem}");
        Ok(())
    })
    .await?;
    let text = cluster.howdah(&["switchover", "--candidate", "n2", "--dry-run"])?;
    ensure!(text.contains("work_mem from '8MB'"), "{text}");
    cluster.members[2].psql("ALTER SYSTEM RESET work_mem")?;
    let remedy = problem.split('`').nth(1).context("there is no command")?;
    let words =
        printed(Command::new("sh").args(["-c", &format!("printf '%s\\n' {remedy} --yes")]))?;
    cluster.howdah(&words.lines().skip(1).collect::<Vec<_>>())?;
    for (index, member) in cluster.members.iter().enumerate() {
        cluster.wait_for_no_problem(index).await?;
        superuser_gets(member, "SELECT current_setting('log_line_prefix') || '.'", "%m 'x' .")
            .await?;
    }
    Ok(())
}

async fn a_damaged_standby_leads_last(cluster: &mut Cluster) -> Result<()> {
    let count = "SELECT count(*) FROM numbers";
    let sql = "CREATE TABLE numbers WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000); \
               SELECT pg_relation_filepath('numbers')";
    let file = cluster.members[0].psql(sql)?;
    // After this checkpoint, the standby's restart does not replay the table again.
    cluster.members[0].psql("CHECKPOINT")?;
    cluster.members[0].psql("CREATE TABLE later ()")?;
    let standby = &cluster.members[UNFIT];
    superuser_gets(standby, "SELECT count(*) FROM later", "0").await?;
    cluster.howdah(&["restart", "--yes", "n2"])?;
    fs::File::options()
        .write(true)
        .open(standby.data.join(file))?
        .write_all_at(b"damaged", 8000)?;
    ensure!(standby.psql(count).is_err(), "the page is not damaged");
    has_tag(cluster, Some(("damaged_pages", "true"))).await?;
    cluster.settle().await?;
    ensure!(cluster.fail_leader().await? == 2, "the damaged standby leads");
    superuser_gets(&cluster.members[2], count, "1000").await
}
