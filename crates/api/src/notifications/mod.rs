//! Sends notifications to a webhook (docs/notifications.md). It has its own task, so a slow receiver delays nothing else.

mod sources;
mod webhook;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::Webhook;
use howdah_core::Problem;
use howdah_core::reason::Diagnostic;
use howdah_core::report::Detector;
use howdah_node::{NodeHandle, clock};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, sleep};

use sources::{Notification, Sources};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// If more notifications wait, the oldest ones are dropped.
const MAX_WAITING: usize = 100;
/// The pause after a failed attempt doubles up to this time.
const MAX_PAUSE: Duration = Duration::from_secs(60);
const GIVE_UP_AFTER: Duration = Duration::from_secs(3600);
/// The member reports a problem after this many failed attempts.
const TOLERATED_FAILURES: u32 = 3;

/// Runs until the agent ends.
pub(crate) async fn run((node, webhook): (Arc<NodeHandle>, Webhook)) {
    let waiting = Mutex::new(VecDeque::new());
    let find = async {
        let mut sources = Sources::new(node.log.status().last_log, clock::wall());
        loop {
            sleep(CHECK_INTERVAL).await;
            for notification in node.with_view(|view| sources.find(view, clock::wall())) {
                let mut waiting = waiting.lock();
                waiting.push_back((body(&node, &notification), Instant::now()));
                if waiting.len() > MAX_WAITING {
                    waiting.pop_front();
                }
            }
        }
    };
    let send = async {
        loop {
            let next = waiting.lock().pop_front();
            match next {
                Some((body, since)) => deliver(&node, &webhook, &body, since).await,
                None => sleep(CHECK_INTERVAL).await,
            }
        }
    };
    tokio::join!(find, send);
}

fn body(node: &NodeHandle, notification: &Notification) -> String {
    let Notification { event, level, member, text, code, remedy, at } = notification;
    let scope = &node.config.scope;
    json!({
        "id": format!("{:032x}", rand::random::<u128>()),
        "event": event,
        "level": level,
        "scope": scope,
        "member": member,
        "sender": node.me,
        "at": clock::rfc3339(*at),
        // Chat services show this field, and would interpret angle brackets as links and mentions.
        "text": format!("{scope}: {text}").replace('<', "‹").replace('>', "›"),
        "code": code.as_ref().map(ToString::to_string),
        "remedy": remedy,
    })
    .to_string()
}

async fn deliver(node: &NodeHandle, webhook: &Webhook, body: &str, since: Instant) {
    let mut pause = CHECK_INTERVAL;
    for attempt in 1.. {
        let Err(why) = webhook::post(webhook, body).await else {
            return node.problems.set(Detector::Notifications, None);
        };
        let gives_up = why.is_permanent() || since.elapsed() > GIVE_UP_AFTER;
        if gives_up || attempt >= TOLERATED_FAILURES {
            let problem = Problem::NotificationsFail(Diagnostic(why.to_string()));
            node.problems.set(Detector::Notifications, Some(problem));
        }
        if gives_up {
            return tracing::warn!(%why, "a notification was not delivered");
        }
        sleep(pause).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}
