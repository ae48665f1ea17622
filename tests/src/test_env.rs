//! The directory, ports, user and programs that a test uses, and how it waits, judges speed, and is skipped.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, File};
use std::future::Future;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::fcntl::{Flock, FlockArg};

/// First port that tests use. All ports are below the range of ephemeral ports.
const FIRST_PORT: u16 = 20_000;
/// End of the range of ports, exclusive.
const PORTS_END: u16 = 24_000;
/// Contains the next port to reserve. The host has only one such file, so that test runs with different root
/// directories use different ports.
const PORTS: &str = "/var/tmp/howdah-test.ports";
/// Tests change the defaults of roles and databases, and must still be able to change them back.
const PSQL_OPTIONS: &str = "-c default_transaction_isolation=read\\ committed -c default_transaction_read_only=off \
    -c session_preload_libraries=";
/// Number of ports that each cluster gets.
pub const BLOCK: u16 = 64;
/// How long a test waits for a state. Only a failing test waits this long, even on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(90);

#[derive(Clone, Debug)]
pub struct TestEnv {
    pub dir: PathBuf,
    /// The program under test.
    pub howdah: PathBuf,
    /// The directory with the programs of PostgreSQL.
    pub bin_dir: PathBuf,
    /// First port of the block of this test.
    pub port: u16,
    /// The user id and group id of PostgreSQL, if the tests run as root.
    pub user: Option<(u32, u32)>,
}

impl TestEnv {
    /// The version of the programs in `bin_dir`.
    pub fn major(&self) -> Result<u32> {
        Ok(howdah_pgdata::install::Install::at(&self.bin_dir)?.major)
    }

    /// Creates an empty directory and reserves a block of ports.
    pub fn new(test: &str) -> Result<Self> {
        let root = std::env::var_os("HOWDAH_TEST_ROOT");
        let root = root.map_or_else(|| PathBuf::from("/var/tmp/howdah-test"), PathBuf::from);
        fs::create_dir_all(&root).with_context(|| format!("create {}", root.display()))?;
        let port = next_block(Path::new(PORTS))?;
        let dir = root.join(format!("{test}-{port}"));
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        let user = if nix::unistd::geteuid().is_root() {
            let user = nix::unistd::User::from_name("postgres")?
                .context("user `postgres` does not exist")?;
            nix::unistd::chown(&dir, Some(user.uid), Some(user.gid))?;
            Some((user.uid.as_raw(), user.gid.as_raw()))
        } else {
            None
        };
        Ok(Self { dir, howdah: binary(&root)?, bin_dir: postgres_bin()?, port, user })
    }

    /// Where the logs of a failed test are when the run has ended. `tools/with-test-root` copies them there.
    pub fn kept_dir(&self) -> PathBuf {
        match (std::env::var_os("HOWDAH_TEST_LOGS"), self.dir.file_name()) {
            (Some(logs), Some(name)) => Path::new(&logs).join(name),
            _ => self.dir.clone(),
        }
    }

    /// Writes a file that only PostgreSQL's user can read.
    pub fn write_private(&self, path: &Path, text: &str) -> Result<()> {
        howdah_pki::files::write(path, text, 0o600)?;
        let (uid, gid) = self.user.unzip();
        Ok(std::os::unix::fs::chown(path, uid, gid)?)
    }

    /// A program of PostgreSQL, which runs as PostgreSQL's user.
    pub fn postgres_command(&self, program: &str) -> Command {
        let mut command = Command::new(self.bin_dir.join(program));
        if let Some((uid, gid)) = self.user {
            command.gid(gid).uid(uid);
        }
        command.current_dir("/").stdin(Stdio::null());
        command
    }

    /// Any program, which runs as PostgreSQL's user, and in this network namespace if there is one.
    pub fn command_in(&self, netns: Option<&str>, program: impl AsRef<OsStr>) -> Command {
        let mut command = match self.user {
            None => Command::new(program),
            Some((uid, gid)) => {
                let mut command = crate::net::command(netns, "setpriv");
                command.args([format!("--reuid={uid}"), format!("--regid={gid}")]);
                command.arg("--clear-groups").arg(program);
                command
            }
        };
        command.current_dir("/").stdin(Stdio::null());
        command
    }

    /// psql as the superuser, over the local socket in `dir`.
    pub fn psql_command(&self, dir: impl AsRef<OsStr>, port: u16, sql: &str) -> Command {
        let mut command = self.postgres_command("psql");
        command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-U", "postgres"]);
        command.args(["-d", "postgres", "-p", &port.to_string(), "-c", sql, "-h"]).arg(dir);
        command.env("PGCONNECT_TIMEOUT", "10").env("PGOPTIONS", PSQL_OPTIONS);
        command
    }
}

/// The program under test: `HOWDAH_TEST_BINARY`, or a copy of the debug build in `root`, where the user `postgres`
/// can execute it.
fn binary(root: &Path) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("HOWDAH_TEST_BINARY") {
        return Ok(path.into());
    }
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/debug/howdah");
    if !built.exists() {
        bail!("{} does not exist; run `make test`", built.display());
    }
    let copy = root.join("howdah");
    let newer = |a: &Path, b: &Path| -> Result<bool> {
        Ok(!b.exists() || fs::metadata(a)?.modified()? > fs::metadata(b)?.modified()?)
    };
    if newer(&built, &copy)? {
        let fresh = root.join(format!("howdah.{}", std::process::id()));
        fs::copy(&built, &fresh)?;
        fs::rename(&fresh, &copy)?;
    }
    Ok(copy)
}

/// The programs of the PostgreSQL under test: `HOWDAH_TEST_PG_BIN`, which `tools/with-test-root` sets, or those
/// of Debian's PostgreSQL 15.
fn postgres_bin() -> Result<PathBuf> {
    let named = std::env::var_os("HOWDAH_TEST_PG_BIN").map(PathBuf::from);
    let bin = named.unwrap_or_else(|| "/usr/lib/postgresql/15/bin".into());
    if !bin.join("postgres").exists() {
        bail!("PostgreSQL is not installed in {}; set HOWDAH_TEST_PG_BIN", bin.display());
    }
    Ok(bin)
}

/// Reserves the next block of ports. A file lock prevents parallel tests from reserving the same ports.
fn next_block(path: &Path) -> Result<u16> {
    // Linux can refuse O_CREAT for another user's file in /var/tmp, even if it exists (fs.protected_regular).
    let open =
        |creates| File::options().read(true).write(true).create(creates).truncate(false).open(path);
    let file = open(false).or_else(|_| open(true));
    let file = file.with_context(|| format!("open {}", path.display()))?;
    // Tests of another user must be able to write the file. Only its owner can change the mode.
    let _ = file.set_permissions(fs::Permissions::from_mode(0o666));
    let mut file =
        Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno).context("lock")?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let mut next = text.trim().parse::<u16>().unwrap_or(FIRST_PORT);
    if next + BLOCK > PORTS_END || next < FIRST_PORT {
        next = FIRST_PORT;
    }
    let mut blocks = 0..(PORTS_END - FIRST_PORT) / BLOCK;
    while (next..next + BLOCK).any(is_in_use) {
        blocks.next().context("all ports for tests are in use")?;
        next = if next + 2 * BLOCK > PORTS_END { FIRST_PORT } else { next + BLOCK };
    }
    file.seek(SeekFrom::Start(0))?;
    file.set_len(0)?;
    write!(file, "{}", next + BLOCK)?;
    Ok(next)
}

fn is_in_use(port: u16) -> bool {
    std::net::TcpListener::bind(("127.0.0.1", port)).is_err()
}

/// Repeats `what` until it succeeds. After [`PATIENCE`], returns its last error together with `wanted`, the
/// condition that was not met.
pub async fn wait_for<T, F>(wanted: &str, what: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    wait_up_to(wanted, PATIENCE, what).await
}

/// Like [`wait_for`], with another time limit.
pub async fn wait_up_to<T, F>(
    wanted: &str,
    limit: Duration,
    mut what: impl FnMut() -> F,
) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let began = Instant::now();
    loop {
        let last = match what().await {
            Ok(answer) => return Ok(answer),
            Err(why) => why,
        };
        if began.elapsed() >= limit {
            return Err(last.context(format!("timed out after {limit:?}, waiting for: {wanted}")));
        }
        tokio::time::sleep(pause_after(began.elapsed())).await;
    }
}

/// The pause between two attempts. It grows with the time that has passed, so that long waits need little CPU time.
pub fn pause_after(waited: Duration) -> Duration {
    (waited / 5).clamp(Duration::from_millis(25), Duration::from_millis(200))
}

/// Whether the test has the machine to itself, as in `make long RUN=speed`.
pub fn judges_speed() -> bool {
    std::env::var_os("HOWDAH_TEST_SPEED").is_some()
}

/// Prints how long something took, and fails if that exceeds `limit`. Beside other tests, the limit is wide enough for a
/// busy machine, and still detects a wait for a long timeout; see [`judges_speed`].
pub fn check_speed(what: &str, took: Duration, limit: Duration) -> Result<()> {
    eprintln!("{what}: {took:.2?}");
    let limit = if judges_speed() { limit } else { limit * 4 + Duration::from_secs(15) };
    if took > limit {
        bail!("{what}: {took:.2?} exceeds the limit of {limit:?}");
    }
    Ok(())
}

/// Reports that this machine cannot run a test, or a part of it. `make test` lists these reports at its end. In CI,
/// which must run all tests, the result is an error.
pub fn skip(why: impl Display) -> Result<()> {
    if std::env::var_os("CI").is_some_and(|value| !value.is_empty()) {
        bail!("a test must not be skipped in CI: {why}");
    }
    eprintln!("SKIPPED: {why}");
    Ok(())
}
