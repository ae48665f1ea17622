//! The actions of the web page. They are the operations of the command line, with the same checks and audit entries.

mod proposal;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use howdah_core::{MemberName, WallTime};
use howdah_node::NodeHandle;
use howdah_rpc::access::Caller;
use howdah_rpc::control::{
    ActionRequest, Progress, RestartRequest, StartBackupTaskRequest, SwitchoverRequest,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::backups::{self, BeginTask};
use super::end_session::{EndSession, Transaction};
use super::fence::Fence;
use super::pause::Pause;
use crate::local::Local;
use crate::runner;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Switchover,
    Restart,
    Pause,
    Resume,
    Fence,
    Unfence,
    Backup,
    /// Cancel the statement of a blocking session.
    Cancel,
    End,
}

const NAMES: [(&str, Kind); 9] = [
    ("switchover", Kind::Switchover),
    ("restart", Kind::Restart),
    ("pause", Kind::Pause),
    ("resume", Kind::Resume),
    ("fence", Kind::Fence),
    ("unfence", Kind::Unfence),
    ("backup", Kind::Backup),
    ("cancel", Kind::Cancel),
    ("end", Kind::End),
];
/// No member has a longer name.
const MAX_NAME_BYTES: usize = 63;

pub struct Action {
    name: &'static str,
    kind: Kind,
    /// Empty if the action concerns no member, and for the best candidate.
    member: String,
    /// Zero unless the action concerns a session.
    transaction: Transaction,
}

impl Action {
    pub fn requested(request: &ActionRequest) -> Result<Self, Status> {
        Self::parse(&request.query)
            .ok_or_else(|| Status::invalid_argument("this action does not exist"))
    }

    pub fn parse(query: &str) -> Option<Self> {
        let mut fields: BTreeMap<String, String> = serde_urlencoded::from_str(query).ok()?;
        let (name, kind) = NAMES
            .into_iter()
            .find(|(name, _)| fields.get("do").is_some_and(|action| action == name))?;
        // The name appears in a command that the operator may paste into a shell.
        let member = fields.remove("member").unwrap_or_default();
        let is_name =
            member.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        let pid = fields.get("pid").map_or(Ok(0), |text| text.parse()).ok()?;
        let transaction =
            (pid, WallTime(fields.get("began").map_or(Ok(0), |text| text.parse()).ok()?));
        (is_name && member.len() <= MAX_NAME_BYTES).then_some(Self {
            name,
            kind,
            member,
            transaction,
        })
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

    /// The operation continues if the client disconnects.
    pub async fn run(self, local: &Local, caller: &Caller) -> BoxStream<'static, Progress> {
        let node = &local.node;
        let progress = match self.kind {
            Kind::Switchover => runner::start(node, caller, self.switchover()),
            Kind::Restart => runner::start(node, caller, self.restart()),
            Kind::Pause | Kind::Resume => runner::start(node, caller, self.pause()),
            Kind::Fence | Kind::Unfence => runner::start(node, caller, self.fence()),
            Kind::Cancel | Kind::End => runner::start(
                node,
                caller,
                EndSession::new(local, self.transaction, self.kind == Kind::Cancel),
            ),
            Kind::Backup => return stream::iter([Self::begin_backup(node, caller).await]).boxed(),
        };
        ReceiverStream::new(progress).map(Progress::from).boxed()
    }

    async fn begin_backup(node: &Arc<NodeHandle>, caller: &Caller) -> Progress {
        let begun = async {
            backups::run(node, caller, Self::backup(node)?)
                .await
                .map_err(|status| status.message().to_owned())
        };
        let result = begun.await.map(|task| format!("{} has begun the {}", task.member, task.what));
        let done = result.is_ok();
        let text = result.unwrap_or_else(|why| why);
        Progress { text, finished: true, done, ..Progress::default() }
    }
}
