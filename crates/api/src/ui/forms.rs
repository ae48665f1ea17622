//! The pages for signing in, for actions, and for errors. They work without the script.

use howdah_core::report::Level;
use howdah_core::report::overview::Proposal;
use howdah_core::text::plain;
use maud::{Markup, html};

use super::{brand, document, with_code};

fn narrow(scope: &str, title: &str, contents: &Markup) -> String {
    let body = html! {
        div.narrow {
            header { (brand(scope)) }
            main { section.form { h1 { (title) } (contents) } }
        }
    };
    document(&format!("{title} · {scope}"), Level::Info, &body)
}

pub fn error(scope: &str, title: &str, hint: &str) -> String {
    narrow(
        scope,
        title,
        &html! { p { (with_code(&plain(hint))) } p { a href="./" { "Back to the cluster" } } },
    )
}

/// `refusal` says why the visitor is here, or why the last attempt has failed.
pub(crate) fn sign_in(scope: &str, refusal: Option<&str>, has_password: bool) -> String {
    let contents = html! {
        @if let Some(refusal) = refusal { p.result.error role="alert" { (plain(refusal)) } }
        form method="post" action="login" {
            // The name under which a password manager saves the token.
            input hidden autocomplete="username" value=(plain(scope));
            label for="token" { "Token" }
            input #token type="password" name="token" required autocomplete="current-password";
            button { "Sign in" }
            @if has_password { a href="password" { "Use the password instead" } }
        }
        p.equivalent { "An administrator creates a token with" code.command { "howdah token create NAME --role operator" } }
    };
    narrow(scope, "Sign in", &contents)
}

/// The form is sent to the address of this page.
pub fn proposal(scope: &str, proposal: &Proposal) -> String {
    let is_possible = proposal.checks.iter().all(|(is_met, ..)| *is_met);
    let contents = html! {
        p { (plain(&proposal.effect)) }
        @if !proposal.query.is_empty() { code.query { (plain(&proposal.query)) } }
        @if !proposal.warning.is_empty() { p.result.warning { (plain(&proposal.warning)) } }
        h2 { "Preconditions" }
        ul.checks {
            @for (is_met, precondition, found) in &proposal.checks {
                li class=(if *is_met { "ok" } else { "error" }) {
                    span.mark aria-hidden="true" {}
                    span { span.unseen { (if *is_met { "Met: " } else { "Not met: " }) } (precondition) }
                    small { (with_code(&plain(found))) }
                }
            }
        }
        form method="post" {
            button disabled[!is_possible] { (plain(&proposal.title)) }
            a href="./" { "Back" }
        }
        p.equivalent { "The same on the command line:" code.command { (plain(&proposal.command)) } }
    };
    narrow(scope, &plain(&proposal.title), &contents)
}

/// The page of a running action is sent in parts: this one, each [`step`], and the [`ending`].
pub(super) fn beginning(scope: &str, title: &str) -> String {
    let page = narrow(scope, &plain(title), &html! { ol.steps {} });
    page.rsplit_once("</ol>").map_or(page.clone(), |(beginning, _)| beginning.to_owned())
}

pub(super) fn step(text: &str) -> String {
    html! { li { (with_code(&plain(text))) } }.into_string()
}

pub(super) fn ending(is_done: bool, text: &str) -> String {
    let result = html! {
        p #result .result .(if is_done { "ok" } else { "error" }) role="status" { (with_code(&plain(text))) }
        p { a.button href="./" { "Back to the cluster" } }
    };
    format!("</ol>{}</section></main></div></body></html>", result.into_string())
}
