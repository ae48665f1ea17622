//! The client of a drill. It commits on the member to which a proxy would lead it, and changes no table.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::history::journal::Term;
use howdah_core::{Epoch, Lsn};
use howdah_node::NodeHandle;
use howdah_postgres::error::RequestError;
use howdah_postgres::local::LocalPostgres;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::serving;

/// A transaction without WAL of its own would not wait for synchronous standbys.
const WRITE: &str = "SELECT pg_logical_emit_message(true, 'howdah_drill', '')";
const PAUSE: Duration = Duration::from_millis(10);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Commit {
    at: Instant,
    pub term: Term,
    /// Its commit record begins here, or later.
    pub lsn: Lsn,
}

#[derive(Default)]
struct Results {
    commits: Vec<Commit>,
    last_error: String,
}

/// It writes until it is dropped.
pub(super) struct Client {
    results: watch::Receiver<Results>,
    _task: JoinSet<()>,
}

impl Client {
    pub fn start(node: Arc<NodeHandle>, postgres: Arc<LocalPostgres>) -> Self {
        let (sender, results) = watch::channel(Results::default());
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let term = node.until(serving).await;
                tokio::select! {
                    Err(why) = write(&postgres, &term, &sender) => sender.send_modify(|results| results.last_error = why.to_string()),
                    () = node.until(|view| (view.state.epoch() != term.epoch).then_some(())) => {}
                }
                sleep(PAUSE).await;
            }
        });
        Self { results, _task: task }
    }

    /// Returns the leader that has acknowledged the commit.
    pub async fn commit_in_or_after(&self, epoch: Epoch) -> Term {
        let find = |results: &Results| {
            results.commits.last().map(|last| last.term.clone()).filter(|term| term.epoch >= epoch)
        };
        let mut results = self.results.clone();
        let found = results
            .wait_for(|results| find(results).is_some())
            .await
            .ok()
            .and_then(|results| find(&results));
        match found {
            Some(term) => term,
            None => std::future::pending().await,
        }
    }

    pub fn last_error(&self) -> String {
        let mut error = self.results.borrow().last_error.clone();
        howdah_core::text::clip(&mut error);
        error
    }

    /// Returns the acknowledged commits, and the longest time without one.
    pub fn finish(self) -> (Vec<Commit>, Duration) {
        let commits = self.results.borrow().commits.clone();
        let next = commits.iter().skip(1).map(|commit| commit.at).chain([Instant::now()]);
        let longest = commits.iter().zip(next).map(|(commit, next)| next - commit.at).max();
        (commits, longest.unwrap_or_default())
    }
}

async fn write(
    postgres: &LocalPostgres,
    term: &Term,
    results: &watch::Sender<Results>,
) -> Result<(), RequestError> {
    let session = postgres.roles.client_session(&term.leader, ANSWER_LIMIT).await?;
    loop {
        let lsn = session.row(WRITE).await?.value(0, "a position")?;
        results.send_modify(|results| {
            results.commits.push(Commit { at: Instant::now(), term: term.clone(), lsn })
        });
        sleep(PAUSE).await;
    }
}
