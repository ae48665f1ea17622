//! Fills new data with a database and with the user's scripts, as PostgreSQL's official container image does.
//!
//! This happens on a temporary server, before the data is put in use. Clients therefore never see a part of the result,
//! and after a failure or a crash, everything begins again with `initdb`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::conf::passfile::Secret;
use crate::conf::settings::{PgSettings, quote};
use crate::conf::{adopted_hba, prepare};
use crate::data::layout::entries;
use crate::files::{self, IoContext as _};
use crate::install::Install;
use crate::server::local::RequestError;
use crate::server::roles::{self, Login};
use crate::server::session::{self, Account, Session, SessionError, identifier};
use crate::tool::Tool;

/// Time limit for the start of the server, and for each of Howdah's own statements. Scripts have none.
const LIMIT: Duration = Duration::from_secs(120);
const START_PAUSE: Duration = Duration::from_millis(50);
/// The configuration files of the temporary server.
const CONF: &str = "howdah_first.conf";
const HBA: &str = "howdah_first_hba.conf";

/// Scripts for the official image can call this function.
const PRELUDE: &str = r#"set -eo pipefail; exec >&2
docker_process_sql() { psql --no-psqlrc --no-password --set ON_ERROR_STOP=1 "$@"; }"#;
/// How bash runs the file `$0`, by the end of its name.
const COMMANDS: [(&str, &str); 5] = [
    (".sh", r#"if [ -x "$0" ]; then "$0"; else . "$0"; fi"#),
    (".sql", r#"docker_process_sql --file "$0""#),
    (".sql.gz", r#"gzip -dc <"$0" | docker_process_sql"#),
    (".sql.xz", r#"xz -dc <"$0" | docker_process_sql"#),
    (".sql.zst", r#"zstd -dc <"$0" | docker_process_sql"#),
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstContents {
    pub database: Option<String>,
    /// The directory of the scripts.
    pub scripts: Option<PathBuf>,
}

impl FirstContents {
    /// `settings` are the member's, with the directory of the new data.
    pub(crate) async fn fill(
        &self,
        install: &Install,
        settings: &PgSettings,
        password: Option<&Secret>,
    ) -> Result<(), RequestError> {
        let dir = &settings.data_dir;
        // Scripts often add lines to this file.
        let (hba_file, hba) = (dir.join("pg_hba.conf"), settings.hba.join("\n") + "\n");
        if !settings.hba.is_empty() {
            files::write_atomic(&hba_file, hba.as_bytes(), 0o600)?;
        }
        let hba = files::read_if_there(&hba_file)?;
        let server = temporary_server(install, settings)?
            .run(|line| tracing::debug!(line, "temporary server"));
        let mut server = std::pin::pin!(server);
        let filled = tokio::select! {
            ended = &mut server => {
                ended?;
                let text = "a script has stopped or restarted the server; remove that command, and set parameters such \
                            as shared_preload_libraries in Howdah's configuration";
                return Err(RequestError::Failed(text.into()));
            }
            filled = self.run(install, settings, password) => filled,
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
        Tool::new(install, "initdb").arg("--sync-only").arg(dir).run(|_| ()).await?;
        Ok(())
    }

    async fn run(
        &self,
        install: &Install,
        settings: &PgSettings,
        password: Option<&Secret>,
    ) -> Result<(), RequestError> {
        let (user, database) =
            (&settings.roles.superuser, self.database.as_deref().unwrap_or("postgres"));
        let session = connect(settings).await?;
        roles::set_password(&session, &Login { name: user, password, is_generated: false }).await?;
        if session
            .query("SELECT FROM pg_database WHERE datname = $1", &[&database])
            .await?
            .is_empty()
        {
            session.execute(&format!("CREATE DATABASE {}", identifier(database))).await?;
        }
        drop(session);
        let mut scripts = self.scripts.as_deref().map(entries).transpose()?.unwrap_or_default();
        scripts.retain(|path| {
            !path.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b".")
        });
        scripts.sort();
        let search =
            format!("{}:{}", install.bin_dir.display(), std::env::var("PATH").unwrap_or_default());
        for script in scripts {
            let shell = Tool::at("bash".into())
                .with_environment()
                .env("PATH", &search)
                .env("PGDATA", &settings.data_dir)
                .env("PGHOST", &settings.socket_dir)
                .env("PGPORT", settings.port.to_string())
                .env("PGUSER", user)
                .env("PGDATABASE", database)
                .env("POSTGRES_USER", user)
                .env("POSTGRES_DB", database);
            let shell = password
                .iter()
                .fold(shell, |shell, it| shell.env("POSTGRES_PASSWORD", it.expose()));
            run_script(shell, &script).await?;
        }
        Ok(())
    }
}

/// Only the member's user can reach its socket. It has the user's parameters, because extensions can need them.
fn temporary_server(install: &Install, settings: &PgSettings) -> Result<Tool, RequestError> {
    let (dir, mut conf) = (&settings.data_dir, "include 'postgresql.conf'\n".to_owned());
    for (name, value) in &settings.parameters {
        let _ = writeln!(conf, "{name} = {}", quote(name, value)?);
    }
    files::write_atomic(&dir.join(CONF), conf.as_bytes(), 0o600)?;
    files::write_atomic(&dir.join(HBA), b"local all all trust\n", 0o600)?;
    prepare::create_socket_dir(&settings.socket_dir)?;
    prepare::remove_socket_lock(settings)?;
    let sockets = settings.socket_dir.display().to_string().replace('"', "\"\"");
    let server = Tool::new(install, "postgres")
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
    let (user, major) = (&settings.roles.superuser, settings.major);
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

async fn run_script(shell: Tool, script: &Path) -> Result<(), RequestError> {
    let name = script.display().to_string();
    let Some((_, command)) = COMMANDS.iter().find(|(end, _)| name.ends_with(end)) else {
        tracing::info!("ignoring {name}, which is not a script");
        return Ok(());
    };
    tracing::info!("running {name}");
    let shell = shell.arg("-c").arg(format!("{PRELUDE}\n{command}")).arg(script);
    let status = shell.run_unchecked(|line| tracing::info!(line, "{name}")).await?.status;
    if status.success() {
        return Ok(());
    }
    // Its output can quote a password, and every viewer sees this text.
    Err(RequestError::Failed(format!(
        "{name} failed ({status}); see this member's log, and correct the script; all scripts then run again on new data"
    )))
}
