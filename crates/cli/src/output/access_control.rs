//! Output of `token` and `audit`.

use howdah_rpc::control::{AuditEntry, CreateTokenResponse, TokenEntry};
use serde::Serialize;

use super::{table, time};

/// A new token, in JSON and YAML. It is never shown again.
#[derive(Debug, Serialize)]
pub struct CreatedTokenView {
    name: String,
    role: String,
    token: String,
    expires: String,
}

impl CreatedTokenView {
    pub fn new(name: &str, role: &str, created: &CreateTokenResponse) -> Self {
        Self {
            name: name.to_owned(),
            role: role.to_owned(),
            token: created.token.clone(),
            expires: time(created.expires_ms),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct RevokedView {
    pub revoked: String,
}

/// A token, in JSON and YAML.
#[derive(Debug, Serialize)]
pub struct TokenView {
    name: String,
    role: String,
    /// Who created the token.
    by: String,
    /// When the token was created.
    made: String,
    expires: String,
    state: &'static str,
}

impl From<&TokenEntry> for TokenView {
    fn from(entry: &TokenEntry) -> Self {
        Self {
            name: entry.name.clone(),
            role: entry.role.clone(),
            by: entry.by.clone(),
            made: time(entry.made_ms),
            expires: time(entry.expires_ms),
            state: if entry.expired { "expired" } else { "good" },
        }
    }
}

pub fn tokens(views: &[TokenView]) -> String {
    let row = |view: &TokenView| {
        let expires = if view.expires.is_empty() { "never" } else { &view.expires };
        [&view.name, &view.role, &view.by, &view.made, expires, view.state]
            .map(str::to_owned)
            .into()
    };
    let rows: Vec<Vec<String>> = views.iter().map(row).collect();
    table(&["Name", "Role", "Created by", "Created", "Expires", "State"], &rows, &[])
}

/// A command in the audit log, in JSON and YAML.
#[derive(Debug, Serialize)]
pub struct AuditView {
    at: String,
    who: String,
    /// The address of the client.
    from: String,
    /// The member that received the command.
    through: String,
    what: String,
    /// `done`, `not done`, or `open` if no result was recorded.
    outcome: &'static str,
    /// The last message of the command.
    text: String,
    /// When the command ended.
    ended: String,
}

impl From<&AuditEntry> for AuditView {
    fn from(entry: &AuditEntry) -> Self {
        let outcome = match (entry.ended, entry.done) {
            (false, _) => "open",
            (true, true) => "done",
            (true, false) => "not done",
        };
        Self {
            at: time(entry.at_ms),
            who: entry.who.clone(),
            from: entry.from.clone(),
            through: entry.through.clone(),
            what: entry.what.clone(),
            outcome,
            text: entry.text.clone(),
            ended: time(entry.ended_ms),
        }
    }
}

/// One long cell would widen all lines of the table. JSON and YAML contain the whole text.
fn shortened(text: &str) -> String {
    const MAX_WIDTH: usize = 80;
    match text.char_indices().nth(MAX_WIDTH) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

pub fn audit(views: &[AuditView]) -> String {
    match super::wrap::columns() {
        Some(_) => narrow_audit(views),
        None => wide_audit(views),
    }
}

/// For a terminal: all long texts are in the last column, which is broken into lines.
fn narrow_audit(views: &[AuditView]) -> String {
    let row = |view: &AuditView| {
        let details = [
            ("", shortened(&view.what)),
            (", from ", view.from.clone()),
            (", through ", view.through.clone()),
            (": ", view.text.clone()),
        ];
        let known = details.into_iter().filter(|(_, value)| !value.is_empty());
        let what = known.map(|(before, value)| before.to_owned() + &value).collect();
        vec![view.at.clone(), shortened(&view.who), view.outcome.to_owned(), what]
    };
    table(&["When", "Who", "Outcome", "What"], &views.iter().map(row).collect::<Vec<_>>(), &[])
}

fn wide_audit(views: &[AuditView]) -> String {
    let row = |view: &AuditView| {
        let cells = [&view.at, &view.who, &view.from, &view.through, &view.what, view.outcome];
        cells.map(shortened).into_iter().chain([view.text.clone()]).collect()
    };
    let rows: Vec<Vec<String>> = views.iter().map(row).collect();
    table(&["When", "Who", "From", "Through", "What", "Outcome", "How it ended"], &rows, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_command_does_not_widen_the_table() {
        let view = |what: String| AuditView::from(&AuditEntry { what, ..AuditEntry::default() });
        let shown = audit(&[view("ä".repeat(500)), view("pause".into())]);
        assert!(shown.lines().all(|line| line.chars().count() < 160), "{shown}");
    }

    #[test]
    fn command_without_a_result_is_open() {
        let entry = AuditEntry {
            at_ms: 1_700_000_000_000,
            who: "operator alice (certificate)".into(),
            from: "10.0.0.9:4711".into(),
            through: "n2".into(),
            what: "switch over to n3".into(),
            ..AuditEntry::default()
        };
        let shown = audit(&[AuditView::from(&entry)]);
        assert!(shown.contains("alice") && shown.contains("open"), "{shown}");
        let narrow = narrow_audit(&[AuditView::from(&entry)]);
        assert!(narrow.contains("switch over to n3, from 10.0.0.9:4711, through n2\n"), "{narrow}");
        let ended = AuditEntry { ended: true, done: false, text: "refused".into(), ..entry };
        assert!(audit(&[AuditView::from(&ended)]).contains("not done"));
    }
}
