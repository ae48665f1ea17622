//! Sends notifications to a webhook (docs/alerts.md). It has its own task, so a slow receiver delays nothing else.
//!
//! A notification about a problem is recorded in the replicated log after its delivery. A failure in between repeats it
//! with the same key, but never loses it.

mod cut_off;
mod delivered;
mod events;
mod formats;
mod policy;
mod problems;
mod webhook;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::{Webhook, WebhookFormat};
use howdah_core::cluster::command::RecordNotification;
use howdah_core::cluster::history::journal::{NotifiedProblem, Severity};
use howdah_core::report::Level;
use howdah_core::status::Detector;
use howdah_core::text::Diagnostic;
use howdah_core::{Problem, WallTime};
use howdah_node::{NodeHandle, clock};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use delivered::Delivered;
use events::Events;
use formats::Envelope;
use problems::Problems;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// If more notifications wait, the oldest ones are dropped.
const MAX_WAITING: usize = 100;
/// The pause after a failed attempt doubles up to this time.
const MAX_PAUSE: Duration = Duration::from_secs(60);
const GIVE_UP_AFTER: Duration = Duration::from_secs(3600);
/// The member reports a problem after this many failed attempts.
const TOLERATED_FAILURES: u32 = 3;
/// Alertmanager forgets its alerts when it restarts, and expects its clients to repeat them.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Notification {
    Event {
        /// Programs compare these names, so they never change.
        name: &'static str,
        level: Level,
        member: Option<String>,
        text: String,
        at: WallTime,
    },
    Problem {
        key: String,
        problem: NotifiedProblem,
        /// The severity with which it was sent before, if it has become worse.
        earlier: Option<Severity>,
    },
    Resolved {
        key: String,
        problem: NotifiedProblem,
        at: WallTime,
    },
}

impl Notification {
    fn record(self) -> Option<RecordNotification> {
        match self {
            Self::Event { .. } => None,
            Self::Problem { key, problem, .. } => {
                Some(RecordNotification { key, problem: Some(problem) })
            }
            Self::Resolved { key, .. } => Some(RecordNotification { key, problem: None }),
        }
    }
}

/// Runs until the agent ends.
pub async fn run((node, webhook): (Arc<NodeHandle>, Webhook)) {
    let waiting = Mutex::new(VecDeque::new());
    let delivered = Delivered::load(&node.config.raft.data_dir);
    let problems = Mutex::new(Problems::new(webhook.level, delivered.all()));
    let find = async {
        let mut events = Events::new(node.log.status().last_log, clock::wall(), webhook.level);
        loop {
            tokio::time::sleep_until(clock::next_tick(CHECK_INTERVAL)).await;
            let found = node
                .with_view(|view| [events.find(view), problems.lock().find(view, clock::wall())]);
            for notification in found.into_iter().flatten() {
                let mut waiting = waiting.lock();
                waiting.push_back((notification, Instant::now()));
                if waiting.len() > MAX_WAITING
                    && let Some((oldest, _)) = waiting.pop_front()
                {
                    problems.lock().failed(oldest, clock::boot());
                }
            }
            for record in delivered.record(&node).await {
                problems.lock().recorded(&record);
            }
        }
    };
    let send = async {
        let mut repeated = Instant::now();
        loop {
            let next = waiting.lock().pop_front();
            if let Some((notification, since)) = next {
                match deliver(&node, &webhook, std::slice::from_ref(&notification), since).await {
                    true => delivered.add(notification.record()).await,
                    false => problems.lock().failed(notification, clock::boot()),
                }
            } else if webhook.format == WebhookFormat::Alertmanager
                && repeated.elapsed() >= REPEAT_INTERVAL
            {
                let open = node.with_view(|view| problems.lock().open_problems(view));
                repeated = Instant::now();
                if !open.is_empty() {
                    // The next repetition replaces a failed one.
                    let _ = webhook::post(&webhook, &body(&node, &webhook, &open)).await;
                }
            } else {
                tokio::time::sleep_until(clock::next_tick(CHECK_INTERVAL)).await;
            }
        }
    };
    tokio::join!(find, send);
}

fn body(node: &NodeHandle, webhook: &Webhook, notifications: &[Notification]) -> String {
    let scope = node.config.scope.as_str();
    let sender = node.me.as_str();
    let envelope = Envelope { id: rand::random(), scope, sender, now: clock::wall() };
    envelope.body(webhook.format, notifications).to_string()
}

/// Returns whether the receiver has accepted them.
async fn deliver(
    node: &NodeHandle,
    webhook: &Webhook,
    notifications: &[Notification],
    since: Instant,
) -> bool {
    let body = body(node, webhook, notifications);
    let mut pause = CHECK_INTERVAL;
    let mut attempt = 0;
    loop {
        attempt += 1;
        let Err(why) = webhook::post(webhook, &body).await else {
            node.problems.set(Detector::Notifications, None);
            return true;
        };
        let gives_up = why.is_permanent() || since.elapsed() > GIVE_UP_AFTER;
        if gives_up || attempt >= TOLERATED_FAILURES {
            let problem = Problem::NotificationsFail(Diagnostic(why.to_string()));
            node.problems.set(Detector::Notifications, Some(problem));
        }
        // The receiver's wish also applies to the next notification.
        let requested = why.retry_after().min(GIVE_UP_AFTER);
        if gives_up {
            tracing::warn!(%why, "a notification was not delivered");
            sleep(requested).await;
            return false;
        }
        sleep(pause.max(requested)).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

#[cfg(test)]
mod tests;
