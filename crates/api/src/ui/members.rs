//! The table of members.

use howdah_core::message::size;
use howdah_core::report::overview::{MemberRow, Overview};
use howdah_core::status::Usage;
use maud::{Markup, html};

use super::{Visitor, action_url, with_code};

/// As in the alert rules.
const HIGH_PERCENT: u64 = 80;

pub(super) fn table(overview: &Overview, visitor: &Visitor) -> Markup {
    let (pause, label) = if overview.paused { ("resume", "Resume") } else { ("pause", "Pause") };
    html! {
        section #members aria-labelledby="members-title" {
            div.heading {
                h2 #members-title { "Members " small { "as seen by " (overview.seen_from) } }
                @if visitor.may_operate && overview.accepts_commands() {
                    @if overview.members.iter().any(|member| can_take_over(member, overview)) {
                        a.button href=(action_url("switchover", "")) { "Switch over" }
                    }
                    a.button href=(action_url(pause, "")) { (label) }
                }
            }
            table {
                thead { tr {
                    th scope="col" { "Member" } th scope="col" { "Role" } th scope="col" { "State" }
                    th.number scope="col" { "Lag" } th scope="col" { "Clients" } th scope="col" { "Disk" }
                    @if visitor.may_operate { th scope="col" { span.unseen { "Actions" } } }
                } }
                @for member in &overview.members { (rows(member, overview, visitor)) }
            }
        }
    }
}

fn can_take_over(member: &MemberRow, overview: &Overview) -> bool {
    overview.has_leader() && !member.leads && !member.cannot_lead
}

fn rows(member: &MemberRow, overview: &Overview, visitor: &Visitor) -> Markup {
    let clients = |usage: Usage| (usage.used.to_string(), format!("of {}", usage.limit));
    let disk =
        |usage: Usage| (format!("{} %", usage.percent()), format!("of {}", size(usage.limit)));
    html! {
        tbody class=(member.level.name()) {
            tr {
                th scope="row" { span.mark aria-hidden="true" {} (member.name) small { (member.host) } }
                td.role {
                    span.label.leader[member.leads] { (member.role) }
                    @if !member.tags.is_empty() { small { (member.tags.join(", ")) } }
                }
                td.state { span { (member.state) } small { (with_code(&member.activity)) } }
                td.number.lag data-label="Lag" { @if member.lag.is_empty() { (nothing()) } @else { (member.lag) } }
                td.usage data-label="Clients" { (gauge(member.load.connections, clients)) }
                td.usage data-label="Disk" { (gauge(member.load.volume, disk)) }
                @if visitor.may_operate { td.actions { @if !member.is_witness { (actions(member, overview)) } } }
            }
            @for problem in &member.problems {
                tr.problem { td colspan=(6 + u8::from(visitor.may_operate)) {
                    p class=(problem.level.name()) { strong { (with_code(&problem.what)) } " " span { (with_code(&problem.remedy)) } }
                } }
            }
        }
    }
}

fn nothing() -> Markup {
    html! { span.nothing { "–" } }
}

/// The Content-Security-Policy forbids styles in attributes, so the bar is an image.
fn gauge(usage: Option<Usage>, text: impl Fn(Usage) -> (String, String)) -> Markup {
    let Some(usage) = usage else { return nothing() };
    let (value, limit) = text(usage);
    html! {
        div.gauge.high[usage.percent() > HIGH_PERCENT] {
            span { (value) } " " span.limit { (limit) }
            svg aria-hidden="true" { rect width={ (usage.percent()) "%" } height="100%" {} }
        }
    }
}

fn actions(member: &MemberRow, overview: &Overview) -> Markup {
    let link = |action: &str, label: &str| {
        html! {
            a href=(action_url(action, &member.name)) aria-label={ (label) ": " (member.name) } { (label) }
        }
    };
    html! {
        @if member.fenced {
            @if overview.accepts_commands() { (link("unfence", "Unfence")) }
        } @else {
            @if can_take_over(member, overview) { (link("switchover", "Make leader")) }
            @if !member.is_unreachable { (link("restart", "Restart")) }
            @if overview.accepts_commands() { (link("fence", "Fence")) }
        }
    }
}
