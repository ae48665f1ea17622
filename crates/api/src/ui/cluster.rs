//! The page about the cluster. It answers, in this order: does the cluster accept writes, what is each member doing, can
//! the data be restored, who led when and why, and what has happened.

use howdah_core::report::overview::Overview;
use howdah_core::report::{Level, Summary};
use maud::{Markup, html};

use super::{
    Links, Visitor, action_url, brand, clients, document, facts, history, members, with_code,
};

pub fn page(overview: &Overview, visitor: &Visitor) -> String {
    let others = overview
        .members
        .iter()
        .filter(|row| row.name != overview.seen_from && visitor.links.include(&row.page));
    let advises_ui = visitor.links != Links::None && others.clone().next().is_none();
    let body = html! {
        p #disconnected role="alert" hidden {
            strong { "No response for " span #silence {} "." }
            " The data below is out of date."
            @for (nth, member) in others.enumerate() {
                @if nth == 0 { " Try " } @else { " or " }
                a href=(member.page) { (member.name) }
            }
            @if advises_ui { " The page of " code { "howdah ui" } " continues when a member fails." }
        }
        p #announcement .unseen role="status" {}
        (live_part(overview, visitor))
        script src="ui.js" {}
    };
    document(&title(overview), overview.summary.level, &body)
}

/// A pinned tab shows only the beginning.
fn title(overview: &Overview) -> String {
    let leader = overview.members.iter().find(|member| member.leads);
    let state = match (overview.summary.level, leader) {
        (Level::Ok, Some(leader)) => &leader.name,
        _ => overview.summary.headline.rsplit("; ").next().unwrap_or_default(),
    };
    format!("{state} · {}", overview.scope)
}

/// The part that the script keeps up to date.
pub fn live_part(overview: &Overview, visitor: &Visitor) -> Markup {
    let summary = &overview.summary;
    html! {
        (header(overview, visitor))
        main data-state=(summary.state) data-level=(summary.level.name()) data-title=(title(overview)) {
            (banner(summary))
            (members::table(overview, visitor))
            (clients::section(&overview.clients, visitor))
            div.columns {
                div {
                    (safeguards(overview, visitor))
                    (history::terms(overview))
                    @if let Some(leadership) = &overview.leadership { (history::leadership(leadership, overview.now)) }
                }
                div {
                    (history::entries(overview))
                }
            }
        }
    }
}

fn safeguards(overview: &Overview, visitor: &Visitor) -> Markup {
    html! {
        section #safeguards aria-labelledby="safeguards-title" {
            div.heading {
                h2 #safeguards-title { "Backups and drills" }
                @if visitor.may_operate && overview.has_backups && overview.has_leader() {
                    a.button href=(action_url("backup", "")) { "Back up" }
                }
            }
            (facts(&overview.safeguards))
        }
    }
}

fn header(overview: &Overview, visitor: &Visitor) -> Markup {
    html! {
        header {
            (brand(&overview.scope))
            ul.tagline { @for fact in &overview.facts { li { (fact) } } }
            @if overview.members.iter().all(|member| visitor.links.include(&member.page)) {
                nav aria-label="This page on each member" {
                    @for member in &overview.members {
                        @let is_here = member.name == overview.seen_from;
                        @let page = if is_here && visitor.may_sign_in { "./" } else { &member.page };
                        a href=(page) aria-current=[is_here.then_some("true")] { (member.name) }
                    }
                }
            }
            div.visitor {
                @if let Some(name) = &visitor.name { span { (name) } }
                @if visitor.may_sign_out {
                    form method="post" action="logout" { button.link { "Sign out" } }
                } @else if visitor.may_sign_in && !visitor.may_operate {
                    a href="login" { "Sign in" }
                }
            }
        }
    }
}

fn banner(summary: &Summary) -> Markup {
    html! {
        section #summary class=(summary.level.name()) aria-labelledby="headline" {
            span.mark aria-hidden="true" {}
            div {
                h1 #headline { (summary.headline) }
                @for detail in &summary.details { p { (with_code(detail)) } }
                @if !summary.outlook.is_empty() { p.outlook { (with_code(&summary.outlook)) } }
            }
            @if !summary.command.is_empty() { code.command { (summary.command) } }
        }
    }
}
