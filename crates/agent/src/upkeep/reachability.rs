//! Tries the PostgreSQL of each member that could become this member's leader, and collects what the others have found out
//! about this member's (docs/fitness.md). A standby opens its connection itself, so streaming says nothing about its port.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::Unfit;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::{Diagnostic, clip};
use howdah_core::{MemberName, Problem, WallTime};
use howdah_node::clock;
use tokio::time::{Instant, sleep, sleep_until};

use crate::context::Context;

const TICK: Duration = Duration::from_secs(3);
/// A server that was reached is tried again after this time, and any other at each tick.
const INTERVAL: Duration = Duration::from_secs(12);
/// Within this time, TCP sends its first packet twice.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const LOGIN_LIMIT: Duration = Duration::from_secs(5);
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The last attempt that has reached a server.
#[derive(Clone)]
struct Reached {
    at: Instant,
    /// The start time and the address. A login is tried only when they are new.
    server: (WallTime, String),
}

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let (node, mut reached) = (&context.node, BTreeMap::<MemberName, Reached>::new());
    let trying = async {
        loop {
            sleep_until(clock::next_tick(TICK)).await;
            let targets = node.with_view(targets);
            node.observations.tried_servers.lock().retain(|name, _| targets.contains(name));
            for name in targets {
                let last = reached.get(&name).cloned();
                let has_failed =
                    matches!(node.observations.tried_servers.lock().get(&name), Some(Some(_)));
                if !has_failed
                    && last.as_ref().is_some_and(|reached| reached.at.elapsed() < INTERVAL)
                {
                    continue;
                }
                let Some(result) = try_server(&context, &name, last, has_failed).await else {
                    continue;
                };
                reached.extend(result.as_ref().ok().map(|reached| (name.clone(), reached.clone())));
                node.observations.tried_servers.lock().insert(name, result.err().map(Diagnostic));
            }
        }
    };
    let collecting = async {
        loop {
            sleep_until(clock::next_tick(TICK / 3)).await;
            if let Some(problem) = node.with_view(verdict) {
                let is_closed = problem.is_some();
                context
                    .postgres
                    .checks
                    .update_findings(|findings| findings.set(Unfit::ClosedPort, is_closed));
                node.problems.set(Detector::Port, problem);
            }
        }
    };
    tokio::join!(trying, collecting);
}

/// The members to which this one would connect if they were the leader. A member that never leads, or that has another source of
/// WAL, may be in a network of its own on purpose.
fn targets(view: &ClusterView<'_>) -> Vec<MemberName> {
    let state = view.state;
    let own = state.members.get(view.me).map(|member| &member.tags);
    if own.is_none_or(|tags| tags.nofailover || tags.nostream() || tags.replicatefrom().is_some()) {
        return Vec::new();
    }
    let others = state.members.iter().filter(|(name, member)| {
        *name != view.me && !member.tags.nofailover && state.are_at_same_site(name, view.me)
    });
    others.map(|(name, _)| name.clone()).collect()
}

/// When the member's server was started, if a status that is not older than `max_age` shows that it admits clients.
fn serving_since(view: &ClusterView<'_>, name: &MemberName, max_age: Duration) -> Option<WallTime> {
    let (status, age) = view.status_of(name)?;
    status
        .started_at
        .filter(|_| age <= max_age && status.running && status.admits_clients && !status.stopping)
}

/// `None` if a failure would say nothing about the port, because the other member or this one has another fault.
async fn try_server(
    context: &Context,
    name: &MemberName,
    last: Option<Reached>,
    has_failed: bool,
) -> Option<Result<Reached, String>> {
    let node = &context.node;
    let roles = &context.postgres.roles;
    let recent = node.timings().status_recent;
    let started_at = node.with_view(|view| serving_since(view, name, recent))?;
    let own = node.statuses.own();
    let state = node.state();
    let server = (started_at, state.members.get(name)?.postgres_address.clone());
    let streams = own.streaming_epoch.is_some();
    if streams && state.first_upstream() == Some(name) {
        return Some(Ok(Reached { at: Instant::now(), server }));
    }
    let may_judge = streams || state.first_upstream() == Some(&node.me);
    if !may_judge && !has_failed {
        return None;
    }
    // A standby cluster has only the roles of its source.
    let needs_login =
        last.is_none_or(|reached| reached.server != server) && !state.is_standby_cluster();
    let mut cause = String::new();
    for _ in 0..if has_failed { 1 } else { ATTEMPTS } {
        let mut result = roles.try_port(name, CONNECT_LIMIT).await;
        if result.is_ok() && needs_login {
            result = roles.try_login(name, started_at, LOGIN_LIMIT).await;
        }
        match result {
            Ok(()) => return Some(Ok(Reached { at: Instant::now(), server })),
            Err(why) => cause = why,
        }
        sleep(RETRY_PAUSE).await;
    }
    // The same server must still be running after the failures.
    let failed_at = Instant::now();
    let confirmed =
        node.wait_until(recent, |view| serving_since(view, name, failed_at.elapsed())).await;
    clip(&mut cause);
    (confirmed == Some(started_at)).then_some(Err(cause))
}

/// The problem that the attempts of the other members show. The outer `None` means that none of them has a result yet.
fn verdict(view: &ClusterView<'_>) -> Option<Option<Problem>> {
    let own = view.state.members.get(view.me)?;
    let others: Vec<_> = view.state.members.keys().filter(|name| *name != view.me).collect();
    let result_of =
        |name| Some((name, view.recent_status(name)?.facts.tried_servers.get(view.me)?));
    let results: Vec<(&MemberName, &Option<Diagnostic>)> =
        others.iter().copied().filter_map(result_of).collect();
    let failures: Vec<_> =
        results.iter().filter_map(|(name, cause)| Some((*name, cause.as_ref()?))).collect();
    let problem = failures.first().map(|(_, cause)| Problem::PortClosed {
        address: own.postgres_address.clone(),
        members: failures.iter().map(|(name, _)| (*name).clone()).collect(),
        cause: (*cause).clone(),
    });
    // Members that never try this one must not leave an old result in force.
    let is_known =
        !results.is_empty() || others.iter().all(|name| view.recent_status(name).is_some());
    is_known.then_some(problem)
}
