//! Runs the background tasks. Each has a name, and is meant to run until the agent ends. If it panics or returns, the
//! supervisor reports a problem, and starts it again.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::text::{Diagnostic, clip};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::problems::Problems;

/// The pause before a task starts again. It doubles with each failure, so that a task that always fails costs little.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The problem ends when the task has run for this time. Until then, monitoring can see it.
const RECOVERED_AFTER: Duration = Duration::from_secs(600);

type HasEnded = Arc<dyn Fn() -> bool + Send + Sync>;
type Start = Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>;

pub struct Supervisor {
    problems: Arc<Problems>,
    tasks: Mutex<JoinSet<()>>,
    has_log_ended: HasEnded,
}

impl Supervisor {
    /// Tasks return when the replicated log has ended, for example on a full volume. The agent then ends with that cause.
    pub(crate) fn new(
        problems: Arc<Problems>,
        has_log_ended: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { problems, tasks: Mutex::default(), has_log_ended: Arc::new(has_log_ended) }
    }

    /// Runs `task` with a clone of `input`, and again whenever it has ended. The name is shown to users.
    pub fn spawn<I, F>(&self, name: &str, input: I, task: impl Fn(I) -> F + Send + 'static)
    where
        I: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let start: Start = Box::new(move || Box::pin(task(input.clone())));
        let problems = self.problems.clone();
        let has_log_ended = self.has_log_ended.clone();
        self.tasks.lock().spawn(supervise(name.to_owned(), start, problems, has_log_ended));
    }

    /// Ends all tasks.
    pub fn stop(&self) {
        self.tasks.lock().abort_all();
    }
}

async fn supervise(
    name: String,
    mut start: Start,
    problems: Arc<Problems>,
    has_log_ended: HasEnded,
) {
    let detector = || Detector::Task(name.clone());
    let mut pause = FIRST_PAUSE;
    let mut count = 0_u32;
    loop {
        let mut task = pin!(AssertUnwindSafe(async { start().await }).catch_unwind());
        let ended = match timeout(RECOVERED_AFTER, &mut task).await {
            Ok(ended) => ended,
            Err(_) => {
                (pause, count) = (FIRST_PAUSE, 0);
                problems.set(detector(), None);
                task.await
            }
        };
        if ended.is_ok() && has_log_ended() {
            return;
        }
        count = count.saturating_add(1);
        let mut cause = ended.map_or_else(panic_message, |()| "it has returned".to_owned());
        clip(&mut cause);
        let problem = Problem::TaskEnded { task: name.clone(), count, cause: Diagnostic(cause) };
        problems.set(detector(), Some(problem));
        sleep(pause).await;
        pause = (pause * 2).min(MAX_PAUSE);
    }
}

fn panic_message(panic: Box<dyn Any + Send>) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    /// Starts a task that panics, then returns, and then runs for ever. Also returns the number of its starts.
    fn supervise_unreliable_task(has_log_ended: bool) -> (Supervisor, Arc<AtomicU32>) {
        let (supervisor, starts) =
            (Supervisor::new(Arc::default(), move || has_log_ended), Arc::<AtomicU32>::default());
        supervisor.spawn("archiver", starts.clone(), |starts| async move {
            match starts.fetch_add(1, Relaxed) {
                0 => panic!("index {} is out of range", 7),
                1 => {}
                _ => std::future::pending().await,
            }
        });
        (supervisor, starts)
    }

    #[tokio::test(start_paused = true)]
    async fn task_that_ends_is_reported_and_started_again() {
        let (supervisor, starts) = supervise_unreliable_task(false);
        let ended = |count, cause: &str| {
            [Problem::TaskEnded { task: "archiver".into(), count, cause: Diagnostic(cause.into()) }]
        };
        sleep(FIRST_PAUSE / 2).await;
        assert_eq!(supervisor.problems.all(), ended(1, "index 7 is out of range"));
        sleep(RECOVERED_AFTER).await;
        assert_eq!(supervisor.problems.all(), ended(2, "it has returned"));
        assert_eq!(starts.load(Relaxed), 3);
        sleep(MAX_PAUSE).await;
        assert_eq!(supervisor.problems.all(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_panic_is_a_bug_after_the_log_has_ended() {
        let (supervisor, starts) = supervise_unreliable_task(true);
        sleep(MAX_PAUSE).await;
        assert!(matches!(supervisor.problems.all()[..], [Problem::TaskEnded { count: 1, .. }]));
        assert_eq!(starts.load(Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_task_is_not_started_again() {
        let (supervisor, starts) = supervise_unreliable_task(false);
        sleep(FIRST_PAUSE / 2).await;
        supervisor.stop();
        sleep(MAX_PAUSE).await;
        assert_eq!(starts.load(Relaxed), 1);
    }
}
