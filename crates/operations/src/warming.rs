//! Keeps the leader's cached pages in the cache of each standby that can take over.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use howdah_core::MemberName;
use howdah_core::cluster::operation::OperationError;
use howdah_core::progress::ProgressStep;
use howdah_core::status::LongWork;
use howdah_node::{NodeHandle, clock};
use howdah_pgdata::conf::memory;
use howdah_pgdata::session::DATABASES;
use howdah_postgres::local::LocalPostgres;
use howdah_transfer::Incoming;
use howdah_transfer::cache::{self, Limits, Pace, Warming};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use crate::runner::Run;

const TICK: Duration = Duration::from_secs(5);
const PERIOD: Duration = Duration::from_secs(60);
/// The leader uses a survey until it is this many times as old as it took to make.
const AGE_PER_COST: u32 = 200;
/// After this time, the leader answers with its previous survey. Its disk may hang.
const SURVEY_WAIT: Duration = Duration::from_secs(3);
const SURVEY_LIMIT: Duration = Duration::from_secs(600);
/// A switchover waits no longer for the next report of its candidate.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Less is read within seconds after a promotion.
const DATA_BYTES_MIN: u64 = 128 << 20;
/// A standby whose sessions read this many pages between two rounds serves readers, for the following time.
const BLOCKS_OF_READERS: u64 = 1000;
const READERS_VALID: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Survey {
    files: Arc<Vec<Vec<u8>>>,
    valid_until: Option<Instant>,
}

static SURVEY: Mutex<Option<Survey>> = Mutex::new(None);
static SURVEYING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The messages for a standby.
pub(crate) async fn cached_pages(postgres: &Arc<LocalPostgres>) -> Arc<Vec<Vec<u8>>> {
    let postgres = postgres.clone();
    let _ =
        timeout(SURVEY_WAIT, tokio::spawn(async move { Box::pin(update_survey(&postgres)).await }))
            .await;
    SURVEY.lock().get_or_insert_default().files.clone()
}

async fn update_survey(postgres: &LocalPostgres) {
    let Ok(_surveying) = timeout(SURVEY_WAIT, SURVEYING.lock()).await else { return };
    let began = Instant::now();
    if SURVEY.lock().get_or_insert_default().valid_until > Some(began) {
        return;
    }
    let session = postgres.sessions.session_in(DATABASES[0], SURVEY_LIMIT);
    let files = cache::survey(postgres.data_dir(), postgres.install().major, session).await;
    let files = files.inspect_err(|why| tracing::debug!(%why, "cannot find the cached pages"));
    let valid_until = Some(Instant::now() + began.elapsed() * AGE_PER_COST);
    *SURVEY.lock() = Some(Survey { files: Arc::new(files.unwrap_or_default()), valid_until });
}

/// The leader, if this member streams from it and may take over.
fn leader_to_follow(node: &NodeHandle) -> Option<MemberName> {
    let state = node.state();
    let streams = node.statuses.own().streaming_epoch == Some(state.epoch());
    let leader = state.held().filter(|_| streams && state.may_lead(&node.me))?;
    Some(leader.holder.clone())
}

async fn plan(
    node: &NodeHandle,
    postgres: &LocalPostgres,
    serves_readers: bool,
) -> Result<Warming, String> {
    let leader = leader_to_follow(node).ok_or("this member does not stream")?;
    let mut agent = node.remote_for_bulk(&leader).map_err(|why| why.to_string())?;
    let files =
        agent.cached_pages().await.map_err(|why| why.0)?.into_stream().try_collect().await?;
    let (cached, unused) = memory::room_for_cache();
    let limits = Limits { cached, read: if serves_readers { unused } else { cached } };
    Warming::plan(postgres.data_dir(), files, limits).await.map_err(|why| why.to_string())
}

/// Notices whether clients depend on the pages that this standby has.
#[derive(Default)]
struct Readers {
    blocks_read: Option<u64>,
    seen_at: Option<Instant>,
}

impl Readers {
    fn exist(&mut self, blocks_read: Option<u64>) -> bool {
        let since = blocks_read.zip(self.blocks_read).map(|(now, then)| now.saturating_sub(then));
        self.blocks_read = blocks_read.or(self.blocks_read);
        if since >= Some(BLOCKS_OF_READERS) {
            self.seen_at = Some(Instant::now());
        }
        self.seen_at.is_some_and(|at| at.elapsed() < READERS_VALID)
    }
}

/// Runs until the agent ends.
pub async fn run(node: Arc<NodeHandle>, postgres: Arc<LocalPostgres>) {
    let mut readers = Readers::default();
    let mut last_round = None;
    loop {
        sleep_until(clock::next_tick(TICK)).await;
        let (data_bytes, blocks_read) = postgres.checks.with_statistics(|statistics| {
            let data_bytes: u64 = statistics.databases.iter().map(|(_, bytes)| bytes).sum();
            (data_bytes, statistics.server.as_ref().map(|server| server.blocks_read))
        });
        let leader = leader_to_follow(&node).filter(|_| data_bytes >= DATA_BYTES_MIN);
        last_round.take_if(|(at, of): &mut (Instant, _)| *of != leader || at.elapsed() >= PERIOD);
        if leader.is_none() || last_round.is_some() {
            continue;
        }
        let round = async {
            let mut warming = plan(&node, &postgres, readers.exist(blocks_read)).await?;
            while !warming.is_done() && leader_to_follow(&node) == leader {
                warming = warming.step(Pace::Background).await.map_err(|why| why.to_string())?;
            }
            Ok::<_, String>(warming.read_bytes)
        };
        let read_bytes = Box::pin(round).await;
        tracing::debug!(?read_bytes, "has read the leader's cached pages");
        last_round = Some((Instant::now(), leader));
    }
}

/// Reads the leader's pages for a switchover, while the stream is polled. Each item is a report.
pub(crate) fn at_once(node: Arc<NodeHandle>, postgres: Arc<LocalPostgres>) -> Incoming {
    let step = |warming: Warming| async move {
        if warming.is_done() {
            return Ok(None);
        }
        let warming = warming.step(Pace::Urgent).await.map_err(|why| why.to_string())?;
        let report = serde_json::json!([warming.read_bytes, warming.total_bytes]);
        Ok(Some((report.to_string().into_bytes(), warming)))
    };
    let planned = async move { Box::pin(plan(&node, &postgres, false)).await };
    stream::once(planned)
        .map_ok(move |warming| stream::try_unfold(warming, step))
        .try_flatten()
        .boxed()
}

/// Returns when the candidate is warm, cannot get warm, or has had its time. `true` if that has taken a while.
pub(crate) async fn await_candidate(
    run: &Run,
    member: &MemberName,
) -> Result<bool, OperationError> {
    let (began, had_client) = (Instant::now(), !run.client_is_gone());
    let epoch = run.node.state().epoch();
    let mut agent = run.node.remote(member)?;
    let mut reported = began;
    // An agent of an earlier version lacks the method.
    if let Ok(Ok(mut reports)) = timeout(SILENCE_LIMIT, agent.warm_up()).await {
        while let Ok(Ok(Some(report))) = timeout(SILENCE_LIMIT, reports.next_part()).await
            && let Ok((read_bytes, total_bytes)) = serde_json::from_slice(&report)
            && began.elapsed() < LongWork::PATIENCE
            && run.node.state().epoch() == epoch
        {
            // An operator who has interrupted the wait expects no switchover.
            if had_client && run.client_is_gone() {
                return Err(OperationError::ClientDisconnected);
            }
            if reported.elapsed() >= REPORT_INTERVAL {
                run.step(ProgressStep::Warming { member: member.clone(), read_bytes, total_bytes });
                reported = Instant::now();
            }
        }
    }
    Ok(began.elapsed() >= REPORT_INTERVAL)
}
