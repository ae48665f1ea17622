//! Keeps this member's record in the replicated log up to date, and generates the cluster's passwords once.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::command::{SetSecrets, UpsertMember};
use howdah_core::{ClusterId, ClusterState, Command, Member};
use howdah_node::{Proposer, clock, secrets};

use crate::context::Context;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let node = &context.node;
    let (mut applied, mut status) = (node.log.applied(), node.log.status_changes());
    let mut configured = node.current_config.subscribe();
    loop {
        let state = applied.borrow_and_update().state.clone();
        if let Some(command) = next_command(&context, &state)
            && let Err(why) =
                node.propose(command, Proposer::Member, node.timings().registration).await
        {
            tracing::debug!(%why, "cannot update the member record yet");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = status.changed() => if changed.is_err() { return },
            changed = configured.changed() => if changed.is_err() { return },
        }
    }
}

fn next_command(context: &Context, state: &ClusterState) -> Option<Command> {
    let (name, raft) = (context.node.me.clone(), context.node.log.status());
    if raft.cluster_id.is_none() || state.cluster_id == ClusterId(0) {
        return None;
    }
    let mut member = member_record(context, raft.node_id);
    let was_delayed = state.members.get(&name).is_some_and(|known| known.tags.is_delayed());
    if context.postgres.details().is_delayed.unwrap_or(was_delayed) {
        member.tags = member.tags.delayed();
    }
    if state.members.get(&name) != Some(&member) {
        return Some(UpsertMember { name, member, at: clock::wall() }.into());
    }
    state.secrets.is_none().then(|| SetSecrets { secrets: secrets::generate() }.into())
}

/// What the other members must know about this member.
fn member_record(context: &Context, node_id: howdah_core::NodeId) -> Member {
    let config = context.node.configured();
    let tags = &config.tags;
    Member {
        node_id,
        control_address: context.node.config.raft.self_addr.clone(),
        postgres_address: config.postgresql.connect_address.to_string(),
        api_url: format!(
            "{}://{}/patroni",
            if config.restapi.is_encrypted() { "https" } else { "http" },
            config.restapi.connect_address
        ),
        tags: howdah_core::Tags {
            nofailover: tags.nofailover,
            noloadbalance: tags.noloadbalance,
            clonefrom: tags.clonefrom,
            nosync: tags.nosync,
            sync_priority: tags.sync_priority,
            failover_priority: tags.failover_priority,
            other: tags.written(),
        },
        postgres_major: context.postgres.install.major,
        feature_level: howdah_core::FEATURE_LEVEL,
    }
}
