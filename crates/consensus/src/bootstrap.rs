//! Brings a new node into a group: the node joins an existing group, or founds one. Only one group can be founded.
//!
//! A node asks its partners for a group, and joins it if there is one. If all partners answer that there is none, the
//! node with the lowest bootstrap token, a random number, stores a claim, which is an identity with a group id and `founding`,
//! and asks again. It founds the group only if all partners still have neither a group nor a claim. Two nodes cannot
//! both found a group: each asks after it has stored its claim, so at least one of them sees the other's. If there are
//! two claims, the node with the higher token withdraws its own.
//!
//! The partners are those of the configuration, unless the machine remembers the members of its cluster. Nodes that have
//! greeted this one from a group are partners, too. A node listens for them before it claims.
//!
//! A node that restarts with a claim asks again, unless Raft is initialized: then it has already founded the group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::join_all;
use howdah_core::MemberName;
use howdah_core::cluster::membership::JoinRefusal;
use howdah_core::cluster::plans::succession::{
    Addresses, Standing, Succession, awaited_before_founding,
};
use howdah_rpc::raft::{HelloResponse, JoinRequest, JoinResponse};
use openraft::error::{InitializeError, RaftError};
use tokio::time::{Instant, sleep};

use crate::context::Fatal;
use crate::context::greeting::{self, Apart};
use crate::node::NodeCore;
use crate::store::Identity;
use crate::types::Peer;

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// Time limit for a join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
/// After this number of join requests, addresses in responses are ignored, because nodes with outdated information
/// could refer to each other without end.
const MAX_FOLLOWED: u32 = 4;

/// The next step of a node without a group.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// A group exists. Contains the addresses to ask: for each partner in the group, first the leader that it names, then
    /// the partner itself.
    Join(Vec<String>),
    /// All partners have answered, none has a group or a claim, and this node has the lowest (token, node id).
    Claim,
    /// This node has a claim, and all partners have answered that they have neither a group nor a claim.
    Found,
    /// This node must withdraw its claim, because another one has priority.
    Drop,
    /// A partner has not answered, belongs to another cluster or has a claim, or another node must found the group.
    Wait,
}

/// Determines the next step from the partners' answers. `None` means that a partner has not answered.
pub(crate) fn decide(me: &Identity, answers: &[(String, Option<HelloResponse>)]) -> Next {
    let others: Vec<_> = answers
        .iter()
        // A partner address can lead to this node itself.
        .filter(|(_, answer)| answer.as_ref().is_none_or(|answer| answer.node_id != me.node_id))
        .collect();
    let in_scope = |answer: &HelloResponse| answer.scope == me.scope;
    let mut groups = Vec::new();
    // All partners have answered, all belong to this cluster, and none has a claim.
    let mut unopposed = true;
    let mut is_first = true;
    let mut other_has_priority = false;
    for (address, answer) in others {
        let Some(answer) = answer.as_ref().filter(|answer| in_scope(answer)) else {
            unopposed = false;
            continue;
        };
        let before_me = (answer.bootstrap_token, answer.node_id) < (me.token, me.node_id);
        if answer.cluster_id != 0 && !answer.founding {
            if !answer.leader_address.is_empty() {
                groups.push(answer.leader_address.clone());
            }
            groups.push(address.clone());
        } else if answer.founding {
            unopposed = false;
            other_has_priority |= before_me;
        }
        is_first &= !before_me;
    }
    match me.founding {
        _ if !groups.is_empty() => Next::Join(groups),
        true if other_has_priority => Next::Drop,
        true if unopposed => Next::Found,
        false if unopposed && is_first => Next::Claim,
        _ => Next::Wait,
    }
}

/// Runs until this node belongs to a group.
pub(crate) async fn run(core: &NodeCore) {
    let result = try_run(core).await;
    core.context.heard.lock().stop_waiting();
    if let Err(error) = result {
        core.context.fail(Fatal::Storage(format!("cannot join or found a Raft group: {error}")));
    }
}

async fn try_run(core: &NodeCore) -> io::Result<()> {
    let context = &core.context;
    let started = Instant::now();
    let mut named = Addresses::new();
    // Any voter that runs calls the others within this time.
    let listening = context.options.timings.election_max * 2;
    loop {
        let identity = context.identity();
        if identity.cluster_id != 0 && (!identity.founding || is_initialized(core).await) {
            return context.save_identity(Identity { founding: false, ..identity }).await;
        }
        let answers = ask_partners(core, &identity, &mut named).await;
        warn_about_other_clusters(&identity, &answers);
        match decide(&Identity { token: context.bootstrap_token(), ..identity.clone() }, &answers) {
            Next::Join(addresses) => {
                match ask_to_join(core, addresses).await {
                    Ok(cluster_id) => {
                        let joined = Identity { cluster_id, founding: false, ..identity };
                        return context.save_identity(joined).await;
                    }
                    // Waiting would let this node take the member's place as soon as that one restarts.
                    Err(Some(refusal)) => {
                        context.fail(Fatal::NameInUse(refusal));
                        return Ok(());
                    }
                    Err(None) => {}
                }
            }
            Next::Claim if context.options.is_witness || identity.referral.is_some() => {}
            Next::Claim
                if started.elapsed() < listening || context.heard.lock().is_called(listening) => {}
            Next::Claim => {
                if let Some(why) = context.options.founding_refusal.clone() {
                    context.fail(Fatal::MayNotFound(why));
                    return Ok(());
                }
                let cluster_id = rand::random_range(1..u64::MAX);
                tracing::debug!(cluster_id, "trying to found the Raft group");
                let claim = Identity { cluster_id, founding: true, ..identity };
                context.save_identity(claim).await?;
                // Ask again at once, because the partners can now see the claim.
                continue;
            }
            Next::Found => {
                initialize(core).await?;
                continue;
            }
            Next::Drop => {
                let fresh = Identity { cluster_id: 0, founding: false, ..identity };
                context.save_identity(fresh).await?;
            }
            Next::Wait => {}
        }
        sleep(PAUSE).await;
    }
}

type Answers = Vec<(String, Option<HelloResponse>)>;

/// Asks all partners. `named` collects the members that this machine, or another one without a group, remembers.
async fn ask_partners(core: &NodeCore, me: &Identity, named: &mut Addresses) -> Answers {
    let context = &core.context;
    let callers = core.context.heard.lock().callers();
    named.extend(context.memory.iter().flat_map(|memory| memory.members.clone()));
    named.remove(&context.options.member);
    let referred = me.referral.iter().flat_map(|referral| &referral.addresses);
    let partners = context.options.partner_addrs.iter().chain(referred).chain(&callers);
    let partners: BTreeSet<String> = partners.chain(named.values()).cloned().collect();
    let ask = async |address: String| {
        let answer = context.hello(&address).await;
        (address, answer)
    };
    let mut answers: Answers = join_all(partners.into_iter().map(ask)).await;
    omit_ended_groups(&mut answers, context.succession());
    let in_scope = || {
        answers
            .iter()
            .filter_map(|(_, answer)| answer.as_ref())
            .filter(|answer| answer.scope == me.scope)
    };
    let standings = in_scope().filter_map(|answer| greeting::decode::<Standing>(&answer.standing));
    named.extend(
        standings.filter(|standing| standing.group.is_none()).flat_map(|standing| standing.members),
    );
    let has_answered =
        |name: &MemberName| name.0 == me.member || in_scope().any(|answer| answer.member == name.0);
    let awaited = awaited_before_founding(named, has_answered);
    let has_group = in_scope().any(|answer| answer.cluster_id != 0);
    if let Some(file) = context.options.memory.clone().filter(|_| context.memory.is_some()) {
        answers.retain(|(address, answer)| answer.is_some() || callers.contains(address));
        match awaited.is_empty() || has_group {
            true => context.heard.lock().stop_waiting(),
            false => context
                .heard
                .lock()
                .note(Apart::Awaits { members: awaited.keys().cloned().collect(), file }),
        }
    }
    answers.extend(awaited.into_values().map(|address| (address, None)));
    answers
}

/// Nodes whose group has a successor, or was rejected by another, count as silent.
fn omit_ended_groups(answers: &mut Answers, referred: Option<Succession>) {
    let greeting = |answer: &HelloResponse| {
        greeting::greeting(&answer.member, &answer.succession, &answer.standing)
    };
    let greetings: Vec<_> =
        answers.iter().filter_map(|(_, answer)| answer.as_ref().map(greeting)).collect();
    let is_rejected = |group: &Succession| {
        greetings.iter().any(|greeting| greeting.standing.rejects == Some(group.group))
    };
    let known = greetings.iter().filter_map(|greeting| greeting.newest.clone()).chain(referred);
    let known: Vec<_> = known.filter(|succession| !is_rejected(succession)).collect();
    for (_, answer) in answers {
        // A version that names no group has never taken part in a recovery.
        answer.take_if(|answer| match greeting(answer).newest {
            Some(group) => {
                is_rejected(&group) || known.iter().any(|other| other.supersedes(&group))
            }
            None => known.iter().any(|succession| {
                succession.first.0 == answer.cluster_id && succession.first != succession.group
            }),
        });
    }
}

fn warn_about_other_clusters(me: &Identity, answers: &[(String, Option<HelloResponse>)]) {
    for (address, answer) in answers {
        if let Some(answer) = answer.as_ref().filter(|answer| answer.scope != me.scope) {
            tracing::warn!(
                address,
                theirs = answer.scope,
                ours = me.scope,
                "a partner address leads to a member of another cluster; correct `scope` or the partner addresses"
            );
        }
    }
}

async fn is_initialized(core: &NodeCore) -> bool {
    core.raft.is_initialized().await.unwrap_or(false)
}

async fn initialize(core: &NodeCore) -> io::Result<()> {
    let options = &core.context.options;
    let me = Peer { member: options.member.0.clone(), address: options.self_addr.clone() };
    match core.raft.initialize(BTreeMap::from([(core.context.me, me)])).await {
        Ok(()) => {
            tracing::info!(cluster_id = core.context.cluster_id(), "Raft group founded");
            Ok(())
        }
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Asks the leader to add this node to the group. Follows the leader's address in the responses. Returns the group's id
/// if the request was accepted. The error contains the refusal if only an operator can remove its cause.
pub(crate) async fn ask_to_join(
    core: &NodeCore,
    addresses: Vec<String>,
) -> Result<u64, Option<JoinRefusal>> {
    let mut addresses = addresses.into_iter();
    let mut next = addresses.next();
    let mut requests = 0;
    while let Some(address) = next.take() {
        requests += 1;
        match ask(core, &address).await {
            Some(answer) if answer.accepted && answer.cluster_id != 0 => {
                tracing::info!(address, cluster_id = answer.cluster_id, "Raft group joined");
                return Ok(answer.cluster_id);
            }
            Some(answer) => {
                let reason = refusal_text(&answer);
                // A new member does not know which of its partners leads.
                if matches!(serde_json::from_slice(&answer.refusal), Ok(JoinRefusal::NotRaftLeader))
                {
                    tracing::info!(
                        address,
                        "asking another node, because this one is not the Raft leader"
                    );
                } else {
                    tracing::warn!(
                        address,
                        reason,
                        "the request to join the Raft group was rejected"
                    );
                }
                if let Ok(
                    refusal @ (JoinRefusal::NameInUse { .. }
                    | JoinRefusal::IsClone { .. }
                    | JoinRefusal::MemberWasRemoved(_)
                    | JoinRefusal::MachineWasReplaced(_)),
                ) = serde_json::from_slice(&answer.refusal)
                {
                    return Err(Some(refusal));
                }
                let names_other =
                    !answer.leader_address.is_empty() && answer.leader_address != address;
                if names_other && requests < MAX_FOLLOWED {
                    next = Some(answer.leader_address);
                    continue;
                }
            }
            None => {}
        }
        next = addresses.next();
    }
    Err(None)
}

/// Why the request was refused.
fn refusal_text(answer: &JoinResponse) -> String {
    let refusal = serde_json::from_slice::<JoinRefusal>(&answer.refusal);
    refusal.map(|refusal| refusal.to_string()).unwrap_or_default()
}

async fn ask(core: &NodeCore, address: &str) -> Option<JoinResponse> {
    let mut client = core.context.client(address).ok()?;
    let options = &core.context.options;
    let request = JoinRequest {
        scope: options.scope.clone(),
        member: options.member.0.clone(),
        previous_node_id: core.context.recorded_node().unwrap_or_default().0,
        node_id: core.context.me,
        address: options.self_addr.clone(),
    };
    let answer = tokio::time::timeout(JOIN_TIMEOUT, client.join(request)).await;
    Some(answer.ok()?.ok()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn me(founding: bool) -> Identity {
        Identity {
            scope: "demo".into(),
            member: "a".into(),
            node_id: 5,
            token: 50,
            cluster_id: u64::from(founding),
            referral: None,
            rival: None,
            founding,
        }
    }

    fn partner(node_id: u64, token: u64, cluster_id: u64, founding: bool) -> HelloResponse {
        HelloResponse {
            address: String::new(),
            scope: "demo".into(),
            member: "b".into(),
            node_id,
            cluster_id,
            leader_address: String::new(),
            bootstrap_token: token,
            succession: Vec::new(),
            standing: Vec::new(),
            may_return: false,
            founding,
            removed: false,
        }
    }

    fn next(me: &Identity, answers: Vec<Option<HelloResponse>>) -> Next {
        let named = answers.into_iter().enumerate().map(|(at, answer)| (format!("p{at}"), answer));
        decide(me, &named.collect::<Vec<_>>())
    }

    #[test]
    fn only_the_first_node_claims_and_only_if_all_have_answered() {
        let (later, earlier) = (partner(6, 60, 0, false), partner(7, 40, 0, false));
        assert_eq!(next(&me(false), vec![]), Next::Claim, "a single node needs no answers");
        assert_eq!(next(&me(false), vec![Some(later.clone())]), Next::Claim);
        assert_eq!(next(&me(false), vec![Some(later.clone()), None]), Next::Wait);
        assert_eq!(next(&me(false), vec![Some(later), Some(earlier)]), Next::Wait);
    }

    #[test]
    fn a_group_is_founded_only_without_other_claims() {
        let unclaimed = partner(6, 60, 0, false);
        assert_eq!(next(&me(true), vec![Some(unclaimed.clone())]), Next::Found);
        assert_eq!(next(&me(true), vec![Some(unclaimed), None]), Next::Wait);
        assert_eq!(next(&me(true), vec![Some(partner(6, 60, 9, true))]), Next::Wait);
        assert_eq!(next(&me(true), vec![Some(partner(6, 40, 9, true))]), Next::Drop);
        assert_eq!(next(&me(false), vec![Some(partner(6, 60, 9, true))]), Next::Wait);
    }

    #[test]
    fn an_existing_group_is_joined_even_with_a_claim() {
        for founding in [false, true] {
            let mut member = partner(6, 60, 9, false);
            member.leader_address = "leader".into();
            let answers = vec![None, Some(member)];
            assert_eq!(
                next(&me(founding), answers),
                Next::Join(vec!["leader".into(), "p1".into()])
            );
        }
    }

    #[test]
    fn a_node_of_another_cluster_prevents_a_claim_and_the_nodes_own_answer_does_not() {
        let mut foreign = partner(6, 60, 9, false);
        foreign.scope = "other".into();
        assert_eq!(next(&me(false), vec![Some(foreign)]), Next::Wait);
        assert_eq!(next(&me(false), vec![Some(partner(5, 50, 0, false))]), Next::Claim);
    }
}
