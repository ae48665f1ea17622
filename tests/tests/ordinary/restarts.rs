//! Changes that take effect at the next start or the next handshake, and restarts of several members.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_pki::Role;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, keys, wait_for};
use nix::sys::signal::Signal;

use super::{edit_config, event, refusal, superuser_gets};

const STARTED: &str = "SELECT pg_postmaster_start_time()";

fn schedule_restart(cluster: &Cluster) -> Result<()> {
    let at = printed(Command::new("date").args(["-u", "-d", "6 seconds", "+%FT%TZ"]))?;
    cluster.howdah(&["restart", "--yes", "--scheduled", &at]).map(drop)
}

#[tokio::test]
async fn no_member_is_stopped_until_the_previous_one_serves_again() -> Result<()> {
    let cluster = Cluster::healthy("restarts", Options::default()).await?;
    let text = refusal(&cluster, &["edit-config", "--yes", "-p", "shared_buffers=7TB"])?;
    ensure!(text.contains("would not start"), "{text}");
    let text =
        refusal(&cluster, &["edit-config", "--yes", "-p", "max_locks_per_transaction=2000000000"])?;
    ensure!(text.contains("would not start"), "{text}");
    // The standbys get the lower limit only if they restart after the leader.
    edit_config(&cluster, &["-p", "max_worker_processes=5"])?;
    schedule_restart(&cluster)?;
    for member in &cluster.members {
        superuser_gets(member, "SHOW max_worker_processes", "5").await?;
    }
    let leader = cluster.settle().await?;

    let first = usize::from(leader == 0);
    let others = || [leader, 3 - leader - first].map(|it| cluster.members[it].psql(STARTED).ok());
    let before = others();
    for member in &cluster.members {
        member.psql("ALTER SYSTEM SET shared_preload_libraries = missing")?;
    }
    let text = refusal(&cluster, &["restart", "--yes"])?;
    ensure!(text.contains("Not restarted, because"), "{text}");
    schedule_restart(&cluster)?;
    cluster.wait_for_problem(0, "was not carried out").await?;
    event(&cluster, "skipped, because the restart of").await?;
    ensure!(others() == before && before.iter().all(Option::is_some));
    cluster.passed();
    Ok(())
}

/// n1 gets files that fit together, but not those of the others, which get their CA back.
async fn replace_files_of_one_member(cluster: &Cluster, other: &Path) -> Result<()> {
    let (env, first) = (&cluster.test_env, &cluster.members[0]);
    keys::issue(
        &keys::authority(other)?,
        Role::Member,
        "n1",
        &[&first.host],
        &first.dir.join("tls"),
        env.user,
    )?;
    for member in &cluster.members[1..] {
        fs::write(member.dir.join("tls/ca.crt"), fs::read(env.dir.join("pki/ca.crt"))?)?;
    }
    cluster.wait_for_problem(0, "the files of n2, n3 have other CAs").await?;
    wait_for("n2 only differs from the leader in shared_buffers", || async {
        let troubles = cluster.status().await?.members.swap_remove(1).troubles;
        ensure!(troubles.iter().all(|text| text.contains("from '20MB'")), "{troubles:?}");
        Ok(())
    })
    .await?;
    let has_copy = |index: usize| {
        cluster.members[index].data.with_extension("tls").join("last-valid").exists()
    };
    ensure!(has_copy(0) && !has_copy(1));
    Ok(())
}

#[tokio::test]
async fn a_server_starts_although_its_certificate_is_missing_and_its_socket_is_closed() -> Result<()>
{
    let cluster =
        Cluster::healthy("no-certificate", Options { members: 1, ..Options::default() }).await?;
    let (env, member) = (&cluster.test_env, &cluster.members[0]);
    let dir = member.dir.join("own");
    keys::issue(&keys::authority(&env.dir)?, Role::Member, "n1", &[&member.host], &dir, env.user)?;
    let [cert, key] = [("cert", "crt"), ("key", "key")]
        .map(|(name, it)| format!("ssl_{name}_file={}/tls.{it}", dir.display()));
    edit_config(&cluster, &["-p", &cert, "-p", &key])?;
    fs::remove_file(dir.join("tls.crt"))?;
    member.psql("ALTER SYSTEM SET unix_socket_permissions = '0400'")?;
    cluster.howdah(&["restart", "--yes"])?;
    cluster.wait_for_problem(0, "ssl_cert_file").await?;
    superuser_gets(member, "SHOW ssl", "on").await?;
    cluster.check_logs()
}

#[tokio::test]
async fn a_foreign_ca_an_override_and_a_copy_that_hangs_are_survived() -> Result<()> {
    let mut cluster = Cluster::new("foreign-ca", Options::default())?;
    cluster.members[2].parameters = "  basebackup: {max-rate: 4M}\n".into();
    cluster.configure()?;
    cluster.start_all().await?;
    ensure!(cluster.members.iter().all(|it| it.copies() <= 1), "a first copy was repeated");
    cluster.make_leader(0).await?;
    let (leader, other) = (&cluster.members[0], cluster.test_env.dir.join("other"));
    leader.psql("ALTER SYSTEM SET shared_buffers = '20MB'")?;
    fs::create_dir(&other)?;
    keys::authority(&other)?;
    for member in &cluster.members {
        fs::write(member.dir.join("tls/ca.crt"), fs::read(other.join("pki/ca.crt"))?)?;
    }
    for index in 0..3 {
        cluster.wait_for_problem(index, "does not lead to a CA").await?;
    }
    cluster.wait_for_problem(0, "overrides the configured value of shared_buffers").await?;
    cluster.howdah(&["restart", "--yes", "n1"])?;
    cluster.settle().await?;
    replace_files_of_one_member(&cluster, &other).await?;

    let reinit = || cluster.howdah_command(&["reinit", "--yes", "n3"]);
    let _first = howdah_tests::process::KillOnDrop(reinit().spawn()?);
    // A session that is stopped while it begins the backup can hold the locks of the WAL, which stops the whole server.
    let sender = wait_for("a copy", || async {
        let pid = leader.psql(
            "SELECT pid FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid \
             WHERE slot_name ~ '^copy_for_howdah' AND state = 'idle' AND query !~ 'create_physical|backup'",
        )?;
        pid.parse().context("none is running")
    })
    .await?;
    leader.signal(sender, Signal::SIGSTOP)?;
    wait_for("an operator can end the copy", || async { printed(&mut reinit()) }).await?;
    cluster.settle().await?;
    leader.signal(sender, Signal::SIGCONT)?;
    ensure!(
        !cluster.members[2].log().contains("has made no progress"),
        "only the time limit has ended it"
    );
    cluster.check_logs()
}
