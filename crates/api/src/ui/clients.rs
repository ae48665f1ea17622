//! The clients of the primary and the lag of the standbys: four figures with their last hour, and the sessions that block others.

use std::fmt::Write as _;

use howdah_core::report::overview::{BlockerRow, ClientFigure, ClientsPart};
use howdah_core::status::HISTORY_POINTS;
use maud::{Markup, html};

use super::{Visitor, session_action};

const HEIGHT: u64 = 100;
/// A graph whose highest value is 1 would otherwise look alarming.
const MIN_SCALE: u32 = 4;

pub(super) fn section(clients: &ClientsPart, visitor: &Visitor) -> Markup {
    let is_known = |figure: &ClientFigure| {
        figure.value.is_some() || figure.history.iter().any(Option::is_some)
    };
    html! {
        @if clients.figures.iter().any(is_known) {
            section #clients aria-labelledby="clients-title" {
                div.heading { h2 #clients-title { "Activity " small { "now and in the last hour" } } }
                div.figures { @for it in &clients.figures { (figure(it)) } }
                @if !clients.blockers.is_empty() {
                    ul.blockers aria-label="Sessions that block others" { @for it in &clients.blockers { (blocker(it, visitor)) } }
                }
            }
        }
    }
}

fn figure(figure: &ClientFigure) -> Markup {
    let highest = figure.history.iter().flatten().copied().max();
    html! {
        div class=(figure.level.name()) {
            h3 { (figure.name) }
            p {
                strong { @if let Some(value) = figure.value { (value) } @else { "–" } }
                " " small { (figure.detail) }
            }
            svg viewBox={ "0 0 " (HISTORY_POINTS) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                path d=(outline(&figure.history, highest.unwrap_or(0).max(MIN_SCALE))) {}
            }
            small.axis { span { "1 h ago" } @if let Some(highest) = highest { span { "highest: " (highest) } } span { "now" } }
        }
    }
}

/// The area below the values, which ends at the right edge. Zero has a thin line, and an unknown value has none.
fn outline(history: &[Option<u32>], scale: u32) -> String {
    let mut path = format!("M{} {HEIGHT}", HISTORY_POINTS.saturating_sub(history.len()));
    let height = |value: &Option<u32>| {
        value.map_or(0, |value| 3 + u64::from(value) * (HEIGHT - 3) / u64::from(scale))
    };
    for run in history.chunk_by(|one, next| height(one) == height(next)) {
        let _ = write!(path, "V{}h{}", HEIGHT - height(&run[0]), run.len());
    }
    path + &format!("V{HEIGHT}z")
}

fn blocker(blocker: &BlockerRow, visitor: &Visitor) -> Markup {
    let button = |label: &str, only_statement| {
        html! {
            a.button href={ "action?" (session_action(blocker, only_statement)) } aria-label={ (label) ": " (blocker.session) } { (label) }
        }
    };
    html! {
        li id={ "blocker-" (blocker.pid) } {
            div {
                p { strong.sentence { (blocker.session) } }
                p { "It " (blocker.state) "." }
                @if !blocker.query.is_empty() { code.query { (blocker.query) } }
            }
            div {
                p { strong { (blocker.waiting) } }
                ul { @for waiter in &blocker.waiters { li { small { (waiter) } } } }
            }
            div.buttons {
                @if visitor.may_operate && blocker.can_be_canceled { (button("Cancel statement", true)) }
                @if visitor.may_operate && blocker.can_be_ended { (button("End session", false)) }
            }
        }
    }
}
