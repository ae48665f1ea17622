//! Gives a cluster of an earlier release today's defaults for synchronous replication, when all members have this version.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::cluster;
use howdah_core::cluster::plans::new_defaults::{unchosen, with_new_defaults};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::level::V0_7_0;
use howdah_core::status::{ClusterView, Detector, Problem};
use howdah_core::{ClusterState, Settings, WallTime};
use howdah_node::Proposer;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let node = &context.node;
    loop {
        let state = node.state();
        let mut problem = None;
        if state.feature_level >= V0_7_0 && state.first_upstream() == Some(&node.me) {
            let subscriptions = context.postgres.checks.async_subscriptions.borrow().clone();
            match node.with_view(|view| wanted(view, subscriptions)) {
                Some(settings) if settings == state.settings => {
                    problem = unchosen(&state).map(Problem::UnchosenDefault)
                }
                Some(settings) if state.permits(ActivityRequest::Settings) => {
                    if let Err(why) =
                        node.apply(change_to(&state, settings), Proposer::Member).await
                    {
                        tracing::debug!(%why, "cannot put the new defaults in force yet");
                    }
                }
                _ => {}
            }
        }
        node.problems.set(Detector::NewDefaults, problem);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// `None` until each server has said what its files contain, and the leader has found the `subscriptions` that do not wait.
fn wanted(view: &ClusterView<'_>, subscriptions: Option<BTreeSet<String>>) -> Option<Settings> {
    let state = view.state;
    let mut settings = state.settings.clone();
    if settings.inherits_off() || settings.inherits_not_strict() {
        let files = state.members.keys().map(|name| view.status_of(name)?.0.facts.written);
        settings = with_new_defaults(state, &files.collect::<Option<Vec<_>>>()?);
    }
    // PostgreSQL does not record whether a subscription's `off` was written.
    if settings.asynchronous_subscriptions.is_none() && !state.is_standby_cluster() {
        let names = subscriptions?;
        settings.inherits_subscriptions = !names.is_empty();
        settings.asynchronous_subscriptions = Some(names);
    }
    Some(settings)
}

fn change_to(state: &ClusterState, settings: Settings) -> ChangeSettings {
    let mut keys: BTreeSet<String> =
        cluster::changes(&state.settings, &settings).into_iter().map(|change| change.key).collect();
    if settings.asynchronous_subscriptions != state.settings.asynchronous_subscriptions {
        keys.insert(cluster::SUBSCRIPTIONS.to_owned());
    }
    let (seen, by) = (state.settings_history.version(), "the upgrade to 0.7.0".to_owned());
    ChangeSettings {
        seen,
        settings,
        keys: Vec::from_iter(keys).join(", "),
        by,
        at: WallTime(0),
        is_of_data: false,
    }
}
