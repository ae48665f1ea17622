//! PostgreSQL servers for tests. They listen on localhost, do not run as root, and end with the
//! test.

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use howdah_core::{DataId, MemberName};
use howdah_pgdata::conf::args::postmaster_args;
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::prepare::prepare;
use howdah_pgdata::conf::settings::{
    Dynamic, Follow, MemberAddresses, PgSettings, RoleNames, application_name,
};
use howdah_pgdata::data::signals;
use howdah_pgdata::install::Install;
use howdah_pgdata::session::{Account, Probe, Session, connect};
use howdah_pgdata::slots;
use howdah_pgdata::wal::history;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, User, getpid, setgid, setgroups, setuid};

/// Time limit for every condition.
pub const DEADLINE: Duration = Duration::from_secs(60);
/// Time limit for a session's answers.
pub const ANSWER: Duration = Duration::from_secs(10);
pub const PASSWORD: &str = "s3cret:with\\odd'signs";

/// The directory of these tests. PostgreSQL refuses to run as root, so the test process first
/// becomes user postgres, which affects all its threads.
fn root() -> &'static Path {
    static ROOT: OnceLock<PathBuf> = OnceLock::new();
    ROOT.get_or_init(|| {
        let base = std::env::var_os("HOWDAH_TEST_ROOT").map(PathBuf::from);
        let base = base.unwrap_or_else(|| "/var/tmp/howdah-test".into());
        let root = base.join("postgres");
        std::fs::create_dir_all(&root).unwrap();
        if Uid::effective().is_root() {
            std::fs::set_permissions(&base, PermissionsExt::from_mode(0o755)).unwrap();
            let user = User::from_name("postgres").unwrap().expect("user postgres does not exist");
            chown(&root, Some(user.uid.as_raw()), Some(user.gid.as_raw())).unwrap();
            setgroups(&[]).unwrap();
            setgid(user.gid).unwrap();
            setuid(user.uid).unwrap();
        }
        root
    })
}

/// A directory that is removed on drop if the test passed.
pub struct TestDir(PathBuf);

impl TestDir {
    pub fn new(name: &str) -> Self {
        let path = root().join(format!("{name}-{}", getpid()));
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

pub fn install() -> Install {
    let named = std::env::var_os("HOWDAH_TEST_PG_BIN").map(PathBuf::from);
    Install::find(named.as_deref(), None).unwrap()
}

/// Calls `ask` until it returns a value. Panics after the deadline.
pub async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let end = Instant::now() + DEADLINE;
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(Instant::now() < end, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub struct Server {
    pub settings: PgSettings,
    pub install: Install,
    child: Option<Child>,
}

impl Server {
    pub fn new(dir: &TestDir, name: &str, port: u16) -> Self {
        let os_user = User::from_uid(Uid::effective()).unwrap().unwrap().name;
        let settings = PgSettings {
            data_dir: dir.join(name),
            listen: "127.0.0.1".into(),
            port,
            socket_dir: dir.join(&format!("{name}.sock")),
            cluster_name: "demo".into(),
            major: install().major,
            parameters: BTreeMap::from([("shared_buffers".into(), "16MB".into())]),
            addresses: MemberAddresses {
                sources: [[127, 0, 0, 1].into()].into(),
                unresolved: BTreeMap::new(),
            },
            roles: RoleNames {
                superuser: "postgres".into(),
                replication: "replicator".into(),
                rewind: "rewinder".into(),
            },
            os_user,
            ..PgSettings::default()
        };
        Self { settings, install: install(), child: None }
    }

    pub fn data(&self) -> &Path {
        &self.settings.data_dir
    }

    /// Settings with which `self` follows `upstream`.
    pub fn follow(&self, upstream: &Server, name: &str, data_id: DataId) -> Dynamic {
        let member = MemberName::from(name);
        Dynamic::follow(
            Follow {
                host: "127.0.0.1".into(),
                port: upstream.settings.port,
                application_name: application_name(&member, data_id).unwrap(),
                slot: Some(slots::slot_name(&member)),
                user: "replicator".into(),
                passfile: Some(howdah_pgdata::conf::passfile::path(self.data())),
                tls: None,
            },
            None,
        )
    }

    /// Starts the server as a standby and waits until it accepts sessions.
    pub async fn start(&mut self, now: &Dynamic) {
        signals::write_standby_signal(self.data()).unwrap();
        let highest = history::highest_with_entries(self.data()).unwrap();
        history::remove_comment_history_above(self.data(), highest).unwrap();
        prepare(&self.settings, now, HbaMode::Open).unwrap();
        let child = Command::new(self.install.postgres())
            .args(postmaster_args(&self.settings))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        self.child = Some(child);
        until("the server accepts sessions", async || self.try_session().await).await;
    }

    async fn try_session(&self) -> Option<Session> {
        let s = &self.settings;
        connect(&s.socket_dir, s.port, account("postgres"), ANSWER).await.ok()
    }

    pub async fn session(&self) -> Session {
        let s = &self.settings;
        connect(&s.socket_dir, s.port, account("postgres"), ANSWER).await.unwrap()
    }

    pub async fn probe(&self) -> Probe {
        self.session().await.probe().await.unwrap()
    }

    pub fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the server is not running");
        kill(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
    }

    /// Writes the configuration and reloads the server.
    pub fn reload(&self, now: &Dynamic, mode: HbaMode) {
        prepare(&self.settings, now, mode).unwrap();
        self.signal(Signal::SIGHUP);
    }

    /// SIGINT stops the server cleanly, SIGQUIT as in a crash.
    pub fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        let mut child = self.child.take().unwrap();
        let end = Instant::now() + DEADLINE;
        while child.try_wait().unwrap().is_none() {
            if Instant::now() > end {
                // On SIGQUIT, the postmaster kills the processes that do not exit.
                kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGQUIT).unwrap();
                child.wait().unwrap();
                panic!("the server did not stop on {signal}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub async fn promote(&self) {
        let session = self.session().await;
        session.query("SELECT pg_promote(false)", &[]).await.unwrap();
        until("the server is promoted", async || {
            (!session.probe().await.unwrap().in_recovery).then_some(())
        })
        .await;
    }

    pub async fn count(&self) -> i64 {
        let rows = self.session().await.query("SELECT count(*) FROM public.t", &[]).await.unwrap();
        rows[0].get(0)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let quit = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGQUIT);
            if quit.is_ok() {
                let _ = child.wait();
            }
        }
    }
}

pub fn account(user: &str) -> Account<'_> {
    Account { user, database: "postgres", is_superuser: true, major: install().major }
}
