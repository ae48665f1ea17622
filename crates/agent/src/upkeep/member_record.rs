//! Keeps this member's record in the replicated log up to date, and generates the cluster's passwords once.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{SetSecrets, UpsertMember, UpsertWitness};
use howdah_core::cluster::sites::SITE;
use howdah_core::cluster::tags::{NODE, ZONE};
use howdah_core::level::PREVIOUS_LEVEL;
use howdah_core::status::Detector;
use howdah_core::{
    ClusterId, ClusterState, Command, MemberName, MemberRecord, Problem, Rejection, Tags,
};
use howdah_node::{NodeHandle, NotApplied, Proposer, clock, secrets};
use howdah_postgres::local::LocalPostgres;
use tokio::sync::watch;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the agent ends. A witness has no `postgres`.
pub async fn run(node: Arc<NodeHandle>, postgres: Option<Arc<LocalPostgres>>) {
    let mut applied = node.log.applied();
    let mut status = node.log.status_changes();
    let mut configured = node.current_config.subscribe();
    let findings = postgres
        .as_ref()
        .map_or_else(watch::Sender::default, |postgres| postgres.checks.findings.clone());
    let mut new_findings = findings.subscribe();
    loop {
        let state = applied.borrow_and_update().state.clone();
        node.problems.set(Detector::Version, node.hindrance());
        let result = match next_command(&node, postgres.as_deref(), &state) {
            Some(command) => {
                node.propose(command, Proposer::Member, node.timings().registration).await.map(drop)
            }
            None => Ok(()),
        };
        let rejection = match &result {
            Err(NotApplied::Rejected(why @ Rejection::OtherKind(_))) => Some(why.clone()),
            _ => None,
        };
        node.problems.set(Detector::Record, rejection.map(Problem::RecordRejected));
        if let Err(why) = result {
            tracing::debug!(%why, "cannot update the member record yet");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = status.changed() => if changed.is_err() { return },
            changed = configured.changed() => if changed.is_err() { return },
            Ok(()) = new_findings.changed() => {}
        }
    }
}

fn next_command(
    node: &NodeHandle,
    postgres: Option<&LocalPostgres>,
    state: &ClusterState,
) -> Option<Command> {
    let name = node.me.clone();
    let raft = node.log.status();
    let at = clock::wall();
    let is_retired = state.tombstones.contains(&raft.node_id);
    if raft.cluster_id.is_none() || state.cluster_id == ClusterId(0) || is_retired {
        return None;
    }
    let mut member = member_record(node, raft.node_id);
    add_zone(&mut member.tags, node, state);
    let Some(postgres) = postgres else {
        // The cluster has a feature level once a member with PostgreSQL has joined. One that is too old may not know witnesses.
        let may_register = state.is_witness(&name) || state.feature_level >= PREVIOUS_LEVEL;
        let is_due = may_register && state.membership.witnesses.get(&name) != Some(&member);
        return is_due.then(|| UpsertWitness { name, member, at }.into());
    };
    let known = state.members.get(&name);
    member.postgres_address = node.config.postgresql.connect_address.to_string();
    member.postgres_major = postgres.install().major;
    member.tags = with_findings(member.tags, (state, &name), postgres);
    keep_site(&mut member.tags, node, state);
    if state.is_leaving(&name) {
        member.tags = member.tags.leaving();
    }
    if known != Some(&member) {
        return Some(UpsertMember { name, member, at }.into());
    }
    state.secrets.is_none().then(|| SetSecrets { secrets: secrets::generate() }.into())
}

/// In Kubernetes, the zone is that of the node. While it is not known, the recorded one stays, unless the pod has moved.
fn add_zone(tags: &mut Tags, node: &NodeHandle, state: &ClusterState) {
    let recorded = state.any_member(&node.me).map(|member| &member.tags);
    let recorded = recorded.filter(|known| known.other.get(NODE) == tags.other.get(NODE));
    let recorded = recorded.and_then(Tags::zone).filter(|_| node.config.finds_zone());
    let zone = node.observations.zone.lock().clone().or(recorded.map(str::to_owned));
    if let Some(zone) = zone.filter(|zone| !zone.is_empty()) {
        tags.other.entry(ZONE.to_owned()).or_insert(zone);
    }
}

/// The rest of the record must stay up to date while the cluster refuses a change of the site.
fn keep_site(tags: &mut Tags, node: &NodeHandle, state: &ClusterState) {
    let refused = refusal_of_site(tags, node, state);
    if refused.is_some() {
        tags.other.remove(SITE);
        let recorded = state.members.get(&node.me).and_then(|member| member.tags.other.get(SITE));
        tags.other.extend(recorded.map(|site| (SITE.to_owned(), site.clone())));
    }
    node.problems.set(Detector::Site, refused);
}

fn refusal_of_site(tags: &Tags, node: &NodeHandle, state: &ClusterState) -> Option<Problem> {
    state.must_keep_site(&node.me, tags).then(|| Problem::SiteNotChanged(tags.site().to_owned()))
}

/// Why the cluster does not accept the site in the present configuration.
pub fn site_problem(node: &NodeHandle) -> Option<Problem> {
    let record = member_record(node, node.log.status().node_id);
    refusal_of_site(&record.tags, node, &node.state())
}

/// Adds the tags that follow from what the server shows. While that is not known, they stay as they are recorded.
fn with_findings(
    mut tags: Tags,
    (state, me): (&ClusterState, &MemberName),
    postgres: &LocalPostgres,
) -> Tags {
    let recorded = state.members.get(me).map(|member| &member.tags);
    if postgres.probes.details().is_delayed.unwrap_or(recorded.is_some_and(Tags::is_delayed)) {
        tags = tags.delayed();
    }
    state.tags_with(me, tags, &postgres.checks.findings.borrow())
}

/// What the other members must know about this member, apart from its PostgreSQL.
fn member_record(node: &NodeHandle, node_id: howdah_core::NodeId) -> MemberRecord {
    let config = node.configured();
    let tags = &config.tags;
    MemberRecord {
        node_id,
        control_address: node.config.raft.self_addr.clone(),
        api_url: format!(
            "{}://{}/patroni",
            if config.restapi.is_encrypted() { "https" } else { "http" },
            config.restapi.connect_address
        ),
        tags: Tags {
            nofailover: tags.nofailover,
            noloadbalance: tags.noloadbalance,
            clonefrom: tags.clonefrom,
            nosync: tags.nosync,
            sync_priority: tags.sync_priority,
            failover_priority: tags.failover_priority,
            other: tags.written(),
        },
        feature_level: howdah_core::FEATURE_LEVEL,
        ..MemberRecord::default()
    }
}
