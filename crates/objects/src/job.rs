//! What all steps of one restore need: the sessions and programs for both servers, and the reports.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use howdah_backup::private;
use howdah_core::status::ClusterView;
use howdah_migration::side::{Result, SETTINGS, Side, error};
use howdah_node::{NodeHandle, Seen};
use howdah_pgdata::conf::settings::conninfo_value;
use howdah_pgdata::install::Install;
use howdah_pgdata::session::{self, Account, DATABASES};
use howdah_pgdata::tool::Tool;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::order::{Order, Outcome, Report};

const CONNECT_LIMIT: Duration = Duration::from_secs(60);
/// The statements grow with the data, and the operator can interrupt them.
const STATEMENT_LIMIT: Duration = Duration::from_hours(30 * 24);
const LEADER_LIMIT: Duration = Duration::from_secs(60);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// A load is repeated this often if the leader changes.
const ATTEMPTS: u32 = 3;

#[derive(Clone, Copy)]
pub(crate) enum Server {
    Private,
    Leader,
}

impl Server {
    /// Where its socket is, if `dir` leads to the job's directory.
    fn sockets(self, dir: &Path) -> PathBuf {
        match self {
            Self::Private => private::data_dir(dir),
            Self::Leader => dir.to_owned(),
        }
    }
}

pub(crate) struct Job {
    pub node: Arc<NodeHandle>,
    pub install: Install,
    pub order: Order,
    /// Only this user can enter it.
    pub dir: PathBuf,
    open_dir: File,
    pub outcome: Mutex<Outcome>,
    reports: mpsc::UnboundedSender<Report>,
    progressed: Mutex<Instant>,
}

/// `2030-05-01 12:30:07.120344+00`, which `--at` accepts.
pub(crate) fn time(micros: u64) -> String {
    howdah_backup::timestamp(micros).strftime("%F %T%.6f+00").to_string()
}

/// `1 view` or `2 views`.
pub(crate) fn count(number: u64, what: &str) -> String {
    match (number, what.strip_suffix("cy")) {
        (1, _) => format!("1 {what}"),
        (_, Some(stem)) => format!("{number} {stem}cies"),
        _ if what.ends_with('x') => format!("{number} {what}es"),
        _ => format!("{number} {what}s"),
    }
}

/// An array of ids in SQL.
pub(crate) fn ids<'a>(ids: impl IntoIterator<Item = &'a u32>) -> String {
    format!("'{{{}}}'::oid[]", Vec::from_iter(ids.into_iter().map(u32::to_string)).join(","))
}

impl Job {
    pub fn new(
        node: Arc<NodeHandle>,
        (install, order): (Install, Order),
        reports: mpsc::UnboundedSender<Report>,
    ) -> Result<Self> {
        let dir = private::objects_dir(node.data_dir());
        howdah_backup::create_dir(&dir).map_err(error)?;
        let outcome = Mutex::new(Outcome { member: node.me.to_string(), ..Outcome::default() });
        let (open_dir, progressed) = (File::open(&dir)?, Mutex::new(Instant::now()));
        Ok(Self { node, install, order, dir, open_dir, outcome, reports, progressed })
    }

    /// The job's directory, by a path that is short enough for a socket.
    pub fn socket_dir(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.open_dir.as_raw_fd()).into()
    }

    pub fn say(&self, text: String) {
        self.outcome.lock().messages.push(text.clone());
        // The work ends when the receiver has gone.
        let _ = self.reports.send(Report::Text(text));
    }

    pub fn show(&self, progress: impl FnOnce() -> String) {
        let mut last = self.progressed.lock();
        if last.elapsed() >= PROGRESS_INTERVAL {
            *last = Instant::now();
            let _ = self.reports.send(Report::Progress(progress()));
        }
    }

    /// Shows this progress until the work has ended.
    pub async fn during<T>(&self, progress: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
                Ok(result) => return result,
                Err(_) => self.show(|| progress.to_owned()),
            }
        }
    }

    fn superuser(&self) -> &str {
        &self.node.config.postgresql.authentication.superuser.username
    }

    pub async fn session(&self, server: Server, database: &str) -> Result<Side> {
        let name = match server {
            Server::Private => "the restored server",
            Server::Leader => "the leader",
        };
        let (user, major) = (self.superuser(), self.install.major);
        let account = Account { user, database: DATABASES[0], is_superuser: true, major };
        let dir = server.sockets(&self.socket_dir());
        let session =
            session::connect_to_database(&dir, private::PORT, (account, database), CONNECT_LIMIT);
        let session = session.await.map_err(|why| error(format!("{name}: {why}")))?;
        let side = Side { session: session.with_timeout(STATEMENT_LIMIT), name: name.to_owned() };
        // An interruption must also end a long statement.
        side.run(&format!("{SETTINGS}; SET client_connection_check_interval = '1s'")).await?;
        Ok(side)
    }

    pub async fn leader(&self) -> Result<Side> {
        self.until_leader_serves().await?;
        self.session(Server::Leader, &self.order.database).await
    }

    /// A session in another database than the one that is restored.
    pub async fn admin(&self, server: Server) -> Result<Side> {
        if self.order.database != DATABASES[0]
            && let Ok(side) = self.session(server, DATABASES[0]).await
        {
            return Ok(side);
        }
        self.session(server, DATABASES[1]).await
    }

    pub fn program(&self, name: &str, server: Server, database: &str) -> Tool {
        private::client(&self.install, name, (&self.dir, self.superuser()))
            .env("PGHOST", server.sockets(Path::new(private::SOCKETS)))
            .arg(format!("--dbname=dbname={}", conninfo_value(database)))
    }

    pub async fn until_leader_serves(&self) -> Result<()> {
        let look = |view: &ClusterView<'_>| match view.why_not_serving() {
            None => Seen::Result(()),
            Some(_) => Seen::Nothing,
        };
        let served = self.during("waiting for a leader", self.node.follow(LEADER_LIMIT, look));
        served.await.ok_or_else(|| error("the cluster has no leader; see `howdah list`"))
    }

    /// Repeats the work if the connection to the leader has ended, or if another member leads now.
    pub async fn with_leader<T, F: Future<Output = Result<T>>>(
        &self,
        work: impl Fn() -> F,
    ) -> Result<T> {
        let mut attempt = 1;
        loop {
            self.until_leader_serves().await?;
            let epoch = self.node.state().epoch();
            let why = match work().await {
                Err(why) if attempt < ATTEMPTS && !why.is_refusal() => why,
                result => return result,
            };
            // The members need a moment to notice a failure.
            let has_changed = |view: &ClusterView<'_>| match view.state.epoch() != epoch
                || view.why_not_serving().is_some()
            {
                true => Seen::Result(()),
                false => Seen::Nothing,
            };
            let is_alive = tokio::time::timeout(PROGRESS_INTERVAL * 4, self.admin(Server::Leader));
            let patience = match is_alive.await {
                Ok(Ok(_)) => Duration::ZERO,
                _ => LEADER_LIMIT,
            };
            if self.node.follow(patience, has_changed).await.is_none() {
                return Err(why);
            }
            self.say("The leader has failed or changed, so the last step begins again.".to_owned());
            attempt += 1;
        }
    }
}
