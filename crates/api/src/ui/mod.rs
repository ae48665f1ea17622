//! The web page (docs/monitoring.md). This module renders it, and knows nothing of credentials or of the source of its data:
//! `rest` serves it on a member, `separate_proxy` on `howdah proxy`, and the command line for `howdah ui`.

mod clients;
mod cluster;
pub mod forms;
mod history;
mod members;
pub mod serve;

use howdah_core::WallTime;
use howdah_core::report::Level;
use howdah_core::report::overview::{BlockerRow, Fact, Overview};
use maud::{DOCTYPE, Markup, html};

pub use cluster::{live_part, page};

/// The logo: a howdah, the seat with a canopy on an elephant's back.
const LOGO: &str = "M12 1 3 7v2h2v6H3v2c2 4 5 6 9 6s7-2 9-6v-2h-2V9h2V7zM7 9h4v6H7zm6 0h4v6h-4z";

/// Who is looking at the page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visitor {
    /// `None` without credentials.
    pub name: Option<String>,
    pub may_operate: bool,
    /// The page has a form for tokens. That of a proxy has none.
    pub may_sign_in: bool,
    /// The token is in a cookie.
    pub may_sign_out: bool,
    pub links: Links,
}

impl Visitor {
    /// The user who has asked for this overview.
    pub fn of(overview: &Overview) -> Self {
        let name = Some(overview.user.clone()).filter(|name| !name.is_empty());
        Self { name, may_operate: overview.may_operate, ..Self::default() }
    }
}

/// The pages of members to which a page links. Without TLS, a member refuses other machines, unless its page is public.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Links {
    None,
    /// Those with TLS, or on the loopback address.
    #[default]
    Private,
    All,
}

impl Links {
    fn include(self, address: &str) -> bool {
        let is_private = ["https://", "http://127.", "http://localhost:", "http://[::1]"]
            .iter()
            .any(|prefix| address.starts_with(prefix));
        self == Self::All || self == Self::Private && is_private
    }
}

fn document(title: &str, level: Level, body: &Markup) -> String {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                link rel="icon" href={ "icon-" (level.name()) ".svg" };
                link rel="stylesheet" href="ui.css";
            }
            body { (body) }
        }
    };
    document.into_string()
}

fn brand(scope: &str) -> Markup {
    html! {
        a.brand href="./" {
            svg viewBox="0 0 24 24" aria-hidden="true" { path fill-rule="evenodd" d=(LOGO) {} }
            (scope)
        }
    }
}

/// A time in UTC. It has a date unless it is on the same day as `now`.
pub fn time_of_day(at: WallTime, now: WallTime) -> String {
    const DAY_MS: u64 = 86_400_000;
    let format = if at.0 / DAY_MS == now.0 / DAY_MS { "%H:%M:%S" } else { "%b %-d %H:%M" };
    let time = i64::try_from(at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map(|time| time.strftime(format).to_string()).unwrap_or_default()
}

fn time(at: WallTime, now: WallTime) -> Markup {
    html! { time datetime=(howdah_node::clock::rfc3339(at)) { (time_of_day(at, now)) } }
}

/// A text in which commands are between backticks.
fn with_code(text: &str) -> Markup {
    let is_balanced = text.matches('`').count().is_multiple_of(2);
    html! {
        @if is_balanced {
            @for (nth, part) in text.split('`').enumerate() {
                @if nth % 2 == 1 { code { (part) } } @else { (part) }
            }
        } @else { (text) }
    }
}

fn facts(facts: &[Fact]) -> Markup {
    html! {
        dl.facts {
            @for fact in facts {
                div class=(fact.level.name()) { dt { (fact.name) } dd { (with_code(&fact.value)) } }
            }
        }
    }
}

/// The address of the page that shows the preconditions of an action.
fn action_url(action: &str, member: &str) -> String {
    let fields = [("do", action), ("member", member)];
    let query = serde_urlencoded::to_string(&fields[..if member.is_empty() { 1 } else { 2 }]);
    format!("action?{}", query.unwrap_or_default())
}

/// The query of the action that ends a blocking session, or cancels its statement.
pub fn session_action(blocker: &BlockerRow, only_statement: bool) -> String {
    let action = if only_statement { "cancel" } else { "end" };
    format!("do={action}&pid={}&began={}", blocker.pid, blocker.began.0)
}

#[cfg(test)]
mod tests;
