//! `howdah apply`, and parameters with which PostgreSQL does not start.

use anyhow::{Context, Result, ensure};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Options, wait_for};

const FILE: &str = "cluster.yml";

fn write(cluster: &Cluster, text: &str) -> Result<String> {
    let file = cluster.test_env.dir.join(FILE);
    std::fs::write(&file, text)?;
    Ok(file.display().to_string())
}

pub(super) fn apply(cluster: &Cluster, text: &str) -> Result<String> {
    cluster.howdah(&["apply", "--yes", &write(cluster, text)?])
}

fn refusal(result: Result<String>, part: &str) -> Result<()> {
    let text = result.err().with_context(|| format!("success instead of `{part}`"))?.to_string();
    ensure!(text.contains(part), "{text}");
    Ok(())
}

#[tokio::test]
async fn a_file_is_checked_first_and_applied_without_its_client() -> Result<()> {
    let cluster = Cluster::healthy("apply", Options::synchronous("quorum", true)).await?;
    cluster.wait_for_voters().await?;
    nothing_changes_before_a_failure(&cluster).await?;
    databases_and_the_export(&cluster).await?;

    let mut file: serde_json::Value =
        serde_json::from_str(&cluster.howdah(&["apply", "--export", "-o", "json"])?)?;
    file["settings"]["postgresql"]["parameters"]["max_files_per_process"] = 900.into();
    let file = write(&cluster, &file.to_string())?;
    let client = KillOnDrop(cluster.howdah_command(&["apply", "--yes", &file]).spawn()?);
    let is_applying =
        || Ok::<_, anyhow::Error>(cluster.howdah(&["list"])?.contains("howdah apply:"));
    wait_for("the procedure begins", || async { is_applying()?.then_some(()).context("not yet") })
        .await?;
    drop(client);
    wait_for("the procedure ends", || async { (!is_applying()?).then_some(()).context("not yet") })
        .await?;
    for member in &cluster.members {
        ensure!(
            member.psql("SHOW max_files_per_process")? == "900",
            "{} was not restarted",
            member.name
        );
    }
    earlier_parameters_replace_refused_ones(&cluster).await?;
    the_leader_keeps_a_file_in_force(&cluster).await?;
    cluster.passed();
    Ok(())
}

async fn nothing_changes_before_a_failure(cluster: &Cluster) -> Result<()> {
    let leader = &cluster.members[cluster.settle().await?];
    for (text, part) in [
        (&*format!("members: [{}]\nroles: {{a: }}", leader.name), "synchronous_mode_strict"),
        ("roles: {a: {in_roles: [b]}, b: {in_roles: [a]}}", "is a member of"),
        (
            "roles: {a: }\ndatabases: {d: {extensions: [absent]}}",
            "extension absent is not installed",
        ),
        ("roles: {a: }\ndatabases: {d: {locale: xx_XX}}", "does not exist"),
        ("roles: {a: }\ndatabases: {postgres: {encoding: latin1}}", "cannot change"),
        ("roles: {a: }\nsettings: {postgresql: {parameters: {ssl_ciphers: HIHG}}}", "cipher list"),
        (
            "roles: {a: }\nsettings: {postgresql: {parameters: {log_directory: /absent/log}}}",
            "cannot create the log",
        ),
    ] {
        refusal(apply(cluster, text), part)?;
    }
    ensure!(leader.psql("SELECT count(*) FROM pg_roles WHERE rolname = 'a'")? == "0");
    for (text, part) in [
        ("settings: {ttl: 9}", "synchronous_mode_strict: is omitted, and keeps its value"),
        ("settings: {synchronous_mode: off, synchronous_mode_strict: null}", "a failover can lose"),
    ] {
        let plan = cluster.howdah(&["apply", "--dry-run", &write(cluster, text)?])?;
        ensure!(plan.starts_with("warning: ") && plan.contains(part), "{plan}");
    }
    Ok(())
}

async fn databases_and_the_export(cluster: &Cluster) -> Result<()> {
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql("CREATE ROLE boss CREATEROLE; SET ROLE boss; CREATE ROLE g; CREATE ROLE \"1.10\"; GRANT g TO \"1.10\"")?;
    let text = "roles: {1.10: {password: x}}\ndatabases: {old: {encoding: LATIN1, locale: C, extensions: [citext]}}";
    ensure!(apply(cluster, text)?.contains("role 1.10 loses the rights of g"));
    ensure!(leader.psql("SELECT pg_has_role('1.10', 'g', 'member')")? == "f");
    let exported = cluster.howdah(&["apply", "--export"])?;
    ensure!(exported.contains("LATIN1") && exported.contains("citext"), "{exported}");
    for text in [text, &exported] {
        ensure!(apply(cluster, text)?.contains("nothing was changed"), "{text}");
    }
    Ok(())
}

/// No trial loads a library. This one is installed, but is none for PostgreSQL.
async fn earlier_parameters_replace_refused_ones(cluster: &Cluster) -> Result<()> {
    let library = cluster.test_env.dir.join("broken.so");
    std::fs::write(&library, "")?;
    let parameter = format!("shared_preload_libraries={}", library.display());
    cluster.howdah(&["edit-config", "--yes", "-p", &parameter, "-p", "work_mem=5MB"])?;
    refusal(
        cluster.howdah(&["restart", "--pending", "--rolling", "--yes"]),
        "could not load library",
    )?;
    cluster.settle().await?;
    refusal(
        cluster.howdah(&["doctor"]),
        "shared_preload_libraries, so it uses the last values that worked",
    )?;
    for member in &cluster.members {
        ensure!(member.psql("SHOW work_mem")? == "5MB", "{} has lost a good value", member.name);
    }
    cluster.howdah(&["edit-config", "--yes", "-p", "shared_preload_libraries=null"])?;
    for index in 0..cluster.members.len() {
        cluster.wait_for_no_problem(index).await?;
    }
    Ok(())
}

async fn the_leader_keeps_a_file_in_force(cluster: &Cluster) -> Result<()> {
    let file = write(cluster, "roles: {kept: }\nsettings: {ttl: soon}")?;
    for member in &cluster.members {
        let config = member.dir.join("howdah.yml");
        std::fs::write(
            &config,
            format!("apply_file: {file}\n{}", std::fs::read_to_string(&config)?),
        )?;
    }
    cluster.howdah(&["restart", "--agents", "--yes"])?;
    let leader = cluster.leader().await?;
    cluster.wait_for_problem(leader, "the cluster differs from its file: ttl").await?;
    cluster.members[leader].psql("SELECT 'kept'::regrole")?;
    write(cluster, "databases: {kept: }")?;
    wait_for("the database", || async {
        cluster.members[leader].psql("ALTER DATABASE kept RESET ALL")
    })
    .await?;
    cluster.wait_for_no_problem(leader).await
}
