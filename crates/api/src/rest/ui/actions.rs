//! The actions of the web page. They are the operations of the command line, with the same checks and audit entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::Response;
use futures::{StreamExt as _, stream};
use howdah_core::MemberName;
use howdah_core::operation::{Check, OperationError};
use howdah_core::report::ClusterView;
use howdah_node::NodeHandle;
use howdah_rpc::access::Caller;
use howdah_rpc::control::{Progress, RestartRequest, StartBackupTaskRequest, SwitchoverRequest};
use tokio_stream::wrappers::ReceiverStream;

use crate::operations::backups::{self, BeginTask};
use crate::operations::fence::Fence;
use crate::operations::pause::Pause;
use crate::operations::switchover;
use crate::runner::{self, Perform};
use crate::ui::forms::{self, Proposal};
use crate::ui::serve;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Switchover,
    Restart,
    Pause,
    Resume,
    Fence,
    Unfence,
    Backup,
}

const NAMES: [(&str, Kind); 7] = [
    ("switchover", Kind::Switchover),
    ("restart", Kind::Restart),
    ("pause", Kind::Pause),
    ("resume", Kind::Resume),
    ("fence", Kind::Fence),
    ("unfence", Kind::Unfence),
    ("backup", Kind::Backup),
];
/// No member has a longer name.
const MAX_NAME_BYTES: usize = 63;

pub(super) struct Action {
    name: &'static str,
    kind: Kind,
    /// Empty if the action concerns no member, and for the best candidate.
    member: String,
}

type Line = (bool, String, String);

fn line(check: &Check) -> Line {
    (check.unmet.is_none(), check.precondition.to_string(), check.found.to_string())
}

fn condition(precondition: &str, result: Result<(), impl ToString>) -> Line {
    let why = result.err().map(|why| why.to_string().trim_start_matches("refused: ").to_owned());
    (why.is_none(), precondition.to_owned(), why.unwrap_or_default())
}

impl Action {
    pub fn parse(query: &str) -> Option<Self> {
        let mut fields: BTreeMap<String, String> = serde_urlencoded::from_str(query).ok()?;
        let (name, kind) =
            NAMES.into_iter().find(|(name, _)| fields.get("do").is_some_and(|it| it == name))?;
        // The name appears in a command that the operator may paste into a shell.
        let member = fields.remove("member").unwrap_or_default();
        let is_name =
            member.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        (is_name && member.len() <= MAX_NAME_BYTES).then_some(Self { name, kind, member })
    }

    fn switchover(&self) -> SwitchoverRequest {
        SwitchoverRequest { candidate: self.member.clone(), ..Default::default() }
    }

    fn restart(&self) -> RestartRequest {
        RestartRequest { member: self.member.clone(), ..Default::default() }
    }

    fn fence(&self) -> Fence {
        Fence { member: MemberName(self.member.clone()), fenced: self.kind == Kind::Fence }
    }

    fn pause(&self) -> Pause {
        Pause { paused: self.kind == Kind::Pause }
    }

    fn backup(node: &NodeHandle) -> Result<BeginTask, String> {
        let request =
            StartBackupTaskRequest { task: "incremental".to_owned(), ..Default::default() };
        BeginTask::requested(node, &request).map_err(|status| status.message().to_owned())
    }

    /// The title, the effect and the command.
    fn texts(&self, node: &NodeHandle) -> (String, &'static str, String) {
        let (name, member) = (self.name, &self.member);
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
        let (majority, state) = (line(&view.has_majority()), view.state);
        let unknown = OperationError::NoSuchMember { member: self.member.clone() };
        let exists = condition(
            "the member exists",
            state.members.get(&self.fence().member).map(drop).ok_or(unknown),
        );
        match self.kind {
            Kind::Switchover => Vec::new(),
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

    pub async fn propose(self, node: &NodeHandle) -> Response {
        let checks = match self.kind {
            Kind::Switchover => {
                switchover::checks(node, &self.switchover()).0.iter().map(line).collect()
            }
            _ => node.with_view(|view| self.checks(node, view)),
        };
        let (title, effect, command) = self.texts(node);
        let proposal = Proposal {
            action: self.name,
            member: self.member,
            title,
            effect: effect.to_owned(),
            command,
            checks,
        };
        serve::html(200, forms::proposal(&node.config.scope, &proposal))
    }

    /// The operation continues if the browser disconnects.
    pub async fn run(self, node: &Arc<NodeHandle>, caller: &Caller) -> Response {
        let beginning = forms::beginning(&node.config.scope, &self.texts(node).0);
        let progress = match self.kind {
            Kind::Switchover => runner::start(node, caller, self.switchover()),
            Kind::Restart => runner::start(node, caller, self.restart()),
            Kind::Pause | Kind::Resume => runner::start(node, caller, self.pause()),
            Kind::Fence | Kind::Unfence => runner::start(node, caller, self.fence()),
            Kind::Backup => {
                return serve::html(200, beginning + &Self::begin_backup(node, caller).await);
            }
        };
        let steps =
            ReceiverStream::new(progress).map(Progress::from).map(|step| match step.finished {
                true => forms::ending(step.done, &step.text),
                false => forms::step(&step.text),
            });
        serve::html_in_parts(stream::iter([beginning]).chain(steps))
    }

    async fn begin_backup(node: &Arc<NodeHandle>, caller: &Caller) -> String {
        let begun = async {
            backups::run(node, caller, Self::backup(node)?)
                .await
                .map_err(|it| it.message().to_owned())
        };
        match begun.await {
            Ok(task) => {
                forms::ending(true, &format!("{} has begun the {}", task.member, task.what))
            }
            Err(why) => forms::ending(false, &why),
        }
    }
}
