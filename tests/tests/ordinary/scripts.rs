//! The statements of docs/scripts.md. `patroni_file` covers the callbacks of a switchover.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::rest;
use howdah_tests::cluster::printed;
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Member, Options, wait_for};
use nix::sys::signal::Signal;

use super::patroni_file::was_called;
use super::{event, superuser_gets};

const OF_MEMBER: &str = "    shared_preload_libraries: pg_prewarm, pg_stat_statements
  pg_hba: [host all tester all scram-sha-256]
  callbacks: {on_start: HOOK, on_stop: HOOK, on_restart: HOOK, on_reload: HOOK}
  pre_promote: HOOK pre_promote '$HOME  *'
  before_stop: HOOK before_stop
  create_replica_methods: [one, two]
  one: {command: HOOK broken, no_params: true, level: 3}
  two: {command: HOOK broken}
";
const BOOTSTRAP: &str =
    "  post_bootstrap: HOOK post_bootstrap\n  method: first\n  first: {command: HOOK first}\n";

fn configure(cluster: &mut Cluster, of_member: &str) -> Result<()> {
    cluster.members.iter_mut().for_each(|it| of_member.clone_into(&mut it.parameters));
    cluster.configure()?;
    for member in &cluster.members {
        let (file, hook) = (member.dir.join("howdah.yml"), member.dir.join("hook"));
        fs::write(&file, fs::read_to_string(&file)?.replace("HOOK", &hook.to_string_lossy()))?;
        if !hook.exists() {
            fs::write(&hook, include_str!("hook.sh"))?;
            fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

/// Creates or removes a file that controls a script.
fn set<'a>(members: impl IntoIterator<Item = &'a Member>, file: &str, exists: bool) -> Result<()> {
    for path in members.into_iter().map(|it| it.dir.join(file)) {
        if exists { fs::write(path, "")? } else { fs::remove_file(path)? }
    }
    Ok(())
}

fn read(member: &Member, file: &str) -> String {
    fs::read_to_string(member.dir.join(file)).unwrap_or_default()
}

async fn running(member: &Member, script: &str, expected: bool) -> Result<()> {
    wait_for(&format!("{script} is running: {expected}"), || async {
        let pid: u32 = read(member, &format!("{script}.pid")).trim().parse()?;
        let command =
            fs::read(Path::new("/proc").join(format!("{pid}/cmdline"))).unwrap_or_default();
        ensure!(command.is_empty() != expected);
        Ok(())
    })
    .await
}

async fn member_that_ran(cluster: &Cluster, script: &str) -> Result<usize> {
    let has_run = |it: &Member| it.dir.join(format!("{script}.pid")).exists();
    wait_for(script, || async {
        cluster.members.iter().position(has_run).context("it has not run")
    })
    .await
}

async fn bootstrap(cluster: &mut Cluster) -> Result<usize> {
    for file in ["first.fail", "post_bootstrap.fail", "post_bootstrap.wait"] {
        set(&cluster.members, file, true)?;
    }
    (0..3).try_for_each(|index| cluster.start(index))?;
    cluster
        .wait_for_problem(member_that_ran(cluster, "first").await?, "the method first failed")
        .await?;
    set(&cluster.members, "first.fail", false)?;
    let index = member_that_ran(cluster, "post_bootstrap").await?;
    let leader = &cluster.members[index];
    was_called(leader, &format!("first --scope=test --datadir={}", leader.data.display())).await?;
    ensure!(rest::send(leader, None, rest::get("/primary")).await?.0 == 503);
    let refusal =
        leader.psql_as_client("postgres", "SELECT").err().context("a client is admitted")?;
    ensure!(refusal.to_string().contains("rejects connection"), "{refusal}");
    let variables = read(leader, "post_bootstrap.env");
    ensure!(
        ["PGHOST=/", "PGPORT=", "PGUSER=postgres", "BIN=/"].iter().all(|it| variables.contains(it))
    );
    ensure!(!variables.contains("not for scripts"));
    set(&cluster.members, "post_bootstrap.wait", false)?;
    cluster.wait_for_problem(index, "post_bootstrap failed").await?;
    ensure!(cluster.copies() == 0);
    set(&cluster.members, "post_bootstrap.fail", false)?;
    cluster.settle().await?;
    cluster.make_table().await?;
    super::client_gets(leader, "postgres", "SELECT 'ready'::regclass", "ready").await?;
    Ok(index)
}

async fn check_methods(cluster: &Cluster, standby: usize) -> Result<()> {
    let member = &cluster.members[standby];
    let calls = read(member, "calls");
    let calls: Vec<&str> = calls.lines().filter(|it| it.starts_with("broken")).collect();
    let second = format!(
        "broken --scope=test --datadir={} --role=replica --connstring=host=",
        member.data.display()
    );
    ensure!(matches!(calls[..], ["broken --level=3", it] if it.starts_with(&second)), "{calls:?}");
    ensure!(
        read(member, "broken.env").contains("PGPASSFILE=") && !member.data.join("rubbish").exists()
    );
    ensure!(member.log().contains("output of broken"));
    cluster.wait_for_problem(standby, "the script one has failed").await?;
    cluster.reinit(&member.name).await?;
    ensure!(
        read(member, "calls").matches("broken").count() == 2,
        "a method has replaced existing data"
    );
    Ok(())
}

async fn check_callbacks(cluster: &Cluster, index: usize) -> Result<()> {
    let member = &cluster.members[index];
    was_called(member, "on_start replica test").await?;
    for file in ["on_reload.wait", "on_restart.wait", "before_stop.fail", "on_stop.fail"] {
        set([member], file, true)?;
    }
    super::edit_config(cluster, &["-p", "work_mem=5MB"])?;
    running(member, "on_reload", true).await?;
    cluster.howdah(&["restart", "--yes", &member.name])?;
    was_called(member, "on_restart replica test").await?;
    ensure!(!read(member, "calls").contains("on_stop"), "a restart counts as a stop");
    cluster.wait_for_problem(index, "the script before_stop has failed").await?;
    cluster.fence(&member.name, true).await?;
    was_called(member, "on_stop replica test").await?;
    running(member, "on_restart", false).await?;
    running(member, "on_reload", true).await?;
    cluster.wait_for_problem(index, "the script on_stop has failed").await?;
    event(cluster, "on_stop").await?;
    for file in ["on_reload.wait", "on_restart.wait", "before_stop.fail", "on_stop.fail", "calls"] {
        set([member], file, false)?;
    }
    cluster.fence(&member.name, false).await?;
    was_called(member, "on_start replica test").await?;
    set([member], "calls", false)?;
    member.signal(member.agent()?, Signal::SIGKILL)?;
    was_called(member, "on_start replica test").await
}

/// What other programs on the machine rely on, after a promotion.
async fn check_neighbors(leader: &Member) -> Result<()> {
    ensure!(leader.processes().iter().any(|it| it.title.contains("autoprewarm leader")));
    leader.psql("CREATE EXTENSION pg_stat_statements")?;
    superuser_gets(leader, "SELECT count(*) FROM pg_stat_statements WHERE query ~ 'SCRAM'", "0")
        .await?;
    wait_for("the group can read the data", || async {
        let closed = printed(Command::new("find").arg(&leader.data).args(["!", "-perm", "-040"]))?;
        ensure!(closed.is_empty(), "{closed}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn scripts_run_as_documented() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let options = Options { extra: BOOTSTRAP.into(), ..Options::default() };
    let mut cluster = Cluster::in_network("scripts", options, &net)?;
    cluster.options.env.insert("BIN".into(), cluster.test_env.bin_dir.display().to_string());
    cluster.options.env.insert("HOWDAH_SUPERUSER_PASSWORD".into(), "not for scripts".into());
    configure(&mut cluster, OF_MEMBER)?;
    let old = bootstrap(&mut cluster).await?;
    let (new, third) = ((old + 1) % 3, (old + 2) % 3);
    check_methods(&cluster, third).await?;
    check_callbacks(&cluster, new).await?;
    cluster.settle().await?;

    set([&cluster.members[third]], "pre_promote.fail", true)?;
    wait_for("a promotion that fails", || async {
        ensure!(cluster.switchover(&cluster.members[third].name).await.is_err());
        ensure!(read(&cluster.members[third], "calls").contains("pre_promote $HOME  *\n"));
        Ok(())
    })
    .await?;
    ensure!(cluster.settle().await? != third);
    cluster.wait_for_problem(third, "the script pre_promote has failed").await?;
    let explanation = cluster.howdah(&["explain"])?;
    ensure!(explanation.contains("pre_promote"), "{explanation}");
    configure(&mut cluster, &OF_MEMBER.replace("HOOK pre_promote", "HOOK corrected"))?;
    cluster.howdah(&["reload"])?;
    cluster.wait_for_no_problem(third).await?;
    cluster.make_leader(third).await?;
    cluster.settle().await?;
    check_neighbors(&cluster.members[third]).await?;
    ensure!(!read(&cluster.members[third], "calls").contains("post_bootstrap"));

    let member = &mut cluster.members[new];
    set([&*member], "calls", false)?;
    member.signal(member.guard()?, Signal::SIGTERM)?;
    member.ended().await?;
    ensure!(
        read(member, "calls").ends_with("before_stop\non_stop replica test\n"),
        "{}",
        read(member, "calls")
    );
    cluster.check_logs()
}
