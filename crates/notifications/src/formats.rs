//! The bodies of the requests. The texts contain names that users of the database have chosen, which must not become
//! mentions, links or formatting in a chat.

use std::time::Duration;

use howdah_config::WebhookFormat;
use howdah_core::cluster::history::journal::Severity;
use howdah_core::report::Level;
use howdah_core::{MemberName, WallTime, millis};
use howdah_node::clock::rfc3339;
use serde_json::{Value, json};

use super::Notification;

/// Discord accepts 2,000 characters, counted in UTF-16.
const MAX_CHAT_UNITS: usize = 1700;
const SUPPRESS_EMBEDS: u32 = 1 << 2;
/// An alert remains this long if no member repeats it. It must not end merely because all members have failed.
const ALERT_LIFETIME: Duration = Duration::from_secs(86_400);
/// An alert's end is dated back by this time. If the end is in its future, Alertmanager keeps the alert's earlier lifetime.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
/// An event is an alert for this time.
const EVENT_LIFETIME: Duration = Duration::from_secs(300);

pub(super) struct Envelope<'a> {
    /// The same in each attempt.
    pub id: u128,
    pub scope: &'a str,
    pub sender: &'a str,
    pub now: WallTime,
}

/// What all kinds of notifications have.
struct Fields<'a> {
    event: &'a str,
    level: Level,
    member: Option<&'a str>,
    text: String,
    at: WallTime,
    key: Option<&'a str>,
    code: Option<&'a str>,
    remedy: Option<&'a str>,
}

impl Notification {
    fn fields(&self) -> Fields<'_> {
        let (key, problem) = match self {
            Self::Event { name, level, member, text, at } => {
                let event = *name;
                let member = member.as_deref();
                let text = text.clone();
                return Fields {
                    event,
                    level: *level,
                    member,
                    text,
                    at: *at,
                    key: None,
                    code: None,
                    remedy: None,
                };
            }
            Self::Problem { key, problem, .. } | Self::Resolved { key, problem, .. } => {
                (key, problem)
            }
        };
        let fields = Fields {
            event: "problem",
            level: problem.severity.into(),
            member: problem.member.as_ref().map(MemberName::as_str),
            text: problem.text.clone(),
            at: problem.at,
            key: Some(key),
            code: Some(&problem.code),
            remedy: Some(&problem.remedy),
        };
        match self {
            Self::Resolved { at, .. } => {
                let text = format!("resolved: {}", problem.text);
                Fields {
                    event: "resolved",
                    level: Level::Ok,
                    text,
                    at: *at,
                    remedy: None,
                    ..fields
                }
            }
            _ => fields,
        }
    }
}

/// Some chat services find mentions and links even in a block of code, or in the field `text` of any document.
fn without_markup(text: &str) -> String {
    text.replace('<', "‹").replace('>', "›").replace('@', "＠").replace("](", "] (")
}

fn alert_severity(level: Level) -> &'static str {
    match level {
        Level::Error => "critical",
        Level::Warning => "warning",
        Level::Info | Level::Ok => "info",
    }
}

impl Envelope<'_> {
    /// Only Alertmanager accepts several notifications at once.
    pub fn body(&self, format: WebhookFormat, notifications: &[Notification]) -> Value {
        let Some(first) = notifications.first().map(Notification::fields) else {
            return Value::Null;
        };
        match format {
            WebhookFormat::Howdah => self.document(&first),
            // Google Chat rejects any further field.
            WebhookFormat::Slack => json!({ "text": self.message(&first).replace('&', "&amp;") }),
            WebhookFormat::Discord => {
                json!({ "content": self.message(&first), "allowed_mentions": { "parse": [] }, "flags": SUPPRESS_EMBEDS })
            }
            WebhookFormat::Alertmanager => {
                notifications.iter().flat_map(|notification| self.alerts(notification)).collect()
            }
        }
    }

    fn key(&self, key: &str) -> String {
        format!("{}/{key}", self.scope)
    }

    fn document(&self, fields: &Fields<'_>) -> Value {
        json!({
            "id": format!("{:032x}", self.id),
            "key": fields.key.map(|key| self.key(key)),
            "event": fields.event,
            "level": fields.level,
            "scope": self.scope,
            "member": fields.member,
            "sender": self.sender,
            "at": rfc3339(fields.at),
            "text": without_markup(&format!("{}: {}", self.scope, fields.text)),
            "code": fields.code,
            "remedy": fields.remedy,
        })
    }

    /// A line with the level, the cluster and the sender, and then the text as a block of code.
    fn message(&self, fields: &Fields<'_>) -> String {
        let text = [fields.text.as_str()]
            .into_iter()
            .chain(fields.remedy)
            .collect::<Vec<_>>()
            .join("\n→ ");
        let mut units = 0;
        let fits = |c: &char| {
            units += c.len_utf16();
            units <= MAX_CHAT_UNITS
        };
        let text: String =
            without_markup(&text).replace('`', "'").chars().take_while(fits).collect();
        let level = if fields.event == "resolved" { "resolved" } else { fields.level.name() };
        format!(
            "{} in `{}`, from `{}`\n```\n{text}\n```",
            level.to_uppercase(),
            self.scope,
            self.sender
        )
    }

    /// Alertmanager identifies an alert by all its labels. They therefore follow from the key, and a new severity ends the
    /// alert with the old one.
    fn alerts(&self, notification: &Notification) -> Vec<Value> {
        let fields = notification.fields();
        let later = |lifetime| WallTime(self.now.0.saturating_add(millis(lifetime)));
        let alert = |level, began: WallTime, ends: WallTime| {
            let mut labels = json!({ "scope": self.scope, "severity": alert_severity(level) });
            let mut parts = fields.key.unwrap_or_default().split('/');
            let own = match fields.key {
                Some(key) => [
                    ("alertname", Some("HowdahProblem".to_owned())),
                    ("key", Some(self.key(key))),
                    ("code", parts.next().map(str::to_owned)),
                    ("member", parts.next().map(str::to_owned)),
                ],
                None => [
                    ("alertname", Some("HowdahEvent".to_owned())),
                    ("key", None),
                    ("code", Some(fields.event.to_owned())),
                    ("member", fields.member.map(str::to_owned)),
                ],
            };
            for (name, value) in own {
                if let Some(value) = value.filter(|value| !value.is_empty()) {
                    labels[name] = value.into();
                }
            }
            json!({
                "labels": labels,
                "annotations": {
                    "summary": without_markup(&format!("{}: {}", self.scope, fields.text)),
                    "action": without_markup(fields.remedy.unwrap_or_default()),
                },
                "startsAt": rfc3339(began.min(self.now).min(ends)),
                "endsAt": rfc3339(ends),
            })
        };
        let earlier = WallTime(self.now.0.saturating_sub(millis(CLOCK_TOLERANCE)));
        let ended = |severity: Severity, began| alert(severity.into(), began, earlier);
        match notification {
            Notification::Event { .. } => {
                vec![alert(fields.level, fields.at, later(EVENT_LIFETIME))]
            }
            Notification::Problem { earlier: severity, .. } => {
                let open = alert(fields.level, fields.at, later(ALERT_LIFETIME));
                [open]
                    .into_iter()
                    .chain(severity.map(|severity| ended(severity, fields.at)))
                    .collect()
            }
            Notification::Resolved { problem, .. } => vec![ended(problem.severity, problem.at)],
        }
    }
}
