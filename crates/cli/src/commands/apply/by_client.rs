//! The steps of `howdah apply`, with one request for each. This is for a cluster with members before version 0.4.0, and for
//! changes that do not fit into the log. It ends with this program.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Apply, ApplyView, has_pending_restart};
use crate::commands::act::say;
use crate::commands::member;
use crate::commands::restart::{self, RestartArgs};
use crate::failure::{DONE, Failure};

const PAUSE: Duration = Duration::from_millis(500);

impl Apply<'_> {
    /// New members come before the settings and the removals, both of which can need them.
    pub(super) async fn carry_out_here(&self, view: &ApplyView) -> Result<u8, Failure> {
        for name in &view.added_members {
            member::admit(&mut self.reach().await?, name).await?;
        }
        self.wait_for(&view.added_members).await?;
        if !view.settings.is_empty() {
            self.edit_settings(Some(view.version)).await?;
        }
        if !view.objects.is_empty() {
            self.provision(false).await?;
        }
        let (status, removed) = (self.reach().await?.status, &view.removed_members);
        let code =
            member::remove_all(self.global, &self.endpoints, &status, removed, false).await?;
        if code != DONE || !self.may_restart() || !has_pending_restart(&self.reach().await?.status)
        {
            return Ok(code);
        }
        let rolling =
            RestartArgs { pending: true, rolling: true, yes: true, ..RestartArgs::default() };
        restart::run(self.global, &rolling).await
    }

    async fn wait_for(&self, names: &[String]) -> Result<(), Failure> {
        let deadline = Instant::now().checked_add(self.args.wait);
        for name in names {
            say(
                self.global.output,
                &format!("waiting for {name}; start Howdah there if it is not running"),
            )?;
            while !self.reach().await?.status.any_member(name).is_some_and(|it| it.is_ready) {
                if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                    return Err(Failure::Refused(format!(
                        "{name} is not ready after {} s, so nothing else was changed; see `howdah list`, and run this \
                         command again",
                        self.args.wait.as_secs()
                    )));
                }
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}
