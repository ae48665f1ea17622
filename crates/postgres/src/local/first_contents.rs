//! Fills new data with a database and with the user's scripts, as PostgreSQL's official container image does.
//!
//! This happens on a temporary server, before the data is put in use. Clients therefore never see a part of the result,
//! and after a failure or a crash, everything begins again with `initdb`.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use howdah_pgdata::conf::passfile::Secret;
use howdah_pgdata::conf::settings::{PgSettings, quote};
use howdah_pgdata::conf::{adopted_hba, prepare};
use howdah_pgdata::create::initdb::FirstContents;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::install::Install;
use howdah_pgdata::roles::{self, Login};
use howdah_pgdata::session::{self, Account, Session, SessionError, identifier};
use howdah_pgdata::tool::Tool;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::RequestError;

/// Time limit for the start of the server, and for each of Howdah's own statements. Scripts have none.
const LIMIT: Duration = Duration::from_secs(120);
const START_PAUSE: Duration = Duration::from_millis(50);
/// The configuration files of the temporary server.
const CONF: &str = "howdah_first.conf";
const HBA: &str = "howdah_first_hba.conf";

/// Runs the scripts in the directory `$0`.
const RUN_SCRIPTS: &str = include_str!("run_scripts.bash");
/// How it announces a script.
const RUNNING: &str = "howdah: running ";

/// `settings` are the member's, with the directory of the new data.
pub(crate) async fn fill(
    contents: &FirstContents,
    install: &Install,
    settings: &PgSettings,
    password: Option<&Secret>,
) -> Result<(), RequestError> {
    let dir = &settings.data_dir;
    // Scripts often add lines to this file.
    let hba_file = dir.join("pg_hba.conf");
    let hba = settings.hba.join("\n") + "\n";
    if !settings.hba.is_empty() {
        files::write_atomic(&hba_file, hba.as_bytes(), 0o600)?;
    }
    let hba = files::read_if_there(&hba_file)?;
    let server =
        temporary_server(install, settings)?.run(|line| tracing::debug!(line, "temporary server"));
    let mut server = std::pin::pin!(server);
    let filled = tokio::select! {
        ended = &mut server => {
            ended?;
            let text = "a script has stopped or restarted the server; remove that command, and set parameters such \
                        as shared_preload_libraries in Howdah's configuration";
            return Err(RequestError::Failed(text.into()));
        }
        filled = run(contents, install, settings, password) => filled,
    };
    request_shutdown(dir)?;
    server.await?;
    filled?;
    for name in [CONF, HBA] {
        files::remove_if_there(&dir.join(name))?;
    }
    if files::read_if_there(&hba_file)? != hba {
        adopted_hba::mark(dir)?;
    }
    // Scripts do not sync the files that they change.
    install.tool("initdb").arg("--sync-only").arg(dir).run(|_| ()).await?;
    Ok(())
}

async fn run(
    contents: &FirstContents,
    install: &Install,
    settings: &PgSettings,
    password: Option<&Secret>,
) -> Result<(), RequestError> {
    let user = &settings.roles.superuser;
    let database = contents.database.as_deref().unwrap_or("postgres");
    let session = connect(settings).await?;
    roles::set_password(&session, &Login { name: user, password, is_generated: false }).await?;
    if session.query("SELECT FROM pg_database WHERE datname = $1", &[&database]).await?.is_empty() {
        session.execute(&format!("CREATE DATABASE {}", identifier(database))).await?;
    }
    drop(session);
    let Some(dir) = &contents.scripts else { return Ok(()) };
    if entries(dir)?.is_empty() {
        return Ok(());
    }
    let search =
        format!("{}:{}", install.bin_dir.display(), std::env::var("PATH").unwrap_or_default());
    let shell = Tool::at("bash".into())
        .with_environment()
        .own_locale()
        .env("PATH", &search)
        .env("PGDATA", &settings.data_dir)
        .env("PGHOST", &settings.socket_dir)
        .env("PGPORT", settings.port.to_string())
        .env("PGUSER", user)
        .env("PGDATABASE", database)
        .env("POSTGRES_USER", user)
        .env("POSTGRES_DB", database);
    let shell = password.iter().fold(shell, |shell, secret| {
        shell.env("POSTGRES_PASSWORD", secret.reveal()).env("PGPASSWORD", secret.reveal())
    });
    run_scripts(shell, dir).await
}

/// Only the member's user can reach its socket. It has the user's parameters, because extensions can need them.
fn temporary_server(install: &Install, settings: &PgSettings) -> Result<Tool, RequestError> {
    let dir = &settings.data_dir;
    let mut conf = "include 'postgresql.conf'\n".to_owned();
    for (name, value) in &settings.parameters {
        let _ = writeln!(conf, "{name} = {}", quote(name, value)?);
    }
    files::write_atomic(&dir.join(CONF), conf.as_bytes(), 0o600)?;
    files::write_atomic(&dir.join(HBA), b"local all all trust\n", 0o600)?;
    prepare::create_socket_dir(&settings.socket_dir)?;
    prepare::remove_socket_lock(settings)?;
    let sockets = settings.socket_dir.display().to_string().replace('"', "\"\"");
    let server = install
        .tool("postgres")
        .own_locale()
        .arg("-D")
        .arg(dir)
        .path_arg("--config_file", &dir.join(CONF))
        .path_arg("--hba_file", &dir.join(HBA))
        .arg(format!("--unix_socket_directories=\"{sockets}\""))
        .arg(format!("--port={}", settings.port));
    let off = [
        "--listen_addresses=",
        "--ssl=off",
        "--archive_mode=off",
        "--logging_collector=off",
        "--synchronous_standby_names=",
    ];
    Ok(off.iter().fold(server, Tool::arg))
}

async fn connect(settings: &PgSettings) -> Result<Session, SessionError> {
    let user = &settings.roles.superuser;
    let major = settings.major;
    let account = Account { user, database: "postgres", is_superuser: true, major };
    let began = tokio::time::Instant::now();
    loop {
        match session::connect(&settings.socket_dir, settings.port, account, LIMIT).await {
            Err(SessionError::Refused(_) | SessionError::StartingUp(_))
                if began.elapsed() < LIMIT =>
            {
                tokio::time::sleep(START_PAUSE).await;
            }
            result => return result,
        }
    }
}

fn request_shutdown(dir: &Path) -> Result<(), files::FileError> {
    let file = dir.join("postmaster.pid");
    let signal = |text: String| {
        let pid = text.lines().next().and_then(|line| line.parse().ok()).filter(|pid| *pid > 1);
        Ok(kill(Pid::from_raw(pid.ok_or(std::io::ErrorKind::InvalidData)?), Signal::SIGINT)?)
    };
    std::fs::read_to_string(&file).and_then(signal).context("stop the server in", &file)
}

fn is_script(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    !name.starts_with('.')
        && [".sh", ".sql", ".sql.gz", ".sql.xz", ".sql.zst"].iter().any(|end| name.ends_with(end))
}

async fn run_scripts(shell: Tool, dir: &Path) -> Result<(), RequestError> {
    let mut name = dir.display().to_string();
    let mut skipped: Vec<String> = entries(dir)?
        .iter()
        .filter(|path| is_script(path))
        .map(|path| path.display().to_string())
        .collect();
    let log = |line: &str| match line.strip_prefix(RUNNING) {
        Some(script) => {
            script.clone_into(&mut name);
            skipped.retain(|other| Path::new(other) != Path::new(script));
            tracing::info!("running {name}");
        }
        None => tracing::info!(line, "{name}"),
    };
    let status = shell.arg("-c").arg(RUN_SCRIPTS).arg(dir).run_unchecked(log).await?.status;
    if status.success() {
        let Some(next) = skipped.first() else { return Ok(()) };
        return Err(RequestError::Failed(format!(
            "{name} has ended the shell, so {next} did not run; remove `exec` from it, or make it executable"
        )));
    }
    // Its output can quote a password, and every viewer sees this text.
    Err(RequestError::Failed(format!(
        "{name} failed ({status}); see this member's log, and correct the script; all scripts then run again on new data"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs scripts that can append to `$LOG`, and returns that file or the error.
    async fn run(scripts: &[(&str, &str)]) -> String {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in scripts {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let log = dir.path().join(".log");
        match run_scripts(Tool::at("bash".into()).with_environment().env("LOG", &log), dir.path())
            .await
        {
            Ok(()) => std::fs::read_to_string(log).unwrap(),
            Err(why) => why.to_string(),
        }
    }

    #[tokio::test]
    async fn scripts_share_a_shell_and_an_early_exit_skips_no_other_script() {
        let scripts = [
            (
                "1.sh",
                "word=kept; docker_process_sql() { echo \"sql $*\" >>$LOG; }; set --; exit 0; false",
            ),
            ("2.sh", "echo $word >>$LOG; (exit 0); \"${psql[@]}\" -c x; printf unfinished; exit"),
            ("3.txt", "false"),
            ("4.sh", "echo last >>$LOG"),
        ];
        assert_eq!(run(&scripts).await, "kept\nsql -c x\nlast\n");
    }

    #[tokio::test]
    async fn the_script_that_fails_is_named() {
        for text in ["false; true", "exit 3", "false | cat", "docker_temp_server_stop"] {
            let error =
                run(&[("1.sh", "printf unfinished; set +e; exit 0"), ("2.sh", text), ("3.sh", "")])
                    .await;
            assert!(error.contains("/2.sh failed"), "{text}: {error}");
        }
        let error = run(&[("1.sh", "exec true"), ("2.sh", "")]).await;
        assert!(error.contains("/2.sh did not run"), "{error}");
    }
}
