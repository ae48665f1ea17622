//! A configuration that was written for Patroni, with `raft` in place of `etcd3`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use anyhow::{Result, ensure};
use howdah_pki::{Paths, Role};
use howdah_tests::clients::rest::{self, Request};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Member, Options, keys, wait_for};

use super::superuser_gets;

const FILE: &str = include_str!("patroni.yml");
/// Records each call. `pre_promote` fails while the file `veto` exists.
const HOOK: &str =
    "#!/bin/sh\ncd \"${0%/*}\"\necho \"$*\" >> calls\n[ \"$1\" != pre_promote ] || [ ! -e veto ]\n";
const POST_INIT: &str = "#!/bin/sh\nexec \"$1\" -X -d \"$2\" -c 'CREATE ROLE app'\n";

fn write(cluster: &Cluster, path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    let (uid, gid) = cluster.test_env.user.unzip();
    Ok(chown(path, uid, gid)?)
}

fn configure(cluster: &Cluster, member: &Member) -> Result<()> {
    let others = cluster.members.iter().filter(|other| other.name != member.name);
    let text = [
        ("$NAME", member.name.clone()),
        ("$DIR", member.dir.display().to_string()),
        ("$BIN", cluster.test_env.bin_dir.display().to_string()),
        ("$PG", member.pg_port.to_string()),
        ("$REST", member.rest_port.to_string()),
        ("$RAFT", member.control()),
        ("$PARTNERS", others.map(Member::control).collect::<Vec<_>>().join(", ")),
    ]
    .iter()
    .fold(FILE.to_owned(), |text, (name, value)| text.replace(name, value));
    write(cluster, &member.dir.join("howdah.yml"), &text)?;
    write(cluster, &member.dir.join("hook"), HOOK)?;
    write(cluster, &member.dir.join("post_init"), POST_INIT)
}

pub(super) async fn was_called(member: &Member, expected: &str) -> Result<()> {
    wait_for(&format!("{} runs {expected}", member.name), || async {
        let calls = fs::read_to_string(member.dir.join("calls"))?;
        ensure!(calls.lines().any(|line| line == expected), "{calls}");
        Ok(())
    })
    .await
}

async fn check_server(cluster: &Cluster, member: &Member) -> Result<()> {
    for (sql, expected) in [
        ("SHOW work_mem", "6MB"),
        ("SHOW max_connections", "40"),
        ("SHOW log_file_mode", "0640"),
        ("SHOW data_checksums", "on"),
        ("SELECT count(*) FROM pg_roles WHERE rolname IN ('app', 'standby')", "2"),
    ] {
        superuser_gets(member, sql, expected).await?;
    }
    ensure!(
        member.dir.join(format!(".s.PGSQL.{}", member.pg_port)).exists(),
        "the user's socket is missing"
    );
    ensure!(fs::read_link(member.data.join("pg_wal"))? == member.dir.join("wal"));
    ensure!(fs::read_to_string(member.dir.join("log/howdah.log"))?.contains("on_start"));
    let dsn = format!("host=127.0.0.1 port={} user=postgres dbname=postgres", member.pg_port);
    let mut psql = cluster.test_env.postgres_command("psql");
    printed(psql.args(["-Xw", "-d", &dsn, "-c", "SELECT"]).env("PGPASSWORD", "of the superuser"))
        .map(drop)
}

/// REST has the user's certificate, and accepts commands only from clients with one.
async fn check_rest(cluster: &Cluster, member: &Member) -> Result<()> {
    let (ca, dir) = (keys::authority(&cluster.test_env.dir)?, cluster.test_env.dir.join("client"));
    keys::issue(&ca, Role::Viewer, "script", &[], &dir, None)?;
    let paths = Paths::in_dir(&dir);
    let trusted = fs::read_to_string(&paths.ca)?;
    let reload =
        Request { method: "POST", path: "/reload", body: "", authorization: Some(rest::BASIC) };
    for (certificate, request, expected) in [
        (None, rest::get("/health?tag_zone=a"), 200),
        (None, reload, 403),
        (Some(&paths), Request { authorization: None, ..reload }, 401),
        (Some(&paths), reload, 202),
    ] {
        let (code, body) =
            rest::send(member, Some(rest::client(&trusted, certificate)?), request).await?;
        ensure!(code == expected, "{request:?}: {code} {body}");
    }
    Ok(())
}

#[tokio::test]
async fn a_file_for_patroni_needs_only_a_raft_section() -> Result<()> {
    let mut cluster = Cluster::new("patroni-file", Options::default())?;
    for index in 0..3 {
        configure(&cluster, &cluster.members[index])?;
        cluster.start(index)?;
    }
    let derived = cluster.members[0].data.with_extension("tls");
    wait_for("the certificates", || async { Ok(fs::metadata(derived.join("tls.crt"))?) }).await?;
    cluster.use_authority(&derived)?;
    let leader = cluster.settle().await?;
    let [old, new, vetoed] = [0, 1, 2].map(|nth| &cluster.members[(leader + nth) % 3]);
    was_called(old, "on_start primary test").await?;
    was_called(new, "on_start replica test").await?;
    for member in &cluster.members {
        check_server(&cluster, member).await?;
    }
    check_rest(&cluster, vetoed).await?;
    was_called(vetoed, "on_reload replica test").await?;

    cluster.make_leader((leader + 1) % 3).await?;
    was_called(old, "before_stop").await?;
    was_called(old, "on_role_change replica test").await?;
    was_called(new, "on_role_change primary test").await?;
    cluster.settle().await?;

    fs::write(vetoed.dir.join("veto"), "")?;
    ensure!(
        cluster.switchover(&vetoed.name).await.is_err(),
        "pre_promote has not prevented the promotion"
    );
    was_called(vetoed, "pre_promote").await?;
    ensure!(cluster.settle().await? != (leader + 2) % 3);
    cluster.check_logs()
}
