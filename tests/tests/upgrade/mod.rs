//! Upgrades of PostgreSQL to another major version.

// tier: deploy
// needs: pg-14 pg-16 pg-17 pg-18

mod around;
mod deaths;
mod newest;
mod there_and_back;
mod unusual;

use std::io::Write as _;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Member, versions, wait_for};

const DATA: &str = include_str!("data.sql");
const WORK: &str = include_str!("work.sql");
/// The same on each member that has all commits.
const DIGEST: &str = "SELECT md5(string_agg(it, '' ORDER BY it)) FROM (
    SELECT it::text FROM mixed it UNION ALL SELECT it::text FROM far it UNION ALL SELECT it::text FROM part it
    UNION ALL SELECT it::text FROM numbers it UNION ALL SELECT md5(lo_get(oid)) FROM pg_largeobject_metadata) rows";

/// Runs each statement in a transaction of its own.
fn script(member: &Member, sql: &str) -> Result<()> {
    let mut psql = member.psql_command("");
    let mut psql = psql.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    psql.stdin.take().context("no input")?.write_all(sql.as_bytes())?;
    ensure!(psql.wait()?.success(), "the script has failed");
    Ok(())
}

fn make_dir(dir: &std::path::Path, user: Option<(u32, u32)>) -> std::io::Result<()> {
    std::fs::create_dir(dir)?;
    std::os::unix::fs::chown(dir, user.unzip().0, user.unzip().1)
}

/// Gives each member its own directory at the same path. Returns the statements that move a part of [`DATA`] there.
fn prepare_tablespace(cluster: &mut Cluster) -> Result<String> {
    let (user, location) = (cluster.test_env.user, cluster.test_env.dir.join("tablespace"));
    make_dir(&location, user)?;
    for member in &mut cluster.members {
        make_dir(&member.dir.join("tablespace"), user)?;
        member.private_mount = Some((member.dir.join("tablespace"), location.clone()));
    }
    Ok(format!(
        "CREATE TABLESPACE other LOCATION '{}'; ALTER TABLE far SET TABLESPACE other; ALTER INDEX mixed_pkey SET TABLESPACE other;",
        location.display()
    ))
}

/// A client program of this version that connects to the member as the superuser.
fn client(member: &Member, major: u32, name: &str) -> Result<std::process::Command> {
    let mut command =
        member.test_env.postgres_command(&versions::programs(major)?.join(name).to_string_lossy());
    command.arg("-h").arg(member.data.with_extension("sock")).args([
        "-U",
        "postgres",
        "-p",
        &member.pg_port.to_string(),
    ]);
    Ok(command)
}

/// Runs `pg_checksums` while this standby is fenced.
async fn pg_checksums(cluster: &Cluster, member: &Member, option: &str) -> Result<()> {
    let program = versions::programs(versions::version(cluster)?)?.join("pg_checksums");
    cluster.howdah(&["fence", "--yes", &member.name])?;
    let mut command = member.test_env.postgres_command(&program.to_string_lossy());
    if member.private_mount.is_some() {
        command = std::process::Command::new("nsenter");
        command.args(["--mount", "--target", &member.agent()?.to_string()]).arg(program);
    }
    printed(command.args([option, "--no-sync", "-D"]).arg(&member.data))?;
    cluster.fence(&member.name, false).await?;
    cluster.settle().await.map(drop)
}

async fn leader(cluster: &Cluster) -> Result<&Member> {
    Ok(&cluster.members[cluster.leader().await?])
}

/// Runs `howdah upgrade`, which must end with this code, and print this text.
fn expect(cluster: &Cluster, options: &[&str], code: i32, text: &str) -> Result<()> {
    let ended = cluster.howdah_command(&[&["upgrade", "--yes"], options].concat()).output()?;
    let output = String::from_utf8([ended.stdout, ended.stderr].concat())?;
    ensure!(
        ended.status.code() == Some(code) && output.contains(text),
        "{options:?}: {}: {output}",
        ended.status
    );
    Ok(())
}

async fn all_give(cluster: &Cluster, sql: &str, expected: &str) -> Result<()> {
    wait_for("all members give the same result", || async {
        for member in &cluster.members {
            let found = member.psql(sql)?;
            ensure!(found == expected, "{} gives {found}, not {expected}, for {sql}", member.name);
        }
        Ok(())
    })
    .await
}

/// Waits until no directory of an upgrade remains.
async fn no_stage_remains(cluster: &Cluster) -> Result<()> {
    wait_for("the stages are removed", || async {
        let pattern = ".*howdah.*(upgrade|new-version|old-version|outdated)";
        let mut find = std::process::Command::new("find");
        let found = printed(
            find.arg(&cluster.test_env.dir)
                .args(["-regextype", "egrep", "-type", "d", "-regex", pattern])
                .args(["-path", "*/n[0-9]/*"]),
        )?;
        ensure!(found.is_empty(), "these remain: {found}");
        Ok(())
    })
    .await
}

/// Checks the heaps, the visibility maps and each kind of index.
fn check_soundness(member: &Member, major: u32) -> Result<()> {
    let mut amcheck = client(member, major, "pg_amcheck")?;
    let found = printed(amcheck.args(["--heapallindexed", "--parent-check", "postgres"]))?;
    ensure!(found.is_empty(), "pg_amcheck: {found}");
    let wrong = "SELECT count(*) FROM pg_class c, LATERAL (SELECT pg_check_frozen(c.oid) UNION ALL SELECT pg_check_visible(c.oid)) s
        WHERE relkind IN ('r', 'm', 't') AND c.oid >= 16384";
    ensure!(member.psql(wrong)? == "0", "a visibility map is wrong");
    let counts = ["tags @> '{5}'", "p <@ box '(0,0),(900,9)'", "n = 4243", "n < 900", "id > 0"];
    let counts = counts
        .map(|condition| format!("(SELECT count(*) FROM mixed WHERE {condition})"))
        .join(", ");
    let with = |settings: &str| member.psql(&format!("{settings}; SELECT {counts}"));
    let by_index = with("SET enable_seqscan = off")?;
    ensure!(
        by_index == with("SET enable_indexscan = off; SET enable_bitmapscan = off")?,
        "the indexes give {by_index}"
    );
    Ok(())
}

/// A standby takes over with its linked files, and the former leader is rewound.
async fn fail_over_to_linked_standby(cluster: &mut Cluster) -> Result<()> {
    let (old, major) = (cluster.leader().await?, versions::version(cluster)?);
    script(&cluster.members[old], WORK)?;
    let digest = cluster.members[old].psql(DIGEST)?;
    all_give(cluster, DIGEST, &digest).await?;
    let senders = "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication";
    let senders: Vec<i32> =
        cluster.members[old].psql(senders)?.split(' ').map(str::parse).collect::<Result<_, _>>()?;
    senders
        .into_iter()
        .try_for_each(|pid| cluster.members[old].signal(pid, nix::sys::signal::SIGSTOP))?;
    cluster.members[old]
        .psql("SET synchronous_commit = local; DELETE FROM mixed WHERE id < 3000")?;
    let new = cluster.fail_leader().await?;
    cluster.settle().await?;
    all_give(cluster, DIGEST, &digest).await?;
    ensure!(
        cluster.copies() == 0 && cluster.members[old].log().contains("rewinding"),
        "the former leader was not rewound"
    );
    check_soundness(&cluster.members[new], major)?;
    script(&cluster.members[new], WORK)?;
    check_soundness(&cluster.members[new], major)
}
