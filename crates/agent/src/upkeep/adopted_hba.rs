//! Copies the lines of the leader's adopted `pg_hba.conf` into the cluster-wide settings. The settings then show what is in
//! force, and an edit begins with these lines instead of those for new data.

use std::sync::Arc;
use std::time::Duration;

use howdah_config::cluster::{self, Edit};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::settings_history::ChangeSettings;
use howdah_core::level::V0_7_0;
use howdah_core::status::ClusterView;
use howdah_core::{Settings, WallTime};
use howdah_node::Proposer;

use crate::context::Context;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let node = &context.node;
    // That file names the lines that its owner wants.
    if node.config.apply_file.is_some() {
        return std::future::pending().await;
    }
    let mut examined = None;
    loop {
        let occasion = |view: &ClusterView<'_>| {
            let state = view.state;
            let is_due = state.feature_level >= V0_7_0
                && !state.settings_history.hba_was_changed
                && state.first_upstream() == Some(view.me)
                && view.own.running
                && state.permits(ActivityRequest::Settings);
            let now = Some((state.epoch(), *context.postgres.configuration.writes().borrow()));
            (is_due && now != examined).then_some(now)
        };
        let now = node.until(occasion).await;
        match copy_lines(&context).await {
            Ok(()) => examined = now,
            Err(why) => {
                tracing::debug!(why, "cannot copy the lines of pg_hba.conf yet");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn copy_lines(context: &Context) -> Result<(), String> {
    let state = context.node.state();
    let adopted = context.postgres.configuration.adopted_hba().map_err(|why| why.to_string())?;
    let Some(mut pg_hba) = adopted else { return Ok(()) };
    pg_hba.retain(|line| !line.starts_with('#'));
    if pg_hba == state.settings.pg_hba {
        return Ok(());
    }
    let patch = serde_json::json!({ "postgresql": { "pg_hba": pg_hba } });
    if let Err(findings) = cluster::edit(&state.settings, Edit::Patch(patch), None) {
        let why = findings.first().map(|finding| finding.message());
        tracing::warn!(
            why,
            "pg_hba.conf stays in force, but `howdah show-config` cannot show its lines"
        );
        return Ok(());
    }
    let change = ChangeSettings {
        seen: state.settings_history.version(),
        settings: Settings { pg_hba, ..state.settings.clone() },
        keys: "postgresql.pg_hba".to_owned(),
        by: "pg_hba.conf".to_owned(),
        at: WallTime(0),
        is_of_data: true,
    };
    context.node.apply(change, Proposer::Member).await.map(drop).map_err(|why| why.to_string())
}
