//! Who led when and why, and the latest events.

use std::time::Duration;

use howdah_core::WallTime;
use howdah_core::message::{duration, precise_duration};
use howdah_core::report::overview::{Leadership, Overview, OverviewEntry};
use maud::{Markup, html};

use super::{facts, time, time_of_day, with_code};

/// Short terms and outages get this width, so that they can be seen.
const MIN_PERCENT: f64 = 0.4;

pub(super) fn terms(overview: &Overview) -> Markup {
    let Some(first) = overview.terms.first() else { return html! {} };
    let whole_ms = overview.now.0.saturating_sub(first.from.0).max(1) as f64;
    let bar = |from: WallTime, ms: u64, class: &str| {
        let width = (ms as f64 * 100.0 / whole_ms).clamp(MIN_PERCENT, 100.0);
        let left =
            (from.0.saturating_sub(first.from.0) as f64 * 100.0 / whole_ms).min(100.0 - width);
        html! { rect class=(class) x=(format!("{left:.1}%")) width=(format!("{width:.1}%")) height="100%" {} }
    };
    let shown = overview.leadership.as_ref().map(|leadership| leadership.epoch);
    let outage_ms: u64 = overview.outages.iter().map(|outage| outage.duration_ms).sum();
    html! {
        section #history aria-labelledby="history-title" {
            div.heading { h2 #history-title { "Leader history " small { "since " (time(first.from, overview.now)) " UTC" } } }
            @for member in overview.members.iter().filter(|member| !member.is_witness) {
                @let terms = overview.terms.iter().filter(|term| term.leader == member.name);
                @let total: Duration = terms.clone().map(|term| term.to.since(term.from)).sum();
                div.track {
                    span { (member.name) }
                    svg {
                        @for term in terms {
                            a href={ "?epoch=" (term.epoch) } aria-label={ "Why " (term.leader) " led from " (time_of_day(term.from, overview.now)) } {
                                (bar(term.from, term.to.0.saturating_sub(term.from.0), if shown == Some(term.epoch) { "shown" } else { "term" }))
                            }
                        }
                    }
                    span.number { @if total.is_zero() { "–" } @else { (duration(total)) } }
                }
            }
            div.track.outages {
                span { "Outages" }
                svg aria-hidden="true" { @for outage in &overview.outages { (bar(outage.began, outage.duration_ms, "outage")) } }
                span.number { @if outage_ms == 0 { "none" } @else { (precise_duration(outage_ms)) } }
            }
        }
    }
}

pub(super) fn leadership(leadership: &Leadership, now: WallTime) -> Markup {
    html! {
        section #leadership aria-labelledby="leadership-title" {
            div.heading {
                h2 #leadership-title { (leadership.title) " " small { "from " (time(leadership.at, now)) " UTC" } }
            }
            p { (leadership.reason) }
            @if !leadership.ballots.is_empty() {
                table {
                    thead { tr { th scope="col" { "Candidate" } th scope="col" { "End of WAL" } th scope="col" { "Result" } } }
                    tbody {
                        @for [member, position, result] in &leadership.ballots {
                            tr { th scope="row" { (member) } td.position { (position) } td { (result) } }
                        }
                    }
                }
            }
            @if !leadership.facts.is_empty() { (facts(&leadership.facts)) }
        }
    }
}

pub(super) fn entries(overview: &Overview) -> Markup {
    let line = |entry: &OverviewEntry| {
        html! {
            (with_code(&entry.text))
            @if !entry.by.is_empty() { " " span.user { span.unseen { "by " } (entry.by) } }
            @if !entry.outage.is_empty() { " " span.outage { (entry.outage) " outage" } }
        }
    };
    html! {
        section #events aria-labelledby="events-title" {
            div.heading { h2 #events-title { "Events " small { "times in UTC" } } }
            @if overview.entries.is_empty() { p.nothing { "None yet." } } @else {
                ol {
                    @for entry in &overview.entries {
                        li id=(entry.id) {
                            (time(entry.at, overview.now))
                            @if entry.steps.is_empty() { p { (line(entry)) } } @else {
                                details {
                                    summary { (line(entry)) }
                                    ol { @for (at, text) in &entry.steps { li { (time(*at, entry.at)) p { (with_code(text)) } } } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
