//! A node whose configuration has another address than the membership has either moved, or is a clone of a machine
//! that is still running. A node id moves only if the old address no longer answers with it. Until then, the node
//! proposes nothing.

use std::sync::atomic::Ordering;

use futures::future::join_all;
use howdah_core::cluster::membership::JoinRefusal;
use howdah_core::{MemberName, NodeId};

use crate::bootstrap;
use crate::context::{Fatal, NodeContext, greeting};
use crate::node::NodeCore;
use crate::types::Peer;

/// Whether this member's address in the configuration differs from the one in the membership.
pub(crate) fn has_changed(core: &NodeCore) -> bool {
    let metrics = core.metrics();
    let known = metrics.membership_config.get_node(&core.context.me);
    known.is_some_and(|known| known.address != core.context.options.self_addr)
}

/// The addresses of all other nodes in the configuration and in the membership.
pub(crate) fn of_others(core: &NodeCore) -> Vec<String> {
    let metrics = core.metrics();
    let nodes = metrics.membership_config.nodes().filter(|(id, _)| **id != core.context.me);
    let mut addresses = core.context.options.partner_addrs.clone();
    addresses.extend(nodes.map(|(_, node)| node.address.clone()));
    let state = core.context.state();
    let others = state.all_members().filter(|(name, _)| **name != core.context.options.member);
    addresses.extend(others.map(|(_, member)| member.control_address.clone()));
    addresses.sort();
    addresses.dedup();
    addresses
}

/// Lets Raft send messages, unless this node is a clone. The clone of a Raft leader would otherwise continue its term,
/// with other entries than the original. Nor may a node help to elect a Raft leader if its group has a successor.
pub(crate) async fn check_at_start(core: &NodeCore) {
    let context = &core.context;
    let me = core.context.me;
    // The metrics may not have been published yet.
    let known = core
        .raft
        .with_raft_state(move |state| state.membership_state.effective().get_node(&me).cloned());
    let address = &context.options.self_addr;
    if let Some(old) =
        known.await.ok().flatten().filter(|old| old.address != *address && !context.is_stopped())
    {
        match ask_old_address(context, me, &old, address).await {
            OldAddress::Original => context.fail(Fatal::NameInUse(is_clone(&old))),
            OldAddress::Same | OldAddress::Silent => announce(core).await,
        }
    }
    if context.cluster_id() != 0 {
        greet(core, of_others(core)).await;
    }
    context
        .may_send
        .store(context.fatal().borrow().is_none() && !context.is_stopped(), Ordering::Relaxed);
}

/// Asks the Raft leader to record the new address. The other nodes cannot reach this one until then.
pub(crate) async fn announce(core: &NodeCore) {
    let addresses = core.leader_address().into_iter().chain(of_others(core));
    let others = addresses.filter(|address| *address != core.context.options.self_addr);
    // Other refusals are logged, and the request is repeated later.
    if let Err(Some(refusal)) = bootstrap::ask_to_join(core, others.collect()).await {
        core.context.fail(Fatal::NameInUse(refusal));
    }
}

/// On the Raft leader: why the node `id` may not move from `old` to the address `new`.
pub(crate) async fn why_not_moved(
    core: &NodeCore,
    id: u64,
    old: &Peer,
    new: &str,
) -> Option<JoinRefusal> {
    let is_reached_there = core.context.current_address(id, old.address.clone()) == old.address;
    match ask_old_address(&core.context, id, old, new).await {
        OldAddress::Original => Some(is_clone(old)),
        // One lost response does not prove that the node is gone.
        OldAddress::Silent if is_reached_there && core.has_recent_response(id) => {
            Some(JoinRefusal::PreviousNodeResponded(NodeId(id)))
        }
        OldAddress::Silent | OldAddress::Same => None,
    }
}

/// Who answers with a node's id at its old address.
enum OldAddress {
    Silent,
    /// Both addresses lead to one process.
    Same,
    Original,
}

async fn ask_old_address(context: &NodeContext, id: u64, old: &Peer, new: &str) -> OldAddress {
    match context.hello(&old.address).await.filter(|answer| answer.node_id == id) {
        None => OldAddress::Silent,
        Some(answer) if answer.address == new => OldAddress::Same,
        Some(_) => OldAddress::Original,
    }
}

fn is_clone(original: &Peer) -> JoinRefusal {
    let member = MemberName::from(original.member.as_str());
    JoinRefusal::IsClone { member, address: original.address.clone() }
}

/// Sends `Hello` to these addresses, and ends this node if its group has removed it.
pub(crate) async fn greet(core: &NodeCore, addresses: Vec<String>) {
    let context = &core.context;
    let answers = join_all(addresses.iter().map(|address| context.hello(address))).await;
    let answers = addresses.iter().zip(answers).filter_map(|(at, answer)| Some((at, answer?)));
    let removed = answers.filter(|(_, answer)| answer.removed);
    let Some((address, answer)) = removed.max_by_key(|(_, answer)| answer.may_return) else {
        return;
    };
    match greeting::decode(&answer.succession).filter(|_| answer.may_return) {
        Some(succession) => context.join_again(succession, address),
        None => context.fail(Fatal::Removed(format!(
            "{address} reports that this node was removed from cluster `{}`",
            context.options.scope
        ))),
    }
}
