//! Runs the user's callbacks when the state of the local PostgreSQL changes. No decision waits for them.

use std::sync::Arc;
use std::time::Duration;

use howdah_postgres::hooks::Callback;
use howdah_rpc::peer::Status;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::context::Context;

/// A callback may continue for this time after the next one is due.
const GRACE: Duration = Duration::from_secs(1);
/// How long the agent waits for the last callback when it ends.
const FINISH_LIMIT: Duration = Duration::from_secs(5);
const RUN_LIMIT: Duration = Duration::from_secs(3600);

/// What the callbacks have been told.
#[derive(Debug, Default)]
struct Reported {
    /// Whether the server was a standby, and when it started.
    server: Option<(bool, u64)>,
    is_stopped: bool,
}

impl Reported {
    fn update(&mut self, status: &Status) -> Option<Callback> {
        if !status.running || status.postmaster_start_ms == 0 {
            let is_down =
                matches!(status.state.as_str(), "stopped" | "creating replica" | "rewinding");
            let has_stopped = is_down && self.server.is_some() && !self.is_stopped;
            self.is_stopped |= has_stopped;
            return has_stopped.then_some(Callback::Stop);
        }
        let now = (status.in_recovery, status.postmaster_start_ms);
        match (self.server.replace(now), std::mem::take(&mut self.is_stopped)) {
            (Some(before), _) if before.0 != now.0 => Some(Callback::RoleChange),
            (None, _) | (_, true) => Some(Callback::Start),
            (Some(before), false) => (before != now).then_some(Callback::Restart),
        }
    }

    fn role(&self) -> &'static str {
        if self.server.is_some_and(|(is_standby, _)| !is_standby) { "primary" } else { "replica" }
    }
}

pub(crate) struct Callbacks {
    end: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Callbacks {
    pub fn start(context: Arc<Context>) -> Self {
        let (end, ended) = oneshot::channel();
        Self { end, task: tokio::spawn(watch(context, ended)) }
    }

    /// Waits for a limited time for the callback that reports the stop.
    pub async fn finish(self) {
        drop(self.end);
        let _ = tokio::time::timeout(FINISH_LIMIT, self.task).await;
    }
}

async fn watch(context: Arc<Context>, mut ended: oneshot::Receiver<()>) {
    let (mut own, mut configured) = (context.peers.own(), context.current_config.subscribe());
    let (mut reported, mut of_state, mut of_reload) = (Reported::default(), None, None);
    loop {
        let (callback, running) = tokio::select! {
            biased;
            Ok(()) = own.changed() => (reported.update(&own.borrow_and_update()), &mut of_state),
            // A reload must not end a script that moves an address.
            Ok(()) = configured.changed() => (Some(Callback::Reload), &mut of_reload),
            _ = &mut ended => break,
        };
        if let Some(callback) = callback {
            begin(&context, callback, reported.role(), running).await;
        }
    }
    if let Some(task) = of_state {
        let _ = task.await;
    }
}

async fn begin(
    context: &Context,
    callback: Callback,
    role: &'static str,
    running: &mut Option<JoinHandle<()>>,
) {
    let hooks = context.current_config.borrow().postgresql.hooks.clone();
    let (Some(script), name) = (hooks.callbacks.get(&callback).cloned(), callback.name()) else {
        return;
    };
    if let Some(mut previous) = running.take()
        && tokio::time::timeout(GRACE, &mut previous).await.is_err()
    {
        tracing::warn!("killing the previous callback, because {name} is due");
        previous.abort();
    }
    let scope = context.config.scope.clone();
    *running = Some(tokio::spawn(async move {
        tracing::info!(role, "running the callback {name}");
        if let Err(why) = script.run(&[name, role, &scope], RUN_LIMIT).await {
            tracing::warn!("the callback {name}: {why}");
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_the_server_has_one_callback() {
        let mut reported = Reported::default();
        for (state, server, expected) in [
            ("stopped", None, ""),
            ("streaming", Some((true, 1)), "on_start replica"),
            ("streaming", Some((true, 1)), ""),
            ("running", Some((false, 1)), "on_role_change primary"),
            ("restarting", None, ""),
            ("running", Some((false, 2)), "on_restart primary"),
            ("stopped", None, "on_stop primary"),
            ("rewinding", None, ""),
            ("running", Some((true, 3)), "on_role_change replica"),
            ("stopped", None, "on_stop replica"),
            ("running", Some((true, 4)), "on_start replica"),
        ] {
            let (in_recovery, postmaster_start_ms) = server.unwrap_or_default();
            let (state, running) = (state.to_owned(), server.is_some());
            let status =
                Status { state, running, in_recovery, postmaster_start_ms, ..Status::default() };
            let found =
                reported.update(&status).map(|it| format!("{} {}", it.name(), reported.role()));
            assert_eq!(found.unwrap_or_default(), expected, "{status:?}");
        }
    }
}
