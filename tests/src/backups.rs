//! Stores for backups, and the programs that `tools/needs backups` installs.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use howdah_pki::{Role, files};
use serde_json::Value;

use crate::process::KillOnDrop;
use crate::{Cluster, keys, wait_for};

/// The oldest supported version.
pub const PGBACKREST: &str = "/var/tmp/howdah-backups/pgbackrest";
pub const NEW_PGBACKREST: &str = "/var/tmp/howdah-backups/newest/pgbackrest";
pub const RCLONE: &str = "/var/tmp/howdah-backups/rclone/bin/rclone";
/// In `Options::extra`, this stands for a port of each member.
pub const BACKUP_PORT: &str = "BACKUP_PORT";
pub const SECRET: &str = "s3-secret-for-tests-only";

/// The directory that all members share.
pub fn directory(cluster: &Cluster) -> PathBuf {
    cluster.test_env.dir.join("store")
}

/// Writes a file that only PostgreSQL's user can use.
pub fn private_file(cluster: &Cluster, name: &str, text: &str, mode: u32) -> Result<PathBuf> {
    let file = cluster.test_env.dir.join(name);
    files::write(&file, text, mode)?;
    let (uid, gid) = cluster.test_env.user.unzip();
    std::os::unix::fs::chown(&file, uid, gid)?;
    Ok(file)
}

/// From now on, all members run this pgBackRest. Returns the value of `backup.program`.
pub fn install(cluster: &Cluster, pgbackrest: &str) -> Result<PathBuf> {
    ensure!(
        Path::new(pgbackrest).exists(),
        "{pgbackrest} does not exist; run `tools/needs backups new-pgbackrest`"
    );
    let script = format!(
        r#"#!/bin/sh
for word; do
  [ "$word" != help ] || break
  while [ -e "{0}/hold.$word" ]; do sleep 0.05; done
done
case $1 in --config=*/second/*) ;; *) [ "$2" = server ] || [ ! -e "{0}/silence" ] || flock -s "{0}/silence" true ;; esac
PGBACKREST_JOB_RETRY=0 exec {pgbackrest} "$@"
"#,
        cluster.test_env.dir.display()
    );
    let program = cluster.test_env.dir.join("pgbackrest");
    fs::rename(private_file(cluster, "pgbackrest.new", &script, 0o700)?, &program)?;
    Ok(program)
}

/// The tests of the newest PostgreSQL use the newest pgBackRest.
pub fn pgbackrest(cluster: &Cluster) -> Result<&'static str> {
    let major = cluster.test_env.major()?;
    Ok(if major == howdah_pgdata::versions::NEWEST { NEW_PGBACKREST } else { PGBACKREST })
}

/// Adds the section `backup` with these lines. Without a destination, [`directory`] is used.
pub fn configure(cluster: &mut Cluster, lines: &[&str]) -> Result<()> {
    let program = install(cluster, pgbackrest(cluster)?)?;
    let destination = format!("destination_path: {}", directory(cluster).display());
    let has_own = lines.iter().any(|it| it.starts_with("destination_path"));
    let default = (!has_own).then_some(destination.as_str());
    let lines: Vec<&str> = lines.iter().copied().chain(default).collect();
    let section = format!(
        "backup:\n  program: {}\n  port: {BACKUP_PORT}\n  {}\n",
        program.display(),
        lines.join("\n  ")
    );
    cluster.options.extra.push_str(&section);
    cluster.configure()
}

/// While it exists, a command of pgBackRest hangs on all members.
pub struct Hold(PathBuf);

impl Hold {
    pub fn new(cluster: &Cluster, command: &str) -> Result<Self> {
        private_file(cluster, &format!("hold.{command}"), "", 0o600).map(Self)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Until the result is dropped, each command for the first store hangs without any activity, as on a lost NFS server.
pub fn silence_first_store(cluster: &Cluster) -> Result<fs::File> {
    let file = fs::File::open(private_file(cluster, "silence", "", 0o600)?)?;
    file.lock()?;
    Ok(file)
}

/// The output of `howdah backup list`.
pub fn list(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.howdah(&["backup", "list", "-o", "json"])?)?)
}

/// Waits until each store has a backup of the present history, and no task runs.
pub async fn backed_up(cluster: &Cluster) -> Result<Value> {
    wait_for("a backup", || async {
        let list = list(cluster)?;
        let last =
            list["tasks"].as_array().and_then(|it| it.last()).context("no task has begun")?;
        let is_recoverable = [&list]
            .into_iter()
            .chain(list.get("second"))
            .all(|store| store["recoverable_since"].is_string());
        ensure!(last["done"] == true && last["what"] != "restore" && is_recoverable, "{list:#}");
        Ok(list)
    })
    .await
}

/// Waits for a process of a backup, and returns its member and its pid.
pub async fn backup_process(cluster: &Cluster) -> Result<(usize, i32)> {
    wait_for("a backup", || async {
        let of = |index: usize| {
            Some((
                index,
                cluster.members[index]
                    .processes()
                    .iter()
                    .find(|it| it.title.contains("\0backup\0--type"))?
                    .pid,
            ))
        };
        (0..cluster.members.len()).find_map(of).context("no member takes a backup")
    })
    .await
}

/// An S3 server with TLS and the bucket `pg`.
pub struct S3 {
    pub server: KillOnDrop,
    pub bucket: PathBuf,
}

impl S3 {
    pub fn port(cluster: &Cluster) -> u16 {
        cluster.test_env.port + 39
    }

    pub fn certificate(cluster: &Cluster) -> Result<howdah_pki::Paths> {
        let (env, tls) = (&cluster.test_env, cluster.test_env.dir.join("s3-tls"));
        keys::issue(
            &keys::authority(&env.dir)?,
            Role::Member,
            "s3",
            &["127.0.0.1"],
            &tls,
            env.user,
        )?;
        Ok(keys::paths(&tls))
    }

    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let (dir, address) = (&cluster.test_env.dir, format!("127.0.0.1:{}", Self::port(cluster)));
        let bucket = dir.join("s3/pg");
        fs::create_dir_all(&bucket)?;
        let (mut command, tls) = (Command::new(RCLONE), Self::certificate(cluster)?);
        command
            .args(["serve", "s3", "--config=", "--addr", &address, "--auth-key"])
            .arg(format!("key,{SECRET}"));
        command.arg("--cert").arg(tls.cert).arg("--key").arg(tls.key).arg(dir.join("s3"));
        let server = KillOnDrop(
            command
                .stdin(Stdio::null())
                .stderr(fs::File::create(dir.join("s3.log"))?)
                .spawn()
                .context(RCLONE)?,
        );
        wait_for("the S3 server", || async { Ok(TcpStream::connect(&address)?) }).await?;
        Ok(Self { server, bucket })
    }

    /// The lines for [`configure`].
    pub fn lines(cluster: &Cluster) -> Result<[String; 4]> {
        let (id, secret) = (
            private_file(cluster, "s3.id", "key", 0o600)?,
            private_file(cluster, "s3.secret", SECRET, 0o600)?,
        );
        Ok([
            "destination_path: s3://pg/backups".to_owned(),
            format!("endpoint_url: https://127.0.0.1:{}", Self::port(cluster)),
            format!("endpoint_ca: {}", cluster.test_env.dir.join("s3-tls/ca.crt").display()),
            format!(
                "s3_credentials: {{ access_key_id_file: {}, secret_access_key_file: {} }}",
                id.display(),
                secret.display()
            ),
        ])
    }
}
