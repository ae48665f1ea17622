//! Replaces the Raft group by a new one (rule S12).
//!
//! One node founds the successor. Every `Hello` names the newest group that its sender knows, so each other node learns
//! of the successor at the first contact in either direction. Unless it has a reason not to (see `greeting`), it
//! then ends, sets its store aside, and joins as a new node.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use howdah_core::cluster::plans::recovery::NewGroup;
use howdah_core::cluster::recovery::LastEntry;
use howdah_core::options::raft::ADOPT;
use howdah_core::{ClusterId, ClusterState, MemberName, NodeId, WallTime};
use howdah_rpc::channel::refused_certificate;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use crate::Options;
use crate::address::{self, greet};
use crate::context::{Fatal, NodeContext};
use crate::node::NodeCore;
use crate::store::{Applied, LogReader, Opened, Start, Successor};

const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between the calls to members that may be in another group.
const CALL_INTERVAL: Duration = Duration::from_secs(1);
/// A node asks all others when it has had no quorum for this number of maximum election timeouts.
const ASK_AFTER: u32 = 5;
/// The operator's request is answered before the node ends.
const ANSWER_TIME: Duration = Duration::from_millis(200);

/// What one node has of the log. Entries that are not known to be committed are included, because they may be.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogCopy {
    pub node_id: NodeId,
    pub last: LastEntry,
    /// The state after that entry.
    pub state: ClusterState,
    pub has_quorum: bool,
    /// Time since the last contact with a majority; `None` if there was none since the node has started.
    pub contact_age: Option<Duration>,
    /// The Raft leader on whose messages these two rest, unless it is this node.
    heard_from: Option<NodeId>,
}

/// The nodes of this group that answer.
#[derive(Debug)]
pub struct Survey {
    pub copies: BTreeMap<MemberName, LogCopy>,
    pub newest: LogCopy,
    /// A node answers, but its version cannot take part in a recovery.
    pub has_old_node: bool,
    /// The members that run with a node that has no group.
    pub without_log: BTreeMap<MemberName, NodeId>,
    /// The members at whose address a server answers with another certificate.
    pub other_certificate: Vec<MemberName>,
}

impl LogCopy {
    /// A group that begins with this copy, and is founded by this node of `member`.
    pub fn new_group(&self, member: MemberName, node: NodeId, now: WallTime) -> NewGroup {
        let id = ClusterId(rand::random_range(1..u64::MAX));
        NewGroup { id, now, member, node, last_entry: self.last }
    }

    async fn of_store(opened: &Opened) -> io::Result<Self> {
        let applied = opened.machine.applied().borrow().clone();
        Self::read(opened.identity.node_id, applied, opened.log.reader()).await
    }

    async fn read(node_id: u64, applied: Applied, mut log: LogReader) -> io::Result<Self> {
        let mut state = Arc::unwrap_or_clone(applied.state);
        let last = log.last();
        for entry in log.try_get_log_entries(applied.index + 1..).await? {
            if let EntryPayload::Normal(logged) = entry.payload {
                state.apply(entry.log_id.index, logged.command().map_err(io::Error::other)?);
            }
        }
        let (term, leader, index) =
            last.map(|id| (id.leader_id.term, id.leader_id.node_id, id.index)).unwrap_or_default();
        let node_id = NodeId(node_id);
        let last = (term, leader, index.max(applied.index));
        Ok(Self { node_id, last, state, has_quorum: false, contact_age: None, heard_from: None })
    }

    pub(crate) async fn of(core: &NodeCore) -> io::Result<Self> {
        let applied = core.applied.borrow().clone();
        let copy = Self::read(core.context.me, applied, core.log.clone()).await?;
        let status = core.current_status();
        let heard_from = core.last_leader_contact().borrow().map(|(sender, _)| NodeId(sender));
        let heard_from = heard_from.filter(|_| !status.is_leader);
        Ok(Self { has_quorum: status.quorum, contact_age: core.contact_age(), heard_from, ..copy })
    }
}

impl Survey {
    /// A Raft leader continues to send messages after it has lost its majority, so its own answer counts.
    fn prefer_leaders(mut self) -> Self {
        let nodes: Vec<NodeId> = self.copies.values().map(|copy| copy.node_id).collect();
        for copy in self.copies.values_mut() {
            if copy.heard_from.is_some_and(|leader| nodes.contains(&leader)) {
                (copy.has_quorum, copy.contact_age) = (false, None);
            }
        }
        self
    }
}

pub(crate) async fn survey(core: &NodeCore) -> io::Result<Survey> {
    let own = LogCopy::of(core).await?;
    let copies = BTreeMap::from([(core.context.options.member.clone(), own.clone())]);
    let without_log = BTreeMap::new();
    let other_certificate = Vec::new();
    let mut asked = Vec::new();
    let mut survey =
        Survey { copies, newest: own, has_old_node: false, without_log, other_certificate };
    // A newer copy can name further members, or other addresses.
    loop {
        let members = survey.newest.state.all_members();
        let members: Vec<_> = members
            .map(|(name, member)| (name.clone(), member.control_address.clone()))
            .filter(|member| !survey.copies.contains_key(&member.0) && !asked.contains(member))
            .collect();
        if members.is_empty() {
            return Ok(survey.prefer_leaders());
        }
        let answers = join_all(members.iter().map(|(name, at)| ask(&core.context, name, at))).await;
        for ((name, _), answer) in members.iter().zip(answers) {
            match answer {
                Err(NoCopy::OldVersion) => survey.has_old_node = true,
                Err(NoCopy::NoGroup(node)) => _ = survey.without_log.insert(name.clone(), node),
                Err(NoCopy::OtherCertificate) => survey.other_certificate.push(name.clone()),
                Ok(_) | Err(NoCopy::Silent) => {}
            }
            let is_of_member = |copy: &LogCopy| {
                copy.state.any_member(name).is_some_and(|member| member.node_id == copy.node_id)
            };
            let Some(copy) = answer.ok().filter(is_of_member) else { continue };
            if copy.last > survey.newest.last {
                survey.newest = copy.clone();
            }
            survey.copies.insert(name.clone(), copy);
        }
        asked.extend(members);
    }
}

enum NoCopy {
    /// Or in another group.
    Silent,
    OldVersion,
    NoGroup(NodeId),
    OtherCertificate,
}

async fn ask(context: &NodeContext, name: &MemberName, address: &str) -> Result<LogCopy, NoCopy> {
    let mut client = context.client(address).map_err(|_| NoCopy::Silent)?;
    let answer = timeout(SURVEY_TIMEOUT, client.survey(context.introduction())).await;
    match answer.map_err(|_| NoCopy::Silent)? {
        Ok(answer) => {
            serde_json::from_slice(&answer.into_inner().payload).map_err(|_| NoCopy::OldVersion)
        }
        Err(why) if why.code() == Code::Unimplemented => Err(NoCopy::OldVersion),
        Err(why) if refused_certificate(&why).is_some() => Err(NoCopy::OtherCertificate),
        Err(why) if why.code() == Code::PermissionDenied => {
            let answer = context.hello(address).await.ok_or(NoCopy::Silent)?;
            let is_member = answer.scope == context.options.scope && answer.member == name.0;
            let has_no_group = is_member && answer.cluster_id == 0;
            Err(if has_no_group { NoCopy::NoGroup(NodeId(answer.node_id)) } else { NoCopy::Silent })
        }
        Err(_) => Err(NoCopy::Silent),
    }
}

/// Records that this node founds a group with `state`, and then ends it.
pub(crate) fn found(core: &NodeCore, state: ClusterState, index: u64) -> io::Result<()> {
    let context = core.context.clone();
    let address = core.context.options.self_addr.clone();
    let start = Start::Found { state: Box::new(state), index, address };
    context.leave(|| Successor { replaces: context.me, start }.write(&context.options.dir))?;
    tokio::spawn(async move {
        sleep(ANSWER_TIME).await;
        context.fail(Fatal::Superseded);
    });
    Ok(())
}

/// If the store is a copy of one in another namespace of Kubernetes, closes it, so that the member begins as at its first
/// start. It would otherwise call the original's members, and write to their archive. Returns whether it has done so.
pub(crate) async fn leave_original(options: &Options, opened: &Opened) -> io::Result<bool> {
    if crate::namespace::namespace(&options.self_addr).is_none() {
        return Ok(false);
    }
    let addresses = LogCopy::of_store(opened).await?.state.addresses();
    let original = addresses.get(&options.member);
    let Some(original) =
        original.filter(|address| crate::namespace::is_in_other_namespace(address, options))
    else {
        return Ok(false);
    };
    tracing::warn!(
        original,
        "this volume is a copy from another namespace; its data begins a new cluster"
    );
    Successor { replaces: opened.identity.node_id, start: Start::Empty }.write(&options.dir)?;
    opened.handle.close().await.map(|()| true)
}

/// If `howdah adopt` has requested a new group, prepares it, and closes the store. Returns whether it has done so.
pub(crate) async fn adopt(options: &Options, opened: &Opened) -> io::Result<bool> {
    let request = options.dir.join(ADOPT);
    if !request.try_exists()? {
        return Ok(false);
    }
    let replaces = opened.identity.node_id;
    let copy = LogCopy::of_store(opened).await?;
    if copy.state.cluster_id == ClusterId(0) {
        return std::fs::remove_file(request).map(|()| false);
    }
    let requested = request.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let group =
        copy.new_group(options.member.clone(), copy.node_id, WallTime(crate::millis(requested)));
    let mut state = Box::new(copy.state.for_other_data(&group));
    // The timers of Raft can change only with the group.
    if state.settings.profile != options.settings.profile {
        (state.settings.profile, state.settings.ttl_ms) =
            (options.settings.profile, options.settings.ttl_ms);
    }
    // This is the only way to turn a cluster into a standby cluster.
    let settings = &mut state.settings;
    settings.standby_cluster =
        settings.standby_cluster.take().or(options.settings.standby_cluster.clone());
    let start = Start::Found { state, index: group.index(), address: options.self_addr.clone() };
    Successor { replaces, start }.write(&options.dir)?;
    opened.handle.close().await.map(|()| true)
}

/// Calls the members that may be in another group, and finds out whether this node was removed.
pub(crate) async fn keep_in_touch(core: Arc<NodeCore>) {
    let ask_after = core.context.options.timings.election_max * ASK_AFTER;
    let mut last_quorum = Instant::now();
    loop {
        let status = core.current_status();
        if status.quorum {
            last_quorum = Instant::now();
        }
        let is_out = !status.is_leader && core.is_removed(core.context.me)
            || core.context.is_refused.swap(false, Ordering::Relaxed);
        if status.cluster_id.is_some() && (is_out || last_quorum.elapsed() > ask_after) {
            greet(&core, address::of_others(&core)).await;
        } else if status.is_leader {
            let state = core.context.state();
            let others = state.all_members().filter(|(name, member)| {
                **name != core.context.options.member && !core.has_recent_response(member.node_id.0)
            });
            greet(&core, others.map(|(_, member)| member.control_address.clone()).collect()).await;
        }
        sleep(CALL_INTERVAL).await;
    }
}
