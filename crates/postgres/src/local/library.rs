//! Loads Howdah's library into PostgreSQL, so that a commit that waits for a standby cannot be canceled.
//!
//! The postmaster gets it by `LD_PRELOAD`, from the agent's memory. No parameter of the user, no option of a mount and no lost
//! file can then keep it out or stop a login, and the data contains no trace of it. A server that was already running when
//! this version was installed loads it for each new session instead.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::text::Diagnostic;
use howdah_pgdata::conf::settings::SESSION_LIBRARIES;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::failpoint;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::session::{self, Session};
use howdah_preload::{IMAGE, TRIAL_VARIABLE, WORKS};
use nix::sys::memfd::{MFdFlags, memfd_create};
use parking_lot::Mutex;

use crate::error::RequestError;
use crate::local::LocalPostgres;

const NAME: &str = "howdah-preload";
const LIMIT: Duration = Duration::from_secs(10);

static IN_MEMORY: LazyLock<std::io::Result<File>> = LazyLock::new(|| {
    let mut file = File::from(memfd_create(NAME, MFdFlags::MFD_CLOEXEC)?);
    file.write_all(IMAGE)?;
    Ok(file)
});

/// The value of the user's files, and whether a value elsewhere overrides Howdah's.
const OF_USER: &str = "WITH found AS (SELECT * FROM pg_file_settings WHERE lower(name) = 'session_preload_libraries') \
    SELECT (SELECT setting FROM found WHERE sourcefile <> current_setting('config_file') ORDER BY seqno DESC LIMIT 1), \
      EXISTS (SELECT FROM found WHERE sourcefile LIKE '%/postgresql.auto.conf') \
      OR EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) c WHERE c LIKE 'session_preload_libraries=%')";

/// The variable for the postmaster; `None` if the library does not work with the installed server.
pub(crate) async fn before_start(postgres: &LocalPostgres) -> Option<(String, String)> {
    postgres.configuration.set_session_libraries(None);
    postgres.configuration.has_offered_library.store(true, Ordering::Relaxed);
    let _ = files::remove_if_there(&SideFile::Library.path(&postgres.data_dir()));
    let tried = try_preload(postgres).await;
    let tried =
        tried.inspect_err(|why| tracing::warn!(%why, "PostgreSQL starts without Howdah's library"));
    tried.ok().map(|value| ("LD_PRELOAD".to_owned(), value))
}

async fn try_preload(postgres: &LocalPostgres) -> Result<String, String> {
    if failpoint::omits_library() {
        return Err("a test has switched it off".to_owned());
    }
    let file = IN_MEMORY.as_ref().map_err(ToString::to_string)?;
    let mut value = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    if let Ok(others) = std::env::var("LD_PRELOAD") {
        value += &format!(" {others}");
    }
    // A restart after a crash should not wait for a trial that this program has passed.
    static PASSED: Mutex<Option<(u64, i64)>> = Mutex::new(None);
    let program = postgres.install().bin_dir.join("postgres").metadata();
    let program = program.ok().map(|file| (file.ino(), file.ctime()));
    if program.is_some() && *PASSED.lock() == program {
        return Ok(value);
    }
    let trial = postgres.install().tool("postgres").arg("--version");
    let trial = trial.env("LD_PRELOAD", &value).env(TRIAL_VARIABLE, "1").run(|_| ());
    let finished = trial.await.map_err(|why| why.to_string())?;
    if !finished.stdout.contains(WORKS) {
        return Err(format!("it does not fit this server. {}", finished.message));
    }
    *PASSED.lock() = program;
    Ok(value)
}

/// What is known of the running postmaster.
#[derive(Default)]
pub(crate) struct LibraryWatch {
    /// The postmaster that has the library.
    preloaded: Option<i32>,
    /// The postmaster whose sessions can load it.
    tried: Option<i32>,
}

impl LibraryWatch {
    pub(crate) async fn check(
        &mut self,
        postgres: &LocalPostgres,
        postmaster: i32,
    ) -> Option<Problem> {
        if self.preloaded != Some(postmaster) {
            let maps =
                tokio::fs::read(format!("/proc/{postmaster}/maps")).await.unwrap_or_default();
            self.preloaded = String::from_utf8_lossy(&maps).contains(NAME).then_some(postmaster);
        }
        if self.preloaded.is_some() || failpoint::omits_library() {
            return None;
        }
        let cause = self.load_in_sessions(postgres, postmaster).await.err()?.to_string();
        postgres
            .state()
            .may_be_synchronous()
            .then_some(Problem::CancelableCommits(Diagnostic(cause)))
    }

    async fn load_in_sessions(
        &mut self,
        postgres: &LocalPostgres,
        postmaster: i32,
    ) -> Result<(), RequestError> {
        let configuration = &postgres.configuration;
        let is_primary = postgres.probes.details().replayed.is_none();
        let path = SideFile::Library.path(&postgres.data_dir());
        // Without the file, PostgreSQL would refuse each login.
        if let Err(why) = files::write_if_changed(&path, IMAGE, 0o600) {
            configuration.set_session_libraries(None);
            configuration.update_derived(is_primary).await?;
            return Err(why.into());
        }
        let path = std::path::absolute(&path).context("find", &path)?.display().to_string();
        if self.tried != Some(postmaster) {
            let session = postgres.sessions.session(LIMIT).await?;
            session.execute(&format!("LOAD {}", session::literal(&path))).await?;
            self.tried = Some(postmaster);
        }
        let (of_user, is_overridden) = of_user(&postgres.sessions.for_checks(LIMIT).await?).await?;
        let all = of_user.into_iter().chain([session::identifier(&path)]);
        configuration.set_session_libraries(Some(all.collect::<Vec<_>>().join(", ")));
        configuration.update_derived(is_primary).await?;
        if is_overridden {
            let text = format!(
                "PostgreSQL has started without Howdah's library, and ALTER SYSTEM, a role or a database sets {SESSION_LIBRARIES}"
            );
            return Err(RequestError::Failed(text));
        }
        Ok(())
    }
}

async fn of_user(session: &Session) -> Result<(Option<String>, bool), RequestError> {
    let row = session.row(OF_USER).await?;
    let value: Option<String> = row.maybe(0, SESSION_LIBRARIES)?;
    Ok((value.filter(|value| !value.trim().is_empty()), row.flag(1, SESSION_LIBRARIES)?))
}
