//! Runs the user's callbacks when the state of the local PostgreSQL changes. No decision waits for them.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::status::{MemberState, MemberStatus};
use howdah_core::{Reason, WallTime};
use howdah_node::NodeHandle;
use howdah_pgdata::hooks::Callback;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// A callback may continue for this time after the next one is due.
const GRACE: Duration = Duration::from_secs(1);
/// How long the agent waits for the last callback when it ends.
const FINISH_LIMIT: Duration = Duration::from_secs(5);
/// How long the callback for a start or a new role waits until the server admits clients, so that it can connect.
const ADMISSION_LIMIT: Duration = Duration::from_secs(5);
const RUN_LIMIT: Duration = Duration::from_secs(3600);

/// What the callbacks have been told.
#[derive(Debug, Default)]
struct Reported {
    /// The role of the server, and when it started.
    server: Option<(&'static str, WallTime)>,
    is_stopped: bool,
    is_restarting: bool,
}

impl Reported {
    fn update(&mut self, status: &MemberStatus, is_standby_leader: bool) -> Option<Callback> {
        // The server is down for a moment between the two halves of a restart.
        let starts_next = matches!(
            status.reason.known(),
            Some(Reason::Probing | Reason::StartsStandby | Reason::RestartsInPlace(_))
        );
        self.is_restarting = match status.state {
            MemberState::Restarting => true,
            _ if matches!(
                status.reason.known(),
                Some(
                    Reason::RestartsToLoadSlot
                        | Reason::RestartsToLoadLibrary
                        | Reason::RestartsWithHigherLimits
                        | Reason::RestartsForSessions { .. }
                )
            ) =>
            {
                true
            }
            MemberState::Stopped => self.is_restarting && starts_next,
            _ => false,
        };
        let Some(started_at) = status.started_at.filter(|_| status.running) else {
            let is_down = matches!(
                status.state,
                MemberState::Stopped | MemberState::Copying | MemberState::Rewinding
            );
            let has_stopped =
                is_down && !self.is_restarting && self.server.is_some() && !self.is_stopped;
            self.is_stopped |= has_stopped;
            return has_stopped.then_some(Callback::Stop);
        };
        let as_standby = if is_standby_leader { "standby_leader" } else { "replica" };
        let now = (if status.in_recovery { as_standby } else { "primary" }, started_at);
        match (self.server.replace(now), std::mem::take(&mut self.is_stopped)) {
            (Some(before), _) if before.0 != now.0 => Some(Callback::RoleChange),
            (None, _) | (_, true) => Some(Callback::Start),
            (Some(before), false) => (before != now).then_some(Callback::Restart),
        }
    }

    fn role(&self) -> &'static str {
        self.server.map_or("replica", |(role, _)| role)
    }
}

#[derive(Default)]
pub(crate) struct Callbacks {
    agent_ends: Notify,
    last_has_ended: Notify,
}

impl Callbacks {
    pub fn start(node: &Arc<NodeHandle>) -> Arc<Self> {
        let callbacks = Arc::new(Self::default());
        node.tasks.spawn(
            "callbacks",
            (node.clone(), callbacks.clone()),
            |(node, callbacks)| async move {
                watch(&node, &callbacks.agent_ends).await;
                callbacks.last_has_ended.notify_one();
                std::future::pending().await
            },
        );
        callbacks
    }

    /// Waits for a limited time for the callback that reports the stop.
    pub async fn finish(&self) {
        self.agent_ends.notify_one();
        let _ = tokio::time::timeout(FINISH_LIMIT, self.last_has_ended.notified()).await;
    }
}

async fn watch(node: &Arc<NodeHandle>, agent_ends: &Notify) {
    let mut own = node.statuses.own_changes();
    let mut configured = node.current_config.subscribe();
    let mut reported = Reported::default();
    let mut of_state = None;
    let mut of_reload = None;
    loop {
        let (callback, running) = tokio::select! {
            biased;
            Ok(()) = own.changed() => {
                let state = node.state();
                // A standby leader that is being promoted does not become a replica in between.
                let leads = state.standby_leader() == Some(&node.me)
                    || reported.role() == "standby_leader" && state.first_upstream() == Some(&node.me);
                (reported.update(&own.borrow_and_update(), leads), &mut of_state)
            }
            // A reload must not end a script that moves an address.
            Ok(()) = configured.changed() => (Some(Callback::Reload), &mut of_reload),
            () = agent_ends.notified() => break,
        };
        if matches!(callback, Some(Callback::Start | Callback::Restart | Callback::RoleChange)) {
            // Another receiver, so that the next change is not missed.
            let mut status = node.statuses.own_changes();
            let admits = status.wait_for(|status| status.admits_clients || !status.running);
            let _ = tokio::time::timeout(ADMISSION_LIMIT, admits).await;
        }
        if let Some(callback) = callback {
            begin(node, callback, reported.role(), running).await;
            // In Patroni, a standby leader always gets its role after its start, and scripts rely on this callback.
            if callback == Callback::Start && reported.role() == "standby_leader" {
                begin(node, Callback::RoleChange, reported.role(), running).await;
            }
        }
    }
    if let Some(task) = of_state {
        let _ = task.await;
    }
}

async fn begin(
    node: &Arc<NodeHandle>,
    callback: Callback,
    role: &'static str,
    running: &mut Option<JoinHandle<()>>,
) {
    let hooks = node.configured().postgresql.hooks.clone();
    let (Some(script), name) = (hooks.callbacks.get(&callback).cloned(), callback.name()) else {
        return;
    };
    if let Some(mut previous) = running.take()
        && tokio::time::timeout(GRACE, &mut previous).await.is_err()
    {
        tracing::warn!("killing the previous callback, because {name} is due");
        previous.abort();
    }
    let node = node.clone();
    *running = Some(tokio::spawn(async move {
        tracing::info!(role, "running the callback {name}");
        let result = script.run(&[name, role, &node.config.scope], RUN_LIMIT).await;
        node.script_ended(
            name,
            result.inspect_err(|why| tracing::warn!("the callback {name}: {why}")),
        );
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
            let status = MemberStatus {
                state: state.into(),
                running: server.is_some(),
                in_recovery: server.is_some_and(|(in_recovery, _)| in_recovery),
                started_at: server.map(|(_, at)| WallTime(at)),
                ..MemberStatus::default()
            };
            let found = reported
                .update(&status, false)
                .map(|callback| format!("{} {}", callback.name(), reported.role()));
            assert_eq!(found.unwrap_or_default(), expected, "{status:?}");
        }
    }

    #[test]
    fn an_automatic_restart_is_no_stop() {
        let mut reported =
            Reported { server: Some(("replica", WallTime(1))), ..Reported::default() };
        let steps = [
            (MemberState::Stopping, Reason::RestartsToLoadSlot, None),
            (MemberState::Stopped, Reason::Probing, None),
            (MemberState::Starting, Reason::StartsStandby, None),
            (MemberState::Running, Reason::Probing, Some(WallTime(2))),
        ];
        let called = steps.into_iter().filter_map(|(state, reason, started_at)| {
            let (reason, running) =
                (howdah_core::status::Reported::Known(reason), started_at.is_some());
            reported.update(
                &MemberStatus {
                    state,
                    reason,
                    running,
                    in_recovery: true,
                    started_at,
                    ..Default::default()
                },
                false,
            )
        });
        assert_eq!(called.collect::<Vec<_>>(), [Callback::Restart]);
    }
}
