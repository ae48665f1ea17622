//! What an operator sees before an action: its effect, its preconditions, and the equivalent command.

use howdah_core::cluster::operation::{OperationError, Unchanged};
use howdah_core::forecast::Check;
use howdah_core::report::overview::Proposal;
use howdah_core::status::ClusterView;
use howdah_node::NodeHandle;

use super::{Action, Kind};
use crate::commands::{end_session, switchover};
use crate::local::Local;
use crate::queries;
use crate::runner::Perform as _;

type Line = (bool, String, String);

fn line(check: &Check) -> Line {
    (check.unmet.is_none(), check.precondition.to_string(), check.found.to_string())
}

fn condition(precondition: &str, result: Result<(), impl ToString>) -> Line {
    let why = result.err().map(|why| why.to_string().trim_start_matches("refused: ").to_owned());
    (why.is_none(), precondition.to_owned(), why.unwrap_or_default())
}

impl Action {
    pub async fn propose(&self, local: &Local) -> Proposal {
        let node = &local.node;
        let checks = match self.kind {
            Kind::Switchover => {
                switchover::checks(node, &self.switchover()).0.iter().map(line).collect()
            }
            _ => node.with_view(|view| self.checks(node, view)),
        };
        let (title, effect, command) = self.texts(node);
        let mut proposal =
            Proposal { title, effect: effect.to_owned(), command, checks, ..Proposal::default() };
        if matches!(self.kind, Kind::Fence | Kind::Restart) {
            proposal.warning = node
                .with_view(|view| view.report().without_standby(&self.member))
                .unwrap_or_default();
        }
        if let Some(blocker) =
            node.with_view(|view| end_session::blocker(view, self.transaction).cloned())
        {
            proposal.effect = format!("This is {blocker}. {effect}");
            proposal.query = queries::overview::blocking_queries(local)
                .await
                .remove(&blocker.session.pid)
                .unwrap_or_default();
        }
        proposal
    }

    fn session_texts(&self) -> (String, &'static str, String) {
        let pid = self.transaction.0;
        let (title, effect, function) = match self.kind {
            Kind::Cancel => (
                "Cancel the statement of",
                "Its statement fails. Its transaction is rolled back, unless it has a savepoint.",
                "pg_cancel_backend",
            ),
            _ => (
                "End",
                "Its transaction is rolled back, and its client loses the connection.",
                "pg_terminate_backend",
            ),
        };
        (
            format!("{title} process {pid}"),
            effect,
            format!("howdah psql -- -c 'SELECT {function}({pid})'"),
        )
    }

    fn session_checks(&self, view: &ClusterView<'_>) -> Vec<Line> {
        let blocker = end_session::blocker(view, self.transaction);
        let is_safe = blocker
            .filter(|blocker| blocker.can_be_canceled)
            .map(drop)
            .ok_or("end the session instead");
        let mut checks = vec![condition(
            "it blocks other sessions",
            blocker.map(drop).ok_or(Unchanged::NotBlocking),
        )];
        checks.extend((self.kind == Kind::Cancel).then(|| {
            condition(
                "it runs a statement, and has written nothing that must wait for a standby",
                is_safe,
            )
        }));
        checks
    }

    /// The title, the effect and the command.
    fn texts(&self, node: &NodeHandle) -> (String, &'static str, String) {
        let name = self.name;
        let member = &self.member;
        let leads = node.state().held().is_some_and(|record| record.holder.0 == *member);
        let (title, effect) = match self.kind {
            Kind::Switchover => {
                let effect = "The leader stops, and becomes a standby. Writes pause briefly, and none is lost.";
                return match member.as_str() {
                    "" => ("Switch over".to_owned(), effect, "howdah switchover".to_owned()),
                    _ => (
                        format!("Switch over to {member}"),
                        effect,
                        format!("howdah switchover --candidate {member}"),
                    ),
                };
            }
            Kind::Backup => {
                let effect = "The backup is incremental, unless a full one is needed. It continues if you leave this page.";
                return ("Take a backup".to_owned(), effect, "howdah backup run".to_owned());
            }
            Kind::Cancel | Kind::End => return self.session_texts(),
            Kind::Restart if leads => (
                format!("Restart {member}"),
                "This member is the leader. Writes stop until its PostgreSQL is running again.",
            ),
            Kind::Restart => {
                (format!("Restart {member}"), "PostgreSQL restarts, and its sessions end.")
            }
            Kind::Pause => (
                "Turn on maintenance mode".to_owned(),
                "There is no automatic failover until you resume.",
            ),
            Kind::Resume => (
                "Turn off maintenance mode".to_owned(),
                "Howdah starts, stops and promotes PostgreSQL again.",
            ),
            Kind::Fence if leads => (
                format!("Fence {member}"),
                "This member is the leader. If a standby is ready, it takes over; otherwise the cluster has no primary.",
            ),
            Kind::Fence => (
                format!("Fence {member}"),
                "PostgreSQL stops, and stays stopped until you unfence the member.",
            ),
            Kind::Unfence => (format!("Unfence {member}"), "PostgreSQL starts again."),
        };
        let argument = if matches!(self.kind, Kind::Pause | Kind::Resume) { "" } else { member };
        (title, effect, format!("howdah {name} {argument}").trim_end().to_owned())
    }

    fn checks(&self, node: &NodeHandle, view: &ClusterView<'_>) -> Vec<Line> {
        let majority = line(&view.has_majority());
        let state = view.state;
        let unknown = OperationError::NoSuchMember { member: self.member.clone() };
        let exists = condition(
            "the member exists",
            state.members.get(&self.fence().member).map(drop).ok_or(unknown),
        );
        match self.kind {
            Kind::Switchover => Vec::new(),
            Kind::Cancel | Kind::End => [vec![majority], self.session_checks(view)].concat(),
            Kind::Restart => {
                let is_free =
                    state.fenced.get(&self.fence().member).map_or(Ok(()), |_| Err("it is fenced"));
                vec![
                    exists,
                    condition("it is reachable", self.restart().check(view)),
                    condition("it is not fenced", is_free),
                ]
            }
            Kind::Pause => {
                vec![majority, condition("maintenance mode is off", self.pause().check(view))]
            }
            Kind::Resume => {
                vec![majority, condition("maintenance mode is on", self.pause().check(view))]
            }
            Kind::Fence => {
                vec![majority, exists, condition("it is not fenced", self.fence().check(view))]
            }
            Kind::Unfence => {
                vec![majority, exists, condition("it is fenced", self.fence().check(view))]
            }
            Kind::Backup => {
                let running = state
                    .backups
                    .running
                    .as_ref()
                    .map(|run| format!("{} runs the {}", run.runner, run.task));
                vec![
                    majority,
                    condition(
                        "WAL is being archived",
                        state.backups.archive.as_ref().map(drop).ok_or("there is no archive"),
                    ),
                    condition("a member can take the backup", Self::backup(node).map(drop)),
                    condition("no other task is running", running.map_or(Ok(()), Err)),
                ]
            }
        }
    }
}
