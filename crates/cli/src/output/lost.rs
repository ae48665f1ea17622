//! Output of `history --lost`.

use std::fmt::Write as _;

use howdah_rpc::control::Rescue;
use serde::Serialize;

use super::{lsn, table};

/// The diverged WAL that members saved before a rewind or a copy removed it.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    rescues: Vec<RescueView>,
    /// Members that did not answer.
    not_heard: Vec<Unreachable>,
}

#[derive(Debug, Serialize)]
struct Unreachable {
    member: String,
    why: String,
}

/// Saved WAL of one member, with its first transactions.
#[derive(Debug, Serialize)]
struct RescueView {
    member: String,
    directory: String,
    /// The timeline of the fork point, which the saved WAL and the cluster's history have in common.
    timeline: u32,
    fork_lsn: String,
    end_lsn: String,
    commits: u64,
    transactions: Vec<TransactionView>,
    /// Why transactions could not be read; empty if there was no error.
    unread: String,
    /// Files that were not saved because of the limit for their total size.
    left_out: Vec<String>,
}

#[derive(Debug, Serialize)]
struct TransactionView {
    xid: u32,
    lsn: String,
    kind: String,
    detail: String,
}

impl Report {
    /// Adds one member's answer.
    pub fn add(&mut self, rescues: &[Rescue]) {
        self.rescues.extend(rescues.iter().map(|rescue| {
            RescueView {
                member: rescue.member.clone(),
                directory: rescue.directory.clone(),
                timeline: rescue.timeline,
                fork_lsn: lsn(rescue.fork_lsn),
                end_lsn: lsn(rescue.end_lsn),
                commits: rescue.commits,
                transactions: rescue
                    .transactions
                    .iter()
                    .map(|one| TransactionView {
                        xid: one.xid,
                        lsn: one.lsn.clone(),
                        kind: one.kind.clone(),
                        detail: one.detail.clone(),
                    })
                    .collect(),
                unread: rescue.unread.clone(),
                left_out: rescue.left_out.clone(),
            }
        }));
    }

    /// Adds a member that did not answer. It may have lost transactions, too.
    pub fn add_unreachable(&mut self, member: &str, why: String) {
        self.not_heard.push(Unreachable { member: member.to_owned(), why });
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        if self.rescues.is_empty() {
            text += "No member has saved WAL of lost transactions. Only a former leader that has returned can show them; \
                     without it, compare the data with your application's records.\n";
        }
        for rescue in &self.rescues {
            let complete = rescue.unread.is_empty() && rescue.left_out.is_empty();
            let at_least = if complete { "" } else { "at least " };
            let _ = writeln!(
                text,
                "{}: {at_least}{} commits between {} and {} on timeline {}, saved in {}",
                rescue.member,
                rescue.commits,
                rescue.fork_lsn,
                rescue.end_lsn,
                rescue.timeline,
                rescue.directory
            );
            if !rescue.unread.is_empty() {
                let _ = writeln!(text, "  not all transactions could be read: {}", rescue.unread);
            }
            if !rescue.left_out.is_empty() {
                let _ = writeln!(
                    text,
                    "  files that were not saved because of the size limit: {}",
                    rescue.left_out.join(", ")
                );
            }
            let rows: Vec<Vec<String>> = rescue
                .transactions
                .iter()
                .map(|one| {
                    let detail = one.detail.clone();
                    vec![one.xid.to_string(), one.lsn.clone(), one.kind.clone(), detail]
                })
                .collect();
            if !rows.is_empty() {
                text += &table(&["Xid", "LSN", "Kind", "When"], &rows, &[0, 1]);
            }
        }
        for Unreachable { member, why } in &self.not_heard {
            let _ = writeln!(text, "{member} did not report its lost transactions: {why}");
        }
        text
    }
}
